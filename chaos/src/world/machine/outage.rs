//! Runs a simulated agent's part in the witness protocol, and checks each of its steps against a separate record of what
//! happened on the machine.

use std::collections::{BTreeMap, BTreeSet};

use rowen_agent::{
    core::{Core, Fence, Request, TaskKey},
    wire,
};
use rowen_api::v1;

use super::Machine;
use crate::{
    checks::invariant::Invariant,
    world::{
        context::Context,
        message::{Asks, Event},
    },
};

/// The events that the checks record since a machine's last boot. Times use the machine's clock, unless noted.
#[derive(Debug, Default)]
pub(crate) struct Record {
    pub(super) is_rejected: bool,
    /// The true time at which the machine sent its latest testimony that reached a replica.
    pub(crate) testified_ms: u64,
    node_lease_ms: u64,
    heartbeats: BTreeMap<u64, u64>,
    /// The expiry time of the last lease that a leader granted.
    granted_ms: u64,
    vouched_ms: Option<u64>,
    vouches: BTreeMap<Request, BTreeSet<usize>>,
    confirmed_index: u64,
}

impl Record {
    pub(super) fn after_reboot(&self) -> Record {
        Record { testified_ms: self.testified_ms, ..Record::default() }
    }

    pub(super) fn welcomed(&mut self, node_lease_ms: u64) {
        (self.node_lease_ms, self.heartbeats) = (node_lease_ms, BTreeMap::new());
    }

    pub(super) fn answered(&mut self, seq: u64) {
        self.is_rejected = false;
        if let Some(sent_ms) = self.heartbeats.remove(&seq) {
            self.granted_ms = self.granted_ms.max(sent_ms + self.node_lease_ms);
        }
    }
}

impl Machine {
    /// Saves changed witnesses, and sends them a request if one is due.
    pub(super) fn outlast(&mut self, context: &mut Context) {
        let local_ms = self.local_ms(context.now_ms);
        let Some(agent) = &mut self.agent else { return };
        if let Some(saved) = agent.core.outage.unsaved() {
            self.disk.witnesses = saved.clone();
        }
        let Some(request) = agent.core.ask(local_ms) else { return };
        let witnesses = agent.core.outage.set().into_iter().flat_map(|set| &set.witnesses);
        for (position, witness) in witnesses.enumerate() {
            let (machine, life, witness) = (self.at, agent.life, usize::from(witness.key[0]));
            let asks = Asks { machine, life, request, witness, position };
            context.later(0, Event::Asks(asks));
        }
        self.vouched(request, None, context);
    }

    /// Whether the agent vouches for another node.
    pub(crate) fn vouch(&mut self, context: &mut Context) -> bool {
        let local_ms = self.local_ms(context.now_ms);
        if !self.agent.as_mut().is_some_and(|agent| agent.core.outage.vouch(local_ms)) {
            return false;
        }
        self.record.vouched_ms = Some(local_ms);
        self.check(!self.record.is_rejected, "vouched although it was rejected", context);
        true
    }

    /// Handles a vouch from the witness at this position in the set.
    pub(crate) fn vouched(
        &mut self,
        request: Request,
        position: Option<usize>,
        context: &mut Context,
    ) {
        let local_ms = self.local_ms(context.now_ms);
        let Some(agent) = &mut self.agent else { return };
        let vouches = self.record.vouches.entry(request).or_default();
        vouches.extend(position);
        let Some(expires_ms) = agent.core.vouched(request, position, local_ms) else { return };
        let set = agent.core.outage.set().expect("only a set extends a lease");
        let is_majority = set.witnesses.is_empty() || vouches.len() > set.witnesses.len() / 2;
        let is_bounded = expires_ms <= request.sent_ms + set.timeout_ms;
        self.check(is_majority, "extended its lease without a majority", context);
        self.check(is_bounded, "extended its lease by more than the timeout", context);
        self.check(local_ms < self.disk.lease_ms, "extended an expired lease", context);
        self.check(
            !self.record.is_rejected,
            "extended its lease although it was rejected",
            context,
        );
        self.disk.lease_ms = expires_ms;
        context.note(format_args!("m{}: witnesses extend its lease", self.at));
    }

    /// Builds the testimony for heartbeat `seq`, which the agent is about to send.
    pub(super) fn testify(&mut self, seq: u64, context: &mut Context) -> Option<v1::Testimony> {
        let local_ms = self.local_ms(context.now_ms);
        self.record.heartbeats.insert(seq, local_ms);
        let said = wire::testimony(&self.agent.as_ref()?.core, local_ms)?;
        let is_true = self.record.vouched_ms.is_none_or(|at_ms| at_ms + said.quiet_ms <= local_ms);
        self.check(is_true, "denied one of its vouches", context);
        if said.saved_index > 0 && said.saved_index != self.record.confirmed_index {
            self.record.confirmed_index = said.saved_index;
            let mut next = Core::new(Fence::default(), BTreeMap::new(), 0);
            next.resume(self.disk.witnesses.clone(), local_ms);
            let is_saved = next.outage.set().is_some_and(|set| set.id.index == said.saved_index);
            self.check(is_saved, "confirmed witnesses that are not on its disk", context);
        }
        Some(said)
    }

    pub(super) fn check_launch(&self, context: &mut Context) {
        let is_granted = self.local_ms(context.now_ms) < self.record.granted_ms;
        self.check(is_granted, "launched a task without a lease from a leader", context);
    }

    /// The leader rejects the agent, for example because its certificate was revoked.
    pub(crate) fn reject(&mut self) {
        if let Some(agent) = &mut self.agent {
            agent.core.outage.rejected();
            self.record.is_rejected = true;
        }
    }

    /// The true expiry times of the leader's lease, without and with its extensions. Returns `None` if the machine has
    /// had no lease since it booted.
    pub(crate) fn expiries_ms(&self) -> Option<(u64, u64)> {
        let has_lease = self.powered && self.disk.lease_ms > 0;
        has_lease.then(|| (self.true_ms(self.record.granted_ms), self.true_ms(self.disk.lease_ms)))
    }

    /// Extends the run time of all tasks that are not being stopped.
    pub(crate) fn prolong_tasks(&mut self, by_ms: u64) {
        for shim in self.shims.values_mut().filter(|shim| shim.stop.is_none()) {
            shim.dies_at_ms = shim.dies_at_ms.saturating_add(by_ms);
        }
    }

    /// Makes the running tasks of an allocation exit with code 0 now.
    pub(crate) fn finish_tasks(&mut self, allocation: u64, context: &mut Context) {
        for (key, shim) in self.shims.iter_mut().filter(|(key, _)| key.allocation == allocation) {
            (shim.dies_at_ms, shim.code) = (context.now_ms, 0);
            context.later(0, Event::Shim { machine: self.at, key: *key });
        }
    }

    /// The running tasks that have not received a stop order.
    pub(crate) fn undisturbed(&self) -> impl Iterator<Item = TaskKey> {
        let shims =
            self.shims.iter().filter(|(_, shim)| !shim.phase.ended() && shim.stop.is_none());
        shims.map(|(key, _)| *key)
    }

    fn check(&self, holds: bool, what: &str, context: &mut Context) {
        context.check(Invariant::Witnessed, (!holds).then(|| format!("m{} {what}", self.at)));
    }
}
