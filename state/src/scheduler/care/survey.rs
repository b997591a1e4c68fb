//! Delays a drain that would stop jobs, until it is known whether the check also fails on other nodes.
//!
//! A failed file server makes a check fail everywhere, but each node runs the check at a different moment. Waiting for
//! the other nodes' next runs would leave a job on a broken node for a whole interval, so a *survey* asks them to run the
//! check now. The failing nodes are only cordoned meanwhile. If the circuit breaker trips, they are not drained.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{AllocationId, Earlier, NodeId, Outcome},
    scheduler::{
        care::{CheckRun, Finding, HealthCheck, OnFailure, Survey, Trigger},
        nodes::{Liveness, Node, TaskPhase},
    },
};

/// The shortest survey. It is also the time in which checks that cannot be requested, such as epilogs, may fail elsewhere.
const SHORTEST_MS: u64 = 5_000;
/// The longest wait for answers, which limits how long a job stays on a broken node.
const LONGEST_MS: u64 = 120_000;
/// The time that an agent has to answer, beyond the time limit of the check.
const SLACK_MS: u64 = 10_000;
/// How many nodes are asked after the first failure. Each answer is a log entry, and most faults affect one node.
const SAMPLE: usize = 32;

impl Cluster {
    /// Whether the drain of a node must wait for a survey. The attempt `spared` would not be stopped.
    pub(crate) fn drain_needs_survey(&self, id: NodeId, spared: Option<AllocationId>) -> bool {
        let Some(node) = self.nodes.get(id) else { return false };
        let can_trip = (self.breaker_load().1 as usize) < self.derived.rooms.own_nodes();
        let others = node.owners().into_iter().filter(|owner| Some(*owner) != spared);
        let mut gangs = others
            .filter(|owner| self.is_gang(*owner))
            .filter_map(|owner| self.allocations.get(owner).filter(|gang| gang.stop.is_none()));
        let has_started = |phase: TaskPhase| phase.live() && phase != TaskPhase::Bound;
        self.has(Earlier::CheckSurveys)
            && !planted(Bug::DrainSkipsSurvey)
            && can_trip
            && self.draining_checks(id).next().is_some()
            && gangs.any(|gang| self.tasks_at(gang, id).any(|task| has_started(task.phase)))
    }

    /// The checks whose last result requires a drain of the node.
    fn draining_checks(&self, id: NodeId) -> impl Iterator<Item = &HealthCheck> {
        let checks = self.nodes.get(id).into_iter().flat_map(|node| self.checks_of(node));
        checks.filter(move |check| {
            let finding = self.care.nodes.get(id).and_then(|row| row.findings.get(&check.name));
            check.on_failure == OnFailure::Drain
                && finding.is_some_and(|finding| check.is_fatal(finding.status))
        })
    }

    /// Starts a survey for each check that requires a drain of the node, unless the check already has a survey.
    pub(crate) fn start_surveys(&mut self, id: NodeId, outcome: &mut Outcome) {
        let new = self.draining_checks(id).filter(|check| !self.is_surveying(&check.name));
        for check in new.cloned().collect::<Vec<_>>() {
            let now_ms = self.meta.now_ms;
            let survey = Survey {
                first: id,
                earliest_end_ms: now_ms + SHORTEST_MS,
                deadline_ms: now_ms + answer_ms(&check),
                asks_all: false,
            };
            self.care.surveys.insert(check.name.clone(), survey);
            let others = self.surveyed_nodes(&check);
            // The sample is spread over the cluster, because a file server often serves a range of nodes.
            let sample = others.iter().step_by(others.len().div_ceil(SAMPLE).max(1));
            // The failing nodes are asked too, in case a fault of all nodes ended before the others ran the check.
            let mut failing = self.cared_for(|row| row.findings.contains_key(&check.name));
            failing.retain(|node| self.is_cordoned_by_check(*node));
            for node in sample.chain(&failing) {
                self.ask_to_run(*node, &check, survey.deadline_ms, outcome);
            }
        }
    }

    /// Asks all nodes, the first time that a check with a survey fails on a second node.
    pub(crate) fn widen_survey(&mut self, id: NodeId, name: &str, outcome: &mut Outcome) {
        let policy = self.health_policy().clone();
        let Some(check) = policy.checks.iter().find(|check| check.name == name) else { return };
        let survey = self.care.surveys.get_mut(name);
        let Some(survey) = survey.filter(|one| one.first != id && !one.asks_all) else { return };
        // If the check hangs, the sample has used up most of the time.
        let deadline_ms = self.meta.now_ms + answer_ms(check);
        (survey.asks_all, survey.deadline_ms) = (true, deadline_ms);
        for node in self.surveyed_nodes(check).into_iter().filter(|node| *node != id) {
            self.ask_to_run(node, check, deadline_ms, outcome);
        }
    }

    /// The nodes whose failure would count toward the circuit breaker.
    fn surveyed_nodes(&self, check: &HealthCheck) -> Vec<NodeId> {
        let counts = |node: &&Node| node.in_service() && self.check_applies(check, node);
        self.nodes.values().filter(counts).map(|node| node.id).collect()
    }

    /// Only a periodic check can run beside tasks. A node that has another kind of request keeps that request.
    fn ask_to_run(
        &mut self,
        id: NodeId,
        check: &HealthCheck,
        deadline_ms: u64,
        outcome: &mut Outcome,
    ) {
        let (trigger, earlier) = (Trigger::Periodic, self.check_run(id));
        let is_busy = |run: &CheckRun| run.trigger != trigger || run.checks.contains(&check.name);
        if !check.triggers.contains(&trigger) || earlier.is_some_and(is_busy) {
            return;
        }
        let is_wanted = |one: &HealthCheck| {
            one.name == check.name || earlier.is_some_and(|run| run.checks.contains(&one.name))
        };
        let deadline_ms = deadline_ms.max(earlier.map_or(0, |run| run.deadline_ms));
        if let Some(run) =
            self.nodes.get(id).and_then(|node| self.plan_run(node, trigger, is_wanted))
        {
            self.start_run(id, CheckRun { deadline_ms, ..run }, outcome);
        }
    }

    /// Ends the surveys that did not trip the circuit breaker, and drains the nodes that still fail.
    pub(crate) fn end_surveys(&mut self, outcome: &mut Outcome) {
        let now_ms = self.meta.now_ms;
        let is_over = |(name, survey): &(&String, &Survey)| {
            now_ms >= survey.deadline_ms
                || (now_ms >= survey.earliest_end_ms && !self.awaits_result_of(name, survey))
        };
        let over = self.care.surveys.iter().filter(is_over);
        for name in over.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.care.surveys.remove(&name);
            for id in self.cared_for(|row| row.findings.contains_key(&name)) {
                if self.draining_checks(id).any(|check| check.name == name) {
                    self.drain_cordoned(id, None, outcome);
                }
            }
        }
    }

    /// Whether a node has been asked to run a check, by a survey or after a failed job, and its answer matters.
    ///
    /// A node that has just failed is not awaited, because its check may hang. A failure from before the survey, which
    /// the circuit breaker has held back, may be long over.
    fn awaits_result_of(&self, name: &String, survey: &Survey) -> bool {
        let is_awaited = |run: &CheckRun| run.trigger != Trigger::Idle && run.checks.contains(name);
        let is_old = |finding: &Finding| finding.since_ms + SHORTEST_MS < survey.earliest_end_ms;
        self.care.nodes.iter().any(|(id, row)| {
            let matters = |node: &Node| {
                node.is_usable()
                    || (node.liveness == Liveness::Up && row.findings.get(name).is_some_and(is_old))
            };
            row.run.as_ref().is_some_and(is_awaited) && self.nodes.get(id).is_some_and(matters)
        })
    }
}

/// How long a survey waits for the nodes that it has asked.
fn answer_ms(check: &HealthCheck) -> u64 {
    (check.timeout_ms * u64::from(check.retries + 1) + SLACK_MS).min(LONGEST_MS)
}
