//! Adds and cancels reservations, and manages their windows: it sends preemption notices in advance, opens each window,
//! and closes it.

use std::collections::BTreeSet;

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{
        AllocationId, Answer, Earlier, FieldError, JobId, NodeId, Outcome, Reply, ReservationId,
        reasons::{Absent, Counted, Missing, Out, Problem, Refusal, Why},
    },
    scheduler::{
        jobs::spec::MAX_NOTICE_MS,
        nodes::{Duty, Node, Owner, StopReason},
        old_rules::OldWords,
        queues::{
            Phase, Reservation, ReservationSpec, reservation::RESERVATIONS, windows::LATE_MS,
        },
    },
};

/// How long a reservation stays in the state after its last window.
const KEPT_MS: u64 = 7 * 86_400_000;

impl Cluster {
    pub(crate) fn reserve(&mut self, spec: &ReservationSpec, outcome: &mut Outcome) -> Answer {
        spec.validate()?;
        if self.reservation_named(&spec.name).is_some_and(Reservation::is_on) {
            return Err(Refusal::ReservationExists(spec.name.clone()));
        }
        if self.reservations.len() >= RESERVATIONS {
            return Err(Refusal::too_many(Counted::Reservations, RESERVATIONS));
        }
        if let Some(queue) = spec.queue.as_ref().filter(|queue| self.queue_named(queue).is_none()) {
            return Err(FieldError::invalid(
                "queue",
                Problem::ReservationQueueMissing { queue: queue.to_owned() },
            )
            .into());
        }
        let spec = self.with_start(spec)?;
        let (id, start_ms) = (ReservationId(self.meta.last_reservation + 1), spec.first_ms());
        let cells = self.seat_window(id, &spec)?;
        self.meta.last_reservation = id.0;
        let old = self.reservation_named(&spec.name).map(|old| old.id);
        old.map(|old| self.reservations.remove(old));
        let (phase, missing) = (Phase::Planned, None);
        let new =
            Reservation { id, spec, phase, start_ms, cells, windows: 0, breaches: 0, missing };
        self.reservations.insert(id, new);
        self.derive_reserved();
        self.advance_window(id, outcome);
        Ok(Reply::Done)
    }

    /// Fills in when the first window opens. This is never so soon that a job or a filler which has to leave could not
    /// be given its full notice.
    fn with_start(&self, spec: &ReservationSpec) -> Result<ReservationSpec, FieldError> {
        let earliest_ms = self.earliest_window(spec);
        let start_ms = match (spec.start_ms, spec.every_ms) {
            (None, _) => earliest_ms,
            (Some(start_ms), _) if start_ms >= earliest_ms => start_ms,
            (Some(_), None) => {
                let in_s = (earliest_ms - self.meta.now_ms).div_ceil(1_000);
                return Err(FieldError::invalid(
                    "start",
                    Problem::StartTooSoon { earliest_s: in_s },
                ));
            }
            (Some(start_ms), Some(every_ms)) => {
                start_ms + (earliest_ms - start_ms).div_ceil(every_ms) * every_ms
            }
        };
        Ok(ReservationSpec { start_ms: Some(start_ms), ..spec.clone() })
    }

    pub(crate) fn cancel_reservation(&mut self, name: &str) -> Answer {
        let Some((id, open)) = self.reservation_named(name).map(|one| (one.id, one.is_open()))
        else {
            return Err(Absent::Reservation(name.to_owned()).into());
        };
        if open {
            self.close_window(id);
        }
        self.reservations.remove(id);
        self.derive_reserved();
        Ok(Reply::Done)
    }

    /// Opens and closes windows, and gives notice for those that open soon. Called at every tick.
    pub(crate) fn advance_calendar(&mut self, outcome: &mut Outcome) {
        let ids: Vec<ReservationId> = self.reservations.iter().map(|(id, _)| id).collect();
        if self.has(Earlier::OrderedWindows) {
            // A window can open at the moment when another closes. The closing window must release its nodes first.
            let skips = self.has(Earlier::MissedWindows);
            let ends = |one: &Reservation| {
                (one.is_open() || (skips && one.is_on())) && self.meta.now_ms >= one.end_ms()
            };
            let ended: Vec<ReservationId> =
                self.reservations.values().filter(|one| ends(one)).map(|one| one.id).collect();
            ended.into_iter().for_each(|id| self.close_window(id));
        }
        ids.into_iter().for_each(|id| self.advance_window(id, outcome));
    }

    fn advance_window(&mut self, id: ReservationId, outcome: &mut Outcome) {
        let (now_ms, one) = (self.meta.now_ms, self.reservations.get(id).expect("listed"));
        match one.phase {
            Phase::Planned if now_ms >= one.start_ms => self.open_window(id, outcome),
            Phase::Planned => {
                self.mend_window(id);
                self.make_way(id, outcome);
            }
            Phase::Open if now_ms >= one.end_ms() => self.close_window(id),
            Phase::Over if now_ms >= one.end_ms() + KEPT_MS => drop(self.reservations.remove(id)),
            Phase::Open | Phase::Over => {}
        }
    }

    /// Replaces an out-of-service node of an upcoming window, or records what the window lacks.
    fn mend_window(&mut self, id: ReservationId) {
        let one = self.reservations.get(id).expect("listed");
        let out = one.nodes().find(|node| !self.will_be_whole(*node));
        let found = match (out.filter(|_| one.spec.queue.is_some()), one.spec.shape) {
            (None, _) => Ok(None),
            (Some(_), Some(shape)) => {
                self.seat_shape(id, &one.spec, shape, one.start_ms, &one.cells).map(Some)
            }
            (Some(node), None) if self.nodes.contains(node) => Err(Missing::NodeOut(node)),
            (Some(node), None) => Err(Missing::NodeGone(node)),
        };
        let (cells, missing) = match found {
            Ok(cells) => (cells, None),
            Err(missing) => (None, Some(self.missing_in_words(missing))),
        };
        if cells.is_none() && missing == one.missing {
            return;
        }
        let one = self.reservations.get_mut(id).expect("listed");
        one.missing = missing;
        if let Some(cells) = cells {
            one.cells = cells;
            self.derive_reserved();
        }
    }

    /// Gives notice to the jobs and fillers that have to leave for a window, so early that their notice is over when
    /// the window opens.
    fn make_way(&mut self, id: ReservationId, outcome: &mut Outcome) {
        let one = self.reservations.get(id).expect("listed");
        if !self.is_due(one, MAX_NOTICE_MS) || planted(Bug::WindowForgotten) {
            return;
        }
        let nodes = one.nodes().filter_map(|node| self.nodes.get(node));
        let mut owners: Vec<AllocationId> = nodes.flat_map(Node::owners).collect();
        owners.sort_unstable();
        owners.dedup();
        let leaves = |id: &AllocationId| {
            self.allocations.get(*id).is_some_and(|owner| {
                owner.stop.is_none()
                    && self.must_leave(one, owner.owner)
                    && self.is_due(one, owner.notice_ms)
            })
        };
        owners.retain(leaves);
        let why = Why::WindowBegins(id);
        for owner in owners {
            match self.allocations.get(owner).map(|owner| owner.owner) {
                Some(Owner::Gang { job, .. }) => {
                    self.stop_gang(job, StopReason::Reserved, &why, outcome);
                }
                _ => self.stop(owner, StopReason::Reserved, outcome),
            }
        }
    }

    fn open_window(&mut self, id: ReservationId, outcome: &mut Outcome) {
        self.make_way(id, outcome);
        let one = self.reservations.get(id).expect("listed");
        let nodes: Vec<NodeId> = one.nodes().collect();
        let for_queue = one.spec.queue.is_some();
        let holders = nodes.iter().filter_map(|node| self.nodes.get(*node)).flat_map(Node::holders);
        let foreign =
            |id: &JobId| self.jobs.get(*id).is_some_and(|job| !self.is_for(one, &job.spec.queue));
        let holders: BTreeSet<JobId> = holders.filter(foreign).collect();
        let missing = self.breach(one).map(|missing| self.missing_in_words(missing));
        let one = self.reservations.get_mut(id).expect("listed");
        (one.phase, one.windows) = (Phase::Open, one.windows + 1);
        one.breaches += u64::from(missing.is_some());
        one.missing = missing;
        for job in holders {
            self.release_hold(job, &Why::WindowBegins(id), outcome);
        }
        if !for_queue {
            self.set_aside(&nodes, id, outcome);
        }
        self.derive_cells();
        self.drop_foreign_spares();
    }

    /// The first broken promise when a window opens, if there is any.
    fn breach(&self, one: &Reservation) -> Option<Missing> {
        if planted(Bug::WindowForgotten) {
            return None;
        }
        let late_ms = self.meta.now_ms - one.start_ms;
        if late_ms > LATE_MS {
            return Some(Missing::Late { late_ms });
        }
        one.nodes().find_map(|id| {
            let Some(node) = self.nodes.get(id) else { return Some(Missing::NodeGone(id)) };
            if one.spec.queue.is_some() && !self.is_whole(id) {
                return Some(Missing::NodeWasOut(id));
            }
            let mut owners = node.owners().into_iter().filter_map(|id| self.allocations.get(id));
            let left = owners.find(|owner| self.must_leave(one, owner.owner))?;
            Some(match left.owner {
                Owner::Gang { job, .. } => Missing::JobStayed { job, node: id },
                Owner::Instance { .. } => Missing::FillerStayed(id),
            })
        })
    }

    /// Ends a window. One that has never opened counts as a breach.
    fn close_window(&mut self, id: ReservationId) {
        let one = self.reservations.get(id).expect("listed");
        if !one.is_open() {
            let late_ms = self.meta.now_ms - one.start_ms;
            let missing = Some(self.missing_in_words(Missing::Late { late_ms }));
            let one = self.reservations.get_mut(id).expect("listed");
            (one.windows, one.breaches, one.missing) = (one.windows + 1, one.breaches + 1, missing);
        }
        let one = self.reservations.get(id).expect("listed");
        let next_ms = one.spec.windows().after(self.meta.now_ms.max(one.end_ms()));
        if one.spec.queue.is_none() {
            let aside = self.aside(id);
            for node in one.nodes().collect::<Vec<_>>() {
                let is_aside = |node: &Node| {
                    node.duty == Duty::Cordoned
                        && (&node.reason, node.set_aside) == (&aside.0, aside.1)
                };
                if self.nodes.get(node).is_some_and(is_aside) {
                    let node = self.nodes.get_mut(node).expect("looked up above");
                    (node.duty, node.reason, node.set_aside) =
                        (Duty::InService, String::new(), None);
                }
            }
        }
        let one = self.reservations.get_mut(id).expect("listed");
        match next_ms {
            Some(start_ms) => {
                // While the cluster had no leader, windows may have passed without being opened. They count as
                // breaches.
                let passed = |every_ms| (start_ms - one.start_ms) / every_ms - 1;
                let missed = one.spec.every_ms.map_or(0, passed);
                (one.windows, one.breaches) = (one.windows + missed, one.breaches + missed);
                (one.phase, one.start_ms) = (Phase::Planned, start_ms);
            }
            None => one.phase = Phase::Over,
        }
        self.derive_reserved();
        self.derive_cells();
    }

    /// Takes nodes out of service for a window. Nodes that an operator took out of service stay as they are.
    pub(crate) fn set_aside(
        &mut self,
        nodes: &[NodeId],
        window: ReservationId,
        outcome: &mut Outcome,
    ) {
        let aside = self.aside(window);
        for id in nodes {
            if self.nodes.get(*id).is_some_and(|node| node.duty == Duty::InService) {
                let node = self.nodes.get_mut(*id).expect("looked up above");
                node.duty = Duty::Cordoned;
                (node.reason, node.set_aside) = aside.clone();
                self.release_holds_on(*id, Out::SetAside, outcome);
            }
        }
    }

    /// The `reason` and `set_aside` of a node that a window takes out of service. Version 2 stores only the reason, as
    /// text.
    fn aside(&self, window: ReservationId) -> (String, Option<ReservationId>) {
        match self.reservations.get(window) {
            Some(one) if !self.has(Earlier::StructuredReasons) => (set_aside(&one.spec.name), None),
            _ => (String::new(), Some(window)),
        }
    }
}

/// The reason of a node that a window of the calendar has taken out of service.
pub(crate) fn set_aside(reservation: &str) -> String {
    format!("reservation {reservation}")
}
