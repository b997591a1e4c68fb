//! The audit log. It has one line for every external request, whether accepted or denied, and one line for every GPU
//! check between two owners. Requires cluster version 2.

pub(crate) mod action;
pub(crate) mod readable;
pub(crate) mod rejection;
mod settings;

pub use self::readable::ReadableAction;

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    command::{Command, Entry, Witnessed},
    model::{AuditHead, Earlier, Feature, Outcome, Reply, reasons::Refusal},
    past::text,
};

impl Cluster {
    /// The end of the audit so far.
    pub fn audit_head(&self) -> AuditHead {
        self.meta.audit
    }

    /// The settings that an external entry is about to change.
    pub(crate) fn changed_settings(&self, entry: &Entry) -> Vec<String> {
        match entry.principal.from.is_some() && self.has(Feature::AuditDetails) {
            true => settings::changes(self, &entry.command),
            false => Vec::new(),
        }
    }

    /// Audits an external entry. Only the principal of such an entry has an address. `changes` are the
    /// [changed settings](Cluster::changed_settings).
    pub(crate) fn audit(
        &mut self,
        entry: &Entry,
        changes: &[String],
        answer: &Result<Reply, Refusal>,
        outcome: &mut Outcome,
    ) {
        if let Command::Witness(all) = &entry.command {
            for Witnessed { who, what, outcome: became, times } in all {
                let by = who.rsplit_once('@').unwrap_or((who, ""));
                let became = match times {
                    1 => became.clone(),
                    times => format!("{became} ({times} times)"),
                };
                self.audit_line(by, what.clone(), became, outcome);
            }
            return;
        }
        let Some(from) = &entry.principal.from else { return };
        // Each gateway sends a report every second, and the billing records already account for them.
        if matches!(&entry.command, Command::Hosting(command) if command.is_routine()) {
            return;
        }
        let became = match answer {
            Ok(_) => "done".to_owned(),
            Err(_) if planted(Bug::AuditForgets) => return,
            Err(refusal) if self.has(Earlier::ErrorCodes) => rejection::outcome(refusal),
            Err(refusal) => text::audit_outcome(self, refusal),
        };
        let mut what = entry.command.summary();
        match (&entry.command, answer) {
            (Command::SubmitJob(_), Ok(Reply::Job(id))) if self.has(Feature::AuditDetails) => {
                what += &format!(": ID {id}");
            }
            (_, Ok(_)) if !changes.is_empty() => what += &format!(": {}", changes.join(", ")),
            _ => {}
        }
        self.audit_line((&entry.principal.name, from), what, became, outcome);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        model::{AuditError, AuditLine, check_audit, codec},
        scheduler::queues::QueueSpec,
    };

    fn audited(names: &[&str]) -> (Cluster, Vec<String>) {
        let mut cluster = Cluster::newest();
        let mut lines = Vec::new();
        for (index, name) in (cluster.applied() + 1..).zip(names) {
            let command = Command::SetQueue(QueueSpec::named(name));
            let principal = "operator/eve@192.0.2.7".to_owned();
            let entry = Entry { at_ms: 1_000, principal: principal.into(), request: None, command };
            let outcome = cluster.apply(index, &entry);
            let records = outcome.records.iter();
            let own = records.filter(|record| record.key.starts_with(b"audit/"));
            lines.extend(own.map(|record| codec::decode::<String>(&record.value).unwrap()));
        }
        (cluster, lines)
    }

    fn check(lines: &[String], anchor: &str) -> Result<AuditHead, AuditError> {
        check_audit(lines.iter().map(String::as_str), Some(anchor))
    }

    #[test]
    fn a_line_has_no_raw_control_characters() {
        let name = "é\u{1b}\u{7f}\u{9b}\u{202e}";
        let (_, lines) = audited(&[name]);
        assert!(lines[0].replace('é', "").bytes().all(|byte| (b' '..=b'~').contains(&byte)));
        let line: AuditLine = serde_json::from_str(&lines[0]).unwrap();
        assert_eq!(line.what, format!("set queue {name}"));
    }

    #[test]
    fn every_tampering_is_found() {
        let (cluster, lines) = audited(&["a", "b", "not a name", "d"]);
        let anchor = cluster.audit_head().hex();
        assert_eq!(lines.len(), 4);
        assert!(
            lines[0].contains(r#""who":"operator/eve","from":"192.0.2.7","what":"set queue a""#)
        );
        let rejected: AuditLine = serde_json::from_str(&lines[2]).unwrap();
        let outcome =
            r#"refused: field {"field":"name","name":"not a name","problem":"invalid_name"}"#;
        assert_eq!(rejected.outcome, outcome);
        assert_eq!(check(&lines, &anchor), Ok(cluster.audit_head()));
        assert!(check(&lines[1..], &anchor).is_ok(), "from where somebody has kept it");

        let mut edited = lines.clone();
        edited[1] = edited[1].replace("queue b", "queue x");
        assert_eq!(check(&edited, &anchor), Err(AuditError::Broken { at: 3, number: 3 }));
        let mut last = lines.clone();
        last[3] = last[3].replace("done", "fine");
        assert!(matches!(check(&last, &anchor), Err(AuditError::Anchor { .. })));
        let mut deleted = lines.clone();
        deleted.remove(1);
        assert!(matches!(check(&deleted, &anchor), Err(AuditError::Broken { at: 2, .. })));
        let mut swapped = lines.clone();
        swapped.swap(1, 2);
        assert!(matches!(check(&swapped, &anchor), Err(AuditError::Broken { at: 2, .. })));
        assert!(matches!(check(&lines[..3], &anchor), Err(AuditError::Anchor { .. })));
        assert!(matches!(check(&[], &anchor), Err(AuditError::Anchor { .. })));
    }
}
