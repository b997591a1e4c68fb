//! The test fixture: a fabric defined by a text drawing, and a state that is modified only through real commands.

use rowen_placement::plan;
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    messages::Asks,
    model::{AllocationId, FillerId, GpuMask, JobChange, JobId, NodeId, Place, Reply},
    scheduler::{
        jobs::{FillerSpec, Job, JobSpec, Resources},
        nodes::{Allocation, NodeReport, Owner, TaskPhase, TaskReport},
        plans::{Decision, Plan},
    },
};
use rowen_topology::{Level, NodePos, drawing};

use crate::{told::words, validator};

pub(crate) struct World {
    pub(crate) cluster: Cluster,
    pub(crate) index: u64,
    pub(crate) now_ms: u64,
    /// Who gives the commands.
    pub(crate) principal: &'static str,
    /// The number of rendezvous ports that agents offer.
    pub(crate) ports: u16,
}

impl World {
    /// The drawn fabric, every node up.
    pub(crate) fn new(text: &str) -> World {
        World::at(1_000_000, text)
    }

    /// The same at this time.
    pub(crate) fn at(now_ms: u64, text: &str) -> World {
        World::of(Cluster::newest(), now_ms, text)
    }

    /// The same in a cluster of version 2.
    pub(crate) fn released(text: &str) -> World {
        let mut world = World::of(Cluster::new(1), 1_000_000, text);
        world.apply(Command::RaiseVersion { to: 2, asked: Vec::new() });
        world
    }

    pub(crate) fn of(cluster: Cluster, now_ms: u64, text: &str) -> World {
        let mut world = World { cluster, index: 0, now_ms, principal: "operator", ports: 2 };
        world.apply(Command::SetFabric(drawing::parse(text).unwrap()));
        let nodes: Vec<NodeId> = world.cluster.nodes().iter().map(|(id, _)| id).collect();
        for node in nodes {
            world.node_up(node, GpuMask::first(64));
        }
        world
    }

    pub(crate) fn apply(&mut self, command: Command) -> Reply {
        self.try_apply(command).unwrap()
    }

    /// An error is `CODE: MESSAGE`.
    pub(crate) fn try_apply(&mut self, command: Command) -> Result<Reply, String> {
        self.index += 1;
        let entry =
            Entry { at_ms: self.now_ms, principal: self.principal.into(), request: None, command };
        let outcome = self.cluster.apply(self.index, &entry);
        outcome.answer.unwrap().map_err(|refusal| {
            let told = words(&self.cluster).refusal(&refusal);
            format!("{}: {}", told.code, told.sentence)
        })
    }

    pub(crate) fn node_up(&mut self, node: NodeId, healthy: GpuMask) {
        let tasks = self.task_reports(|allocation, rank| {
            (allocation.tasks[rank].node == node).then_some(allocation.tasks[rank].phase)
        });
        self.node_says(node, healthy, tasks);
    }

    /// The agent of a node connects, and reports these tasks.
    pub(crate) fn node_says(&mut self, node: NodeId, healthy: GpuMask, tasks: Vec<TaskReport>) {
        self.apply(Command::NodeUp(NodeReport {
            node,
            boot_id: "boot".into(),
            addr: "127.0.0.1".into(),
            ports: (29_500..29_500 + self.ports).collect(),
            healthy,
            simulated: true,
            version: "test".into(),
            folder: None,
            said_ms: None,
            tasks,
            witness: Default::default(),
        }));
    }

    pub(crate) fn submit(&mut self, spec: JobSpec) -> JobId {
        match self.apply(Command::SubmitJob(spec)) {
            Reply::Job(id) => id,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn deploy(&mut self, spec: FillerSpec) -> FillerId {
        match self.apply(Command::DeployFiller(spec)) {
            Reply::Filler(id) => id,
            other => panic!("{other:?}"),
        }
    }

    /// A node, and the log index at which its agent last connected.
    pub(crate) fn came(&self, name: &str) -> (NodeId, u64) {
        let node = self.cluster.node_named(name).unwrap();
        (node.id, node.came)
    }

    pub(crate) fn node(&self, name: &str) -> NodeId {
        self.cluster.node_named(name).unwrap().id
    }

    /// One planning cycle, committed. Every decision must be carried out.
    pub(crate) fn cycle(&mut self) -> Plan {
        let mut plan = plan(&self.cluster);
        if self.cluster.meta().version < 3 {
            // The planner does not support this version. It only places work for the tests of apply's old rules.
            plan.decisions.retain(|one| {
                !matches!(one, Decision::MakeRoom { .. } | Decision::Unfilled { .. })
            });
        }
        assert_eq!(plan.based_on, self.cluster.applied());
        validator::check(&self.cluster, &plan);
        let before = self.cluster.clone();
        let reply = self.apply(Command::CommitPlan(plan.clone()));
        let accepted = plan.decisions.len() as u32;
        let text = || {
            let jobs = plan.decisions.iter().filter_map(|one| match one {
                Decision::Hold { job, .. } => before.jobs().get(*job),
                _ => None,
            });
            let specs: Vec<_> = jobs.map(|job| (job.id, &job.spec)).collect();
            let leaving: Vec<_> = before.stopping().collect();
            format!("{}{}{specs:#?}{leaving:#?}", picture(&before), lines(&before, &plan))
        };
        assert_eq!(reply, Reply::Planned { accepted, rejected: Vec::new() }, "{}", text());
        assert_eq!(self.cluster.verify(), []);
        plan
    }

    /// Cycles until nothing is left to decide.
    pub(crate) fn settle(&mut self) {
        for _ in 0..8 {
            if self.cycle().decisions.is_empty() {
                return;
            }
        }
        panic!("plans do not converge: {:#?}", plan(&self.cluster));
    }

    /// Agents bring up what should run and end what should stop.
    pub(crate) fn agents(&mut self) {
        let reports = self.task_reports(|allocation, rank| {
            let phase = allocation.tasks[rank].phase;
            match allocation.stop {
                _ if !phase.live() => None,
                Some(_) => Some(TaskPhase::Exited { code: 143 }),
                None => Some(TaskPhase::Ready),
            }
        });
        self.apply(Command::Report(reports));
    }

    /// Every task of a job ends by itself.
    pub(crate) fn finish(&mut self, job: JobId, code: i32) {
        let Some(id) = self.cluster.jobs().get(job).unwrap().allocation else { return };
        let reports = self.task_reports(|allocation, rank| {
            (allocation.id == id && allocation.tasks[rank].phase.live())
                .then_some(TaskPhase::Exited { code })
        });
        self.apply(Command::Report(reports));
    }

    pub(crate) fn task_reports(
        &self,
        phase: impl Fn(&Allocation, usize) -> Option<TaskPhase>,
    ) -> Vec<TaskReport> {
        let mut reports = Vec::new();
        for allocation in self.cluster.allocations().values() {
            for (rank, task) in allocation.tasks.iter().enumerate() {
                if let Some(phase) = phase(allocation, rank) {
                    reports.push(TaskReport {
                        node: task.node,
                        allocation: allocation.id,
                        rank: rank as u32,
                        epoch: allocation.epoch,
                        phase,
                        port: 0,
                        message: String::new(),
                        usage: None,
                        instance: None,
                        ended_ms: Default::default(),
                        steps: Default::default(),
                        cause: None.into(),
                    });
                }
            }
        }
        reports
    }

    pub(crate) fn job(&self, id: JobId) -> &Job {
        self.cluster.jobs().get(id).unwrap()
    }

    /// The code of the reason why a job waits or ended.
    pub(crate) fn code(&self, id: JobId) -> &'static str {
        words(&self.cluster).reason(self.job(id)).code
    }

    /// The sentence that says why a job waits or ended.
    pub(crate) fn said(&self, id: JobId) -> String {
        words(&self.cluster).reason(self.job(id)).sentence
    }

    /// Plans, and brings up what was placed.
    pub(crate) fn run(&mut self) {
        self.settle();
        self.agents();
    }

    pub(crate) fn change(
        &mut self,
        job: JobId,
        index: Option<u32>,
        change: JobChange,
    ) -> Result<Reply, String> {
        self.try_apply(Command::ChangeJob { job, index, change })
    }

    /// The indexes of the tasks of an array that have GPUs.
    pub(crate) fn running_tasks(&self, array: JobId) -> Vec<u32> {
        let tasks = self.cluster.tasks_of(array).filter(|task| task.state.has_gpus());
        tasks.map(|task| task.task_of.unwrap().index).collect()
    }

    pub(crate) fn finish_task(&mut self, array: JobId, index: u32, code: i32) {
        self.finish(self.cluster.task_of(array, index).unwrap().id, code);
    }

    pub(crate) fn picture(&self) -> String {
        picture(&self.cluster)
    }

    /// The plan that would be made now, a line a decision.
    pub(crate) fn plan(&self) -> String {
        lines(&self.cluster, &plan(&self.cluster))
    }
}

/// A line a node, a cell a GPU: `.` free, a filler's first letter (upper case: it has notice),
/// a job's last digit (`/`: it is stopping), `+` held and clear, `x` down, `{aa1}` shared.
pub(crate) fn picture(cluster: &Cluster) -> String {
    let mut text = String::new();
    for pos in (0..cluster.index().node_count()).map(NodePos) {
        let node = cluster.node_at(pos);
        text += &format!("{:<4}", node.name);
        for slot in &node.gpus {
            if !slot.sharers.is_empty() {
                let cells = slot.sharers.iter().map(|share| cell(cluster, share.allocation));
                text += &format!("{{{}}}", cells.collect::<String>());
                text.push_str(if slot.held.is_some() { "+" } else { "" });
                continue;
            }
            text.push(match slot.owner {
                Some(id) => cell(cluster, id),
                None if !node.schedulable() || !slot.healthy => 'x',
                None if slot.held.is_some() => '+',
                None => '.',
            });
        }
        text.push('\n');
    }
    text
}

fn cell(cluster: &Cluster, id: AllocationId) -> char {
    let allocation = cluster.allocations().get(id).unwrap();
    match allocation.owner {
        Owner::Gang { .. } if allocation.stop.is_some() => '/',
        Owner::Gang { job, .. } => char::from_digit((job.0 % 10) as u32, 10).unwrap(),
        Owner::Instance { filler, .. } => {
            let name = &cluster.fillers().get(filler).unwrap().spec.name;
            let cell = name.chars().next().unwrap();
            if allocation.stop.is_some() { cell.to_ascii_uppercase() } else { cell }
        }
    }
}

/// A plan, a line a decision.
pub(crate) fn lines(cluster: &Cluster, plan: &Plan) -> String {
    plan.decisions.iter().map(|decision| line(cluster, decision) + "\n").collect()
}

fn line(cluster: &Cluster, decision: &Decision) -> String {
    let name = |id| &cluster.nodes().get(id).unwrap().name;
    let on = |places: &[Place]| {
        let places = places.iter();
        let words = places.map(|place| format!("{}:{:?}", name(place.node), place.gpus));
        words.collect::<Vec<_>>().join(" ")
    };
    let asks = |job: &JobId| Asks::Job(&cluster.jobs().get(*job).unwrap().spec);
    let said = |job, why| words(cluster).why(why, asks(job)).sentence;
    match decision {
        Decision::Start { job, places, why } => {
            format!("start {job} on {} ({})", on(places), said(job, why))
        }
        Decision::Hold { job, places, victims, why } => {
            let victims: Vec<u64> = victims.iter().map(|id| id.0).collect();
            format!("hold {job} on {}, evicting {victims:?} ({})", on(places), said(job, why))
        }
        Decision::Grow { job, places, victims, why } => {
            let victims: Vec<u64> = victims.iter().map(|id| id.0).collect();
            format!("grow {job} on {}, evicting {victims:?} ({})", on(places), said(job, why))
        }
        Decision::Swap { job, places, victims, why } => {
            let victims: Vec<u64> = victims.iter().map(|id| id.0).collect();
            format!("swap {job} on {}, evicting {victims:?} ({})", on(places), said(job, why))
        }
        Decision::Spare { job, nodes } => {
            let nodes: Vec<&str> = nodes.iter().map(|id| name(*id).as_str()).collect();
            format!("spare for {job}: {}", nodes.join(" "))
        }
        Decision::StartInstance { filler, place } => {
            format!("instance of {filler} on {}", on(&[*place]))
        }
        Decision::StartWorkers { filler, places, .. } => {
            format!("instance of {filler} on {}", on(places))
        }
        Decision::StartFallback { filler, place } => {
            format!("fallback of {filler} on {}", on(&[*place]))
        }
        Decision::MakeRoom { filler, victims, starts } => {
            let victims: Vec<u64> = victims.iter().map(|id| id.0).collect();
            format!("room for {starts} of {filler}, evicting {victims:?}")
        }
        Decision::Move { job, places, victims, why } => {
            let victims: Vec<u64> = victims.iter().map(|id| id.0).collect();
            format!("move {job} to {}, evicting {victims:?} ({})", on(places), said(job, why))
        }
        Decision::Replica(decision) => format!("{decision:?}"),
        Decision::Shed(_)
        | Decision::Relocate(_)
        | Decision::Confirm(_)
        | Decision::Interrupt { .. } => format!("{decision:?}"),
        Decision::Recall { job, .. } => format!("recall for {job}"),
        Decision::Yield { job, to, why } => format!("yield {job} to {to} ({})", said(job, why)),
        Decision::Wait { job, reason } => {
            format!("wait {job}: {}", words(cluster).wait(reason, asks(job)).sentence)
        }
        Decision::Unfilled { filler, reason } => {
            let spec = &cluster.fillers().get(*filler).unwrap().spec;
            let told = reason.as_ref().map(|why| words(cluster).why(why, Asks::Filler(spec)));
            format!("unfilled {filler}: {}", told.unwrap_or_default().sentence)
        }
    }
}

/// A job of `workers` × `gpus`.
pub(crate) fn gang(workers: u32, gpus: u32, required: Option<Level>) -> JobSpec {
    JobSpec {
        user: String::new(),
        run: Default::default(),
        name: "train".into(),
        tenant: "lab".into(),
        queue: "default".into(),
        priority: 0,
        workers,
        processes_per_worker: 1,
        resources: Resources { gpus, ..Resources::default() },
        required,
        preferred: None,
        command: vec!["true".into()],
        env: Default::default(),
        working_dir: None,
        time_limit_ms: None,
        notice_ms: 120_000,
        restarts: 0,
        checkpoint_interval_ms: None,
        shape: Default::default(),
        control: Box::default(),
        account: None.into(),
        team: None.into(),
    }
}

/// An array whose tasks need one GPU each.
pub(crate) fn array(indexes: &str) -> JobSpec {
    let mut spec = gang(1, 1, None);
    spec.control.array = Some(indexes.parse().unwrap());
    spec
}

/// A filler of up to `max` instances of `gpus`, at 1 dollar a GPU-hour.
pub(crate) fn filler(name: &str, gpus: u32, max: u32) -> FillerSpec {
    FillerSpec {
        name: name.into(),
        tenant: "lab".into(),
        model: "smol".into(),
        resources: Resources { gpus, ..Resources::default() },
        min_instances: 0,
        max_instances: max,
        value_micros: 1_000_000,
        warm_up_ms: 10_000,
        notice_ms: 5_000,
        withdraw_ms: 1_000,
        settle_ms: 0,
        evictions_per_h: None,
        ranks: false,
        container: None,
        serving: Box::default(),
        readiness: None,
        command: vec!["serve".into()],
        env: Default::default(),
        working_dir: None,
    }
}
