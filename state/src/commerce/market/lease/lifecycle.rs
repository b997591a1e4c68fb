//! Advances leases through their phases. Every log entry advances the clock, so due transitions are processed at the
//! end of every entry.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{Fact, Lease, LeasePhase},
    },
    model::{Earlier, LeaseId, LeaseKind, NodeId, Outcome, Replan},
    scheduler::queues::Windows,
};

impl Commerce {
    /// Advances the leases that are due, and the leased nodes that the entry has changed. Then records any breaches.
    pub(crate) fn tend_leases(cluster: &mut Cluster, outcome: &mut Outcome) {
        if cluster.commerce.leases.is_empty() {
            return Self::note_low_credit(cluster);
        }
        while let Some(&(at_ms, id)) = cluster.commerce.listed.due.get_min()
            && at_ms <= cluster.meta.now_ms
        {
            Self::advance_lease(cluster, id);
            outcome.replan = Replan::All;
        }
        Self::tend_changed_nodes(cluster, outcome);
        let early: Vec<LeaseId> = cluster
            .commerce
            .leases
            .dirty()
            .into_iter()
            .filter(|id| Self::is_ready_early(cluster, *id))
            .collect();
        if !early.is_empty() {
            early.into_iter().for_each(|id| Self::open_early(cluster, id));
            Self::tend_changed_nodes(cluster, outcome);
            outcome.replan = Replan::All;
        }
        cluster.commerce.leases.dirty().into_iter().for_each(|id| Self::write_breach(cluster, id));
        Self::note_low_credit(cluster);
    }

    fn tend_changed_nodes(cluster: &mut Cluster, outcome: &mut Outcome) {
        cluster.nodes.dirty().into_iter().for_each(|node| Self::tend_node(cluster, node, outcome));
    }

    /// The additional work of a tick: reviews the nodes in transition, and the leases whose window is near.
    pub(crate) fn tick_leases(cluster: &mut Cluster, outcome: &mut Outcome) {
        let (listed, now_ms) = (&cluster.commerce.listed, cluster.meta.now_ms);
        let watched: Vec<LeaseId> = listed
            .watched
            .iter()
            .take_while(|(at_ms, _)| *at_ms <= now_ms)
            .map(|(_, id)| *id)
            .collect();
        let moving: Vec<NodeId> = listed.moving.iter().copied().collect();
        moving.into_iter().for_each(|node| cluster.nodes.touch(node));
        for id in watched {
            Self::replace_failed(cluster, id);
            Self::make_way_for_lease(cluster, id, outcome);
        }
        Self::tick_hours(cluster, outcome);
        Self::forget_billing(cluster);
    }

    /// Takes one step of a lease that is due.
    fn advance_lease(cluster: &mut Cluster, id: LeaseId) {
        let (now_ms, lease) = (
            cluster.meta.now_ms,
            cluster.commerce.leases.get(id).expect("the lease indexes match the lease table"),
        );
        match lease.phase {
            LeasePhase::Planned => Self::enter(cluster, id, LeasePhase::Preparing),
            LeasePhase::Preparing => {
                let (is_late, gpus) = (!lease.opens_in_time(now_ms), lease.gpus);
                Self::enter(cluster, id, LeasePhase::Open);
                Self::note_lease(cluster, id, Fact::Start);
                if is_late {
                    Self::set_breach(cluster, id, gpus);
                }
            }
            LeasePhase::Open if now_ms + lease.notice_ms >= lease.end_ms() => {
                Self::enter(cluster, id, LeasePhase::Ending)
            }
            LeasePhase::Ending if now_ms >= lease.end_ms() => {
                let goes_on = lease.windows.after(now_ms).is_some();
                Self::enter(
                    cluster,
                    id,
                    if goes_on { LeasePhase::Planned } else { LeasePhase::Over },
                );
                Self::note_lease(cluster, id, Fact::End);
            }
            LeasePhase::Owed if now_ms >= lease.windows.end_ms() => {
                Self::enter(cluster, id, LeasePhase::Over)
            }
            LeasePhase::Over => {
                Self::change_lease(cluster, id, |this| drop(this.commerce.leases.remove(id)))
            }
            // A month has ended.
            LeasePhase::Open | LeasePhase::Ending | LeasePhase::Owed => {
                Self::change_lease(cluster, id, |this| Commerce::bill(this, id))
            }
        }
    }

    /// Bills a lease until now, and changes its phase. When the lease ends, the unbilled credit returns to the buyer.
    pub(crate) fn enter(cluster: &mut Cluster, id: LeaseId, phase: LeasePhase) {
        Self::change_lease(cluster, id, |this| {
            Commerce::bill(this, id);
            let lease = this.commerce.leases.get_mut(id).expect("the caller looked it up");
            lease.phase = phase;
            match phase {
                LeasePhase::Planned => {
                    lease.start_ms =
                        lease.windows.after(this.meta.now_ms).expect("the caller looked it up")
                }
                LeasePhase::Over => {
                    let unbilled = i128::from(lease.amount_micros) - lease.ledger.micros();
                    this.commerce
                        .buyers
                        .get_mut(lease.buyer)
                        .expect("buyers are never removed")
                        .owed_micros -= unbilled;
                }
                _ => {}
            }
        });
        Self::meter_buyers_waits(
            cluster,
            cluster.commerce.leases.get(id).expect("the caller looked it up").buyer,
        );
    }

    /// Whether a spot or on-demand lease has all its nodes before the time that was kept for their hand-over is over.
    fn is_ready_early(view: &Cluster, id: LeaseId) -> bool {
        view.commerce.leases.get(id).is_some_and(|lease| {
            lease.phase == LeasePhase::Preparing
                && lease.kind != LeaseKind::Reserved
                && lease.sound_gpus == lease.gpus
                && (lease.tariffs.len() == 1 || !view.has(Earlier::AnnouncedPrices))
                && Self::is_as_cheap_now(view, lease)
        })
    }

    /// An earlier start may reach into hours with another price, or with none.
    fn is_as_cheap_now(view: &Cluster, lease: &Lease) -> bool {
        let cost = |first_ms| {
            view.commerce.checked_cost(
                &lease.tariffs[..1],
                lease.gpus,
                Windows { first_ms, ..lease.windows },
            )
        };
        matches!((cost(view.meta.now_ms), cost(lease.start_ms)), (Ok((now, _)), Ok((then, _))) if now <= then)
    }

    fn open_early(cluster: &mut Cluster, id: LeaseId) {
        Self::change_lease(cluster, id, |this| {
            Commerce::bill(this, id);
            let (now_ms, lease) = (
                this.meta.now_ms,
                this.commerce.leases.get_mut(id).expect("the caller looked it up"),
            );
            let earlier_ms = lease.start_ms - now_ms;
            lease.tariffs.iter_mut().skip(1).for_each(|(since_ms, _)| *since_ms -= earlier_ms);
            (lease.windows.first_ms, lease.start_ms, lease.lead_ms) = (now_ms, now_ms, 0);
        });
        Self::advance_lease(cluster, id);
    }

    pub(crate) fn write_breach(cluster: &mut Cluster, id: LeaseId) {
        Self::set_breach(
            cluster,
            id,
            cluster.commerce.leases.get(id).map_or(0, |lease| lease.missing_gpus()),
        );
    }

    fn set_breach(cluster: &mut Cluster, id: LeaseId, gpus: u32) {
        let lease = cluster.commerce.leases.get_mut(id).expect("it was changed, not removed");
        if gpus != lease.breach_gpus && !planted(Bug::BreachForgotten) {
            lease.breaches += u32::from(lease.breach_gpus == 0);
            lease.breach_gpus = gpus;
            Self::note_lease(cluster, id, Fact::Breach(gpus));
        }
    }
}
