//! Messages for a filler's event history.

use crate::{
    messages::{Told, Words, say},
    model::User,
    scheduler::fillers::Happened,
};

impl Words<'_> {
    /// The message for an event of a filler or an instance.
    pub fn happened(&self, what: &Happened) -> Told {
        let after = |said: &str| if said.is_empty() { String::new() } else { format!(": {said}") };
        let name = |by: &str| User::parse(None, by).name;
        match what {
            Happened::Deployed { by, canary: false } => {
                say!("deployed", "deployed by {by}", by = name(by))
            }
            Happened::Deployed { by, canary: true } => {
                say!("canary", "deployed as a canary by {by}", by = name(by))
            }
            Happened::Promoted { by } => say!("promoted", "promoted by {by}", by = name(by)),
            Happened::RolledBack { by } => {
                say!("rolled_back", "rolled back by {by}", by = name(by))
            }
            Happened::Scaled { by, min, max } => {
                say!(
                    "scaled",
                    "scaled to between {min} and {max} instances by {by}",
                    by = name(by),
                    min = *min,
                    max = *max
                )
            }
            Happened::Drained { by } => say!("drained", "drained by {by}", by = name(by)),
            Happened::Restarted { by } => say!("restarted", "restarted by {by}", by = name(by)),
            Happened::AutoRolledBack => {
                say!("auto_rolled_back", "the new revision failed and was rolled back")
            }
            Happened::Autoscaled { wanted } => {
                say!("autoscaled", "demand set the instance count to {wanted}", wanted = *wanted)
            }
            Happened::Proven => say!("proven", "the new revision is serving"),
            Happened::Started { fallback: false } => say!("started", "started"),
            Happened::Started { fallback: true } => {
                say!("started_fallback", "started with the last working revision")
            }
            Happened::Ready { after_ms } => {
                say!("ready", "ready after {after_ms} ms", after_ms = *after_ms)
            }
            Happened::ProbeFails(got) => say!("probe_fails", "readiness probe failed: {got}", got),
            Happened::ProbePasses => say!("probe_passes", "readiness probe passed again"),
            Happened::Told(reason) => {
                say!("told", "stopping: {why}", why = self.instance_stop(*reason))
            }
            Happened::Ended { code, message } => {
                let ended = say!("ended", "exited with code {exit_code}", exit_code = *code);
                ended.with(|ended| format!("{ended}{}", after(message)))
            }
            Happened::Lost(how) => {
                say!("lost", "lost").with(|lost| format!("{lost}{}", after(how)))
            }
        }
    }
}
