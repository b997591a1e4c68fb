//! Simulated clients: their requests, their choice of replica and the responses they receive. Each client retries one
//! request with the same request ID until it receives a response. `draw_command` lists the commands to choose from.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use rowen_api::v1::{
    self, cluster_service_server::ClusterService as _, job_service_server::JobService as _,
};
use rowen_server::RunningReplica;
use rowen_state::{
    command::Command,
    model::{FillerId, JobId, NodeId, READS_VERSION, ReplicaId, Reply, RequestId, reasons::Code},
    scheduler::{
        jobs::{JobSpec, JobState, Text},
        nodes::Duty,
    },
};
use tonic::Status;

use crate::{
    checks::{
        history::{Answer, Op},
        invariant::Invariant,
        tenants::{Heard, Visit},
        users,
    },
    workload::{calendar, job_control, queues, steps, tolerance},
    world::{
        World,
        draws::Drawn,
        group::MAX_PENDING_BYTES,
        inbox::Arrived,
        message::{Event, ReplicaAt},
        net::Host,
        rng::Rng,
        setup,
    },
};

/// The interval at which a client retries an unanswered request.
const RETRY_MS: u64 = 3_000;
/// Two replicas can name each other as the leader. After this many redirects, a client chooses a replica again.
const MAX_REDIRECTS: u32 = 64;

/// One client request and its response.
#[derive(Debug)]
pub(crate) struct Operation {
    /// The operation's position in the history, or `None` if histories do not record its kind.
    pub(crate) call: Option<usize>,
    pub(crate) want: Want,
    pub(crate) answer: Option<Result<Reply, Code>>,
    /// Whether a restore returned to a state from before this operation, which invalidates its response.
    pub(crate) lost: bool,
    /// The replica that this client believes to be the leader.
    leader: Option<ReplicaAt>,
    /// The redirects since the last retry.
    redirects: u32,
}

/// The kinds of client requests.
#[derive(Clone, Debug)]
pub(crate) enum Want {
    Write(Box<Command>),
    /// An operator's change to the cluster's timing settings.
    Timing(v1::TimingChange),
    /// A join request from a replica whose build is too old for the cluster version. It is sent once, and must be
    /// rejected.
    JoinOld,
    /// A read, which is sent once. If it is lost, it remains unanswered in the history. With `anywhere`, any replica
    /// may serve it, as for real users. Otherwise, only the leader may.
    Read {
        op: Op,
        anywhere: bool,
    },
    /// A request to any replica for a job and its event history. It is sent once.
    Story(JobId),
    /// A request from a tenant or user about jobs that may belong to others. It is sent once.
    Visit(Visit),
}

/// A replica's response.
#[derive(Clone, Debug)]
pub(crate) enum Told {
    Done {
        reply: Reply,
        index: u64,
    },
    Seen {
        answer: Answer,
        index: u64,
    },
    /// A replica with an outdated build was admitted.
    LetIn,
    Story {
        job: JobId,
        told: Box<v1::Job>,
    },
    Visited {
        visit: Visit,
        heard: Result<Heard, tonic::Code>,
    },
    /// The request was rejected, or its outcome is unknown. The log determines which.
    Failed {
        code: tonic::Code,
        leader: Option<String>,
    },
}

impl Operation {
    /// Returns the requested command, if the operation is a write.
    pub(crate) fn command(&self) -> Option<&Command> {
        match &self.want {
            Want::Write(command) => Some(command),
            _ => None,
        }
    }

    pub(crate) fn is_timing(&self) -> bool {
        matches!(self.want, Want::Timing(_))
    }

    /// Whether the client has stopped waiting for a response.
    pub(crate) fn is_over(&self) -> bool {
        self.answer.is_some() || self.want.is_asked_once()
    }
}

impl Want {
    fn is_asked_once(&self) -> bool {
        matches!(self, Want::Read { .. } | Want::Story(_) | Want::Visit(_) | Want::JoinOld)
    }
}

pub(crate) fn request_id(operation: usize) -> RequestId {
    RequestId { client: format!("client-{operation}"), seq: 1 }
}

impl World {
    /// Generates the next client requests, and schedules the following round.
    pub(crate) fn operate(&mut self) {
        if self.healed {
            return;
        }
        let (_, mut rng, on) = self.draws.next(Drawn::Operation);
        let in_ms = rng.between(100, 9_000);
        self.context.later(in_ms, Event::Operate);
        if !on {
            return;
        }
        if rng.chance(40)
            && let Some(op) = self.draw_read(&mut rng)
        {
            let anywhere = rng.chance(60);
            self.want(Want::Read { op, anywhere });
        }
        if rng.chance(8)
            && let Some(job) = self.draw_job(&mut rng)
        {
            self.want(Want::Story(job));
        }
        if rng.chance(20)
            && let Some(visit) = self.draw_visit(&mut rng)
        {
            self.want(Want::Visit(visit));
        }
        if rng.chance(25)
            && let Some(change) = job_control::change(self.control.core.cluster(), &mut rng)
        {
            self.begin(change);
        }
        if rng.chance(8)
            && let Some(change) = super::roles::change(self.control.core.cluster(), &mut rng)
        {
            self.begin(change);
        }
        if rng.chance(30) {
            self.run_steps(&mut rng);
        }
        if let Some(command) = self.draw_command(&mut rng) {
            self.begin(command);
        }
    }

    pub(crate) fn begin(&mut self, command: Command) {
        self.want(Want::Write(Box::new(command)));
    }

    fn want(&mut self, want: Want) {
        let op = match &want {
            Want::Write(command) => Op::of(command),
            Want::Read { op, .. } => Some(op.clone()),
            Want::Timing(_) | Want::Story(_) | Want::Visit(_) | Want::JoinOld => None,
        };
        let client = self.operations.len() as u64;
        let call = op.map(|op| self.history.called(client, op, self.context.now_ms));
        self.operations.push(Operation {
            call,
            want,
            answer: None,
            lost: false,
            leader: None,
            redirects: 0,
        });
        self.ask(self.operations.len() - 1);
    }

    /// Sends a request. Unless its kind is sent only once, retries with the same request ID until a response arrives.
    pub(crate) fn ask(&mut self, operation: usize) {
        let known = &self.operations[operation];
        if known.answer.is_some() {
            return;
        }
        let active = self.group.active();
        let drawn = self.context.rng.pick(&active).expect("a group is never empty");
        let replica = known.leader.unwrap_or(drawn);
        self.ask_via(operation, replica);
        if !self.operations[operation].want.is_asked_once() {
            self.context.later(RETRY_MS, Event::Retry { operation });
        }
    }

    /// Sends a request to this replica once, and follows its redirects.
    pub(crate) fn ask_via(&mut self, operation: usize, replica: ReplicaAt) {
        self.operations[operation].redirects = 0;
        self.send_ask(operation, replica);
    }

    fn send_ask(&mut self, operation: usize, replica: ReplicaAt) {
        let there = Host::Replica(self.group.seats[replica].id);
        for us in self.group.net().fate_us(Host::Client, there) {
            self.context.later(us.div_ceil(1_000), Event::Ask { operation, replica });
        }
    }

    /// Handles a request's arrival at a replica.
    pub(crate) fn asked(&mut self, operation: usize, replica: ReplicaAt) {
        let seat = &self.group.seats[replica];
        let (Some(shell), Some(process)) = (&seat.shell, &seat.process) else {
            self.operations[operation].leader = None;
            return;
        };
        let (shell, inbox) = (shell.clone(), self.inbox.clone());
        let want = self.operations[operation].want.clone();
        let waiting_bytes = Arc::clone(&seat.waiting_bytes);
        process.spawn(async move {
            let told = match want {
                Want::Write(command) => {
                    let _waiting = Waiting::new(waiting_bytes, &command);
                    let by = users::of(&command);
                    let request = request_id(operation);
                    let done = match by {
                        Some(user) => shell.propose_as(user, request, *command).await,
                        None => shell.propose(request, *command).await,
                    };
                    match done {
                        Ok((index, reply)) => Told::Done { reply, index },
                        Err(status) => failed(&status),
                    }
                }
                Want::Timing(change) => set_timing(&shell, request_id(operation), change).await,
                Want::JoinOld => join_old(&shell, request_id(operation)).await,
                Want::Read { op, anywhere } => {
                    let view =
                        if anywhere { shell.read_anywhere().await } else { shell.read().await };
                    match view {
                        Ok(view) => {
                            let answer = op.look(&view).expect("the operation is a read");
                            Told::Seen { answer, index: view.applied() }
                        }
                        Err(status) => failed(&status),
                    }
                }
                Want::Story(job) => {
                    let request = v1::GetJobRequest { id: job.to_string(), at_leader: false };
                    match shell.jobs().get_job(RunningReplica::authorized(request)).await {
                        Ok(told) => Told::Story { job, told: Box::new(told.into_inner()) },
                        Err(status) => failed(&status),
                    }
                }
                Want::Visit(visit) => {
                    let heard = visit.ask(&shell, operation).await.map_err(|status| status.code());
                    Told::Visited { visit, heard }
                }
            };
            drop(shell);
            inbox.push(Arrived::Answered { operation, replica, told });
        });
    }

    /// Checks that the total size of each replica's pending requests is bounded.
    pub(crate) fn check_waiting(&mut self) {
        for at in 0..self.group.seats.len() {
            let seat = &self.group.seats[at];
            let bytes = seat.waiting_bytes.load(Ordering::Relaxed);
            if bytes == 0 || seat.process.is_none() {
                continue;
            }
            let over = bytes > MAX_PENDING_BYTES;
            let what = || format!("replica {at}: {bytes} bytes of requests are pending");
            self.context.check(Invariant::Bounded, over.then(what));
        }
    }

    /// Handles a response that a replica has produced: checks it directly, or sends it to the client.
    pub(crate) fn answers(&mut self, operation: usize, replica: ReplicaAt, told: Told) {
        if replica < self.restores.first_seat {
            return; // The replica belongs to the cluster from before a restore.
        }
        if let Told::Story { job, told } = &told {
            return self.check_story(replica, *job, told);
        }
        if let Told::Visited { visit, heard } = &told {
            return self.check_visit(replica, visit, heard);
        }
        let here = Host::Replica(self.group.seats[replica].id);
        for us in self.group.net().fate_us(here, Host::Client) {
            let told = told.clone();
            self.context.later(us.div_ceil(1_000), Event::Told { operation, replica, told });
        }
    }

    /// Handles a response's arrival at the client.
    pub(crate) fn told(&mut self, operation: usize, replica: ReplicaAt, told: Told) {
        let now_ms = self.context.now_ms;
        if replica < self.restores.first_seat || self.operations[operation].lost {
            return; // The response comes from the cluster from before a restore.
        }
        match told {
            Told::Story { .. } | Told::Visited { .. } => {}
            Told::LetIn => {
                let what = "a replica was admitted that does not support the cluster version";
                self.context.finding(Invariant::NothingLost, what);
            }
            Told::Seen { answer, index } => {
                if let Some(call) = self.operations[operation].call {
                    self.history.returned(call, now_ms, answer, index);
                }
            }
            Told::Done { reply, index } => {
                self.operations[operation].leader = Some(replica);
                self.check_on_quorum(index);
                self.answered(operation, Ok(reply), index);
            }
            Told::Failed { code, leader } => {
                let refused = refusal_of(code);
                match (refused, self.control.index_of(&request_id(operation))) {
                    (Some(code), Some(index)) => self.answered(operation, Err(code), index),
                    _ => {
                        let leader = leader.and_then(|addr| self.group.at_addr(&addr));
                        let known = &mut self.operations[operation];
                        known.leader = leader.filter(|_| known.redirects < MAX_REDIRECTS);
                        if let Some(leader) = known.leader.filter(|leader| *leader != replica) {
                            known.redirects += 1;
                            self.send_ask(operation, leader);
                        }
                    }
                }
            }
        }
    }

    fn answered(&mut self, operation: usize, answer: Result<Reply, Code>, index: u64) {
        let known = &mut self.operations[operation];
        self.context.checked.add(Invariant::Once, 1);
        if known.answer.as_ref().is_some_and(|known| *known != answer) {
            let what = format!("a retried request returned both {:?} and {answer:?}", known.answer);
            return self.context.finding(Invariant::Once, what);
        }
        if known.answer.replace(answer.clone()).is_some() {
            return;
        }
        if let Some(call) = known.call {
            let answer = match &answer {
                Ok(reply) => Answer::from(&Ok(reply.clone())),
                Err(code) => Answer::Refused(*code),
            };
            self.history.returned(call, self.context.now_ms, answer, index);
        }
        let Some(command) = known.command().cloned() else { return };
        match (command, answer) {
            // A retried drain or cordon can reach the log after the faults have ended, so undo it.
            (Command::CordonNode { node, .. } | Command::DrainNode { node, .. }, _)
                if self.healed =>
            {
                self.begin(Command::UndrainNode(node));
            }
            (Command::SubmitJob(spec), Ok(Reply::Job(job)))
                if spec.control.array.is_none() && spec.roles().is_none() =>
            {
                self.may_watch(job)
            }
            (Command::CancelJob(job), Ok(_)) if !self.healed => self.submit_again(job),
            (Command::AdmitReplica { addr, .. }, answer) => self.admitted(&addr, answer),
            _ => {}
        }
    }

    /// Resubmits a canceled job with a probability of 50%, like a user who has noticed a mistake.
    fn submit_again(&mut self, job: JobId) {
        let cluster = self.control.core.cluster();
        let Some(job) = cluster.jobs().get(job) else { return };
        let mut spec = JobSpec::clone(&job.spec);
        // A user submits the full text, not a reference to the cluster's stored copy.
        for text in [&mut spec.run.script, &mut spec.run.environment].into_iter().flatten() {
            if let Text::Stored(id) = text {
                *text =
                    Text::Whole(cluster.text(*id).map(|text| text.to_string()).unwrap_or_default());
            }
        }
        if self.context.rng.chance(50) {
            self.jobs += 1;
            let name = format!("job-{}", self.jobs);
            self.begin(Command::SubmitJob(JobSpec { name, ..spec }));
        }
    }

    fn draw_read(&mut self, rng: &mut Rng) -> Option<Op> {
        let cluster = self.control.core.cluster();
        let jobs = self.single_jobs();
        let fillers = cluster.fillers().values().map(|filler| filler.spec.name.clone());
        let fillers: Vec<String> = fillers.collect();
        let machine = rng.between(0, self.machines.len() as u64 - 1) as usize;
        let node = self.machines[machine].node;
        Some(match rng.between(0, 9) {
            0..=3 => Op::ReadJob { job: rng.pick(&jobs)? },
            4 | 5 => Op::ReadFiller { name: rng.pick(&fillers)? },
            6 | 7 => Op::ReadNode { node },
            _ => Op::ReadGpu { node, gpu: self.some_gpu(machine, rng)? },
        })
    }

    fn draw_job(&self, rng: &mut Rng) -> Option<JobId> {
        rng.pick(&self.single_jobs())
    }

    /// Returns the jobs that have no parts, and are no part of another. The linearizability model covers only these.
    fn single_jobs(&self) -> Vec<JobId> {
        let jobs = self.control.core.cluster().jobs().values();
        jobs.filter(|job| !job.has_parts() && job.task_of.is_none()).map(|job| job.id).collect()
    }

    fn draw_command(&mut self, rng: &mut Rng) -> Option<Command> {
        let cluster = self.control.core.cluster();
        let jobs = cluster.jobs().values().filter(|job| job.task_of.is_none());
        let live: Vec<JobId> = jobs.filter(|job| !job.state.ended()).map(|job| job.id).collect();
        let fillers: Vec<FillerId> = cluster.fillers().iter().map(|(id, _)| id).collect();
        let nodes: Vec<NodeId> = cluster.nodes().iter().map(|(id, _)| id).collect();
        let out = cluster.nodes().values().filter(|node| node.duty != Duty::InService);
        let out: Vec<NodeId> = out.map(|node| node.id).collect();
        let reason = String::from("chaos");
        Some(match rng.between(0, 99) {
            0..=49 => {
                self.jobs += 1;
                let spec = setup::job(self.jobs, rng);
                let spec = steps::job(job_control::job(spec, cluster, rng), rng);
                let spec = JobSpec { queue: queues::of_job(cluster, rng), ..spec };
                Command::SubmitJob(tolerance::job(super::roles::job(spec, rng), cluster, rng))
            }
            50..=57 => Command::CancelJob(rng.pick(&live)?),
            58..=60 => Command::RequeueJob(rng.pick(&live)?),
            61..=63 => queues::draw(cluster, rng),
            64..=65 => calendar::draw(cluster, rng)?,
            66..=75 => crate::workload::deploys::draw(cluster, rng),
            76..=78 => Command::DrainFiller(rng.pick(&fillers)?),
            79..=80 => Command::RemoveFiller(rng.pick(&fillers)?),
            81..=84 => Command::CordonNode { node: rng.pick(&nodes)?, reason },
            85..=88 => Command::DrainNode { node: rng.pick(&nodes)?, reason },
            89..=91 => {
                self.change_members(rng);
                return None;
            }
            92..=93 if self.will_restore() => return None,
            92..=93 => {
                self.want(Want::Timing(self.timing.change(rng)));
                return None;
            }
            94 => {
                if cluster.meta().version == READS_VERSION {
                    self.want(Want::JoinOld);
                }
                return None;
            }
            95 => {
                self.flood(rng);
                return None;
            }
            _ => Command::UndrainNode(rng.pick(&out)?),
        })
    }

    /// Submits many large jobs at once, as a script might. All are invalid, because they would otherwise occupy the
    /// rest of the run.
    fn flood(&mut self, rng: &mut Rng) {
        self.count("flood of requests", None);
        self.context.note(format_args!("a flood of requests"));
        for _ in 0..rng.between(8, 16) {
            self.jobs += 1;
            let mut spec = setup::job(self.jobs, rng);
            spec.workers = 0;
            spec.env.insert("DATA".into(), "x".repeat(rng.between(8, 24) as usize * 1_024));
            self.begin(Command::SubmitJob(spec));
        }
    }

    /// Adds, removes or replaces a replica, as an operator would.
    fn change_members(&mut self, rng: &mut Rng) {
        let active = self.group.active();
        if self.restores.small || !self.group_is_whole() {
            return;
        }
        match rng.chance(50) {
            true if active.len() < 6 => self.replace(None),
            _ if active.len() > 3 => {
                if let Some(at) = rng.pick(&active) {
                    self.retire(at);
                }
            }
            _ => self.replace(rng.pick(&active)),
        }
    }

    /// Returns the unfinished jobs.
    pub(crate) fn unended(&self) -> impl Iterator<Item = (JobId, JobState)> {
        let jobs = self.control.core.cluster().jobs().values();
        jobs.filter(|job| !job.state.ended()).map(|job| (job.id, job.state))
    }

    /// Removes a replica from the group, as an operator would.
    pub(crate) fn retire(&mut self, at: ReplicaAt) {
        let seat = &mut self.group.seats[at];
        seat.retired = true;
        let id = ReplicaId(seat.id);
        self.count("replica taken out", None);
        self.context.note(format_args!("r{at}: removed"));
        self.begin(Command::RemoveReplica(id));
    }
}

/// A guard that counts a request's size while the request is pending at a replica.
struct Waiting {
    all_bytes: Arc<AtomicUsize>,
    bytes: usize,
}

impl Waiting {
    /// Adds a lower bound on the size of the request's entry to `all_bytes`.
    fn new(all_bytes: Arc<AtomicUsize>, command: &Command) -> Waiting {
        let bytes = match command {
            Command::SubmitJob(spec) => spec.env.values().map(String::len).sum(),
            _ => 0,
        };
        all_bytes.fetch_add(bytes, Ordering::Relaxed);
        Waiting { all_bytes, bytes }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.all_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

pub(crate) fn on_the_wire(id: RequestId) -> v1::RequestId {
    v1::RequestId { client: id.client, seq: id.seq }
}

async fn join_old(shell: &RunningReplica, id: RequestId) -> Told {
    let request = Some(on_the_wire(id));
    let (addr, reads_version) = ("old:7077".to_owned(), READS_VERSION - 1);
    let request = v1::AdmitReplicaRequest { request, addr, reads_version };
    match shell.cluster().admit_replica(RunningReplica::authorized(request)).await {
        Ok(_) => Told::LetIn,
        Err(status) => failed(&status),
    }
}

async fn set_timing(shell: &RunningReplica, id: RequestId, change: v1::TimingChange) -> Told {
    let request = Some(on_the_wire(id));
    let request = v1::SetTimingRequest { request, change: Some(change) };
    match shell.cluster().set_timing(RunningReplica::authorized(request)).await {
        Ok(set) => Told::Done { reply: Reply::Done, index: set.into_inner().index },
        Err(status) => failed(&status),
    }
}

fn failed(status: &Status) -> Told {
    // A cluster at an older version rejects an unsupported command before it reaches the log. That rejection is not
    // final, because a duplicate of the request may arrive after the upgrade and be applied.
    let may_come = status.message().contains("upgrade every replica first");
    let code = if may_come { tonic::Code::Unavailable } else { status.code() };
    Told::Failed { code, leader: rowen_api::leader(status).map(str::to_owned) }
}

/// Maps a gRPC status to the rejection that it represents if the command is in the log.
fn refusal_of(code: tonic::Code) -> Option<Code> {
    Some(match code {
        tonic::Code::InvalidArgument => Code::Invalid,
        tonic::Code::NotFound => Code::NotFound,
        tonic::Code::FailedPrecondition => Code::Conflict,
        tonic::Code::ResourceExhausted => Code::Exhausted,
        tonic::Code::Aborted => Code::Expired,
        _ => return None,
    })
}
