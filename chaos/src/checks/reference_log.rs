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
use rowen_state::{Entry, codec};

use crate::{
    checks::invariant::{Finding, Invariant},
    world::{
        inbox::{Arrived, Inbox},
        message::ReplicaAt,
    },
};

/// The log as replicas have applied it. All clones share it.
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
    /// The jobs of whose ends the operator's program has heard.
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

/// What replicas have applied since the last call of [`Truth::news`].
#[derive(Debug, Default)]
pub(crate) struct News {
    pub(crate) fresh: Vec<Fresh>,
    pub(crate) wrong: Vec<Finding>,
    /// How many state hashes were compared. `restored`: how many states came from snapshots.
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

    /// A leader has run the operator's program for the end of a job.
    pub(crate) fn end_is_told(&self, job: u64) {
        self.state().told.insert(job);
    }

    pub(crate) fn is_end_told(&self, job: u64) -> bool {
        self.state().told.contains(&job)
    }

    /// The last entry that any replica applied.
    pub(crate) fn last(&self) -> u64 {
        self.state().seen.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// The hash of the state after the entry at `index`, if any replica has applied that much.
    pub(crate) fn hash_at(&self, index: u64) -> Option<u128> {
        self.state().seen.range(..=index).next_back().map(|(_, seen)| seen.state_hash)
    }

    /// The size of all entries from `index` on.
    pub(crate) fn bytes_from(&self, index: u64) -> usize {
        self.state().seen.range(index..).map(|(_, seen)| seen.bytes).sum()
    }

    /// A restored cluster goes on from this state at `index`. The entries after it count as never written.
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

/// The production state machine of one replica. [`Truth`] hears of all that it applies.
pub(crate) struct Watched {
    pub(crate) machine: SimulatedStateMachine,
    pub(crate) replica: ReplicaAt,
    /// The newest cluster version that its build reads.
    pub(crate) reads: u32,
    pub(crate) truth: Truth,
}

impl Watched {
    /// A replica must never be given a record of a newer version than its build reads, because the real build would
    /// stop. The third byte of a record is its version.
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
