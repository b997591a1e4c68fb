//! Tests that the work of apply grows in proportion to the size of a gang or a filler, even if every report has its own
//! entry. Work is counted in accesses to rows and tasks.

use rowen_topology::drawing;

use crate::{
    Cluster,
    command::{Command, Entry},
    model::{
        AllocationId, FillerId, GpuMask, JobId, NodeId, Place, READS_VERSION, Reply, codec,
        reasons::Why, work,
    },
    scheduler::{
        jobs::{FillerSpec, JobSpec, JobState, Probe, Resources},
        nodes::{NodeChange, NodeReport, TaskPhase, TaskReport},
        plans::{Decision, Plan},
        queues::{QueueSpec, Quota},
        steps::{StepCommand, StepSpec},
    },
    verify::tests::{agent, filler, gang_of_two},
};

const JOB: JobId = JobId(1);
const FILLER: FillerId = FillerId(1);

#[test]
fn a_gang_preempts_fillers_swaps_a_node_and_stops_in_linear_work() {
    check_linear(|world| {
        world.fill(filler());
        world.preempt();
        world.report_gang(TaskPhase::Running);
        world.phase("reconnect", |world| {
            for node in world.nodes() {
                let own = world.own();
                let ranks =
                    world.cluster.ranks_on(world.cluster.allocations.get(own).unwrap(), node);
                let tasks = ranks.map(|rank| world.report(own, rank, TaskPhase::Running)).collect();
                world.run(Command::NodeUp(NodeReport { tasks, ..agent(node) }));
            }
        });
        world.phase("swap", |world| {
            world.lose([NodeId(1)], NodeChange::Lost);
            let mut places = world.places();
            places[0].node = NodeId(world.size + 1);
            let why = Why::NotReplaced;
            world.plan(vec![Decision::Swap { job: JOB, places, victims: Vec::new(), why }]);
        });
        world.report_gang(TaskPhase::Exited { code: 143 });
        world.report_gang(TaskPhase::Running);
        assert_eq!(world.state(), (JobState::Running, 2));
        world.phase("step", |world| {
            let spec = StepSpec { tasks: vec![1; world.size as usize], ..StepSpec::default() };
            world.run(Command::Step(StepCommand::Start { job: JOB, attempt: 2, spec }));
        });
        world.phase("cancel", |world| world.run(Command::CancelJob(JOB)));
        world.report_gang(TaskPhase::Exited { code: 143 });
        assert_eq!(world.state(), (JobState::Cancelled, 2));
        assert!(world.cluster.steps.is_empty());
    });
}

#[test]
fn a_filler_with_a_probe_and_a_guarantee_fills_the_cluster_in_linear_work() {
    check_linear(|world| {
        let mut spec = FillerSpec { min_instances: 2, ..filler() };
        spec.serving.queue = Some("main".into());
        spec.readiness =
            Some(Probe { http_path: None, port: None, period_ms: 1_000, exec: Vec::new() });
        world.fill(spec);
        world.report_instances(TaskPhase::Ready);
        assert_eq!(world.cluster.guaranteed_instances(FILLER).count(), 2);
    });
}

#[test]
fn a_gang_loses_many_nodes_at_once_in_linear_work() {
    for (kept_of_4, state) in [(3, JobState::Holding), (0, JobState::Queued)] {
        check_linear(|world| {
            let (places, why) = (world.places(), Why::NotReplaced);
            world.plan(vec![Decision::Start { job: JOB, places, why }]);
            world.report_gang(TaskPhase::Running);
            let kept = (world.size * kept_of_4 / 4) as usize;
            world.phase("silent", |world| world.lose(world.nodes().skip(kept), NodeChange::Silent));
            world.phase("lost", |world| world.lose(world.nodes().skip(kept), NodeChange::Lost));
            if kept > 0 {
                world.report_gang(TaskPhase::Exited { code: 143 });
            }
            let hold = world.cluster.jobs.get(JOB).unwrap().hold.as_ref();
            assert_eq!(hold.map_or(0, |hold| hold.places.len()), kept);
            assert_eq!(world.state(), (state, 1));
        });
    }
}

#[test]
fn a_gang_does_not_start_on_a_node_that_fails_later_in_the_entry() {
    for (fails, expected) in [(false, (JobState::Starting, 1)), (true, (JobState::Queued, 0))] {
        let mut world = World::new(2);
        let (node, why) = (NodeId(2), Why::NotReplaced);
        world.run(Command::DeployFiller(filler()));
        let place = Place { node, gpus: GpuMask(1) };
        world.plan(vec![Decision::StartInstance { filler: FILLER, place }]);
        world.report_instances(TaskPhase::Running);
        let (places, victims) = (world.places(), world.instances());
        world.plan(vec![Decision::Hold { job: JOB, places, victims, why }]);
        // The agent reconnects without the victim.
        let mut changes = vec![NodeChange::Up(Box::new(agent(node)))];
        let came = world.cluster.nodes.get(NodeId(1)).unwrap().came;
        changes.extend(fails.then_some(NodeChange::Unreachable(NodeId(1), came)));
        world.run(Command::Nodes(changes));
        assert_eq!(world.state(), expected);
    }
}

#[test]
fn a_tick_ignores_jobs_whose_time_limit_is_not_due() {
    let tick = |size| {
        let mut world = World::new(size);
        for (id, place) in (2..).zip(world.places()) {
            world.run(Command::SubmitJob(gang(1)));
            world.plan(vec![Decision::Start {
                job: JobId(id),
                places: vec![place],
                why: Why::NotReplaced,
            }]);
            let own = world.cluster.jobs.get(JobId(id)).unwrap().allocation.unwrap();
            world.run(Command::Report(vec![world.report(own, 0, TaskPhase::Running)]));
        }
        work::measure(|| world.run(Command::Tick))
    };
    assert_eq!(tick(16), tick(4));
}

/// By default, Raft accepts entries of up to 4 MiB.
#[test]
fn the_plan_for_the_largest_gang_over_the_largest_filler_fits_in_an_entry() {
    gang(16_384).validate().unwrap();
    FillerSpec { max_instances: 131_072, ..filler() }.validate().unwrap();
    let places = vec![Place { node: NodeId(1), gpus: GpuMask::first(8) }; 16_384];
    let victims = vec![AllocationId(1); 131_072];
    let decisions = vec![Decision::Hold { job: JOB, places, victims, why: Why::NotReplaced }];
    let command = Command::CommitPlan(Plan { based_on: 0, decisions });
    let entry = Entry { at_ms: 0, principal: "planner".into(), request: None, command };
    assert!(codec::encode(READS_VERSION, entry).unwrap().len() < 2 << 20);
}

/// Runs a scenario at two sizes, and compares the work of each phase.
#[track_caller]
fn check_linear(scenario: impl Fn(&mut World)) {
    let [small, large] = [40, 160].map(|size| {
        let mut world = World::new(size);
        scenario(&mut world);
        world.phases
    });
    for ((name, small), (_, large)) in small.into_iter().zip(large) {
        assert!(
            2 * large <= 9 * small,
            "{name}: four times the nodes need {large} accesses instead of {small}"
        );
    }
}

fn gang(workers: u32) -> JobSpec {
    JobSpec { workers, resources: Resources { gpus: 4, ..Resources::default() }, ..gang_of_two() }
}

/// A cluster of `size` nodes and one more as a replacement, with a waiting gang of `size` workers.
struct World {
    cluster: Cluster,
    size: u32,
    phases: Vec<(String, usize)>,
}

impl World {
    fn new(size: u32) -> World {
        let mut world = World { cluster: Cluster::newest(), size, phases: Vec::new() };
        let fabric = drawing::parse(&format!("block a: n[0-{size}] x4")).unwrap();
        world.run(Command::SetFabric(fabric));
        (1..=size + 1).for_each(|id| world.run(Command::NodeUp(agent(NodeId(id)))));
        let quota = Quota { guarantee_gpus: 2, limit_gpus: None };
        world.run(Command::SetQueue(QueueSpec { quota, ..QueueSpec::named("main") }));
        world.run(Command::SubmitJob(gang(size)));
        world
    }

    fn run(&mut self, command: Command) {
        let at_ms = self.cluster.now_ms() + 1;
        let entry = Entry { at_ms, principal: "test".into(), request: None, command };
        let reply = self.cluster.apply(self.cluster.applied() + 1, &entry).answer.unwrap().unwrap();
        if let Reply::Planned { rejected, .. } = reply {
            assert_eq!(rejected, []);
        }
    }

    fn phase(&mut self, name: &str, run: impl FnOnce(&mut World)) {
        let work = work::measure(|| run(self));
        self.phases.push((name.to_owned(), work));
        assert_eq!(self.cluster.verify(), [], "{name}");
    }

    fn plan(&mut self, decisions: Vec<Decision>) {
        self.run(Command::CommitPlan(Plan { based_on: self.cluster.applied(), decisions }));
    }

    fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.size).map(NodeId)
    }

    fn places(&self) -> Vec<Place> {
        self.nodes().map(|node| Place { node, gpus: GpuMask::first(4) }).collect()
    }

    fn own(&self) -> AllocationId {
        self.cluster.jobs.get(JOB).unwrap().allocation.unwrap()
    }

    fn state(&self) -> (JobState, u32) {
        self.cluster.jobs.get(JOB).map(|job| (job.state, job.attempt)).unwrap()
    }

    fn instances(&self) -> Vec<AllocationId> {
        self.cluster.fillers.get(FILLER).unwrap().instances.iter().copied().collect()
    }

    fn fill(&mut self, spec: FillerSpec) {
        self.run(Command::DeployFiller(FillerSpec { max_instances: 4 * self.size, ..spec }));
        self.phase("fill", |world| {
            for node in world.nodes() {
                let start = |gpu: u32| Decision::StartInstance {
                    filler: FILLER,
                    place: Place { node, gpus: GpuMask(1 << gpu) },
                };
                world.plan((0..4).map(start).collect());
            }
        });
        self.report_instances(TaskPhase::Running);
    }

    fn preempt(&mut self) {
        self.phase("preempt", |world| {
            let (places, victims) = (world.places(), world.instances());
            world.plan(vec![Decision::Hold { job: JOB, places, victims, why: Why::NotReplaced }]);
        });
        self.report_instances(TaskPhase::Exited { code: 0 });
    }

    fn lose(
        &mut self,
        nodes: impl IntoIterator<Item = NodeId>,
        how: fn(NodeId, u64) -> NodeChange,
    ) {
        let change = |id| how(id, self.cluster.nodes.get(id).unwrap().came);
        self.run(Command::Nodes(nodes.into_iter().map(change).collect()));
    }

    fn report_instances(&mut self, phase: TaskPhase) {
        self.phase(&format!("instances {phase:?}"), |world| {
            for id in world.instances() {
                world.run(Command::Report(vec![world.report(id, 0, phase)]));
            }
        });
    }

    fn report_gang(&mut self, phase: TaskPhase) {
        let own = self.own();
        let reports: Vec<_> =
            (0..self.size as usize).map(|rank| self.report(own, rank, phase)).collect();
        self.phase(&format!("gang {phase:?}"), |world| {
            reports.into_iter().for_each(|report| world.run(Command::Report(vec![report])));
        });
    }

    fn report(&self, id: AllocationId, rank: usize, phase: TaskPhase) -> TaskReport {
        let allocation = self.cluster.allocations.get(id).unwrap();
        TaskReport {
            node: allocation.tasks[rank].node,
            allocation: id,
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
        }
    }
}
