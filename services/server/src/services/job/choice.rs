//! Filters jobs by user, name or state, or selects the caller's own jobs.

use rowen_api::v1;
use rowen_state::{Cluster, model::JobId, scheduler::jobs::Job};
use wildmatch::WildMatch;

use super::tenant::Seen;
use crate::{
    convert,
    questions::job_index::{Key, NameSearch},
};

pub(super) struct Choice {
    asked: v1::JobChoice,
    name: WildMatch,
    /// The length of the pattern before its first wildcard.
    literal_bytes: usize,
    /// Whether the pattern is `*TEXT*`.
    is_substring: bool,
}

impl Choice {
    pub(super) fn new(asked: Option<v1::JobChoice>) -> Self {
        let mut asked = asked.unwrap_or_default();
        asked.ids.sort_unstable();
        let is_loose = asked.name_match() != v1::NameMatch::Unspecified;
        if is_loose {
            asked.name.make_ascii_lowercase();
        }
        let literal_bytes = match is_loose {
            true => 0,
            false => asked.name.find(['*', '?']).unwrap_or(asked.name.len()),
        };
        let inner = asked.name.strip_prefix('*').and_then(|rest| rest.strip_suffix('*'));
        let is_substring = inner.is_some_and(|text| !text.contains(['*', '?']));
        Choice { name: WildMatch::new(&asked.name), literal_bytes, is_substring, asked }
    }

    /// Whether the filter selects a job.
    pub(super) fn has(&self, seen: &Seen<'_>, job: &Job) -> bool {
        let state = || convert::job_state_to_proto(seen.view.shown_state(job)).into();
        // An array that runs is also queued as long as one of its tasks is.
        let has_queued_tasks = || {
            self.asked.states.contains(&i32::from(v1::JobState::Queued))
                && seen.view.task_counts(job).is_some_and(|counts| counts.queued > 0)
        };
        (self.asked.states.is_empty() || self.asked.states.contains(&state()) || has_queued_tasks())
            && self.has_id(seen, job)
            && self.has_name(&job.spec.name)
            && (!self.asked.mine || seen.is_own(job))
            && self.has_user(seen, job)
    }

    /// Every selected job has at least one index key from each list.
    pub(super) fn keys(&self, seen: &Seen<'_>) -> Vec<Vec<Key>> {
        let (asked, caller, mut all) = (&self.asked, seen.principal, Vec::new());
        if !asked.states.is_empty() {
            all.push(asked.states().map(Key::State).chain([Key::Array]).collect());
        }
        // A tenant's job numbers are not IDs.
        if !asked.ids.is_empty() && caller.tenant().is_none() {
            all.push(asked.ids.iter().map(|id| Key::Id(JobId(*id))).collect());
        }
        if !asked.user.is_empty() {
            all.push(vec![Key::User(asked.user.clone())]);
        }
        if asked.mine {
            all.push(vec![Key::User(caller.name.clone()), Key::User(caller.user.name.clone())]);
        }
        all
    }

    /// Every selected job has one of these users or submitters. Empty if it can have any.
    pub(super) fn users<'a>(&'a self, seen: &Seen<'a>) -> Vec<&'a str> {
        match &self.asked {
            asked if !asked.user.is_empty() => vec![&asked.user],
            asked if asked.mine => vec![&seen.principal.name, &seen.principal.user.name],
            _ => Vec::new(),
        }
    }

    pub(super) fn filters_by_name(&self) -> bool {
        !self.asked.name.is_empty()
    }

    /// `matches` must call [`Choice::has_name`].
    pub(super) fn name_search<'a>(
        &'a self,
        matches: &'a dyn Fn(&str) -> bool,
    ) -> Option<NameSearch<'a>> {
        let prefix = &self.asked.name[..self.literal_bytes];
        self.filters_by_name().then_some(NameSearch { prefix, matches })
    }

    /// The jobs and arrays that were named, as the caller numbers them.
    pub(super) fn ids(&self) -> &[u64] {
        &self.asked.ids
    }

    /// No job with a lower ID is selected. A tenant's number for a job never exceeds the job's ID.
    pub(super) fn lowest_id(&self) -> u64 {
        self.asked.ids.first().copied().unwrap_or(0)
    }

    fn has_id(&self, seen: &Seen<'_>, job: &Job) -> bool {
        let is_tenant = seen.principal.tenant().is_some();
        let array = job.task_of.map(|task| if is_tenant { task.number } else { task.array.0 });
        let is_listed = |id: u64| self.asked.ids.binary_search(&id).is_ok();
        self.asked.ids.is_empty() || is_listed(seen.number(job)) || array.is_some_and(is_listed)
    }

    /// Comparing the start of the name is much cheaper than matching the pattern, and rejects most jobs.
    pub(super) fn has_name(&self, name: &str) -> bool {
        if self.asked.name_match() == v1::NameMatch::Pod {
            return may_have_pod(name, &self.asked.name);
        }
        if self.asked.name_match() == v1::NameMatch::AnyCase
            && name.bytes().any(|byte| byte.is_ascii_uppercase())
        {
            return self.has_name(&name.to_ascii_lowercase());
        }
        let pattern = &self.asked.name;
        if self.is_substring {
            return name.contains(&pattern[1..pattern.len() - 1]);
        }
        pattern.is_empty()
            || (name.starts_with(&pattern[..self.literal_bytes]) && self.name.matches(name))
    }

    fn has_user(&self, seen: &Seen<'_>, job: &Job) -> bool {
        let user = &self.asked.user;
        user.is_empty() || *user == seen.submitter(job) || *user == seen.view.user_of_job(job).name
    }
}

/// A job is named `NAMESPACE.WORKLOAD`, and controllers name a pod by adding suffixes to the name of its workload.
fn may_have_pod(job: &str, pod: &str) -> bool {
    /// `rowen-kube` shortens a job's name to this length, with a hash in the last five bytes.
    const NAME_BYTES: usize = 63;
    /// Controllers keep at least this much of a workload's name.
    const KEPT_BYTES: usize = 40;
    let is_cut = job.len() == NAME_BYTES;
    let known = job.get(..NAME_BYTES - 5).filter(|_| is_cut).unwrap_or(job);
    let Some((namespace, workload)) = known.split_once('.') else { return false };
    let (wanted, pod) = pod.split_once('/').unwrap_or((namespace, pod));
    let stem = workload.get(..KEPT_BYTES).unwrap_or(workload);
    let is_suffix =
        |rest: &str| is_cut || stem != workload || rest.is_empty() || rest.starts_with('-');
    wanted == namespace && pod.strip_prefix(stem).is_some_and(is_suffix)
}

/// The indexes of the tasks of an array that wait. Any other job has none.
pub(super) fn queued_indexes(view: &Cluster, job: &Job) -> Vec<u32> {
    let Some(array) = &job.array else { return Vec::new() };
    let waits = |index: &u32| {
        array.outcome(*index).is_none()
            && view.task_of(job.id, *index).is_none_or(|task| !task.state.has_gpus())
    };
    array.spec.indexes().filter(waits).collect()
}
