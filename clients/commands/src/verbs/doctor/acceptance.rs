//! `doctor --cluster`: selects the nodes, runs the jobs that the tests ask for, and writes the report.

use std::{
    collections::BTreeMap, fs::File, io::Write as _, path::PathBuf, process::ExitCode,
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use rowen_api::v1::{
    Fabric, GetFabricRequest, GetStatusRequest, GpuSlot, HealthCheck, Job, JobSpec, JobState,
    ListNodesRequest, Node, OwnerKind, Resources,
};
use rowen_client::Client;
use rowen_terminal::{Printable, note};
use rowen_views::{
    has_ended,
    words::{count, host_list, shortened},
};

use super::jobs::{Interrupted, Jobs, States};
use crate::doctor::{
    fabric,
    finding::{Check, Finding, passed},
    isolation::{self, Neighbors, Reach},
    report::{ClusterReport, Run},
    search::{self, Group, Limits, NodeUnderTest},
};
use crate::exit::{DONE, FAILED, Outcome, UsageError};
use crate::output;
use crate::verbs::session::Session;

const PROBLEMS: GetStatusRequest =
    GetStatusRequest { list_problems: true, skip_invariants: true, ask_replicas: true };

const NCCL_TESTS: &str = "srun --mpi=pmix --kill-on-bad-exit --ntasks-per-node=$GPUS_PER_NODE all_reduce_perf -b 1G -e 4G -f 2 -g 1";
const NODES: Check = Check("nodes");
/// How much of a failed job's output is printed.
const DETAIL_CHARS: usize = 160;
/// The exit code of a shell command that Ctrl-C has interrupted.
const INTERRUPTED: u8 = 130;

/// The options of `doctor --cluster`.
#[derive(Debug, Args)]
#[group(requires = "cluster")]
#[command(next_help_heading = "Options of --cluster")]
pub(super) struct AcceptanceArgs {
    /// Test only the nodes in this host list, for example 'node[1-16]' [default: all available nodes]
    #[arg(long, value_name = "HOSTS")]
    nodes: Option<String>,
    /// Shell command that runs one all-reduce and prints its result as nccl-tests does.
    ///
    /// It runs as a batch job, on the first of the job's nodes.
    #[arg(long, value_name = "SCRIPT", default_value = NCCL_TESTS)]
    command: String,
    /// How much slower than similar groups of nodes a group may be.
    #[arg(long, value_name = "PERCENT", default_value_t = 20, value_parser = rowen_spec::percent_in(1..=99))]
    tolerance: u32,
    /// Lowest acceptable bus bandwidth in GB/s [default: none]
    #[arg(long, value_name = "GB/S", value_parser = bandwidth)]
    min_bandwidth: Option<f64>,
    /// Queue to submit the jobs to.
    #[arg(long, value_name = "QUEUE", default_value = "default")]
    queue: String,
    /// Time limit of each job.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = rowen_spec::duration)]
    time: Duration,
    /// How long each job may wait for its nodes.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = rowen_spec::duration)]
    wait: Duration,
    /// File for the report, which must not exist [default: doctor-ID.json]
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

fn bandwidth(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|gbs: &f64| gbs.is_finite() && *gbs > 0.0)
        .ok_or("use a positive number")
}

pub(super) async fn run(session: &mut Session, args: AcceptanceArgs) -> Outcome {
    if args.time.is_zero() || args.wait.is_zero() {
        return Err(UsageError("--time and --wait must be longer than zero".into()).into());
    }
    let limits = Limits {
        tolerance: f64::from(args.tolerance) / 100.0,
        min_gbs: args.min_bandwidth.unwrap_or(0.0),
    };
    let nodes = selected_nodes(&mut session.client, args.nodes.as_deref()).await?;
    let mut of_upgrade = new_defaults(&mut session.client).await?;
    of_upgrade.extend(crate::doctor::releases::findings(&nodes));
    let (nodes, left_out) = available(nodes);
    if nodes.is_empty() {
        // An upgrade does not wait for free nodes.
        let out = session.out;
        if out.is_text() {
            let status = session.client.get_status(PROBLEMS).await?;
            of_upgrade.extend(crate::doctor::replicas::findings(&status));
            of_upgrade.extend(crate::doctor::defaults::findings(&status));
            out.emit(&of_upgrade, |all| output::doctor::findings(all, out.style()))?;
        }
        let reasons: String = left_out.iter().map(|one| format!("; {}", one.message)).collect();
        bail!("no node is available for the test{reasons}; see `rowen node list`");
    }
    let fabric = session.client.get_fabric(GetFabricRequest {}).await?.fabric.unwrap_or_default();
    let members = members(&fabric, &nodes);
    let time_limit_ms = args.time.as_millis().try_into()?;
    let template = JobSpec { queue: args.queue, time_limit_ms, ..Default::default() };
    let mut report = ClusterReport::new(&nodes, limits, rowen_client::now_ms());
    let nodes: BTreeMap<_, _> = nodes.into_iter().map(|node| (node.name.clone(), node)).collect();
    let tested: Group = nodes.keys().cloned().collect();
    let domains = fabric.nodes.iter().map(|node| (node.name.as_str(), node.nvlink_domain.as_str()));
    report.findings = [left_out, of_upgrade].concat();
    report.findings.extend(fabric::lone_nodes(domains, &tested));

    let jobs = Jobs::new(&mut session.client, template, args.wait)?;
    let mut test = Test { jobs, nodes, members, report };
    Box::pin(test.check_queue(&args.command)).await?;
    let path = args.report.unwrap_or_else(|| format!("{}.json", test.jobs.name).into());
    let cannot_write =
        || format!("cannot write {}; choose another file with --report", path.display());
    let mut file = File::create_new(&path).with_context(cannot_write)?;
    note(&format!(
        "Testing {} with jobs named {}.",
        count(tested.len() as u64, "node"),
        test.jobs.name
    ));

    let result = async {
        test.isolation().await?;
        test.all_reduces(&args.command, limits).await?;
        // This comes last, because the load of the test can make a port fail.
        test.known_problems(&tested).await
    };
    let result = Box::pin(result).await;
    let Test { mut jobs, mut report, .. } = test;
    if let Err(error) = jobs.cancel_all().await {
        note(&format!(
            "cannot cancel the test's jobs: {error}; run `rowen cancel --me --name {}`",
            jobs.name
        ));
    }
    if result.is_err() {
        report.findings.push(Check("test").failed("the test did not finish", "Run it again."));
    }
    report.passed = passed(&report.findings);
    let text = Printable::document(&serde_json::to_string_pretty(&report)?);
    writeln!(file, "{text}").with_context(cannot_write)?;
    note(&format!("Wrote the report to {}.", path.display()));
    let out = session.out;
    out.emit(&report, |report| output::doctor::findings(&report.findings, out.style()))?;
    match result {
        Ok(()) => Ok(ExitCode::from(if report.passed { DONE } else { FAILED })),
        Err(error) if error.is::<Interrupted>() => Ok(ExitCode::from(INTERRUPTED)),
        Err(error) => Err(error),
    }
}

/// Only an operator can read the accounts, and only from replicas of this release.
async fn new_defaults(client: &mut Client) -> anyhow::Result<Vec<Finding>> {
    let fillers = client.list_fillers(rowen_api::v1::ListFillersRequest { brief: true }).await?;
    let accounts = client.get_accounts(rowen_api::v1::GetAccountsRequest {}).await.ok();
    Ok(crate::doctor::new_defaults::of_cluster(&fillers.fillers, accounts.as_ref()))
}

async fn selected_nodes(client: &mut Client, list: Option<&str>) -> anyhow::Result<Vec<Node>> {
    let names = list.map(rowen_topology::hostlist::expand).transpose();
    let names =
        names.map_err(|error| UsageError(format!("--nodes: {error}")))?.map(Group::from_iter);
    let mut nodes = client.list_nodes(ListNodesRequest {}).await?.nodes;
    let Some(mut names) = names else { return Ok(nodes) };
    nodes.retain(|node| names.remove(&node.name));
    ensure!(
        names.is_empty(),
        UsageError(format!("--nodes: the cluster has no node {}", host_list(&names)))
    );
    Ok(nodes)
}

/// Returns the nodes on which a job could have all GPUs now, and findings about the other GPU nodes.
fn available(nodes: Vec<Node>) -> (Vec<Node>, Vec<Finding>) {
    let is_taken = |gpu: &GpuSlot| {
        let owners = gpu.owner.iter().chain(gpu.shares.iter().flat_map(|share| &share.owner));
        gpu.held_for.is_some() || owners.into_iter().any(|owner| owner.kind() != OwnerKind::Filler)
    };
    let (mut usable, mut left_out) = (Vec::new(), BTreeMap::<&str, Vec<String>>::new());
    for node in nodes.into_iter().filter(|node| !node.gpus.is_empty()) {
        let why = if node.state != "up" {
            "not up"
        } else if node.duty != "in service" {
            "out of service"
        } else if node.gpus.iter().any(|gpu| gpu.state == "down") {
            "a GPU is down"
        } else if node.lease != 0 {
            "leased"
        } else if node.spare_of != 0 || node.gpus.iter().any(is_taken) {
            "in use"
        } else {
            usable.push(node);
            continue;
        };
        left_out.entry(why).or_default().push(node.name);
    }
    let finding = |(why, names): (&str, Vec<String>)| {
        let names = host_list(names);
        NODES.warning(
            format!("not tested ({why}): {names}"),
            format!(
                "When they are available, test {names} and at least one other node with --nodes."
            ),
        )
    };
    (usable, left_out.into_iter().map(finding).collect())
}

/// Describes the nodes in the order of the fabric, which defines their neighbors.
fn members(fabric: &Fabric, nodes: &[Node]) -> Vec<NodeUnderTest> {
    let nodes: BTreeMap<&str, &Node> =
        nodes.iter().map(|node| (node.name.as_str(), node)).collect();
    let members = fabric.nodes.iter().filter_map(|record| {
        let node = nodes.get(record.name.as_str())?;
        let hardware = format!("{} x {}", node.gpus.len(), node.gpu_model);
        Some(NodeUnderTest {
            name: record.name.clone(),
            block: node.block.clone(),
            hardware,
            nvlink_domain: record.nvlink_domain.clone(),
        })
    });
    members.collect()
}

struct Test<'a> {
    jobs: Jobs<'a>,
    nodes: BTreeMap<String, Node>,
    members: Vec<NodeUnderTest>,
    report: ClusterReport,
}

impl Test<'_> {
    /// Fails if the queue does not exist, or is too small for the all-reduce of the largest block.
    async fn check_queue(&mut self, command: &str) -> anyhow::Result<()> {
        let blocks = search::blocks(&self.members).into_iter().map(|block| search::names(&block));
        let gpus =
            |group: &Group| group.iter().map(|name| self.nodes[name].gpus.len()).sum::<usize>();
        let spec = self.all_reduce_job(&blocks.max_by_key(gpus).unwrap_or_default(), command)?;
        self.jobs.check(spec).await
    }

    async fn known_problems(&mut self, tested: &Group) -> anyhow::Result<()> {
        self.report.findings.extend(
            match self.jobs.call(|client| client.get_status(PROBLEMS)).await {
                Ok(status) => [
                    fabric::problems(&status.problem_details, tested),
                    crate::doctor::replicas::findings(&status),
                    crate::doctor::sites::findings(&status),
                    crate::doctor::defaults::findings(&status),
                    crate::doctor::policies::of_pods(&status),
                ]
                .concat(),
                Err(error) if error.is::<Interrupted>() => return Err(error),
                Err(_) => vec![fabric::CHECK.skipped("cannot read the problems of `rowen status`")],
            },
        );
        let queues = self.jobs.call(|client| client.list_queues(Default::default())).await?.queues;
        self.report.findings.extend(crate::doctor::policies::of_queues(&queues));
        Ok(())
    }

    /// Runs two jobs at once on all nodes of each block.
    async fn isolation(&mut self) -> anyhow::Result<()> {
        let mut groups: Vec<Group> =
            search::blocks(&self.members).iter().map(|block| search::names(block)).collect();
        groups.retain(|group| group.iter().all(|name| self.nodes[name].gpus.len() > 1));
        if groups.is_empty() {
            self.report.findings.push(isolation::CHECK.skipped("no node has two GPUs"));
        }
        let (mut all, mut at_once) = (Vec::new(), groups.len());
        // The queue's limit may admit only some of the blocks at a time.
        while !groups.is_empty() {
            let wave: Vec<Group> = groups.drain(..at_once.min(groups.len())).collect();
            let pairs = self.submit_pairs(&wave).await?;
            let runs = |states: &States, id: &u64| states.get(id) == Some(&JobState::Running);
            let waits = |states: &States, pair: &[u64; 2]| {
                pair.iter().all(|id| states.contains_key(id))
                    && !pair.iter().all(|id| runs(states, id))
            };
            let decided =
                |states: &States| pairs.iter().filter(|pair| !waits(states, pair)).count();
            let is_steady =
                |state: &JobState| matches!(state, JobState::Queued | JobState::Running);
            let states = self
                .jobs
                .settle(|states| decided(states) > 0 && states.values().all(is_steady))
                .await?;
            let decided = decided(&states);
            for (group, pair) in wave.into_iter().zip(&pairs) {
                match pair.iter().find(|id| !runs(&states, id)) {
                    None => all.extend(self.neighbors(*pair, &group).await?),
                    Some(_) if decided > 0 && waits(&states, pair) => groups.push(group),
                    Some(id) => self.fail_isolation(*id, "did not run", &group).await?,
                }
            }
            self.jobs.cancel_all().await?;
            at_once = if decided > 0 { 2 * decided } else { groups.len() };
        }
        self.report.findings.extend(isolation::findings(&all));
        Ok(())
    }

    async fn submit_pairs(&mut self, groups: &[Group]) -> anyhow::Result<Vec<[u64; 2]>> {
        let mut pairs = Vec::new();
        for group in groups {
            let cpus = group.iter().all(|name| self.nodes[name].cpus > 1).into();
            let spec = shell_job(
                group,
                Resources { gpus: 1, cpus, ..Default::default() },
                isolation::SCRIPT,
            );
            // Without this, several workers of one job could share a node.
            let spread = vec![rowen_api::v1::Spread { workers: 1, level: "node".into() }];
            let spec = JobSpec { spread, ..spec };
            pairs.push([self.jobs.submit(spec.clone()).await?, self.jobs.submit(spec).await?]);
        }
        Ok(pairs)
    }

    async fn neighbors(&mut self, pair: [u64; 2], group: &Group) -> anyhow::Result<Vec<Neighbors>> {
        let (first, mut second) =
            (self.reach(pair[0], group).await?, self.reach(pair[1], group).await?);
        let both = first.into_iter().filter_map(|(node, one)| {
            let jobs = [one, second.remove(&node)?];
            Some(Neighbors { is_simulated: self.nodes.get(&node)?.simulated, node, jobs })
        });
        Ok(both.collect())
    }

    /// Waits for the line of each task of an isolation job. It reads one log at a time, so a block can have any size.
    async fn reach(&mut self, id: u64, group: &Group) -> anyhow::Result<BTreeMap<String, Reach>> {
        let mut found = Vec::new();
        while found.len() < group.len() {
            let log = self.jobs.log(id, found.len() as u32).await;
            let mut lines = log.lines.into_iter();
            if let Some(one) = lines.find_map(|(node, line)| Some((node, Reach::parse(&line)?))) {
                found.push(one);
            } else if self.jobs.get(id).await?.state() == JobState::Running {
                self.jobs.pause().await?;
            } else {
                if let Some(error) = log.error {
                    note(&format!("cannot read the log of job {id}: {error}"));
                }
                self.fail_isolation(id, "has incomplete output", group).await?;
                break;
            }
        }
        Ok(found.into_iter().collect())
    }

    async fn fail_isolation(
        &mut self,
        id: u64,
        problem: &str,
        group: &Group,
    ) -> anyhow::Result<()> {
        let message = format!("job {id} {problem} on {}", host_list(group));
        let job = self.jobs.get(id).await?;
        note(&format!("{message}: {}", job.reason));
        let fix = format!("See `rowen job show {id}`.");
        self.report.findings.push(isolation::CHECK.failed(message, fix));
        Ok(())
    }

    async fn all_reduces(&mut self, command: &str, limits: Limits) -> anyhow::Result<()> {
        loop {
            let needed = match search::search(&self.members, &self.report.measurements(), limits) {
                Ok(diagnosis) => {
                    self.report.conclude(diagnosis);
                    return Ok(());
                }
                Err(needed) => needed,
            };
            for round in search::rounds(needed) {
                if let Some(reason) = self.round(round, command).await? {
                    self.drop_unavailable_nodes(reason).await?;
                    break;
                }
                if let Some(finding) = self.report.missing_command() {
                    self.report.findings.push(finding);
                    return Ok(());
                }
            }
        }
    }

    fn all_reduce_job(&self, group: &Group, command: &str) -> anyhow::Result<JobSpec> {
        let gpus = group.first().map_or(0, |name| self.nodes[name].gpus.len());
        let spec =
            shell_job(group, Resources { gpus: gpus.try_into()?, ..Default::default() }, command);
        let mut env = BTreeMap::from([("GPUS_PER_NODE".to_owned(), gpus.to_string())]);
        // With a tree, the bus bandwidth of two nodes exceeds that of their network, and hides a slow adapter.
        env.extend((command == NCCL_TESTS).then(|| ("NCCL_ALGO".to_owned(), "Ring".to_owned())));
        Ok(JobSpec { kind: "batch".into(), env, ..spec })
    }

    /// Measures groups that share no node. If a group has no result, returns the reason.
    async fn round(&mut self, groups: Vec<Group>, command: &str) -> anyhow::Result<Option<String>> {
        let mut ids = Vec::new();
        for group in &groups {
            let spec = self.all_reduce_job(group, command)?;
            ids.push(self.jobs.submit(spec).await?);
        }
        self.jobs.settle(|_| false).await?;
        let mut stalled = None;
        for (nodes, id) in groups.into_iter().zip(ids) {
            let job = self.jobs.get(id).await?;
            if !has_ended(job.state()) {
                stalled = Some(format!(
                    "job {id} did not run in time: {}; use another --queue or a longer --wait",
                    job.reason
                ));
                continue;
            }
            ensure!(job.state() != JobState::Cancelled, "job {id} of the test was canceled");
            let Some(output) = self.jobs.output(&job).await? else {
                stalled =
                    Some(format!("the output of job {id} is unavailable; see `rowen logs {id}`"));
                continue;
            };
            let (run, detail) = evaluate(&job, nodes, &output);
            note(&format!("job {id} on {}: {detail}", host_list(&run.nodes)));
            self.report.runs.push(run);
        }
        self.jobs.cancel_all().await?;
        Ok(stalled)
    }

    /// Continues without the nodes that have failed or were taken by other jobs since the test began.
    /// Fails with `reason` if there is no such node.
    async fn drop_unavailable_nodes(&mut self, reason: String) -> anyhow::Result<()> {
        let mut nodes =
            self.jobs.call(|client| client.list_nodes(ListNodesRequest {})).await?.nodes;
        nodes.retain(|node| self.members.iter().any(|member| member.name == node.name));
        let (nodes, left_out) = available(nodes);
        ensure!(nodes.len() < self.members.len(), reason);
        self.members.retain(|member| nodes.iter().any(|node| node.name == member.name));
        // The test's own load may have crashed a node, so the test must not pass.
        let lost = |one: Finding| {
            NODES.failed(
                format!("{}, since the test began", one.message),
                one.fix.unwrap_or_default(),
            )
        };
        self.report.findings.extend(left_out.into_iter().map(lost));
        Ok(())
    }
}

fn shell_job(nodes: &Group, resources: Resources, script: &str) -> JobSpec {
    JobSpec {
        workers: nodes.len() as u32,
        only_nodes: host_list(nodes),
        resources: Some(resources),
        command: vec!["sh".into(), "-c".into(), script.into()],
        ..Default::default()
    }
}

/// Returns the run, and a description for the terminal, which may quote the job's output.
fn evaluate(job: &Job, nodes: Group, output: &str) -> (Run, String) {
    let check = HealthCheck { format: Some("nccl".into()), ..Default::default() };
    let result = rowen_agent::try_check_output(&check, job.exit_code, output);
    let is_complete = job.state() == JobState::Completed;
    let bandwidth_gbs =
        rowen_agent::bus_bandwidth(output).filter(|_| is_complete && result.status == "ok");
    let (failure, detail) = match job.why.as_ref().map_or("", |why| why.code.as_str()) {
        _ if is_complete => ("no valid result".to_owned(), result.message),
        "time_limit" => ("time limit exceeded".to_owned(), job.reason.clone()),
        _ if job.exit_code == 0 => ("the job was stopped".to_owned(), job.reason.clone()),
        _ if output.is_empty() => (format!("exit code {}", job.exit_code), job.reason.clone()),
        // The health check assumes that a program without the header of nccl-tests has not started.
        _ if result.status == "unknown" => {
            let failure = format!("exit code {}", job.exit_code);
            let detail = format!("{failure}: {}", shortened(output, DETAIL_CHARS));
            (failure, detail)
        }
        _ => (format!("exit code {}", job.exit_code), result.message),
    };
    (
        Run {
            job: job.id,
            nodes,
            bandwidth_gbs,
            failure: bandwidth_gbs.is_none().then_some(failure),
        },
        detail,
    )
}
