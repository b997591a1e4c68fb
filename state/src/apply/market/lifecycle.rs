//! Advances leases through their phases. Every log entry advances the clock, so due transitions are processed at the
//! end of every entry.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster, Fact, Feature, Lease, LeaseId, LeaseKind, LeasePhase, NodeId, Outcome, Replan, Windows,
};

impl Cluster {
    /// Advances the leases that are due, and the leased nodes that the entry has changed. Then records any breaches.
    pub(in crate::apply) fn tend_leases(&mut self, outcome: &mut Outcome) {
        if self.leases.is_empty() {
            return self.note_low_credit();
        }
        while let Some(&(at_ms, id)) = self.derived.market.due.get_min()
            && at_ms <= self.meta.now_ms
        {
            self.advance_lease(id);
            outcome.replan = Replan::All;
        }
        self.tend_changed_nodes(outcome);
        let early: Vec<LeaseId> =
            self.leases.dirty().into_iter().filter(|id| self.is_ready_early(*id)).collect();
        if !early.is_empty() {
            early.into_iter().for_each(|id| self.open_early(id));
            self.tend_changed_nodes(outcome);
            outcome.replan = Replan::All;
        }
        self.leases.dirty().into_iter().for_each(|id| self.write_breach(id));
        self.note_low_credit();
    }

    fn tend_changed_nodes(&mut self, outcome: &mut Outcome) {
        self.nodes.dirty().into_iter().for_each(|node| self.tend_node(node, outcome));
    }

    /// The additional work of a tick: reviews the nodes in transition, and the leases whose window is near.
    pub(in crate::apply) fn tick_leases(&mut self, outcome: &mut Outcome) {
        let (listed, now_ms) = (&self.derived.market, self.meta.now_ms);
        let watched: Vec<LeaseId> = listed
            .watched
            .iter()
            .take_while(|(at_ms, _)| *at_ms <= now_ms)
            .map(|(_, id)| *id)
            .collect();
        let moving: Vec<NodeId> = listed.moving.iter().copied().collect();
        moving.into_iter().for_each(|node| self.nodes.touch(node));
        for id in watched {
            self.replace_failed(id);
            self.make_way_for_lease(id, outcome);
        }
        self.tick_hours(outcome);
        self.forget_billing();
    }

    /// Takes one step of a lease that is due.
    fn advance_lease(&mut self, id: LeaseId) {
        let (now_ms, lease) = (
            self.meta.now_ms,
            self.leases.get(id).expect("the lease indexes match the lease table"),
        );
        match lease.phase {
            LeasePhase::Planned => self.enter(id, LeasePhase::Preparing),
            LeasePhase::Preparing => {
                let (is_late, gpus) = (!lease.opens_in_time(now_ms), lease.gpus);
                self.enter(id, LeasePhase::Open);
                self.note_lease(id, Fact::Start);
                if is_late {
                    self.set_breach(id, gpus);
                }
            }
            LeasePhase::Open if now_ms + lease.notice_ms >= lease.end_ms() => {
                self.enter(id, LeasePhase::Ending)
            }
            LeasePhase::Ending if now_ms >= lease.end_ms() => {
                let goes_on = lease.windows.after(now_ms).is_some();
                self.enter(id, if goes_on { LeasePhase::Planned } else { LeasePhase::Over });
                self.note_lease(id, Fact::End);
            }
            LeasePhase::Owed if now_ms >= lease.windows.end_ms() => {
                self.enter(id, LeasePhase::Over)
            }
            LeasePhase::Over => self.change_lease(id, |this| drop(this.leases.remove(id))),
            // A month has ended.
            LeasePhase::Open | LeasePhase::Ending | LeasePhase::Owed => {
                self.change_lease(id, |this| this.bill(id))
            }
        }
    }

    /// Bills a lease until now, and changes its phase. When the lease ends, the unbilled credit returns to the buyer.
    pub(super) fn enter(&mut self, id: LeaseId, phase: LeasePhase) {
        self.change_lease(id, |this| {
            this.bill(id);
            let lease = this.leases.get_mut(id).expect("the caller looked it up");
            lease.phase = phase;
            match phase {
                LeasePhase::Planned => {
                    lease.start_ms =
                        lease.windows.after(this.meta.now_ms).expect("the caller looked it up")
                }
                LeasePhase::Over => {
                    let unbilled = i128::from(lease.amount_micros) - lease.ledger.micros();
                    this.buyers
                        .get_mut(lease.buyer)
                        .expect("buyers are never removed")
                        .owed_micros -= unbilled;
                }
                _ => {}
            }
        });
        self.meter_buyers_waits(self.leases.get(id).expect("the caller looked it up").buyer);
    }

    /// Whether a spot or on-demand lease has all its nodes before the time that was kept for their hand-over is over.
    fn is_ready_early(&self, id: LeaseId) -> bool {
        self.leases.get(id).is_some_and(|lease| {
            lease.phase == LeasePhase::Preparing
                && lease.kind != LeaseKind::Reserved
                && lease.sound_gpus == lease.gpus
                && (lease.tariffs.len() == 1 || !self.has(Feature::AnnouncedPrices))
                && self.is_as_cheap_now(lease)
        })
    }

    /// An earlier start may reach into hours with another price, or with none.
    fn is_as_cheap_now(&self, lease: &Lease) -> bool {
        let cost = |first_ms| {
            self.checked_cost(
                &lease.tariffs[..1],
                lease.gpus,
                Windows { first_ms, ..lease.windows },
            )
        };
        matches!((cost(self.meta.now_ms), cost(lease.start_ms)), (Ok((now, _)), Ok((then, _))) if now <= then)
    }

    fn open_early(&mut self, id: LeaseId) {
        self.change_lease(id, |this| {
            this.bill(id);
            let (now_ms, lease) =
                (this.meta.now_ms, this.leases.get_mut(id).expect("the caller looked it up"));
            let earlier_ms = lease.start_ms - now_ms;
            lease.tariffs.iter_mut().skip(1).for_each(|(since_ms, _)| *since_ms -= earlier_ms);
            (lease.windows.first_ms, lease.start_ms, lease.lead_ms) = (now_ms, now_ms, 0);
        });
        self.advance_lease(id);
    }

    pub(super) fn write_breach(&mut self, id: LeaseId) {
        self.set_breach(id, self.leases.get(id).map_or(0, |lease| lease.missing_gpus()));
    }

    fn set_breach(&mut self, id: LeaseId, gpus: u32) {
        let lease = self.leases.get_mut(id).expect("it was changed, not removed");
        if gpus != lease.breach_gpus && !planted(Bug::BreachForgotten) {
            lease.breaches += u32::from(lease.breach_gpus == 0);
            lease.breach_gpus = gpus;
            self.note_lease(id, Fact::Breach(gpus));
        }
    }
}
