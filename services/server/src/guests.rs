//! Summarizes the guest nodes and the demand for more, and keeps the problems that `rowen guest` reports.

use std::collections::{BTreeMap, BTreeSet};

use rowen_api::v1;
use rowen_state::{
    Cluster,
    command::Command,
    model::NodeId,
    scheduler::{
        fillers::{Filler, Revision},
        guests::{Guest, GuestTotals, VisitReport, VisitStage},
        nodes::{Liveness, Node},
        queries::gpu_ms,
    },
};

/// A feeder repeats its problems after each round, which a slow Slurm can delay.
const PROBLEM_MS: u64 = 300_000;
const MAX_FEEDERS: usize = 64;
const MAX_PROBLEMS: usize = 8;

/// The last report of each feeder, with its time.
#[derive(Default)]
pub(crate) struct Feeders(BTreeMap<String, (u64, v1::ReportFeederRequest)>);

impl Feeders {
    pub(crate) fn report(&mut self, report: &v1::ReportFeederRequest, now_ms: u64) {
        let name = format!("{:.64}", report.feeder);
        self.0.retain(|other, (at_ms, _)| *other != name && now_ms < *at_ms + PROBLEM_MS);
        if (!report.queue.is_empty() || !report.problems.is_empty()) && self.0.len() < MAX_FEEDERS {
            let problems =
                report.problems.iter().take(MAX_PROBLEMS).map(|text| format!("{text:.1000}"));
            let (problems, queue) = (problems.collect(), format!("{:.500}", report.queue));
            let (feeder, slurm_waits, ended_jobs) = (name.clone(), report.slurm_waits, Vec::new());
            let kept = v1::ReportFeederRequest { feeder, problems, queue, slurm_waits, ended_jobs };
            self.0.insert(name, (now_ms, kept));
        }
    }

    pub(crate) fn problems(&self, now_ms: u64) -> Vec<String> {
        self.current(now_ms).flat_map(|report| report.problems.clone()).collect()
    }

    pub(crate) fn queues(&self, now_ms: u64) -> Vec<String> {
        self.current(now_ms).map(|report| format!("{}: {}", report.feeder, report.queue)).collect()
    }

    pub(crate) fn slurm_waits(&self, now_ms: u64) -> Option<v1::SlurmWaits> {
        self.current(now_ms).filter_map(|report| report.slurm_waits).reduce(|a, b| v1::SlurmWaits {
            jobs: a.jobs.saturating_add(b.jobs),
            total_ms: a.total_ms.saturating_add(b.total_ms),
            longest_ms: a.longest_ms.max(b.longest_ms),
            waiting: a.waiting.saturating_add(b.waiting),
        })
    }

    fn current(&self, now_ms: u64) -> impl Iterator<Item = &v1::ReportFeederRequest> {
        self.0
            .values()
            .filter(move |(at_ms, _)| now_ms < at_ms + PROBLEM_MS)
            .map(|(_, report)| report)
    }
}

/// The commands that end the visits of these Slurm jobs, whose agents have left without telling this leader.
pub(crate) fn end_visits(view: &Cluster, jobs: &[String]) -> Vec<Command> {
    let jobs: BTreeSet<&String> = jobs.iter().collect();
    let nodes = view.rooms().guests().iter().map(|pos| view.node_at(*pos));
    nodes
        .filter(|node| {
            !node.is_absent() && node.guest.as_ref().is_some_and(|it| jobs.contains(&it.job))
        })
        .map(|node| Command::NodeLost { node: node.id, came: node.came })
        .collect()
}

/// Converts the visit in a heartbeat of the agent with this boot ID.
pub(crate) fn visit_report(node: NodeId, boot_id: &str, visit: &v1::Visit) -> VisitReport {
    VisitReport {
        node,
        boot_id: boot_id.to_owned(),
        job: format!("{:.64}", visit.job),
        stage: match visit.stage() {
            v1::VisitStage::Open => VisitStage::Open,
            v1::VisitStage::Ending => VisitStage::Ending,
            v1::VisitStage::Leaving => VisitStage::Leaving,
            v1::VisitStage::Departed => VisitStage::Departed,
        },
        remaining_ms: visit.remaining_ms,
        delay_ms: visit.delay_ms,
    }
}

/// The response to `GetGuests`, without the feeders' reports.
pub(crate) fn summary(view: &Cluster) -> v1::Guests {
    let totals = GuestTotals::until_now(view);
    v1::Guests {
        nodes: view
            .rooms()
            .guests()
            .iter()
            .filter_map(|pos| node(view, view.node_at(*pos)))
            .collect(),
        demand: view.fillers().values().filter_map(|filler| demand(view, filler)).collect(),
        visits: totals.visits,
        losses: totals.losses,
        preemptions: totals.preemptions,
        mean_delay_ms: totals.delay_ms / totals.preemptions.max(1),
        longest_delay_ms: totals.longest_delay_ms,
        held_gpu_ms: gpu_ms(totals.held_gpu_us),
        served_gpu_ms: gpu_ms(totals.served_gpu_us),
        earned_micros: (totals.earned_picos / 1_000_000) as u64,
        ..Default::default()
    }
}

fn node(view: &Cluster, node: &Node) -> Option<v1::GuestNode> {
    let (guest, owners) = (node.guest.as_ref().filter(|_| !node.is_absent())?, node.owners());
    let instances = owners.iter().filter_map(|id| view.instance_with_filler(*id));
    Some(v1::GuestNode {
        name: node.name.clone(),
        job: guest.job.clone(),
        stage: match guest.stage {
            _ if node.liveness != Liveness::Up => "unreachable",
            _ if !node.in_service() => "cordoned",
            VisitStage::Arriving => "arriving",
            VisitStage::Open => "open",
            VisitStage::Ending => "ending",
            VisitStage::Leaving | VisitStage::Departed => "leaving",
        }
        .into(),
        gpus: node.gpus.len() as u32,
        gpu_model: node.gpu_model.clone(),
        instances: owners.len() as u32,
        ready: instances.filter(|(one, filler)| filler.lists(one, view.now_ms())).count() as u32,
    })
}

fn demand(view: &Cluster, filler: &Filler) -> Option<v1::GuestDemand> {
    let (now_ms, has) = (view.now_ms(), view.headcount(filler));
    let labels = [(Guest::LABEL.to_owned(), "true".to_owned())].into();
    let of_revision = |revision| {
        let (spec, _) = filler.startable(revision, now_ms)?;
        let missing = filler.room_for(revision, has, filler.may_have(now_ms), now_ms);
        let is_eligible = Guest::may_run(view, spec)
            && spec.serving.labels.iter().all(|rule| rule.admits(&labels));
        (missing > 0 && is_eligible).then(|| v1::GuestDemand {
            filler: spec.name.clone(),
            workers: missing.saturating_mul(spec.workers()),
            gpu_milli: spec.resources.place_gpus() * spec.resources.taken_milli(),
            spans_nodes: spec.workers() > 1,
            cpus: spec.resources.cpus,
            memory_mib: spec.resources.memory_mib,
            stay_ms: spec.shortest_stay_ms(filler.warm_up_ms()),
            gpu_model: spec.resources.gpu_model.clone().unwrap_or_default(),
        })
    };
    of_revision(Revision::Fallback).or_else(|| of_revision(Revision::Present))
}
