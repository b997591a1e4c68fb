//! Generates the next random command from the seed and the current state, so that sequences reach deep states.

mod changes;
mod nodes;

use rowen_state::{
    Cluster,
    access::{Role, Token},
    command::{Command, Entry, Witnessed},
    model::{
        AllocationId, Epoch, FillerId, GpuMask, JobId, NodeId, Outcome, Part, ReplicaId, RequestId,
        codec::{self, CodecError},
        reasons::Code,
    },
    scheduler::{
        nodes::{Liveness, NodeReport, Owner, PartReport, Seer, TaskPhase, TaskReport},
        plans::{Decision, Plan},
        queues::{Phase, QueueSpec, ReservationSpec},
        timing::Timing,
    },
};
use rowen_topology::FaultyLink;

use crate::{
    plans,
    rng::Rng,
    specs,
    tasks::{live_tasks, tasks_of},
};

/// What a step must do, as far as that is known when it is drawn.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Expect {
    /// Nothing is known beforehand.
    Any,
    /// A refusal of this kind.
    Refused(Code),
    /// Every decision is carried out.
    AllAccepted,
    /// No decision is carried out, nothing changes.
    AllRejected,
    /// The command is accepted, and changes nothing.
    Nothing,
    /// The answer that the step of this number got, and nothing changes.
    AnswerOf(usize),
}

/// One entry of the log and what it must do.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) index: u64,
    pub(crate) entry: Entry,
    pub(crate) expect: Expect,
    /// For the coverage table.
    pub(crate) kind: &'static str,
}

/// All that is remembered while a sequence is drawn.
pub(crate) struct Generator {
    rng: Rng,
    /// The newest cluster version that the sequence can reach.
    newest_version: u32,
    drawn: Vec<specs::DrawnNode>,
    node_names: u64,
    host_claims: bool,
    now_ms: u64,
    index: u64,
    seq: u64,
    /// The requests that were made, each with the number of the step that made it.
    asked: Vec<(RequestId, usize)>,
    old_reports: Vec<TaskReport>,
    old_plan: Option<Plan>,
}

type Drawn = (&'static str, Command, Expect);

impl Generator {
    pub(crate) fn new(seed: u64, newest_version: u32) -> Self {
        let mut rng = Rng::new(seed);
        let drawn = specs::fabric(&mut rng);
        let host_claims = rng.chance(25);
        Generator {
            rng,
            newest_version,
            node_names: drawn.len() as u64,
            drawn,
            host_claims,
            now_ms: 1_000_000,
            index: 0,
            seq: 0,
            asked: Vec::new(),
            old_reports: Vec::new(),
            old_plan: None,
        }
    }

    /// How many commands the sequence has, its first ones not counted.
    pub(crate) fn length(&mut self) -> usize {
        self.rng.between(20, 80) as usize
    }

    pub(crate) fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// The fabric, some replicas, an agent for most nodes, then two fillers and a job.
    pub(crate) fn first_steps(&mut self) -> Vec<Step> {
        let fabric = Command::SetFabric(specs::record(&self.drawn));
        let mut commands = vec![("set fabric", fabric, Expect::Any)];
        let is_new = self.rng.chance(50); // other sequences are logs of the first release
        if is_new {
            let to = self.newest_version - u32::from(self.rng.chance(25));
            let newest = Command::RaiseVersion { to, asked: Vec::new() };
            commands.insert(0, ("begin at the newest version", newest, Expect::Any));
        }
        for replica in 1..=self.rng.pick(&[1, 1, 3, 7]).expect("not empty") {
            let addr = format!("10.0.1.{replica}:7078");
            let admit = Command::AdmitReplica { id: None, addr };
            commands.push(("admit replica", admit, Expect::Any));
        }
        for node in 1..=self.drawn.len() as u32 {
            if self.rng.chance(90) {
                commands.push(("node up", self.agent_comes(NodeId(node)), Expect::Any));
            }
        }
        for _ in 0..2 {
            let spec = specs::filler(&mut self.rng, self.host_claims);
            commands.push(("deploy filler", Command::DeployFiller(spec), Expect::Any));
        }
        let spec = specs::job(&mut self.rng, self.host_claims);
        commands.push(("submit", Command::SubmitJob(spec), Expect::Any));
        let rises = !is_new && self.rng.chance(50);
        if rises {
            let asked = (1..=7).map(ReplicaId).collect(); // the leader may have asked more replicas than there are
            commands.push(("raise version", Command::RaiseVersion { to: 2, asked }, Expect::Any));
        }
        if (is_new || rises) && self.rng.chance(50) {
            for name in specs::QUEUES {
                let name = name.into();
                let spec = QueueSpec { name, ..specs::queue(&mut self.rng, 2) };
                commands.push(("set queue", Command::SetQueue(spec), Expect::Any));
            }
        }
        commands.into_iter().map(|drawn| self.stamp(drawn)).collect()
    }

    fn agent_comes(&mut self, node: NodeId) -> Command {
        Command::NodeUp(NodeReport {
            node,
            boot_id: "boot-0".into(),
            addr: format!("10.0.0.{node}"),
            ports: vec![30_000, 30_001],
            healthy: GpuMask::first(64),
            simulated: true,
            version: "0.1".into(),
            folder: Some("folder-0".into()),
            said_ms: Some(self.now_ms),
            tasks: vec![],
            witness: Default::default(),
        })
    }

    /// Gives a command its index, time and sender.
    fn stamp(&mut self, (kind, command, expect): Drawn) -> Step {
        self.index += self.rng.between(1, 3);
        self.now_ms += match self.rng.below(20) {
            0 => self.rng.between(30_000, 400_000),
            1..=3 => 0,
            4..=6 => self.rng.between(2_000, 20_000),
            _ => self.rng.below(1_500),
        };
        let outside = [
            "operator/ann@192.0.2.7",
            "submitter/ben@192.0.2.8",
            "tenant/lab@2001:db8::7",
            "leader",
        ];
        let principal = self.rng.pick(&outside).expect("not empty").into();
        let entry = Entry { at_ms: self.now_ms, principal, request: None, command };
        Step { index: self.index, entry, expect, kind }
    }

    pub(crate) fn next(&mut self, cluster: &Cluster, number: usize) -> Step {
        let drawn = loop {
            if let Some(drawn) = self.draw(cluster).filter(|drawn| is_writable(cluster, &drawn.1)) {
                break drawn;
            }
        };
        let mut step = self.stamp(drawn);
        match self.rng.below(100) {
            0 => {
                step.entry.at_ms = cluster.now_ms() + 8 * 86_400_000;
                (step.kind, step.expect) =
                    ("a clock in the future", Expect::Refused(Code::Conflict));
            }
            1..=3 => step.entry.at_ms = step.entry.at_ms.saturating_sub(500_000), // a clock behind
            _ => {}
        }
        self.give_request(&mut step, number);
        step
    }

    /// Half of the steps carry a request's number; some repeat one, some carry one too old.
    fn give_request(&mut self, step: &mut Step, number: usize) {
        match self.rng.below(100) {
            0..=44 => {
                self.seq += 1;
                let request = RequestId { client: "client".into(), seq: self.seq };
                self.asked.push((request.clone(), number));
                step.entry.request = Some(request);
            }
            45..=48 => {
                let recent = &self.asked[self.asked.len().saturating_sub(64)..];
                let Some((request, asked)) = self.rng.pick(recent) else { return };
                step.entry.request = Some(request);
                (step.kind, step.expect) = ("duplicate request", Expect::AnswerOf(asked));
            }
            49 => {
                let forgotten = &self.asked[..self.asked.len().saturating_sub(64)];
                let forgotten = self.rng.pick(forgotten).map(|(request, _)| request);
                let unknown = RequestId { client: "long gone".into(), seq: 7 };
                step.entry.request = Some(forgotten.unwrap_or(unknown));
                (step.kind, step.expect) = ("expired request", Expect::Refused(Code::Expired));
            }
            _ => {}
        }
    }

    fn draw(&mut self, cluster: &Cluster) -> Option<Drawn> {
        Some(match self.rng.below(100) {
            0..=2 => {
                let spec = specs::shaped_job(&mut self.rng, self.host_claims);
                ("submit a shape", Command::SubmitJob(spec), Expect::Any)
            }
            3..=4 => {
                let spec = specs::notebook(&mut self.rng, self.host_claims);
                ("submit a notebook", Command::SubmitJob(spec), Expect::Any)
            }
            5..=8 => {
                let spec = specs::job(&mut self.rng, self.host_claims);
                ("submit", Command::SubmitJob(spec), Expect::Any)
            }
            9 => {
                let spec = specs::invalid_job(&mut self.rng);
                ("invalid job", Command::SubmitJob(spec), Expect::Refused(Code::Invalid))
            }
            10..=14 => self.draw_job_command(cluster)?,
            15..=20 => self.draw_filler_command(cluster)?,
            21..=29 => self.draw_node_command(cluster)?,
            30..=35 => ("tick", Command::Tick, Expect::Any),
            36..=43 if cluster.meta().version >= 5 => self.draw_change(cluster)?,
            36..=64 => self.draw_reports(cluster)?,
            65..=70 => self.draw_stale_report(cluster)?,
            71..=90 => self.draw_plan(cluster),
            91 if self.rng.chance(40) => self.draw_reservation(cluster),
            91 => self.draw_queue(cluster),
            92 if self.rng.chance(50) => {
                let plan = plans::taking_a_cell(cluster)?;
                ("take a cell back", Command::CommitPlan(plan), beside_calendar(cluster))
            }
            92..=93 => {
                let plan = plans::taking_a_gang(cluster)?;
                ("take a gang back", Command::CommitPlan(plan), beside_calendar(cluster))
            }
            94..=96 => {
                let (what, decision) = plans::garbage(&mut self.rng, cluster)?;
                let plan = Plan { based_on: cluster.applied(), decisions: vec![decision] };
                (what, Command::CommitPlan(plan), Expect::AllRejected)
            }
            97 if self.rng.chance(50) => self.draw_timing(cluster),
            97 if self.rng.chance(50) => self.draw_access(cluster),
            98 if self.rng.chance(70) => self.draw_health(cluster)?,
            97 => self.draw_version(cluster)?,
            _ => self.draw_fabric(cluster)?,
        })
    }

    /// A queue is set, changed or removed, or one is refused that cannot be.
    fn draw_queue(&mut self, cluster: &Cluster) -> Drawn {
        let spec = specs::queue(&mut self.rng, cluster.meta().version);
        let name = spec.name.clone();
        match self.rng.below(10) {
            0 => {
                let spec = QueueSpec { weight: 0, ..spec };
                ("invalid queue", Command::SetQueue(spec), Expect::Refused(Code::Invalid))
            }
            1 => {
                let spec = QueueSpec { parent: Some(name), ..spec };
                ("a queue below itself", Command::SetQueue(spec), Expect::Refused(Code::Invalid))
            }
            2..=3 if cluster.queue_named(&name).is_some() => {
                ("remove queue", Command::RemoveQueue(name), Expect::Any)
            }
            4 => {
                let none = Command::RemoveQueue("none".into());
                ("remove no queue", none, Expect::Refused(Code::NotFound))
            }
            _ => ("set queue", Command::SetQueue(spec), Expect::Any),
        }
    }

    /// Tokens are added and removed, certificates are revoked, and denials are written to the audit.
    fn draw_access(&mut self, cluster: &Cluster) -> Drawn {
        let name = format!("token-{}", self.rng.below(3));
        let secret = [self.rng.below(4) as u8; 32];
        let roles: Vec<Role> = Role::ALL.into_iter().filter(|role| *role < Role::Buyer).collect();
        let role = self.rng.pick(&roles).expect("not empty");
        let expires_ms = cluster.now_ms() + self.rng.between(1, 600) * 1_000;
        let token = Token::new(&name, role, expires_ms);
        match self.rng.below(8) {
            0 => {
                let token = Token { expires_ms: 0, ..token };
                let refused = Expect::Refused(Code::Invalid);
                ("token that was never good", Command::AddToken { secret, token }, refused)
            }
            1 => {
                let identity = format!("agent/n{}", self.rng.below(3));
                let until_s = self.rng.below(1_000);
                ("revoke", Command::RevokeCertificates { identity, until_s }, Expect::Any)
            }
            2 => {
                let (who, what) =
                    ("nobody@192.0.2.9".into(), "/rowen.v1.JobService/SubmitJob".into());
                let (outcome, times) = ("denied".into(), self.rng.between(1, 3));
                let denied = Witnessed { who, what, outcome, times };
                ("denials", Command::Witness(vec![denied]), Expect::Any)
            }
            3..=4 => ("remove token", Command::RemoveToken(name), Expect::Any),
            _ => ("add token", Command::AddToken { secret, token }, Expect::Any),
        }
    }

    /// Windows from the next seconds on to some minutes from now, so that a sequence sees them open and
    /// close.
    fn draw_reservation(&mut self, cluster: &Cluster) -> Drawn {
        let spec = specs::reservation(&mut self.rng, cluster);
        let name = spec.name.clone();
        match self.rng.below(10) {
            0 => {
                let spec = ReservationSpec { duration_ms: 0, ..spec };
                ("invalid reservation", Command::Reserve(spec), Expect::Refused(Code::Invalid))
            }
            1..=2 if cluster.reservation_named(&name).is_some() => {
                ("cancel reservation", Command::CancelReservation(name), Expect::Any)
            }
            3 => {
                let none = Command::CancelReservation("none".into());
                ("cancel no reservation", none, Expect::Refused(Code::NotFound))
            }
            _ => ("reserve", Command::Reserve(spec), Expect::Any),
        }
    }

    /// A rise to the next version, with all replicas asked or all but one, or a rise to a version that is not the
    /// next.
    fn draw_version(&mut self, cluster: &Cluster) -> Option<Drawn> {
        let to = cluster.meta().version + 1;
        let mut asked: Vec<_> = cluster.replicas().iter().map(|(id, _)| id).collect();
        let (what, to, expect) = match self.rng.below(4) {
            0 => ("raise to a version that is not next", to + 1, Expect::Refused(Code::Conflict)),
            1 => ("raise to a version of before", to - 1, Expect::Refused(Code::Conflict)),
            _ if to > self.newest_version => return None,
            2 => {
                asked.remove(self.rng.below(asked.len() as u64) as usize);
                ("raise without asking a replica", to, Expect::Refused(Code::Conflict))
            }
            _ => ("raise version", to, Expect::Any),
        };
        Some((what, Command::RaiseVersion { to, asked }, expect))
    }

    /// A timing that is allowed or not, or the end of all leases under the timing before it.
    fn draw_timing(&mut self, cluster: &Cluster) -> Drawn {
        let node_lease_ms = self.rng.between(3, 30) * 1_000;
        let drawn = Timing { node_lease_ms, heartbeat_ms: 700, kill_ms: 2_000, drift_ppm: 500 };
        let timing = match self.rng.below(4) {
            0 => Timing { kill_ms: 499, ..drawn },
            1 => Timing { heartbeat_ms: node_lease_ms / 3 + 1, ..drawn },
            2 => Timing { drift_ppm: 100_001, ..drawn },
            _ => Timing { node_lease_ms: 3_600_001, ..drawn },
        };
        let refused = |code| Expect::Refused(code);
        let set = |timing, granted| Command::SetTiming { timing, granted };
        let Some(in_force) = cluster.meta().timing else {
            let granted = Timing { node_lease_ms: 40_000, ..drawn };
            return ("first timing", set(drawn, Some(granted)), Expect::Any);
        };
        match self.rng.below(10) {
            0..=2 => ("invalid timing", set(timing, None), refused(Code::Invalid)),
            3 => ("the same timing", set(in_force.timing, None), Expect::Nothing),
            4 => {
                let since = in_force.since + 1;
                ("settle another timing", Command::SettleTiming { since }, refused(Code::Conflict))
            }
            5..=6 => {
                let since = in_force.since;
                ("settle timing", Command::SettleTiming { since }, Expect::Any)
            }
            _ => ("set timing", set(drawn, None), Expect::Any),
        }
    }

    /// Parts get worse and better, in the words of agents and operators.
    fn draw_health(&mut self, cluster: &Cluster) -> Option<Drawn> {
        let count = self.rng.between(1, 4);
        let mut reports: Vec<_> = (0..count).filter_map(|_| self.part_report(cluster)).collect();
        let first = reports.first_mut()?;
        let (what, expect) = match self.rng.below(10) {
            0 => {
                first.part = Part::Gpu { node: first_node(cluster)?, gpu: 64 };
                first.left_milli = 0;
                ("health of no GPU", Expect::Refused(Code::NotFound))
            }
            1 => {
                first.left_milli = 1_001;
                ("more health than all", Expect::Refused(Code::Invalid))
            }
            2 => {
                let (node, leaf) = (first_node(cluster)?, String::from("no-leaf"));
                first.part = Part::Link(FaultyLink::Rail { node, leaf });
                first.left_milli = 0;
                ("health of no link", Expect::Refused(Code::NotFound))
            }
            _ => ("health", Expect::Any),
        };
        Some((what, Command::SetHealth(reports), expect))
    }

    fn part_report(&mut self, cluster: &Cluster) -> Option<PartReport> {
        let record = self.rng.pick(&cluster.fabric().nodes)?;
        let (node, leaf) = (record.name.clone(), record.leafs.first()?.clone());
        let gpu = self.rng.below(record.gpu_count.into()) as u16;
        let whole = self.rng.chance(40);
        let drawn = self.rng.below(1_001) as u16;
        // Often a part that is known already, so that it flaps.
        let known: Vec<Part> = cluster.health().map(|(part, _)| part.clone()).collect();
        let part = match self.rng.below(8) {
            0..=3 if !known.is_empty() => self.rng.pick(&known)?,
            0..=4 => Part::Gpu { node, gpu },
            5 => Part::Link(FaultyLink::NvLink { node, gpu }),
            6 => Part::Link(FaultyLink::Rail { node, leaf }),
            _ => {
                let leaf = self.rng.pick(&cluster.fabric().leafs)?;
                let spine = leaf.spines.first()?.clone();
                Part::Link(FaultyLink::Uplink { leaf: leaf.name.clone(), spine })
            }
        };
        let is_gpu = matches!(part, Part::Gpu { .. });
        let left_milli = match (whole, is_gpu) {
            (true, _) => 1_000,
            (false, true) => 0,
            (false, false) => drawn,
        };
        let may_cordon = is_gpu && !whole && cluster.meta().version >= 5;
        let seer = match self.rng.chance(50) {
            true => Seer::Operator,
            false if may_cordon && drawn.is_multiple_of(2) => Seer::AgentCordon,
            false => Seer::Agent,
        };
        Some(PartReport {
            part,
            left_milli,
            mended: self.rng.chance(15),
            seer,
            reason: "a test".into(),
        })
    }

    fn draw_job_command(&mut self, cluster: &Cluster) -> Option<Drawn> {
        let live: Vec<_> = cluster.jobs().values().filter(|job| !job.state.ended()).collect();
        let ended: Vec<_> = cluster.jobs().values().filter(|job| job.state.ended()).collect();
        let unknown = JobId(9_999);
        Some(match self.rng.below(12) {
            0..=4 => ("cancel", Command::CancelJob(self.rng.pick(&live)?.id), Expect::Any),
            5..=8 => {
                let bound: Vec<_> = live.iter().filter(|job| job.allocation.is_some()).collect();
                ("requeue", Command::RequeueJob(self.rng.pick(&bound)?.id), Expect::Any)
            }
            9 => {
                let id = self.rng.pick(&ended)?.id;
                ("cancel an ended job", Command::CancelJob(id), Expect::Refused(Code::Conflict))
            }
            10 => ("cancel nothing", Command::CancelJob(unknown), Expect::Refused(Code::NotFound)),
            _ => {
                let id = cluster.queue().next()?.id;
                ("requeue a waiting job", Command::RequeueJob(id), Expect::Refused(Code::Conflict))
            }
        })
    }

    fn draw_filler_command(&mut self, cluster: &Cluster) -> Option<Drawn> {
        let fillers: Vec<_> = cluster.fillers().iter().map(|(id, _)| id).collect();
        Some(match self.rng.below(12) {
            0..=2 => {
                let spec = specs::small_filler(&mut self.rng, self.host_claims);
                ("deploy a small filler", Command::DeployFiller(spec), Expect::Any)
            }
            3..=6 => {
                let spec = specs::filler(&mut self.rng, self.host_claims);
                ("deploy filler", Command::DeployFiller(spec), Expect::Any)
            }
            7 => {
                let spec = specs::invalid_filler(&mut self.rng);
                ("invalid filler", Command::DeployFiller(spec), Expect::Refused(Code::Invalid))
            }
            8 => ("drain filler", Command::DrainFiller(self.rng.pick(&fillers)?), Expect::Any),
            9..=10 => {
                ("remove filler", Command::RemoveFiller(self.rng.pick(&fillers)?), Expect::Any)
            }
            _ => {
                let id = FillerId(9_999);
                ("drain nothing", Command::DrainFiller(id), Expect::Refused(Code::NotFound))
            }
        })
    }

    /// What agents really see: tasks come up, serve, end by themselves or because they must.
    fn draw_reports(&mut self, cluster: &Cluster) -> Option<Drawn> {
        let ids: Vec<AllocationId> = cluster.allocations().iter().map(|(id, _)| id).collect();
        let mut reports = Vec::new();
        for _ in 0..self.rng.between(1, 4) {
            let allocation = cluster.allocations().get(self.rng.pick(&ids)?)?;
            if cluster.meta().version >= 2 && self.rng.chance(10) {
                let (node, epoch) = (allocation.tasks[0].node, allocation.epoch);
                let saved = Command::Checkpoint { node, allocation: allocation.id, epoch };
                return Some(("checkpoint", saved, Expect::Any));
            }
            let whole = self.rng.chance(70);
            let fails = self.rng.chance(20);
            for task in tasks_of(cluster, allocation.id) {
                if whole || self.rng.chance(50) {
                    let gang = matches!(allocation.owner, Owner::Gang { .. });
                    let phase = self.moved_on(task.phase, allocation.stop.is_some(), gang, fails);
                    let clean = phase.up() && self.rng.chance(20);
                    let message = if clean { "clean".into() } else { String::new() };
                    reports.push(TaskReport { phase, port: 8_000, message, ..task });
                }
            }
        }
        self.old_reports.extend(reports.iter().take(2).cloned());
        Some(("report", Command::Report(reports), Expect::Any))
    }

    fn moved_on(&mut self, phase: TaskPhase, stopped: bool, gang: bool, fails: bool) -> TaskPhase {
        let code = if fails { self.rng.between(1, 127) as i32 } else { 0 };
        match phase {
            _ if stopped && self.rng.chance(80) => TaskPhase::Exited { code: 143 },
            TaskPhase::Bound if !self.rng.chance(5) => TaskPhase::Running,
            TaskPhase::Running if !gang && !fails => TaskPhase::Ready,
            TaskPhase::Ready if !fails => TaskPhase::Ready,
            _ => TaskPhase::Exited { code },
        }
    }

    /// A report that may change nothing: of another epoch, node or rank, of something that is
    /// over, of an earlier phase, or one that no agent can know.
    fn draw_stale_report(&mut self, cluster: &Cluster) -> Option<Drawn> {
        let right = live_tasks(cluster);
        let gone = self
            .old_reports
            .iter()
            .filter(|report| !cluster.allocations().contains(report.allocation));
        let gone: Vec<_> = gone.cloned().collect();
        let ended = TaskPhase::Exited { code: 1 };
        let (kind, report) = match self.rng.below(6) {
            0 => {
                let report = self.rng.pick(&right)?;
                let epoch = Epoch { index: report.epoch.index - 1, ..report.epoch };
                ("report of an old epoch", TaskReport { epoch, phase: ended, ..report })
            }
            1 => {
                let report = self.rng.pick(&right)?;
                let node = NodeId(report.node.0 + 1);
                ("report from another node", TaskReport { node, phase: ended, ..report })
            }
            2 => {
                let report = self.rng.pick(&right)?;
                ("report of no task", TaskReport { rank: 77, phase: ended, ..report })
            }
            3 => ("report of what is over", self.rng.pick(&gone)?),
            4 => {
                let report = self.rng.pick(&right)?;
                let phase = if report.phase == TaskPhase::Ready {
                    TaskPhase::Running
                } else {
                    report.phase
                };
                // Usage counts in any phase.
                let report = TaskReport { phase, message: "late".into(), usage: None, ..report };
                ("report out of order", report)
            }
            _ => {
                // Not stale at all: the gang ends and waits again, and nothing is counted.
                let report = self.rng.pick(&right)?;
                let report = TaskReport { phase: TaskPhase::Lost, ..report };
                return Some(("report of a loss", Command::Report(vec![report]), Expect::Any));
            }
        };
        Some((kind, Command::Report(vec![report]), Expect::Nothing))
    }

    fn draw_plan(&mut self, cluster: &Cluster) -> Drawn {
        let plan = plans::sensible(&mut self.rng, cluster);
        match self.rng.below(10) {
            0 => {
                self.old_plan = Some(plan.clone());
                ("tick", Command::Tick, Expect::Any)
            }
            1 if self.old_plan.is_some() => {
                let plan = self.old_plan.take().expect("just looked");
                ("plan of an older state", Command::CommitPlan(plan), Expect::Any)
            }
            2 => {
                // Two leaders planned the same: the second must find all of it taken.
                let twice = plan.decisions.iter().filter(|d| {
                    !matches!(d, Decision::StartInstance { .. } | Decision::StartFallback { .. })
                });
                let twice = twice.cloned().chain(plan.decisions.clone()).collect();
                let plan = Plan { decisions: twice, ..plan };
                ("plan made twice", Command::CommitPlan(plan), Expect::Any)
            }
            _ if cluster.queues().values().any(|queue| {
                queue.spec.user_limit_gpus.is_some()
                    || queue.spec.quotas().any(|(_, quota)| quota.limit_gpus.is_some())
            }) =>
            {
                ("plan blind to limits", Command::CommitPlan(plan), Expect::Any)
            }
            _ if self.host_claims => {
                ("plan blind to hosts", Command::CommitPlan(plan), Expect::Any)
            }
            _ if beside_calendar(cluster) == Expect::Any => {
                ("plan blind to the calendar", Command::CommitPlan(plan), Expect::Any)
            }
            _ => ("plan", Command::CommitPlan(plan), Expect::AllAccepted),
        }
    }

    fn draw_fabric(&mut self, cluster: &Cluster) -> Option<Drawn> {
        let mut drawn = self.drawn.clone();
        match self.rng.below(4) {
            0 if drawn.len() < 6 => {
                self.node_names += 1;
                drawn.push(specs::node(&mut self.rng, self.node_names));
            }
            1 if drawn.len() > 2 => drop(drawn.remove(self.rng.below(drawn.len() as u64) as usize)),
            2 => {
                let at = self.rng.below(drawn.len() as u64) as usize;
                drawn[at].gpus = self.rng.between(1, 8);
            }
            3 => {
                let mut record = specs::record(&drawn);
                record.nodes.push(record.nodes[0].clone());
                let expect = Expect::Refused(Code::Invalid);
                return Some(("invalid fabric", Command::SetFabric(record), expect));
            }
            _ => return None,
        }
        let busy = self.drawn.iter().filter(|node| !drawn.contains(node)).any(|node| {
            let node = cluster.node_named(&node.name).expect("drawn and in the state");
            !node.owners().is_empty() || !node.holders().is_empty()
        });
        let record = Command::SetFabric(specs::record(&drawn));
        if busy {
            return Some(("fabric without a busy node", record, Expect::Refused(Code::Conflict)));
        }
        Some(("set fabric", record, Expect::Any))
    }

    /// Remembers what became of a step.
    pub(crate) fn hear(&mut self, step: &Step, outcome: &Outcome, cluster: &Cluster) {
        if let (Command::SetFabric(record), Some(Ok(_))) = (&step.entry.command, &outcome.answer)
            && *record == **cluster.fabric()
        {
            self.drawn.retain(|node| record.nodes.iter().any(|r| r.name == node.name));
            for node in &record.nodes {
                let gpus = u64::from(node.gpu_count);
                match self.drawn.iter_mut().find(|drawn| drawn.name == node.name) {
                    Some(drawn) => drawn.gpus = gpus,
                    None => self.drawn.push(specs::DrawnNode {
                        name: node.name.clone(),
                        block: if node.leafs[0] == "a-leaf" { "a" } else { "b" },
                        gpus,
                        model: if node.gpu_model == "H100" { "H100" } else { "H200" },
                    }),
                }
            }
        }
        // If a leader's clock is behind or too far ahead, the state's clock does not follow it.
        self.now_ms = self.now_ms.max(cluster.now_ms());
    }
}

fn first_node(cluster: &Cluster) -> Option<String> {
    Some(cluster.fabric().nodes.first()?.name.clone())
}

/// What must become of a plan that does not look at the calendar.
fn beside_calendar(cluster: &Cluster) -> Expect {
    let over = cluster.reservations().values().all(|one| one.phase == Phase::Over);
    if over { Expect::AllAccepted } else { Expect::Any }
}

/// Whether the log can contain the command at the cluster's version. An upgrade is written in its new version, which
/// some steps choose wrongly on purpose.
fn is_writable(cluster: &Cluster, command: &Command) -> bool {
    let entry =
        Entry { at_ms: 0, principal: "leader".into(), request: None, command: command.clone() };
    matches!(command, Command::RaiseVersion { .. })
        || !matches!(codec::encode(cluster.meta().version, entry), Err(CodecError::Older { .. }))
}
