//! Deduplicates the large strings of jobs: scripts and exported environments. Jobs in a sweep share these strings, so
//! the state stores each string once for as long as any job needs it. Requires cluster version 3.

use std::sync::Arc;

use rowen_derive::Deserialize;
use rowen_planted::{Bug, planted};
use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::{
    Cluster,
    model::{Earlier, FieldError, JobId, codec::Row, reasons::Problem},
    scheduler::jobs::{JobSpec, inputs::KEPT_TEXT_BYTES},
};

/// A single text is no longer than this.
pub(crate) const TEXT_BYTES: usize = 1 << 20;
/// The texts of one tenant are no longer than this together.
const TENANT_BYTES: u64 = 64 << 20;

/// Where a text is found: the SHA-256 of its tenant and the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TextId(pub [u8; 32]);

impl TextId {
    fn of(tenant: &str, text: &str) -> TextId {
        TextId(
            Sha256::new()
                .chain_update(tenant)
                .chain_update([0])
                .chain_update(text)
                .finalize()
                .into(),
        )
    }
}

/// A text in the specification of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Text {
    /// The text itself, as it is submitted.
    Whole(String),
    /// The state keeps it beside the job.
    Stored(TextId),
}

/// A text that the state keeps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedText {
    /// The tenant of the jobs.
    pub tenant: String,
    /// The text.
    pub text: Arc<str>,
    /// How many jobs refer to it.
    pub jobs: u32,
}

impl SharedText {
    pub(crate) fn id(&self) -> TextId {
        TextId::of(&self.tenant, &self.text)
    }
}

/// The key of a row has the hash of the text already.
impl Row for SharedText {
    fn canonical(&self, _: u32, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.jobs.to_le_bytes());
    }
}

impl Cluster {
    /// A text of a job that waits or runs.
    pub fn text(&self, id: TextId) -> Option<&Arc<str>> {
        self.texts.get(id).map(|shared| &shared.text)
    }

    /// Whether the texts of a new job can be kept beside the others of its tenant.
    pub(crate) fn check_texts(&self, spec: &JobSpec) -> Result<(), FieldError> {
        let mut new = 0;
        for text in spec.texts() {
            match text {
                // Only the state itself refers to texts: they may be those of another job.
                Text::Stored(_) => {
                    return Err(FieldError::invalid("script", Problem::StoredScript));
                }
                Text::Whole(text) if !self.texts.contains(TextId::of(&spec.tenant, text)) => {
                    new += text.len() as u64;
                }
                Text::Whole(_) => {}
            }
        }
        let has = self.tenants.get(&spec.tenant).map_or(0, |tenant| tenant.text_bytes);
        // The texts of finished jobs must not take room from those that wait or run.
        let limit = TENANT_BYTES + if self.has(Earlier::Reruns) { KEPT_TEXT_BYTES } else { 0 };
        if new == 0 || has + new <= limit {
            return Ok(());
        }
        Err(FieldError::invalid(
            "script",
            Problem::ScriptQuota {
                tenant: spec.tenant.clone(),
                needed_mib: (has + new) >> 20,
                limit_mib: limit >> 20,
            },
        ))
    }

    /// Puts the texts of a new job beside it.
    pub(crate) fn keep_texts(&mut self, spec: &mut JobSpec) {
        let tenant = spec.tenant.clone();
        for kept in spec.texts_mut() {
            let Text::Whole(text) = kept else { continue };
            let id = TextId::of(&tenant, text);
            match self.texts.get_mut(id) {
                Some(shared) => shared.jobs += 1,
                None => {
                    self.count_text(&tenant, |bytes| bytes + text.len() as u64);
                    let text = text.as_str().into();
                    self.texts.insert(id, SharedText { tenant: tenant.clone(), text, jobs: 1 });
                }
            }
            *kept = Text::Stored(id);
        }
    }

    /// A new task of an array needs the texts that are kept for the array.
    pub(crate) fn share_texts(&mut self, spec: &JobSpec) {
        for text in spec.texts() {
            let Text::Stored(id) = text else { continue };
            self.texts.get_mut(*id).expect("the array needs it").jobs += 1;
        }
    }

    /// A job is about to end. Its texts go unless other jobs need them, and of its variables only the names stay: their values
    /// may be secrets, and ended jobs go into the archive.
    pub(crate) fn forget_texts(&mut self, id: JobId) {
        if !self.has(Earlier::SharedTexts) {
            return;
        }
        let job = self.jobs.get_mut(id).expect("it is about to end");
        let spec = Arc::make_mut(&mut job.spec);
        if !planted(Bug::ValuesArchived) {
            spec.env.values_mut().for_each(String::clear);
            spec.roles_mut().flat_map(|role| role.env.values_mut()).for_each(String::clear);
        }
        let texts = [spec.run.script.take(), spec.run.environment.take()];
        texts.iter().flatten().for_each(|text| self.release_text(text));
    }

    /// Drops one reference to a text, and the text itself with the last one.
    pub(crate) fn release_text(&mut self, text: &Text) {
        let Text::Stored(id) = *text else { return };
        let shared = self.texts.get_mut(id).expect("a job refers to it");
        shared.jobs -= 1;
        if planted(Bug::ScriptLost) {
            shared.text = "".into();
        }
        if shared.jobs == 0 {
            let SharedText { tenant, text, .. } = shared.clone();
            self.texts.remove(id);
            self.count_text(&tenant, |bytes| bytes - text.len() as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use rowen_topology::drawing;

    use super::*;
    use crate::{
        command::{Command, Entry},
        model::{Outcome, Principal, Reply},
        scheduler::jobs::{RunOptions, spec::DAY_MS},
        verify::tests::gang_of_two,
    };

    fn apply(cluster: &mut Cluster, command: Command) -> Outcome {
        let principal = Principal::from("operator/ann".to_owned());
        let entry = Entry { at_ms: 1_000, principal, request: None, command };
        cluster.apply(cluster.applied() + 1, &entry)
    }

    fn cluster() -> Cluster {
        let mut cluster = Cluster::newest();
        apply(&mut cluster, Command::SetFabric(drawing::parse("block a: n1 x1").unwrap()));
        cluster
    }

    fn job(tenant: &str, script: &str) -> JobSpec {
        let run =
            RunOptions { script: Some(Text::Whole(script.to_owned())), ..RunOptions::default() };
        let env = [("KEY".to_owned(), "a secret".to_owned())].into();
        JobSpec { tenant: tenant.to_owned(), run: Box::new(run), env, ..gang_of_two() }
    }

    fn submit(cluster: &mut Cluster, spec: JobSpec) -> JobId {
        match apply(cluster, Command::SubmitJob(spec)).answer {
            Some(Ok(Reply::Job(id))) => id,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn jobs_share_a_script_until_a_day_after_the_last_of_them_has_ended() {
        let mut cluster = cluster();
        let ids = [0; 3].map(|_| submit(&mut cluster, job("lab", "echo a")));
        submit(&mut cluster, job("other", "echo a"));
        assert_eq!(cluster.texts.len(), 2, "one for each tenant");
        let restored = Cluster::from_snapshot(&cluster.to_snapshot().unwrap()).unwrap();
        assert_eq!(restored.texts.len(), 2);
        for id in ids {
            let outcome = apply(&mut cluster, Command::CancelJob(id));
            assert_eq!(cluster.verify(), []);
            let archived: Vec<u8> = outcome.records.into_iter().flat_map(|one| one.value).collect();
            let archived = String::from_utf8_lossy(&archived).into_owned();
            assert!(archived.contains("gang") && !archived.contains("a secret"), "{archived}");
        }
        assert_eq!(cluster.texts.len(), 2, "the jobs can still be requeued");
        let (at_ms, principal) = (1_000 + DAY_MS, "leader".into());
        cluster.apply(
            cluster.applied() + 1,
            &Entry { at_ms, principal, request: None, command: Command::Tick },
        );
        assert_eq!((cluster.texts.len(), cluster.verify()), (1, Vec::new()));
    }

    #[test]
    fn the_texts_of_a_tenant_have_a_limit() {
        let mut cluster = cluster();
        let long = |number: u64| format!("{number:02}") + &"x".repeat(TEXT_BYTES - 2);
        for number in 2..2 + ((TENANT_BYTES + KEPT_TEXT_BYTES) >> 20) {
            submit(&mut cluster, job("lab", &long(number)));
        }
        submit(&mut cluster, job("lab", &long(10)));
        submit(&mut cluster, job("other", &long(99)));
        let refused = apply(&mut cluster, Command::SubmitJob(job("lab", &long(99))));
        let problem = Problem::ScriptQuota { tenant: "lab".into(), needed_mib: 97, limit_mib: 96 };
        assert_eq!(refused.answer, Some(Err(FieldError::invalid("script", problem).into())));
    }
}
