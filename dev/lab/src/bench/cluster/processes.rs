//! Splits the simulated agents over processes, because each agent has a socket for every replica.
//!
//! The benchmark and each `rowen bench agents` exchange lines of JSON through pipes. The benchmark also forwards the
//! agents' datagrams between the processes.

use std::{
    os::fd::AsFd as _,
    path::{Path, PathBuf},
    process::{ExitCode, Stdio},
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Context as _, Result};
use rowen_local::fabric;
use rowen_tls::{Authority, Connector, Identity, Role};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::unix::pipe,
    process::{Child, ChildStdout, Command},
    sync::mpsc,
    task::JoinSet,
};

use super::tally::{Counts, Tally};
use crate::bench::agents::{Agents, Datagram};

/// With three replicas, a process then needs no more open files than a replica of the largest cluster.
const AGENTS_PER_PROCESS: usize = 5_462;
/// The interval between a process's reports.
const PERIOD: Duration = Duration::from_millis(10);
/// Counting the handshakes visits all agents, so only one report in this many does it.
const REPORTS_PER_COUNT: u64 = 20;
const MISUSE: &str = "only `rowen bench cluster` can use this command";

/// The cluster of the agents.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) servers: Vec<String>,
    pub(super) nodes: u32,
    pub(super) sites: u32,
    /// The directory of the CA, if the cluster uses TLS.
    pub(super) authority: Option<PathBuf>,
}

/// A message to a process.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Order {
    /// The first message. It includes the number of the process.
    Start(Setup, usize),
    PowerOff(usize),
    PowerOn(usize),
    /// Cuts off this many agents, counted from the first.
    CutOff(usize),
    Deliver(Vec<Datagram>),
}

/// A message from a process.
#[derive(Serialize, Deserialize)]
struct Report {
    counts: Counts,
    fault: Option<String>,
    datagrams: Vec<Datagram>,
}

/// The latest counts and the first fault of one process.
type State = Arc<Mutex<(Counts, Option<String>)>>;

/// The processes of all agents. Dropping this kills them.
pub(super) struct Processes {
    children: Vec<Child>,
    orders: Vec<mpsc::UnboundedSender<Order>>,
    states: Vec<State>,
    _pipes: JoinSet<()>,
}

impl Processes {
    pub(super) fn start(exe: &Path, setup: &Setup) -> Result<Processes> {
        let count = (setup.nodes as usize).div_ceil(AGENTS_PER_PROCESS);
        let (orders, queues): (Vec<_>, Vec<_>) =
            (0..count).map(|_| mpsc::unbounded_channel()).unzip();
        let (mut children, mut states, mut pipes) = (Vec::new(), Vec::new(), JoinSet::new());
        for (number, mut queue) in queues.into_iter().enumerate() {
            let mut command = Command::new(exe);
            command.args(["bench", "agents"]).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut child =
                command.kill_on_drop(true).spawn().context("cannot start the agents")?;
            let (mut input, output) =
                child.stdin.take().zip(child.stdout.take()).context("no pipes")?;
            orders[number].send(Order::Start(setup.clone(), number)).ok();
            pipes.spawn(async move {
                while let Some(order) = queue.recv().await
                    && write_line(&mut input, &order).await.is_ok()
                {}
            });
            states.push(Arc::default());
            pipes.spawn(follow(output, Arc::clone(&states[number]), orders.clone()));
            children.push(child);
        }
        Ok(Processes { children, orders, states, _pipes: pipes })
    }

    /// Sends an order to every process. One that has exited is reported as a fault.
    pub(super) fn order(&self, order: &Order) {
        self.orders.iter().for_each(|process| drop(process.send(order.clone())));
    }

    pub(super) fn counts(&self) -> Counts {
        self.states
            .iter()
            .map(|state| state.lock().expect("no holder panics").0)
            .fold(Counts::default(), Counts::plus)
    }

    pub(super) fn fault(&self) -> Option<String> {
        self.states.iter().find_map(|state| state.lock().expect("no holder panics").1.clone())
    }

    pub(super) fn pids(&self) -> impl Iterator<Item = u32> {
        self.children.iter().filter_map(Child::id)
    }
}

/// Reads the reports of one process until it exits.
async fn follow(output: ChildStdout, state: State, orders: Vec<mpsc::UnboundedSender<Order>>) {
    let mut lines = BufReader::new(output).lines();
    while let Ok(Some(line)) = lines.next_line().await
        && let Ok(Report { counts, fault, datagrams }) = serde_json::from_str(&line)
    {
        *state.lock().expect("no holder panics") = (counts, fault);
        for (number, process) in orders.iter().enumerate() {
            let own: Vec<_> = datagrams
                .iter()
                .copied()
                .filter(|one| one.0 / AGENTS_PER_PROCESS == number)
                .collect();
            if !own.is_empty() {
                process.send(Order::Deliver(own)).ok();
            }
        }
    }
    state
        .lock()
        .expect("no holder panics")
        .1
        .get_or_insert("a process of simulated agents exited".into());
}

/// `rowen bench agents`. It exits when its input ends.
pub(in crate::bench) async fn serve() -> Result<ExitCode> {
    let input = pipe::Receiver::from_owned_fd(std::io::stdin().as_fd().try_clone_to_owned()?)
        .context(MISUSE)?;
    let mut output = pipe::Sender::from_owned_fd(std::io::stdout().as_fd().try_clone_to_owned()?)
        .context(MISUSE)?;
    let mut lines = BufReader::new(input).lines();
    let Some(Order::Start(setup, number)) =
        lines.next_line().await?.and_then(|line| serde_json::from_str(&line).ok())
    else {
        anyhow::bail!(MISUSE);
    };
    let (tally, mut period) = (Arc::new(Tally::default()), tokio::time::interval(PERIOD));
    period.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut agents = start(setup, number, tally.clone())?;
    let (mut reports, mut handshakes) = (0, 0);
    loop {
        let line = tokio::select! {
            line = lines.next_line() => line?,
            () = agents.failed() => anyhow::bail!("{}", tally.fault().unwrap_or("a simulated agent panicked".into())),
            _ = period.tick() => {
                reports += 1;
                if reports % REPORTS_PER_COUNT == 0 {
                    handshakes = agents.handshakes();
                }
                let counts = Counts { handshakes, ..tally.counts() };
                let report = Report { counts, fault: tally.fault(), datagrams: agents.outgoing() };
                write_line(&mut output, &report).await?;
                continue;
            }
        };
        match line.map(|line| serde_json::from_str(&line)).transpose()? {
            Some(Order::PowerOff(number)) => agents.power_off(number),
            Some(Order::PowerOn(number)) => agents.power_on(number),
            Some(Order::CutOff(count)) => agents.cut_off(count),
            Some(Order::Deliver(datagrams)) => agents.deliver(datagrams),
            Some(Order::Start(..)) | None => return Ok(ExitCode::SUCCESS),
        }
    }
}

fn start(setup: Setup, process: usize, tally: Arc<Tally>) -> Result<Agents> {
    let authority = setup
        .authority
        .as_deref()
        .map(|dir| anyhow::Ok((Authority::open(dir)?, dir)))
        .transpose()?;
    let connector = |name: &str| {
        let Some((authority, dir)) = &authority else { return Ok(Connector::default()) };
        let own = dir.join("agents").join(name);
        authority.issue(&Identity::new(Role::Agent, name)?, 1, &own)?;
        Connector::open(Some(&own))
    };
    let fabric = fabric::large_in_sites(setup.nodes, setup.sites)?;
    let own =
        fabric.nodes.iter().enumerate().skip(process * AGENTS_PER_PROCESS).take(AGENTS_PER_PROCESS);
    let own = own.map(|(number, node)| Ok((number, (node, connector(&node.name)?))));
    Ok(Agents::start_some(setup.servers, own.collect::<Result<_>>()?, tally))
}

async fn write_line(
    output: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> Result<()> {
    output.write_all((serde_json::to_string(message)? + "\n").as_bytes()).await?;
    Ok(output.flush().await?)
}
