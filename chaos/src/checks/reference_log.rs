//! The reference copy of the applied log. The first replica to apply an entry defines the entry's content and the
//! resulting state hash, and all other replicas are compared against it. The code under test never reads this copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::Hasher,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use fnv::FnvHasher;
use rowen_raft::{Applied, StateMachine};
use rowen_server::SimulatedStateMachine;
use rowen_state::{command::Entry, model::codec};

use crate::{
    checks::invariant::{Finding, Invariant},
    world::{
        inbox::{Arrived, Inbox},
        message::ReplicaAt,
    },
};

/// The log as the replicas have applied it. Clones share the same log.
#[derive(Clone, Debug)]
pub(crate) struct Truth {
    state: Arc<Mutex<State>>,
    inbox: Inbox,
}

#[derive(Debug, Default)]
struct State {
    seen: BTreeMap<u64, Seen>,
    fresh: Vec<Fresh>,
    wrong: Vec<Finding>,
    compared: u64,
    restored: u64,
    /// The jobs for which the job end hook has run.
    told: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seen {
    entry: u64,
    state_hash: u128,
    bytes: usize,
}

/// An entry that no replica had applied before.
#[derive(Debug)]
pub(crate) struct Fresh {
    pub(crate) index: u64,
    pub(crate) entry: Entry,
    pub(crate) state_hash: u128,
}

/// The new entries and violations since the last call of [`Truth::news`].
#[derive(Debug, Default)]
pub(crate) struct News {
    pub(crate) fresh: Vec<Fresh>,
    pub(crate) wrong: Vec<Finding>,
    /// The number of state hashes compared. `restored` is the number of states that were loaded from snapshots.
    pub(crate) compared: u64,
    pub(crate) restored: u64,
}

impl Truth {
    pub(crate) fn new(inbox: Inbox) -> Truth {
        Truth { state: Arc::default(), inbox }
    }

    pub(crate) fn news(&self) -> News {
        let state = &mut *self.state();
        News {
            fresh: std::mem::take(&mut state.fresh),
            wrong: std::mem::take(&mut state.wrong),
            compared: std::mem::take(&mut state.compared),
            restored: std::mem::take(&mut state.restored),
        }
    }

    /// Records that a leader has run the job end hook for `job`.
    pub(crate) fn end_is_told(&self, job: u64) {
        self.state().told.insert(job);
    }

    pub(crate) fn is_end_told(&self, job: u64) -> bool {
        self.state().told.contains(&job)
    }

    /// Returns the last index that any replica has applied.
    pub(crate) fn last(&self) -> u64 {
        self.state().seen.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// Returns the state hash after the last known entry at or before `index`.
    pub(crate) fn hash_at(&self, index: u64) -> Option<u128> {
        self.state().seen.range(..=index).next_back().map(|(_, seen)| seen.state_hash)
    }

    /// Returns the total size of the entry at `index` and all later entries.
    pub(crate) fn bytes_from(&self, index: u64) -> usize {
        self.state().seen.range(index..).map(|(_, seen)| seen.bytes).sum()
    }

    /// Records a restore to the given state at `index`, and discards all later entries.
    pub(crate) fn go_back(&self, index: u64, state_hash: u128) {
        let state = &mut *self.state();
        state.seen.split_off(&index);
        state.seen.insert(index, Seen { entry: 0, state_hash, bytes: 0 });
    }

    fn applied(&self, replica: ReplicaAt, index: u64, bytes: &[u8], state_hash: u128) {
        let state = &mut *self.state();
        let seen = Seen { entry: fnv(bytes), state_hash, bytes: bytes.len() };
        state.compared += 1;
        if let Some(known) = state.seen.get(&index) {
            let what = match (known.entry == seen.entry, known.state_hash == seen.state_hash) {
                (true, true) => return,
                (true, false) => "has a different state after",
                (false, _) => "applied a different entry at",
            };
            let what = format!("replica {replica} {what} #{index}");
            state.wrong.push(Finding::new(Invariant::SameHash, what));
        } else {
            let entry = codec::decode(bytes).expect("it was applied");
            state.seen.insert(index, seen);
            state.fresh.push(Fresh { index, entry, state_hash });
        }
        self.inbox.push(Arrived::Applied);
    }

    fn restored(&self, replica: ReplicaAt, index: u64, state_hash: u128) {
        let state = &mut *self.state();
        state.restored += 1;
        let known = state.seen.range(..=index).next_back().map(|(_, seen)| seen.state_hash);
        if known.is_some_and(|known| known != state_hash) {
            let what = format!("replica {replica} restored a different state at #{index}");
            state.wrong.push(Finding::new(Invariant::SnapshotReplays, what));
            self.inbox.push(Arrived::Applied);
        }
    }

    fn wrong(&self, finding: Finding) {
        self.state().wrong.push(finding);
        self.inbox.push(Arrived::Applied);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn fnv(bytes: &[u8]) -> u64 {
    let mut digest = FnvHasher::default();
    digest.write(bytes);
    digest.finish()
}

/// Wraps a replica's production state machine, and reports every applied entry and snapshot to [`Truth`].
pub(crate) struct Watched {
    pub(crate) machine: SimulatedStateMachine,
    pub(crate) replica: ReplicaAt,
    /// The newest cluster version that the replica's build can read.
    pub(crate) reads: u32,
    pub(crate) truth: Truth,
}

impl Watched {
    /// Checks that a replica never receives a record that its build cannot read, which would stop the real build. The
    /// third byte of a record is its version.
    fn check_reads(&self, index: u64, bytes: &[u8]) {
        let version = bytes.get(2).copied();
        if version.is_none_or(|version| u32::from(version) > self.reads) {
            let what = format!(
                "replica {} supports version {} but received {version:?} at #{index}",
                self.replica, self.reads
            );
            self.truth.wrong(Finding::new(Invariant::NothingLost, what));
        }
    }
}

impl StateMachine for Watched {
    fn apply(&mut self, index: u64, entry: &[u8]) -> Applied {
        self.check_reads(index, entry);
        let applied = self.machine.apply(index, entry);
        self.truth.applied(self.replica, index, entry, self.machine.cluster().state_hash());
        applied
    }

    fn applied(&mut self, index: u64) {
        self.machine.applied(index);
    }

    fn snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        self.machine.snapshot()
    }

    fn restore(&mut self, index: u64, snapshot: &[u8]) -> Result<(), String> {
        self.check_reads(index, snapshot);
        self.machine.restore(index, snapshot)?;
        self.truth.restored(self.replica, index, self.machine.cluster().state_hash());
        Ok(())
    }
}
