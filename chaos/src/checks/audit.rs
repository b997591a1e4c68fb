//! Checks the audit log against the Raft log. Each external request must produce exactly one audit line, even if it was
//! retried. Usage reports and all other entries must not produce a line, and each line must continue the chain.

use rowen_server::Step;
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{check_audit, codec},
};

use crate::checks::tokens::report_in;

/// Tracks the last line of the audit log's hash chain.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    last: Option<String>,
}

impl Audit {
    /// Checks the audit lines that an entry produced, and describes any violation. `repeats` is whether the entry's
    /// request was already in the log.
    pub(crate) fn go_on(
        &mut self,
        cluster: &Cluster,
        (entry, repeats): (&Entry, bool),
        step: &Step,
    ) -> Option<String> {
        let own = step.records.iter().filter(|record| record.key.starts_with(b"audit/"));
        let lines = own.map(|record| codec::decode(&record.value).expect("apply wrote the record"));
        let lines: Vec<String> = lines.collect();
        let is_from_outside = entry.principal.from.is_some();
        let wanted = match &entry.command {
            command if report_in(command).is_some() => 0,
            Command::Witness(all) => all.len(),
            _ => usize::from(is_from_outside && !repeats),
        };
        if lines.len() != wanted {
            return Some(format!("{} audit lines instead of {wanted} for {entry:?}", lines.len()));
        }
        let last = lines.last()?.clone();
        let became = if step.answer.is_ok() { "done" } else { "refused: " };
        let says = |line: &String| line.contains(&format!(r#""outcome":"{became}"#));
        if !matches!(entry.command, Command::Witness(_)) && !lines.iter().all(says) {
            return Some(format!("{:?} became {lines:?}", step.answer));
        }
        let before = self.last.replace(last);
        let chain = before.iter().chain(&lines).map(String::as_str);
        check_audit(chain, Some(&cluster.audit_head().hex())).err().map(|error| error.to_string())
    }
}
