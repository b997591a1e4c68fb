//! The copy of the state on which a dry run applies its commands. It never touches the log.
//!
//! A dry run calls the ordinary handlers with a principal that carries a [`Rehearsal`]. `Log::commit_at` is the only
//! path from a handler to the log, and it diverts the commands of such a principal here.

use std::sync::{Arc, Mutex};

use rowen_state::{
    Cluster,
    command::{Command, Entry},
};

use crate::{core::Answer, mutex::lock};

/// Clones share one copy of the state.
#[derive(Clone, Debug)]
pub(crate) struct Rehearsal(Arc<Mutex<(Cluster, Vec<Command>)>>);

impl Rehearsal {
    pub(crate) fn new(state: Cluster) -> Rehearsal {
        Rehearsal(Arc::new(Mutex::new((state, Vec::new()))))
    }

    /// Only a tick advances the copy's clock, so the duration of the dry run does not affect its result.
    pub(crate) fn apply(&self, mut entry: Entry) -> Answer {
        let (state, accepted) = &mut *lock(&self.0);
        if entry.command != Command::Tick {
            entry.at_ms = state.now_ms();
        }
        let answer = state.apply(state.applied() + 1, &entry).answer;
        let answer = answer.expect("apply always returns a reply");
        accepted.extend(answer.is_ok().then_some(entry.command));
        answer
    }

    pub(crate) fn state(&self) -> Cluster {
        lock(&self.0).0.clone()
    }

    /// The resulting state, and the commands that it has accepted.
    pub(crate) fn finish(&self) -> (Cluster, Vec<Command>) {
        let (state, accepted) = &mut *lock(&self.0);
        (state.clone(), std::mem::take(accepted))
    }
}

impl PartialEq for Rehearsal {
    fn eq(&self, other: &Rehearsal) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Rehearsal {}
