//! Finds the candidates for a job filter without visiting every job.
//!
//! The index is not part of the state, because apply would then update it for every job on every replica. Instead,
//! each search first updates the index with the jobs that have changed since the previous search.

use std::collections::{BTreeMap, BTreeSet};

use rowen_api::v1;
use rowen_state::{
    Cluster,
    model::{JobId, Table},
    scheduler::jobs::Job,
};

use crate::convert;

/// Checking this many candidates is cheaper than searching the names.
const FEW_CANDIDATES: usize = 256;

/// A value by which jobs can be found.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    /// The job's submitter or its owner.
    User(String),
    /// The job's tenant or its accounting label.
    Tenant(String),
    Queue(String),
    /// The state of a job that is not an array.
    State(v1::JobState),
    /// Any array. The state of an array depends on its tasks, so it can change although the array's row does not.
    Array,
    /// The job with this ID, and its tasks if it is an array.
    Id(JobId),
}

/// The conditions of a search.
pub(crate) struct Search<'a> {
    /// A job must have at least one key from each list.
    pub(crate) keys: Vec<Vec<Key>>,
    pub(crate) name: Option<NameSearch<'a>>,
}

pub(crate) struct NameSearch<'a> {
    /// All matching names start with this text.
    pub(crate) prefix: &'a str,
    pub(crate) matches: &'a dyn Fn(&str) -> bool,
}

#[derive(Default)]
pub(crate) struct JobIndex {
    /// The indexed jobs.
    indexed: Option<Table<JobId, Job>>,
    by_key: BTreeMap<Key, BTreeSet<JobId>>,
    /// Names are often unique, so a set for each name would waste memory.
    by_name: BTreeSet<(String, JobId)>,
}

impl JobIndex {
    /// The sorted IDs that meet the most selective condition. The caller must still apply its filter to each job.
    /// `None`: the search has no conditions.
    pub(crate) fn candidates(&mut self, view: &Cluster, search: &Search<'_>) -> Option<Vec<JobId>> {
        self.update(view);
        let count = |keys: &&Vec<Key>| -> usize {
            keys.iter().filter_map(|key| self.by_key.get(key)).map(BTreeSet::len).sum()
        };
        let keys = search.keys.iter().min_by_key(count);
        let limit = keys.as_ref().map_or(usize::MAX, count);
        let name = search.name.as_ref().filter(|_| limit > FEW_CANDIDATES);
        let named = name.and_then(|name| self.named(name, limit));
        let mut ids = named.or_else(|| Some(self.with_any(keys?)))?;
        ids.sort_unstable();
        ids.dedup();
        Some(ids)
    }

    fn with_any(&self, keys: &[Key]) -> Vec<JobId> {
        let listed = keys.iter().filter_map(|key| self.by_key.get(key)).flatten();
        let own = keys.iter().filter_map(|key| if let Key::Id(id) = key { Some(id) } else { None });
        listed.chain(own).copied().collect()
    }

    /// `None` if `limit` or more jobs match.
    fn named(&self, name: &NameSearch<'_>, limit: usize) -> Option<Vec<JobId>> {
        let from = self.by_name.range((name.prefix.to_owned(), JobId(0))..);
        let found = from
            .take_while(|(own, _)| own.starts_with(name.prefix))
            .filter(|(own, _)| (name.matches)(own));
        let ids: Vec<JobId> = found.map(|(_, id)| *id).take(limit).collect();
        (ids.len() < limit).then_some(ids)
    }

    /// Makes the index describe `view`, which may also be older than the previous one. Returns how many jobs it visited.
    fn update(&mut self, view: &Cluster) -> usize {
        let jobs = view.jobs();
        // If this method panics, `indexed` stays empty and the next search starts over.
        let before = self.indexed.take();
        let changed = match &before {
            Some(before) => jobs.changed_since(before),
            None => {
                *self = JobIndex::default();
                jobs.iter().map(|(id, _)| id).collect()
            }
        };
        for id in &changed {
            if let Some(old) = before.as_ref().and_then(|before| before.get(*id)) {
                self.remove(view, old);
            }
            if let Some(new) = jobs.get(*id) {
                self.insert(view, new);
            }
        }
        self.indexed = Some(jobs.clone());
        changed.len()
    }

    fn insert(&mut self, view: &Cluster, job: &Job) {
        self.by_name.insert((job.spec.name.clone(), job.id));
        for key in keys(view, job) {
            self.by_key.entry(key).or_default().insert(job.id);
        }
    }

    fn remove(&mut self, view: &Cluster, job: &Job) {
        self.by_name.remove(&(job.spec.name.clone(), job.id));
        for key in keys(view, job) {
            if self.by_key.get_mut(&key).is_some_and(|ids| ids.remove(&job.id) && ids.is_empty()) {
                self.by_key.remove(&key);
            }
        }
    }
}

/// The keys depend only on the job's row.
fn keys(view: &Cluster, job: &Job) -> Vec<Key> {
    let state = match job.has_parts() {
        true => Key::Array,
        false => Key::State(convert::job_state_to_proto(job.state)),
    };
    let mut keys =
        vec![state, Key::Queue(job.spec.queue.clone()), Key::Tenant(job.spec.tenant.clone())];
    keys.extend(job.spec.account.iter().chain(&*job.spec.team).cloned().map(Key::Tenant));
    keys.extend(job.task_of.map(|task| Key::Id(task.array)));
    keys.extend([job.user.clone(), view.user_of_job(job).name].map(Key::User));
    keys
}

#[cfg(test)]
pub(crate) mod tests {
    use rowen_state::{
        command::{Command, Entry},
        scheduler::jobs::JobSpec,
    };

    use super::*;

    pub(crate) fn apply(cluster: &mut Cluster, principal: &str, command: Command) {
        let entry = Entry { at_ms: 1_000, principal: principal.into(), request: None, command };
        cluster.apply(cluster.applied() + 1, &entry).answer.unwrap().unwrap();
    }

    /// 600 jobs of three users and two tenants. Every hundredth job is an array.
    pub(crate) fn cluster() -> Cluster {
        let mut cluster = Cluster::newest();
        for number in 0..600 {
            let spec = v1::JobSpec {
                name: format!("{}-{number}", ["train", "eval"][number % 2]),
                tenant: ["lab", "fab", ""][number % 7 % 3].into(),
                array: if number % 100 == 0 { "0-2".into() } else { String::new() },
                workers: 1,
                resources: Some(v1::Resources { gpus: 1, ..Default::default() }),
                command: vec!["true".into()],
                ..Default::default()
            };
            let spec = convert::job_spec_from_proto(spec).unwrap();
            let user = ["operator/ann", "operator/bob", "operator/eve"][number % 3];
            apply(&mut cluster, user, Command::SubmitJob(spec));
        }
        cluster
    }

    #[test]
    fn an_update_visits_only_changed_jobs_and_equals_a_new_index() {
        let (before, mut index) = (cluster(), JobIndex::default());
        assert_eq!(index.update(&before), before.jobs().len());
        let mut after = before.clone();
        apply(&mut after, "operator/ann", Command::CancelJob(JobId(50)));
        let spec = JobSpec::clone(&before.jobs().get(JobId(51)).unwrap().spec);
        apply(&mut after, "operator/new", Command::SubmitJob(spec));
        for (view, visited) in [(&after, 2), (&after, 0), (&before, 2)] {
            assert_eq!(index.update(view), visited);
            let mut new = JobIndex::default();
            new.update(view);
            assert!(index.by_key == new.by_key && index.by_name == new.by_name);
        }
    }
}
