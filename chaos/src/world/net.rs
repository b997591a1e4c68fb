//! The simulated network, which determines reachability, latency, message loss and duplication. Each direction between
//! two hosts is randomized separately. This module does not inspect messages.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use rowen_raft::{ReplicaId, sim::Wire};
use tokio::time::Instant;

use crate::world::{
    inbox::{Arrived, Inbox},
    message::MachineAt,
    rng::Rng,
};

/// An endpoint of a network link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Host {
    Replica(u64),
    Machine(MachineAt),
    Client,
}

/// A handle to the simulated network. All clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct Net {
    state: Arc<Mutex<State>>,
    inbox: Inbox,
}

#[derive(Debug)]
struct State {
    rng: Rng,
    calm: bool,
    links: BTreeMap<(Host, Host), Link>,
    /// The links that are cut in one direction. Messages from the first host to the second are lost.
    cuts: BTreeSet<(Host, Host)>,
    /// The links that stay slow although the network is calm.
    delays: BTreeMap<(Host, Host), Link>,
    /// The hosts on one side of the current network partition, if there is a partition.
    island: Option<BTreeSet<Host>>,
    lost: u64,
    doubled: u64,
    /// Counts the messages to addresses without a listener. Each value is the start of the current second and the
    /// number of messages within that second.
    refused: BTreeMap<(ReplicaId, ReplicaId), (Instant, u64)>,
    most_refused: u64,
}

/// The properties of one direction of the link between two hosts.
#[derive(Clone, Copy, Debug)]
struct Link {
    least_us: u64,
    most_us: u64,
    loss_permille: u64,
    doubling_permille: u64,
}

const CALM: Link = Link { least_us: 200, most_us: 2_000, loss_permille: 0, doubling_permille: 0 };

impl Net {
    pub(crate) fn new(rng: Rng, inbox: Inbox) -> Net {
        let state = State {
            rng,
            calm: false,
            links: BTreeMap::new(),
            cuts: BTreeSet::new(),
            delays: BTreeMap::new(),
            island: None,
            lost: 0,
            doubled: 0,
            refused: BTreeMap::new(),
            most_refused: 0,
        };
        Net { state: Arc::new(Mutex::new(state)), inbox }
    }

    /// Returns the delay in microseconds for each copy of a message that is sent now. The list is empty if the message
    /// is lost.
    pub(crate) fn fate_us(&self, from: Host, to: Host) -> Vec<u64> {
        let state = &mut *self.state();
        if !state.is_open(from, to) {
            state.lost += 1;
            return Vec::new();
        }
        let link = state.link(from, to);
        if state.rng.between(1, 1_000) <= link.loss_permille {
            state.lost += 1;
            return Vec::new();
        }
        let mut copies = vec![state.rng.between(link.least_us, link.most_us)];
        if state.rng.between(1, 1_000) <= link.doubling_permille {
            state.doubled += 1;
            copies.push(state.rng.between(link.least_us, link.most_us * 20));
        }
        copies
    }

    /// Whether messages can currently be delivered.
    pub(crate) fn is_open(&self, from: Host, to: Host) -> bool {
        self.state().is_open(from, to)
    }

    /// Cuts or restores one direction of a link.
    pub(crate) fn cut(&self, from: Host, to: Host, is_cut: bool) {
        let mut state = self.state();
        match is_cut {
            true => state.cuts.insert((from, to)),
            false => state.cuts.remove(&(from, to)),
        };
    }

    /// Delays both directions of a link in a calm network.
    pub(crate) fn delay(&self, one: Host, other: Host, ms: u64) {
        let link = Link { least_us: ms * 950, most_us: ms * 1_050, ..CALM };
        self.state().delays.extend([((one, other), link), ((other, one), link)]);
    }

    /// Partitions `island` from the other hosts. Clients can still reach all hosts. `None` removes the partition.
    pub(crate) fn split(&self, island: Option<BTreeSet<Host>>) {
        self.state().island = island;
    }

    /// Randomizes each link again on its next use.
    pub(crate) fn redraw(&self) {
        self.state().links.clear();
    }

    /// Ends all message loss, duplication and delay.
    pub(crate) fn calm(&self) {
        let mut state = self.state();
        state.calm = true;
        state.cuts.clear();
        state.delays.clear();
        state.island = None;
    }

    /// The numbers of lost and duplicated messages.
    pub(crate) fn counts(&self) -> (u64, u64) {
        let state = self.state();
        (state.lost, state.doubled)
    }

    /// The highest number of requests that one replica has sent to an unavailable replica within one second.
    pub(crate) fn most_refused(&self) -> u64 {
        self.state().most_refused
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn is_open(&self, from: Host, to: Host) -> bool {
        let split = self.island.as_ref().is_some_and(|island| {
            let of_clients = matches!(from, Host::Client) || matches!(to, Host::Client);
            !of_clients && island.contains(&from) != island.contains(&to)
        });
        !split && !self.cuts.contains(&(from, to))
    }

    fn link(&mut self, from: Host, to: Host) -> Link {
        if self.calm {
            return self.delays.get(&(from, to)).copied().unwrap_or(CALM);
        }
        let rng = &mut self.rng;
        *self.links.entry((from, to)).or_insert_with(|| Link::draw(rng))
    }
}

impl Link {
    fn draw(rng: &mut Rng) -> Link {
        let (least_us, most_us) = match rng.between(0, 99) {
            0..=74 => (100, 2_000),
            75..=94 => (1_000, 30_000),
            _ => (20_000, 150_000),
        };
        let bad = rng.chance(30);
        Link {
            least_us,
            most_us,
            loss_permille: if bad { rng.between(1, 60) } else { 0 },
            doubling_permille: if rng.chance(30) { rng.between(1, 40) } else { 0 },
        }
    }
}

impl Wire for Net {
    fn carry(&self, from: ReplicaId, to: ReplicaId) -> Vec<Duration> {
        let copies = self.fate_us(Host::Replica(from.0), Host::Replica(to.0));
        copies.into_iter().map(Duration::from_micros).collect()
    }

    fn refused(&self, from: ReplicaId, to: ReplicaId) {
        let (mut state, now) = (self.state(), Instant::now());
        let (since, times) = state.refused.entry((from, to)).or_insert((now, 0));
        if now.duration_since(*since) >= Duration::from_secs(1) {
            (*since, *times) = (now, 0);
        }
        *times += 1;
        let times = *times;
        state.most_refused = state.most_refused.max(times);
    }

    fn voted(&self, voter: ReplicaId, term: u64, candidate: ReplicaId) {
        self.inbox.push(Arrived::Voted { voter: voter.0, term, candidate: candidate.0 });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_are_directional_and_partitions_are_symmetric() {
        let net = Net::new(Rng::new(1), Inbox::default());
        let (a, b, c) = (Host::Replica(1), Host::Replica(2), Host::Replica(3));
        net.cut(a, b, true);
        assert!(!net.is_open(a, b) && net.is_open(b, a));
        assert!(net.fate_us(a, b).is_empty());
        net.split(Some([c].into()));
        assert!(!net.is_open(a, c) && !net.is_open(c, a) && net.is_open(b, a));
        assert!(net.is_open(Host::Client, c), "clients are everywhere");
        net.calm();
        assert!(net.is_open(a, b) && net.is_open(c, a));
        assert_eq!(net.fate_us(a, b).len(), 1);
    }
}
