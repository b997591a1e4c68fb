//! Checks jobs with roles and replicas, among gangs, fillers, queues, leases and failures.
//!
//! To find out whether extra replicas are in anyone's way, it compares the cluster with a copy from which they are removed.

use std::collections::BTreeMap;

use rowen_placement::{plan, quote};
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::market::{MarketRules, Price, Trade},
    model::{AllocationId, JobChange, JobId, LeaseKind, NodeId, ReplicaRange, Reply, Settings},
    scheduler::{
        jobs::{Job, JobSpec, JobState, Resources},
        nodes::{Owner, Task, TaskPhase},
        plans::{Decision, Plan},
        queues::{QueueSpec, Quota},
        roles::{JobRole, Roles},
    },
};
use rowen_topology::{Level, drawing};

use crate::{
    rules::Checker,
    workload::{GRACE_MS, MINUTE_MS, Workload},
    world::{node_up, reports},
};

const TOGETHER: &str = "7. the required replicas of all roles start together, in one domain";
const ALONE: &str = "7. the failure of a replica stops no other";
const NO_WAIT: &str = "7. no job waits because of extra replicas";
const GRACE: &str = "7. extra replicas delay a job by at most their grace period";
const SALE: &str = "7. extra replicas block no sale";
const LIMIT: &str = "7. extra replicas stay within their queue's limit";
const GROWS: &str = "7. extra replicas use idle GPUs";
pub(crate) const RULES: [&str; 7] = [TOGETHER, ALONE, NO_WAIT, GRACE, SALE, LIMIT, GROWS];

const STEP_MS: u64 = GRACE_MS / 2;
const STEPS: u64 = 80;
const QUEUES: [&str; 2] = ["default", "team"];

struct World<'a> {
    cluster: Cluster,
    now_ms: u64,
    rng: Workload,
    checker: &'a mut Checker,
    /// When each pending placement must have ended whose victims are all extra replicas or fillers.
    due_ms: BTreeMap<(JobId, u64), u64>,
}

pub(crate) fn run(seed: u64, checker: &mut Checker) {
    let mut world = World {
        cluster: Cluster::newest(),
        now_ms: 1_800_000_000_000,
        rng: Workload::new(seed),
        checker,
        due_ms: BTreeMap::new(),
    };
    world.set_up();
    for _ in 0..STEPS {
        world.now_ms += STEP_MS;
        world.apply(Command::Tick);
        world.agents();
        world.users();
        world.settle();
        world.check_at_rest();
        assert_eq!(world.cluster.verify(), [], "seed {seed}");
    }
}

fn apply(cluster: &mut Cluster, at_ms: u64, command: Command) -> Option<Reply> {
    let entry = Entry { at_ms, principal: "operator/ann".into(), request: None, command };
    cluster.apply(cluster.applied() + 1, &entry).answer.unwrap().ok()
}

fn set_replicas(job: JobId, role: &str, min: u32, max: u32) -> Command {
    let replicas = Some(Box::new(ReplicaRange { role: role.into(), min, max })).into();
    Command::ChangeJob {
        job,
        index: None,
        change: JobChange::Set(Settings { replicas, ..Settings::default() }),
    }
}

fn describe(cluster: &Cluster) -> String {
    let line = |job: &Job| {
        let tasks = job
            .allocation
            .and_then(|id| cluster.allocations().get(id))
            .into_iter()
            .flat_map(|own| &own.tasks);
        let places: Vec<_> = tasks.map(|task| (task.node.0, task.gpus)).collect();
        let (spec, part) = (&job.spec, job.task_of.map(|task| (task.array.0, task.index)));
        format!(
            "  {} {part:?} {} {}x{} extra={} {:?} {places:?} {:?}\n",
            job.id,
            spec.queue,
            spec.workers,
            spec.resources.gpus,
            spec.is_extra(),
            job.state,
            job.reason
        )
    };
    cluster.jobs().values().filter(|job| !job.state.ended()).map(line).collect()
}

impl World<'_> {
    fn apply(&mut self, command: Command) -> Option<Reply> {
        let before = self.cluster.clone();
        let reply = apply(&mut self.cluster, self.now_ms, command);
        let after = &self.cluster;
        for job in after
            .jobs()
            .values()
            .filter(|job| before.jobs().get(job.id).is_some_and(|old| old.attempt < job.attempt))
        {
            let Some(roles) = job.spec.roles() else { continue };
            let own = || {
                after
                    .tasks_of(job.id)
                    .filter_map(|row| Some((row, after.allocations().get(row.allocation?)?)))
            };
            let mut sizes: Vec<_> = own()
                .map(|(row, own)| {
                    (
                        row.replica_index().unwrap().role,
                        own.tasks.len() as u32,
                        own.tasks[0].gpus.count(),
                    )
                })
                .collect();
            sizes.sort_unstable();
            let of_role = |(at, role): (usize, &JobRole)| {
                vec![(at, role.workers, role.resources.gpus); role.min as usize]
            };
            let block = |task: &Task| after.nodes().get(task.node).unwrap().name.as_bytes()[0];
            let blocks: Vec<u8> = own().flat_map(|(_, own)| &own.tasks).map(block).collect();
            let is_inside =
                job.spec.required.is_none() || blocks.iter().all(|block| *block == blocks[0]);
            let holds = is_inside
                && sizes == roles.all.iter().enumerate().flat_map(of_role).collect::<Vec<_>>();
            self.checker.check(TOGETHER, holds, || format!("job {}\n{}", job.id, describe(after)));
        }
        reply
    }

    fn set_up(&mut self) {
        let fabric =
            format!("block a: a[1-{}] x4 H100\nblock b: b[1-2] x4 H100", self.rng.between(2, 4));
        self.apply(Command::SetFabric(drawing::parse(&fabric).unwrap())).unwrap();
        for node in self.cluster.nodes().iter().map(|(id, _)| id).collect::<Vec<_>>() {
            self.apply(node_up(node)).unwrap();
        }
        for name in QUEUES {
            let quota = Quota {
                guarantee_gpus: self.rng.pick(&[0, 0, 4]),
                limit_gpus: self.rng.pick(&[None, None, Some(10)]),
            };
            let queue = QueueSpec {
                quota,
                min_run_ms: self.rng.pick(&[0, 5 * MINUTE_MS]),
                preempts: self.rng.chance(20),
                replica_value_micros: self.rng.pick(&[None, Some(9_000_000)]).into(),
                ..QueueSpec::named(name)
            };
            self.apply(Command::SetQueue(queue)).unwrap();
        }
        let prices = LeaseKind::ALL.map(|kind| {
            Price::flat(
                "H100".into(),
                kind,
                if kind == LeaseKind::Spot { GRACE_MS } else { 0 },
                2_000_000,
            )
        });
        for trade in
            [Trade::SetRules(MarketRules::default())].into_iter().chain(prices.map(Trade::SetPrice))
        {
            self.apply(Command::Trade(Box::new(trade))).unwrap();
        }
        if self.rng.chance(40) {
            let filler = self.rng.filler();
            self.apply(Command::DeployFiller(filler)).unwrap();
        }
    }

    /// Tasks start within one step, and use their whole grace period. Some gangs complete or fail.
    fn agents(&mut self) {
        for id in self.cluster.allocations().iter().map(|(id, _)| id).collect::<Vec<_>>() {
            let Some(one) = self.cluster.allocations().get(id).cloned() else { continue };
            let phase = match one.stop {
                Some(stop) if stop.deadline_ms <= self.now_ms => TaskPhase::Exited { code: 143 },
                None if one.tasks[0].phase == TaskPhase::Bound && !*one.service.is_deferred => {
                    TaskPhase::Running
                }
                None if one.tasks[0].phase.up()
                    && matches!(one.owner, Owner::Gang { .. })
                    && self.rng.chance(4) =>
                {
                    TaskPhase::Exited { code: self.rng.pick(&[0, 1]) }
                }
                _ => continue,
            };
            let peers = self.peers(id).filter(|_| phase == TaskPhase::Exited { code: 1 });
            self.apply(Command::Report(reports(&one, phase).collect())).unwrap();
            if let Some(peers) = peers {
                let holds = peers.iter().all(|peer| {
                    self.cluster.allocations().get(*peer).is_some_and(|peer| peer.stop.is_none())
                });
                self.checker.check(ALONE, holds, || {
                    format!("allocation {id}\n{}", describe(&self.cluster))
                });
            }
        }
    }

    /// The other running members of a job, if this allocation's replica can restart alone.
    fn peers(&self, id: AllocationId) -> Option<Vec<AllocationId>> {
        let row = self.cluster.jobs().values().find(|row| row.allocation == Some(id))?;
        let (job, _) = self
            .cluster
            .role_of(row)
            .filter(|(_, role)| role.restarts_alone && row.failures < role.restarts)?;
        let others = self
            .cluster
            .tasks_of(job.id)
            .filter(|other| other.id != row.id && other.stopping.is_none());
        Some(others.filter_map(|other| other.allocation).collect())
    }

    fn role(&mut self, at: usize) -> JobRole {
        let rng = &mut self.rng;
        let (gpus, min) = (rng.pick(&[0, 1, 1, 2, 4]), rng.pick(&[1, 1, 2]));
        let restarts_alone = rng.chance(70);
        JobRole {
            name: format!("r{at}"),
            min,
            max: min + if restarts_alone && gpus > 0 { rng.pick(&[0, 2, 5]) } else { 0 },
            restarts_alone,
            restarts: 3,
            must_finish: at == 0 || rng.chance(50),
            after: (at > 0 && rng.chance(30)).then(|| "r0".to_owned()).into_iter().collect(),
            workers: rng.pick(&[1, 1, 2]),
            processes_per_worker: 1,
            resources: Resources { gpus, ..Resources::default() },
            ..JobRole::default()
        }
    }

    fn users(&mut self) {
        let active: Vec<Job> = self
            .cluster
            .jobs()
            .values()
            .filter(|job| job.task_of.is_none() && !job.state.ended())
            .cloned()
            .collect();
        let command = match self.rng.between(0, 99) {
            0..=19 if active.len() < 5 => {
                let mut spec = JobSpec {
                    queue: self.rng.pick(&QUEUES).into(),
                    tenant: "lab".into(),
                    priority: self.rng.pick(&[0, 5]),
                    workers: self.rng.pick(&[1, 2, 3]),
                    time_limit_ms: self.rng.pick(&[
                        None,
                        Some(4 * MINUTE_MS),
                        Some(15 * MINUTE_MS),
                    ]),
                    restarts: 1,
                    ..self.rng.plain_job()
                };
                if self.rng.chance(60) {
                    let all = (0..self.rng.pick(&[1, 2, 3])).map(|at| self.role(at)).collect();
                    *spec.control.roles = Some(Roles { all, below_min_ms: 2 * MINUTE_MS }.into());
                    spec.required = self.rng.chance(25).then_some(Level::Block);
                }
                self.apply(Command::SubmitJob(spec)).unwrap();
                return;
            }
            _ if active.is_empty() => return,
            20..=23 => Command::CancelJob(self.rng.pick(&active).id),
            24..=25 => Command::RequeueJob(self.rng.pick(&active).id),
            26..=33 => {
                let min = self.rng.pick(&[1, 2, 3]);
                set_replicas(self.rng.pick(&active).id, "r0", min, min + self.rng.pick(&[0, 3]))
            }
            34..=35 => Command::DrainNode { node: NodeId(1), reason: String::new() },
            36..=45 => Command::UndrainNode(NodeId(1)),
            _ => return,
        };
        self.apply(command); // The job may be in the wrong state, or have no such role.
    }

    fn settle(&mut self) {
        let mut only_waited = false;
        for _ in 0..32 {
            let Plan { based_on, decisions } = plan(&self.cluster);
            let only_waits = decisions
                .iter()
                .all(|one| matches!(one, Decision::Wait { .. } | Decision::Unfilled { .. }));
            // A decision to wait can release the GPUs that a job has kept, so one more plan follows it.
            let is_settled = decisions.is_empty() || (only_waits && only_waited);
            only_waited = only_waits;
            for decision in decisions {
                let before = self.cluster.clone();
                let reply = self
                    .apply(Command::CommitPlan(Plan {
                        based_on,
                        decisions: vec![decision.clone()],
                    }))
                    .unwrap();
                self.checker.applied(reply.rejected().is_empty(), || {
                    format!("{decision:?}: {reply:?}\n{}", describe(&before))
                });
                if let Decision::Hold { job, victims, .. } = decision
                    && victims.iter().all(|id| {
                        before.allocations().get(*id).is_some_and(|one| one.is_evictable())
                    })
                    && let Some(hold) =
                        self.cluster.pending_placement(self.cluster.jobs().get(job).unwrap())
                {
                    self.due_ms.insert((job, hold.index), self.now_ms + GRACE_MS);
                }
            }
            if is_settled {
                return;
            }
        }
        self.checker
            .applied(false, || format!("plans do not converge\n{}", describe(&self.cluster)));
    }

    /// The cluster after all extra replicas have left. `None` if that would also change the job's other replicas.
    fn without_extras(&self) -> Option<Cluster> {
        let mut copy = self.cluster.clone();
        for job in self.cluster.jobs().values().filter(|job| {
            self.cluster.tasks_of(job.id).any(|row| row.spec.is_extra() && row.allocation.is_some())
        }) {
            for role in job.spec.roles()?.all.iter().filter(|role| role.max > role.min) {
                apply(
                    &mut copy,
                    self.now_ms,
                    set_replicas(job.id, &role.name, role.min, role.min),
                )?;
            }
        }
        let extras = copy.allocations().values().filter(|one| one.resources.is_extra());
        let exits = extras
            .map(|one| one.stop.map(|_| reports(one, TaskPhase::Exited { code: 143 })))
            .collect::<Option<Vec<_>>>()?;
        let exits = Command::Report(exits.into_iter().flatten().collect());
        apply(&mut copy, self.now_ms, exits)?;
        Some(copy)
    }

    fn check_at_rest(&mut self) {
        let cluster = &self.cluster;
        for ((job, index), _) in self.due_ms.extract_if(.., |_, due_ms| *due_ms <= self.now_ms) {
            let hold = cluster.jobs().get(job).and_then(|job| cluster.pending_placement(job));
            self.checker.check(GRACE, hold.is_none_or(|hold| hold.index != index), || {
                format!("job {job}\n{}", describe(cluster))
            });
        }
        for queue in cluster.queues().values() {
            let own = || {
                cluster.jobs().values().filter(|job| {
                    job.spec.queue == queue.spec.name
                        && job.allocation.is_some()
                        && job.stopping.is_none()
                })
            };
            if let Some(limit) =
                queue.spec.quota.limit_gpus.filter(|_| own().any(|job| job.spec.is_extra()))
            {
                self.checker.check(
                    LIMIT,
                    own().map(|job| job.spec.gpus()).sum::<u64>() <= limit,
                    || describe(cluster),
                );
            }
        }
        let is_quiet = cluster.queue().next().is_none() && cluster.stopping().next().is_none();
        for row in cluster
            .waiting_extras()
            .filter(|row| is_quiet && row.pauses_until_ms(self.now_ms).is_none())
        {
            let is_free =
                cluster.queue_named(&row.spec.queue).unwrap().spec.quota.limit_gpus.is_none()
                    && cluster.jobs().get(row.turn()).unwrap().spec.required.is_none();
            let room: u32 = cluster
                .nodes()
                .values()
                .filter(|node| node.schedulable())
                .map(|node| node.free().count() / row.spec.resources.gpus)
                .sum();
            self.checker.check(GROWS, !is_free || room < row.spec.workers, || {
                format!("replica {}\n{}", row.id, describe(cluster))
            });
        }
        // A pending placement would be bound sooner in the copy, which changes the time limits that backfill relies on.
        let is_comparable = cluster.has_running_extras() && cluster.stopping().next().is_none();
        let Some(copy) = is_comparable.then(|| self.without_extras()).flatten() else { return };
        let started = plan(&copy).decisions.into_iter().find_map(|decision| match decision {
            Decision::Start { job, .. } | Decision::Hold { job, .. } => cluster
                .jobs()
                .get(job)
                .filter(|job| !job.spec.is_extra() && job.state == JobState::Queued),
            _ => None,
        });
        if cluster.queue().next().is_some() {
            self.checker.check(NO_WAIT, started.is_none(), || {
                format!("job {}\n{}", started.unwrap().id, describe(cluster))
            });
        }
        let inquiry = self.rng.inquiry(self.now_ms);
        // A lease that begins as soon as possible waits for the grace period, and then ends that much later.
        let mut longer = inquiry.clone();
        if inquiry.kind != LeaseKind::Reserved {
            let nodes: Vec<_> = cluster.nodes().iter().map(|(id, _)| id).collect();
            longer.windows.duration_ms += cluster.clear_ms(&nodes);
        }
        if [&inquiry, &longer].iter().all(|one| quote(&copy, one).quote.is_ok()) {
            self.checker.check(SALE, quote(cluster, &inquiry).quote.is_ok(), || {
                format!("{inquiry:?}\n{}", describe(cluster))
            });
        }
    }
}
