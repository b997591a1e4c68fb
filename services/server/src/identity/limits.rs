//! Per-caller limits on concurrent connections, requests and expensive queries, which prevent one caller from
//! exhausting a replica's resources. Operators, replicas, agents and gateways are exempt.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rowen_state::model::NodeId;
use tonic::Status;

use crate::{identity::principal::Principal, mutex::lock};

/// What is limited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Limited {
    Connections,
    /// Each counts until its whole answer is sent.
    Requests,
    /// Steps and interactive sessions. Each running batch job usually has one.
    Sessions,
    /// Requests that the planner answers, and requests with long answers.
    Questions,
    /// Logs that are read from one node. Each costs that node a thread.
    Logs(NodeId),
}

impl Limited {
    fn most(self) -> usize {
        match self {
            Limited::Connections | Limited::Sessions => most_connections() / 4,
            Limited::Requests => 512,
            Limited::Questions => 8,
            Limited::Logs(_) => 64,
        }
    }

    fn word(self) -> &'static str {
        match self {
            Limited::Connections => "connections",
            Limited::Requests => "requests",
            Limited::Sessions => "sessions",
            Limited::Questions => "long-running queries",
            Limited::Logs(_) => "log streams per node",
        }
    }
}

/// The soft limit of open files that a replica asks for. It also bounds the memory of unauthenticated connections, so it
/// is not raised to the hard limit, which is often a million.
const WANTED_FILES: u64 = 65_536;

/// Raises the soft limit of open files, which is often only 1,024, as far as the hard limit allows.
pub(crate) fn raise_open_files() {
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE)
        && let Err(error) =
            setrlimit(Resource::RLIMIT_NOFILE, soft.max(hard.min(WANTED_FILES)), hard)
    {
        tracing::warn!("cannot raise the limit of {soft} open files: {error}");
    }
}

/// How many files this process may open.
pub(crate) fn open_files() -> usize {
    let (soft, _) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((1_024, 1_024));
    soft.min(u32::MAX.into()) as usize
}

/// The limit for unauthenticated connections: a quarter of the files that this process may open.
pub(crate) fn most_connections() -> usize {
    (open_files() / 4).max(16)
}

/// What is counted, and for which caller.
type Key = (Limited, String);

/// Counts what each caller has open.
#[derive(Debug, Default)]
pub(crate) struct Limits(Mutex<BTreeMap<Key, usize>>);

/// Counts as one until it is dropped. Callers without limits get an empty one.
#[derive(Debug)]
pub(crate) struct Permit(Option<(Arc<Limits>, Key)>);

impl Limits {
    /// A permit for one more, or the error that the caller has too many. All callers of a tenant count together.
    pub(crate) fn take(
        self: &Arc<Self>,
        what: Limited,
        principal: &Principal,
    ) -> Result<Permit, Status> {
        if !principal.is_limited() {
            return Ok(Permit(None));
        }
        let who = principal.tenant().unwrap_or(&principal.name);
        let key = (what, who.to_owned());
        let mut all = lock(&self.0);
        let taken = all.entry(key.clone()).or_default();
        if *taken >= what.most() {
            let what = what.word();
            return Err(Status::resource_exhausted(format!(
                "{who} has reached the limit of {taken} {what} on this replica; close some, or \
                 wait for them to finish"
            )));
        }
        *taken += 1;
        Ok(Permit(Some((self.clone(), key))))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Some((limits, key)) = self.0.take() else { return };
        let mut all = lock(&limits.0);
        match all.get_mut(&key) {
            Some(taken) if *taken > 1 => *taken -= 1,
            _ => drop(all.remove(&key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::principal::{Right, Scope};

    #[test]
    fn a_caller_at_its_limit_does_not_use_up_those_of_others() {
        let tenant = |name: &str| Principal {
            rights: &[Right::ReadJobs],
            scope: Scope::Tenant(name.into()),
            ..Principal::own(&format!("tenant/{name}"))
        };
        let limits = Arc::new(Limits::default());
        let take = |principal: &Principal| limits.take(Limited::Questions, principal);
        let mut taken: Vec<Permit> = (0..8).map(|_| take(&tenant("lab")).unwrap()).collect();
        let refused = take(&tenant("lab")).unwrap_err();
        let why = "lab has reached the limit of 8 long-running queries on this replica; close some, or \
                   wait for them to finish";
        assert_eq!(refused.message(), why);
        assert!(
            take(&tenant("fab")).is_ok()
                && limits.take(Limited::Logs(NodeId(1)), &tenant("lab")).is_ok()
        );
        taken.pop();
        taken.push(take(&tenant("lab")).unwrap());
        let operator = Principal { rights: &[Right::Operate], ..Principal::own("operator/ann") };
        assert!((0..99).map(|_| take(&operator)).collect::<Result<Vec<_>, _>>().is_ok());
        drop(taken);
        assert!(limits.0.lock().unwrap().is_empty());
    }
}
