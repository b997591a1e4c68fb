//! Runs each script in `tests/scripts/*.txt`. A script consists of blocks of commands, each followed by a `----` line
//! and the expected output. `UPDATE_EXPECT=1` rewrites the expected output. To add a test case, add a file.
//!
//! ```text
//! fabric block a: n[1-2] x4              ; is a line break
//! up n1 n2 [sick=0-1] [knows=ALLOCATION] [folder=WORD] [said=MS] [key=N]
//!                                         (agents connect; the tasks of a known allocation are running)
//! assign n1 WITNESS…          saved n1    (the agent confirms its next witnesses)
//! timing                                 (sets a heartbeat timeout of 10 s)
//! max-tolerance QUEUE SECONDS            (submit … tolerance=S; reboot … exited=ALLOCATION ago=S reports exit code 0)
//! reboot|unreachable|silent|lost|forget|cordon|drain|undrain n1 [came=INDEX]
//! submit NAME workers=2 gpus=4 [notice=S limit=S restarts=N priority=N required=LEVEL]
//! filler NAME gpus=1 max=4 [notice=S command=WORD]     (milli=250 instead of gpus: a fraction of a GPU)
//! cancel|requeue JOB          drain-filler|remove-filler FILLER
//! start JOB n1:0-3 n2:0-3     hold JOB n1:0-3 evict ALLOCATION…     instance FILLER n1:0
//! report ALLOCATION[/RANK] running|ready|exit=N|lost [epoch=INDEX said=WORD ago=SECONDS]
//! step JOB SESSION [nodes=N tasks=PER_NODE gpus=PER_TASK overlap=1]     (submit … batch=1 makes a batch job)
//! end-step JOB STEP [exit=N]  signal-step JOB STEP SIGNAL
//! report … and end-step … with cpu=MS    (measures one task of each step on each worker)
//! thousand-steps JOB                     (starts and ends 1,000 steps)
//! checkpoint ALLOCATION       goodput JOB     months     sales     (submit … interval=S min=WORKERS array=0-1)
//! hold-job|release-job JOB    preempting-queue NAME     guarantee QUEUE GPUS
//! hung|diagnosed ALLOCATION              (submit … hangs=RESTARTS [diagnostic=WORD] sets a progress deadline)
//! rise VERSION
//! restore [after=SECONDS]                (restores the cluster from a backup taken now)
//! settle                                 (all earlier node leases have expired)
//! health gpu|nvlink n1 0 | health rail n1 LEAF | health uplink LEAF SPINE  [left=MILLI by=agent mended=1]
//! buyer TENANT [credit=MICROS]           invoice TENANT [day=DAY]    (the month that contains that day of 1970)
//! sell n1                                (sets an on-demand price for the node's GPU model)
//! handed-back n1                         (the `hand_back` hook has succeeded)
//! price MODEL [input=MICROS cached=MICROS output=MICROS flex=BASIS_POINTS in=SECONDS withdraw=1]
//! key TENANT NAME [site=SITE expires=SECONDS]     revoke KEY     confirm [KEY…]     ration MODEL [rpm=N]
//! tokens GATEWAY NUMBER TENANT/KEY/MODEL… [input=N cached=N output=N flex=1 ago=SECONDS]
//! as PRINCIPAL                           (who sends the next commands)
//! tick SECONDS                           wait SECONDS    (like tick, but without a log entry)
//! ```
//!
//! The output shows each GPU as one of the following:
//!
//! - `.`: free.
//! - `x`: free, but unhealthy or on an unschedulable node.
//! - `3`: assigned to allocation 3.
//! - `3!`: assigned to allocation 3, which must stop.
//! - `3=250+4=500`: shared by allocations 3 and 4.
//!
//! The suffix `h2` means that the GPU is part of job 2's pending placement.

#[path = "scripts/goodput.rs"]
mod goodput;
#[path = "scripts/output.rs"]
mod output;
#[path = "scripts/policy.rs"]
mod policy;

use std::{collections::BTreeMap, fs, path::Path};

use expect_test::expect_file;
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::{
        Commerce,
        hosting::{BudgetPeriod, Hosting, KeyChange, TokenReport, TokenUse},
        market::{
            BuyerSpec, Price, RateLimits, Throughput, TokenCounts, TokenPrice, TokenRates, Trade,
            tier_name,
        },
    },
    model::{
        AllocationId, FillerId, GpuMask, JobChange, JobId, KeyId, LeaseKind, NodeId, Outcome, Part,
        Place, reasons::Why,
    },
    scheduler::{
        fillers::{Engine, Serve, Serving},
        jobs::{
            Control, FillerSpec, HangStage, JobSpec, Probe, ProgressDeadline, Resources,
            RunOptions, Shape,
        },
        nodes::{
            NodeReport, PartReport, Seer, TaskPhase, TaskReport, Vouching, Witness, WitnessChange,
        },
        plans::{Decision, Plan},
        queues::QueueSpec,
        steps::{JobKind, ProcessUsage, StepCommand, StepId, StepSpec, StepUsage},
        timing::Timing,
    },
};
use rowen_topology::{FaultyLink, drawing};

use self::output::{lines, told};

datatest_stable::harness! {
    { test = script, root = "tests/scripts", pattern = r"\.txt$" },
}

fn script(path: &Path) -> datatest_stable::Result<()> {
    let text = fs::read_to_string(path)?;
    let mut world =
        World { cluster: Cluster::default(), now_ms: 1_000_000, principal: "test".into() };
    let blocks: Vec<_> = text.trim_end().split("\n\n").map(|block| world.block(block)).collect();
    expect_file![fs::canonicalize(path)?].assert_eq(&(blocks.join("\n\n") + "\n"));
    Ok(())
}

struct World {
    cluster: Cluster,
    now_ms: u64,
    principal: String,
}

impl World {
    /// Runs a block's commands, and returns the block with what came of them.
    fn block(&mut self, block: &str) -> String {
        let (commands, _) = block.split_once("\n----").unwrap_or((block, ""));
        let before = lines(&self.cluster);
        let mut page = format!("{commands}\n----");
        let mut put = |line: String| page.push_str(&format!("\n{line}"));
        for line in commands.lines().filter(|line| !line.starts_with('#')) {
            if let Some(rest) = line.strip_prefix("invoice ") {
                invoice(&self.cluster, rest).into_iter().for_each(&mut put);
                continue;
            }
            if let Some(lines) = goodput::query(&self.cluster, line) {
                lines.into_iter().for_each(&mut put);
                continue;
            }
            if let Some(jobs) = line.strip_prefix("needs ") {
                jobs.split(' ').for_each(|job| put(policy::needs(&self.cluster, job)));
                continue;
            }
            if let Some(job) = line.strip_prefix("thousand-steps ") {
                put(format!("the snapshot grew by {} bytes", self.growth_by_steps(job)));
                continue;
            }
            for command in self.read(line) {
                let outcome = self.run(command);
                told(&self.cluster, &outcome).into_iter().for_each(&mut put);
            }
        }
        for (what, line) in lines(&self.cluster) {
            if before.get(&what) != Some(&line) {
                put(line);
            }
        }
        before.keys().filter(|what| !lines(&self.cluster).contains_key(*what)).for_each(|what| {
            put(format!("{} is gone", what.trim_start_matches(|c: char| c.is_ascii_digit())));
        });
        let bad: Vec<_> = self.cluster.verify().iter().map(ToString::to_string).collect();
        assert!(bad.is_empty(), "{page}\n{bad:?}");
        page
    }

    fn run(&mut self, command: Command) -> Outcome {
        let entry = Entry {
            at_ms: self.now_ms,
            principal: self.principal.as_str().into(),
            request: None,
            command,
        };
        self.cluster.apply(self.cluster.applied() + 1, &entry)
    }

    fn read(&mut self, line: &str) -> Vec<Command> {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        let (options, words): (Vec<_>, Vec<_>) =
            rest.split_whitespace().partition(|word| word.contains('='));
        let options = Options(options.iter().filter_map(|word| word.split_once('=')).collect());
        let reason = String::from("by the script");
        let node = |world: &World| world.node(words[0]);
        let job = || JobId(number(words[0]));
        let one = match verb {
            "fabric" => {
                let text = rest.replace(';', "\n");
                Command::SetFabric(drawing::parse(&text).unwrap_or_else(|e| panic!("{line}: {e}")))
            }
            "up" => return words.iter().map(|name| self.up(name, &options, "boot")).collect(),
            "reboot" => self.up(words[0], &options, &format!("boot-{}", self.cluster.applied())),
            "silent" => {
                Command::NodeSilent { node: node(self), came: self.came(words[0], &options) }
            }
            "unreachable" => {
                let came = self.came(words[0], &options);
                Command::Vouching(Vouching::Unreachable { node: node(self), came })
            }
            "assign" | "saved" => {
                let next = &self.cluster.nodes().get(node(self)).expect("a node").witnessing.next;
                let change = match verb {
                    "saved" => WitnessChange::Confirm(next.as_ref().expect("an assignment").index),
                    _ => WitnessChange::Assign(Some(
                        words[1..].iter().map(|name| self.node(name)).collect(),
                    )),
                };
                Command::Vouching(Vouching::Update(vec![(node(self), change)]))
            }
            "timing" => {
                let timing = Timing {
                    node_lease_ms: 10_000,
                    heartbeat_ms: 1_000,
                    kill_ms: 2_000,
                    drift_ppm: 1_000,
                };
                Command::SetTiming { timing, granted: Some(timing) }
            }
            "lost" => Command::NodeLost { node: node(self), came: self.came(words[0], &options) },
            "forget" => Command::ForgetNode(node(self)),
            "cordon" => Command::CordonNode { node: node(self), reason },
            "drain" => Command::DrainNode { node: node(self), reason },
            "undrain" => Command::UndrainNode(node(self)),
            "submit" => Command::SubmitJob(policy::job(job_spec(words[0], &options), &options)),
            "policy" | "idle" | "set-job" | "rerun" => policy::command(verb, words[0], &options),
            "filler" => Command::DeployFiller(filler_spec(words[0], &options)),
            "hung" => Command::Hang(AllocationId(number(words[0])), HangStage::Detected),
            "diagnosed" => Command::Hang(AllocationId(number(words[0])), HangStage::Diagnosed),
            "cancel" => Command::CancelJob(job()),
            "requeue" => Command::RequeueJob(job()),
            "checkpoint" => {
                let TaskReport { node, allocation, epoch, .. } =
                    self.tasks(words[0], TaskPhase::Running)[0];
                Command::Checkpoint { node, allocation, epoch }
            }
            "hold-job" => Command::ChangeJob { job: job(), index: None, change: JobChange::Hold },
            "release-job" => {
                Command::ChangeJob { job: job(), index: None, change: JobChange::Release }
            }
            "max-tolerance" => {
                let max_tolerance_ms = (number(words[1]) * 1000).into();
                Command::SetQueue(QueueSpec { max_tolerance_ms, ..QueueSpec::named(words[0]) })
            }
            "preempting-queue" => {
                Command::SetQueue(QueueSpec { preempts: true, ..QueueSpec::named(words[0]) })
            }
            "guarantee" => {
                let mut spec = QueueSpec::named(words[0]);
                spec.quota.guarantee_gpus = number(words[1]);
                Command::SetQueue(spec)
            }
            "drain-filler" => Command::DrainFiller(self.filler(words[0])),
            "remove-filler" => Command::RemoveFiller(self.filler(words[0])),
            "start" | "hold" | "instance" => self.plan(verb, &words),
            "report" => self.report(words[0], words.get(1).copied(), &options),
            "step" | "end-step" | "signal-step" => Command::Step(self.step(verb, &words, &options)),
            "restore" => {
                self.restore(options.text("after").map_or(7, |s| self.now_ms / 1_000 + number(s)));
                return vec![];
            }
            "settle" => {
                let timing = self.cluster.meta().timing.expect("one was set");
                Command::SettleTiming { since: timing.since }
            }
            "rise" => Command::RaiseVersion { to: number(words[0]) as u32, asked: vec![] },
            "health" => Command::SetHealth(vec![part_report(&words, &options)]),
            "tick" => {
                self.now_ms += number(words[0]) * 1000;
                Command::Tick
            }
            "wait" => {
                self.now_ms += number(words[0]) * 1000;
                return vec![];
            }
            "as" => {
                self.principal = rest.into();
                return vec![];
            }
            "sell" => {
                let model = &self.cluster.nodes().get(node(self)).expect("a node").gpu_model;
                let price = Price::flat(model.clone(), LeaseKind::OnDemand, 0, 1_000_000);
                Command::Trade(Box::new(Trade::SetPrice(price)))
            }
            "handed-back" => {
                let (lease, step, node) = Commerce::awaited_steps(&self.cluster)
                    .find(|(.., id)| *id == node(self))
                    .expect("the node waits for a hook");
                Command::Trade(Box::new(Trade::Handed {
                    lease,
                    step,
                    done: vec![node],
                    error: None,
                }))
            }
            "buyer" => {
                let (tenant, credit_micros) =
                    (words[0].into(), options.number("credit", 1_000_000));
                Command::Trade(Box::new(Trade::SetBuyer(BuyerSpec {
                    tenant,
                    credit_micros,
                    kinds: vec![],
                })))
            }
            _ => self.hosting(verb, &words, &options).into(),
        };
        vec![one]
    }

    fn hosting(&self, verb: &str, words: &[&str], options: &Options<'_>) -> Hosting {
        let later = |key| options.text(key).map(|seconds| self.now_ms + number(seconds) * 1000);
        let [input, cached, output] =
            ["input", "cached", "output"].map(|key| options.number(key, 0));
        match verb {
            "price" => Hosting::SetPrice(TokenPrice {
                model: words[0].into(),
                rates: TokenRates {
                    input_micros: input,
                    cached_micros: cached,
                    output_micros: output,
                },
                flex_discount_basis_points: options.number("flex", 0) as u32,
                from_ms: later("in").unwrap_or(0),
                is_withdrawn: options.text("withdraw").is_some(),
            }),
            "key" => Hosting::CreateKey {
                tenant: words[0].into(),
                name: words[1].into(),
                sha256: [self.cluster.applied() as u8; 32],
                hint: "abcd".into(),
                settings: KeyChange {
                    sites: options.text("site").map(|site| vec![site.into()]),
                    expires_ms: Some(later("expires")),
                    ..KeyChange::default()
                },
            },
            "revoke" => Hosting::RevokeKey(KeyId(number(words[0]))),
            "confirm" => {
                let keys: Vec<_> = words.iter().map(|word| KeyId(number(word))).collect();
                Hosting::ConfirmKeys(Some(keys).filter(|keys| !keys.is_empty()))
            }
            "reserve" => Hosting::Reserve(Throughput {
                tenant: words[0].into(),
                filler: words[1].into(),
                model: "m".into(),
                instances: options.number("instances", 1) as u32,
                tokens_per_minute: options.number("tpm", 0),
                hour_micros: options.number("fee", 0),
                billed_ms: 0,
            }),
            "ration" => {
                let limits = |rpm| RateLimits {
                    requests_per_minute: Some(number(rpm)),
                    tokens_per_minute: None,
                };
                Hosting::Ration { model: words[0].into(), limits: options.text("rpm").map(limits) }
            }
            "tokens" => {
                let counts = TokenCounts {
                    requests: 1,
                    input_tokens: input,
                    cached_tokens: cached,
                    output_tokens: output,
                };
                let line = |word: &&str| {
                    let parts: Vec<&str> = word.split('/').collect();
                    let (tenant, key, model) =
                        (parts[0].into(), KeyId(number(parts[1])), parts[2].into());
                    TokenUse {
                        priced_ms: options
                            .text("admitted")
                            .map_or(0, |ago| self.now_ms - number(ago) * 1000)
                            .into(),
                        key,
                        tenant,
                        model,
                        is_flex: options.text("flex").is_some(),
                        counts,
                    }
                };
                Hosting::Report(TokenReport {
                    refunds: Default::default(),
                    gateway: words[0].into(),
                    number: number(words[1]),
                    at_ms: self.now_ms - options.number("ago", 0) * 1000,
                    lines: words[2..].iter().map(line).collect(),
                })
            }
            _ => panic!("there is no command {verb}"),
        }
    }

    fn step(&self, verb: &str, words: &[&str], options: &Options<'_>) -> StepCommand {
        let job = JobId(number(words[0]));
        let id = StepId { job, number: number(words[1]) as u32 };
        let spec = StepSpec {
            session: id.number.into(),
            name: "work".into(),
            tasks: vec![options.number("tasks", 1) as u32; options.number("nodes", 1) as usize],
            gpus_per_task: options.text("gpus").map(|gpus| number(gpus) as u32),
            overlap: options.text("overlap").is_some(),
            ..StepSpec::default()
        };
        match verb {
            "step" => StepCommand::Start {
                job,
                attempt: self.cluster.jobs().get(job).expect("a job").attempt,
                spec,
            },
            "end-step" if options.text("cpu").is_some() => StepCommand::EndMeasured(
                id,
                0,
                Box::new(step_usage(0, options).and(step_usage(1, options))),
            ),
            "end-step" => StepCommand::End(id, options.number("exit", 0) as i32),
            _ => StepCommand::Signal(id, number(words[2]) as u32),
        }
    }

    fn growth_by_steps(&mut self, job: &str) -> usize {
        let size = |world: &World| world.cluster.to_snapshot().expect("a small state").len();
        let before = size(self);
        for _ in 0..1_000 {
            let step = *self.cluster.jobs().get(JobId(number(job))).expect("a job").steps;
            for line in [format!("step {job} {step}"), format!("end-step {job} {step}")] {
                let command = self.read(&line).remove(0);
                assert!(self.run(command).answer.expect("an answer").is_ok());
            }
        }
        size(self) - before
    }

    fn restore(&mut self, unix_s: u64) {
        let configured =
            Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };
        let cluster = std::mem::take(&mut self.cluster);
        let (cluster, ..) =
            cluster.reincarnate("r9:7077", unix_s, configured, configured.node_lease_ms);
        self.cluster = cluster;
    }

    fn node(&self, name: &str) -> NodeId {
        self.cluster.node_named(name).unwrap_or_else(|| panic!("no node {name}")).id
    }

    /// The log index at which the node's agent last connected, unless the line says another.
    fn came(&self, name: &str, options: &Options<'_>) -> u64 {
        let node = self.cluster.nodes().get(self.node(name)).expect("just found");
        options.number("came", node.came)
    }

    fn filler(&self, name: &str) -> FillerId {
        self.cluster.filler_named(name).unwrap_or_else(|| panic!("no filler {name}")).id
    }

    fn up(&self, name: &str, options: &Options<'_>, boot_id: &str) -> Command {
        let sick = options.text("sick").map_or(GpuMask::NONE, mask);
        let known = options.0.get("knows").map(|id| self.tasks(id, TaskPhase::Running));
        let node = self.node(name);
        let mut tasks = known.unwrap_or_default();
        if let Some(Command::Report(exited)) =
            options.text("exited").map(|id| self.report(id, None, options))
        {
            tasks.extend(exited);
        }
        tasks.retain(|task| task.node == node);
        Command::NodeUp(NodeReport {
            node,
            boot_id: boot_id.into(),
            addr: name.into(),
            ports: vec![30_000],
            healthy: GpuMask::first(64).without(sick),
            simulated: true,
            version: "0.1".into(),
            folder: options.text("folder").map(str::to_owned),
            said_ms: Some(options.number("said", 0)).filter(|ms| *ms > 0),
            tasks,
            witness: options
                .text("key")
                .map(|key| Witness { node, key: [number(key) as u8; 32], addr: name.into() })
                .into(),
        })
    }

    fn plan(&self, verb: &str, words: &[&str]) -> Command {
        let place = |word: &&str| {
            let (node, gpus) = word.split_once(':').unwrap_or_else(|| panic!("{word}: no place"));
            Place { node: self.node(node), gpus: mask(gpus) }
        };
        let split = words.iter().position(|word| *word == "evict").unwrap_or(words.len());
        let places: Vec<_> = words[1..split].iter().map(place).collect();
        let victims = words.iter().skip(split + 1).map(|word| AllocationId(number(word))).collect();
        let why = Why::Said("it fits".into());
        let decision = match verb {
            "start" => Decision::Start { job: JobId(number(words[0])), places, why },
            "hold" => Decision::Hold { job: JobId(number(words[0])), places, victims, why },
            _ => Decision::StartInstance { filler: self.filler(words[0]), place: places[0] },
        };
        Command::CommitPlan(Plan { based_on: self.cluster.applied(), decisions: vec![decision] })
    }

    /// Reports of an allocation's tasks, or of the one of a rank: `3` or `3/0`.
    fn tasks(&self, what: &str, phase: TaskPhase) -> Vec<TaskReport> {
        let (id, rank) = what.split_once('/').map_or((what, None), |(id, rank)| (id, Some(rank)));
        let id = AllocationId(number(id));
        let allocation = self.cluster.allocations().get(id).expect("a live allocation");
        let tasks = (0u32..).zip(&allocation.tasks);
        tasks
            .filter(|(number, _)| rank.is_none_or(|rank| rank == number.to_string()))
            .map(|(rank, task)| TaskReport {
                node: task.node,
                allocation: id,
                rank,
                epoch: allocation.epoch,
                phase,
                port: 0,
                message: String::new(),
                usage: None,
                instance: None,
                ended_ms: Default::default(),
                steps: Default::default(),
                cause: None.into(),
            })
            .collect()
    }

    fn report(&self, what: &str, phase: Option<&str>, options: &Options<'_>) -> Command {
        let phase = match phase {
            Some("running") => TaskPhase::Running,
            Some("ready") => TaskPhase::Ready,
            Some("lost") => TaskPhase::Lost,
            None => TaskPhase::Exited { code: options.number("exit", 0) as i32 },
            Some(other) => panic!("no phase {other}"),
        };
        let mut reports = self.tasks(what, phase);
        for report in &mut reports {
            report.epoch.index = options.number("epoch", report.epoch.index);
            *report.ended_ms =
                options.text("ago").map(|seconds| self.now_ms - number(seconds) * 1000);
            report.message = options.text("said").unwrap_or_default().into();
            if options.text("cpu").is_some() {
                *report.steps =
                    (0..10).map(|session| (session, step_usage(report.rank, options))).collect();
            }
        }
        Command::Report(reports)
    }
}

/// The token rows and the balance of an invoice.
fn invoice(cluster: &Cluster, arguments: &str) -> Vec<String> {
    let (tenant, day) = arguments.split_once(" day=").unwrap_or((arguments, "0"));
    let buyer = cluster.commerce().buyer_named(tenant).expect("a buyer").id;
    let invoice = Commerce::invoice(
        cluster,
        buyer,
        BudgetPeriod::Month.start_ms(number(day) * 86_400_000),
        &|_, _| None,
    )
    .expect("no segments");
    let mut lines =
        vec![format!("invoice: final {}, balance {}", invoice.is_final, invoice.balance_micros)];
    for row in &invoice.rows {
        if let Some(fee) = &row.throughput {
            let (hours, micros) = (fee.duration_ms / 3_600_000, row.amount_micros);
            lines.push(format!(
                "  {} tpm: {hours} h x {} = {micros}, records {:?}",
                fee.tokens_per_minute, fee.hour_micros, row.records
            ));
            continue;
        }
        let one = row.tokens.as_ref().expect("scripts buy no leases");
        let (tier, kind) = (tier_name(one.is_flex, one.is_batch), one.token_type.as_str());
        lines.push(format!(
            "  {} {:?} {tier} {kind}: {} x {} (list {}) = {}, records {:?}",
            one.model,
            row.labels.name,
            one.count,
            one.million_micros,
            one.list_million_micros,
            row.amount_micros,
            row.records
        ));
    }
    lines
}

fn part_report(words: &[&str], options: &Options<'_>) -> PartReport {
    let (of, to) = (words[1].to_owned(), words[2].to_owned());
    let part = match words[0] {
        "gpu" => Part::Gpu { node: of, gpu: number(words[2]) as u16 },
        "nvlink" => Part::Link(FaultyLink::NvLink { node: of, gpu: number(words[2]) as u16 }),
        "rail" => Part::Link(FaultyLink::Rail { node: of, leaf: to }),
        "uplink" => Part::Link(FaultyLink::Uplink { leaf: of, spine: to }),
        other => panic!("no part {other}"),
    };
    PartReport {
        part,
        left_milli: options.number("left", 0) as u16,
        mended: options.number("mended", 0) > 0,
        seer: match options.text("by") {
            Some("agent") => Seer::Agent,
            Some("cordon") => Seer::AgentCordon,
            _ => Seer::Operator,
        },
        reason: "by the script".into(),
    }
}

/// `key=value` words of a line.
struct Options<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Options<'a> {
    fn text(&self, key: &str) -> Option<&'a str> {
        self.0.get(key).copied()
    }

    fn number(&self, key: &str, default: u64) -> u64 {
        self.text(key).map_or(default, number)
    }
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| panic!("{text:?} is no number"))
}

/// `0-3` or `5`.
fn mask(text: &str) -> GpuMask {
    let (low, high) = text.split_once('-').unwrap_or((text, text));
    (number(low) as u32..=number(high) as u32).collect()
}

fn job_spec(name: &str, options: &Options<'_>) -> JobSpec {
    let kind = if options.text("batch").is_some() { JobKind::Batch } else { JobKind::Gang };
    let progress = options.text("hangs").map(|restarts| {
        Box::new(ProgressDeadline {
            timeout_ms: 60_000,
            restarts: number(restarts) as u32,
            diagnostic: Vec::from_iter(options.text("diagnostic").map(Into::into)),
            diagnostic_timeout_ms: 10_000,
        })
    });
    JobSpec {
        user: String::new(),
        run: Box::new(RunOptions { kind: kind.into(), ..RunOptions::default() }),
        name: name.into(),
        tenant: "lab".into(),
        queue: "main".into(),
        priority: options.number("priority", 1) as u32,
        workers: options.number("workers", 1) as u32,
        processes_per_worker: 1,
        resources: resources(options),
        required: options.text("required").map(|level| level.parse().expect("a level")),
        preferred: None,
        command: vec!["train".into()],
        env: BTreeMap::new(),
        working_dir: None,
        time_limit_ms: Some(options.number("limit", 0) * 1000).filter(|ms| *ms > 0),
        notice_ms: options.number("notice", 10) * 1000,
        restarts: options.number("restarts", 0) as u32,
        checkpoint_interval_ms: options.text("interval").map(|seconds| number(seconds) * 1000),
        shape: Shape {
            min_workers: options.text("min").map(|workers| number(workers) as u32),
            ..Default::default()
        },
        control: Box::new(Control {
            array: options.text("array").map(|text| text.parse().expect("indexes")),
            progress: progress.into(),
            tolerance_ms: (options.number("tolerance", 0) * 1000).into(),
            ..Control::default()
        }),
        account: None.into(),
        team: None.into(),
    }
}

fn filler_spec(name: &str, options: &Options<'_>) -> FillerSpec {
    let serve = options.text("serve").map(|model| Serve {
        teams: Default::default(),
        model: model.into(),
        engine: Engine::Vllm,
        autoscale: None,
        concurrency: 1,
        tenant: None,
    });
    let readiness = serve.is_some().then(|| Probe { period_ms: 1_000, ..Default::default() });
    FillerSpec {
        name: name.into(),
        tenant: "serving".into(),
        model: "m".into(),
        resources: resources(options),
        min_instances: options.number("min", 0) as u32,
        max_instances: options.number("max", 4) as u32,
        value_micros: 1,
        warm_up_ms: 0,
        notice_ms: options.number("notice", 5) * 1000,
        withdraw_ms: 0,
        settle_ms: 0,
        evictions_per_h: None,
        ranks: false,
        container: None,
        serving: Box::new(Serving {
            serve: serve.into(),
            queue: options.text("queue").map(Into::into),
            ..Default::default()
        }),
        readiness,
        command: vec![options.text("command").unwrap_or("serve").into()],
        env: BTreeMap::new(),
        working_dir: None,
    }
}

fn resources(options: &Options<'_>) -> Resources {
    match options.number("milli", 0) as u32 {
        0 => Resources { gpus: options.number("gpus", 1) as u32, ..Resources::default() },
        milli => Resources { gpu_milli: Some(milli), ..Resources::default() },
    }
}

fn step_usage(rank: u32, options: &Options<'_>) -> StepUsage {
    let task = ProcessUsage { user_ms: options.number("cpu", 0), ..Default::default() };
    StepUsage::of_worker(rank, [task].into_iter())
}
