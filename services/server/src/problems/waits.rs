//! Times the waits in `waits/list.rs`, and reports those that have exceeded their deadlines.
//!
//! Every replica keeps the times, so that they survive a leader change, but only the leader reports them.

mod list;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use rowen_state::{Cluster, commerce::Commerce};
use rowen_views::words;

use self::list::{Wait, Waiting};
use crate::{
    consensus::members::{self, Pending},
    convert::node_name,
    hooks::partitions,
    identity::principal::Principal,
    leader::state::Leader,
    monitoring::Monitor,
    mutex::lock,
    problem_kind::Problem,
    system_time::boot_ms,
};

const PERIOD: Duration = Duration::from_secs(5);
/// A longer gap in the cluster's clock is an outage or a correction, and counts only this much.
const STEP_MS: u64 = 15_000;
/// The number of subjects that a message names.
const NAMED: usize = 5;

/// Runs as long as the replica does.
pub(crate) async fn run(monitor: Arc<Monitor>) {
    let mut timers = Timers::default();
    loop {
        tokio::time::sleep(PERIOD).await;
        let view = monitor.log.view();
        if let Ok(mut all) =
            monitor.leader.questions.scan(&Principal::own("problems"), &view, list::of_state).await
        {
            all.extend(of_control_plane(&monitor.leader, &view));
            *lock(&monitor.overdue) = timers.advance(all, view.now_ms());
        }
    }
}

fn of_control_plane(leader: &Leader, view: &Cluster) -> Vec<Waiting> {
    let mut all = Vec::new();
    for status in leader.log.replica.members() {
        let wait = members::pending(view, &status).map(|change| match change {
            Pending::Joining => Wait::Join,
            Pending::Leaving => Wait::Removal,
        });
        all.extend(
            wait.map(|wait| wait.of(format!("{} at {}", status.member.id, status.member.addr), 0)),
        );
    }
    let Some(leading) = leader.leading() else { return all };
    if leading.awaits_plan.load(Relaxed) {
        all.push(Wait::Plan.of("all queued work", leader.plans.read().count()));
    }
    if list::has_pods(view) || leading.sessions.runs_pods().into_values().any(|runs| runs) {
        all.push(Wait::PodScheduler.of("all pods", leading.pod_rounds.load(Relaxed)));
    }
    for node in partitions::wrong_tables(leader, view) {
        let key = view.commerce().partitions().members().get(node).and_then(|member| member.key);
        all.push(Wait::PartitionTable.of(node_name(view, node), key.unwrap_or(0).into()));
    }
    if !view.power().is_empty() {
        let measured = crate::power::measure(view, &leading.sessions.gpu_watts());
        all.extend(
            crate::power::underrated(view, &measured)
                .map(|draw| Wait::DeclaredWatts.of(draw.domain.to_string(), 0)),
        );
    }
    let gateways = lock(&leading.gateways);
    if gateways.count() == 0 && list::needs_gateway(view) {
        all.push(Wait::Gateway.of("all models that are for sale", 0));
    }
    if !gateways.runners.is_polled(boot_ms()) && Commerce::runnable_batches(view).next().is_some() {
        all.push(Wait::BatchRunner.of("all batches", 0));
    }
    for id in gateways.runners.stranded(view, boot_ms()) {
        let key = view
            .commerce()
            .batches()
            .get(id)
            .and_then(|batch| view.commerce().keys().get(batch.key));
        let sites = key.map(|key| key.sites.join(" or ")).unwrap_or_default();
        all.push(Wait::BatchSite.of(format!("batch_{id:032x} in {sites:.200}"), 0));
    }
    all
}

/// How long each current wait has lasted.
#[derive(Default)]
struct Timers {
    now_ms: u64,
    waited_ms: BTreeMap<Waiting, u64>,
}

impl Timers {
    /// Forgets the waits that have ended, and returns one problem for each kind of wait that is overdue.
    fn advance(&mut self, current: Vec<Waiting>, now_ms: u64) -> Vec<Problem> {
        let step_ms = now_ms.saturating_sub(self.now_ms).min(STEP_MS);
        let timed = current.into_iter().map(|one| {
            let waited_ms = self.waited_ms.get(&one).map_or(0, |ms| ms + step_ms);
            (one, waited_ms)
        });
        *self = Timers { now_ms, waited_ms: timed.collect() };
        let mut overdue = BTreeMap::<Wait, Vec<&str>>::new();
        for (one, _) in self
            .waited_ms
            .iter()
            .filter(|(one, ms)| **ms >= one.allowed_ms + one.wait.rule().deadline_ms)
        {
            overdue.entry(one.wait).or_default().push(&one.subject);
        }
        overdue.into_iter().map(|(wait, subjects)| problem(wait, &subjects)).collect()
    }
}

fn problem(wait: Wait, subjects: &[&str]) -> Problem {
    let list::Rule { deadline_ms, kind, what, advice } = wait.rule();
    let (named, rest) = subjects.split_at(subjects.len().min(NAMED));
    let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    let (time, named) = (words::span(deadline_ms), named.join(", "));
    kind.advising(format!("waiting more than {time} for {what}: {named}{more}"), advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_uninterrupted_wait_becomes_overdue() {
        let mut timers = Timers::default();
        let mut at = |s: u64, round| {
            let problems = timers.advance(vec![Wait::Gateway.of("chat", round)], s * 1_000);
            problems.into_iter().next().map(|problem| problem.message())
        };
        assert_eq!([at(0, 1), at(10, 1), at(20, 1), at(30, 2)], [None, None, None, None]);
        assert_eq!(at(86_400, 2), None, "an outage is not a wait");
        assert!(at(86_415, 2).unwrap().contains("for a gateway: chat; start"));
        assert_eq!(timers.advance(Vec::new(), 86_420_000), []);
    }

    #[test]
    fn the_reference_lists_every_deadline() {
        let row = |wait: &Wait| {
            let rule = wait.rule();
            format!(
                "| {} | {} | `{}` |\n",
                rule.what,
                words::span(rule.deadline_ms),
                rule.kind.name()
            )
        };
        let table: String = Wait::ALL.iter().map(row).collect();
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/deadlines.md");
        assert!(
            std::fs::read_to_string(page).unwrap().contains(&table),
            "the table must be:\n{table}"
        );
    }
}
