//! Tests of agent streams: host lists, and reconnection without a log entry.

use futures::{StreamExt as _, channel::mpsc};
use rowen_api::{
    host_list,
    v1::{self, AgentMessage, agent_message, server_message::Kind},
};
use rowen_state::{model::NodeId, scheduler::jobs::JobState};

use super::*;
use crate::{leader::agents::outgoing::Outgoing, services::AgentApi};

const NODES: u32 = 12;

struct Agent {
    sender: mpsc::UnboundedSender<Result<AgentMessage, tonic::Status>>,
    messages: Outgoing,
}

impl Agent {
    /// Sends a hello, and waits for the welcome.
    async fn connect(server: &Arc<Server>, hello: v1::Hello) -> Agent {
        let (sender, incoming) = mpsc::unbounded();
        let messages = AgentApi(server.clone()).serve(Box::pin(incoming), None);
        let mut agent = Agent { sender, messages };
        agent.send(agent_message::Kind::Hello(Box::new(hello)));
        let first = agent.next().await;
        assert!(matches!(first, Some(Kind::Welcome(_))), "{first:?}");
        agent
    }

    fn send(&self, kind: agent_message::Kind) {
        self.sender.unbounded_send(Ok(AgentMessage { kind: Some(kind) })).unwrap();
    }

    async fn next(&mut self) -> Option<Kind> {
        in_time("a message", self.messages.next()).await?.unwrap().kind
    }

    /// The next desired state with this many tasks, and the host lists that came before it.
    async fn desired(&mut self, tasks: usize) -> (Vec<v1::DesiredTask>, Vec<v1::HostList>) {
        let mut lists = Vec::new();
        loop {
            match self.next().await.unwrap() {
                Kind::HostList(list) => lists.push(list),
                Kind::Desired(one) if one.tasks.len() == tasks => return (one.tasks, lists),
                _ => {}
            }
        }
    }
}

fn hello(node: u32, said_ms: u64, running: &[v1::TaskReport]) -> v1::Hello {
    let gpu = |ordinal| v1::Gpu { ordinal, healthy: true, ..Default::default() };
    v1::Hello {
        protocol: rowen_api::AGENT_PROTOCOL,
        node: format!("n{node}"),
        boot_id: "boot".into(),
        addr: format!("10.0.0.{node}"),
        gpus: (0..2).map(gpu).collect(),
        ports: vec![29_500],
        enforces_failure_notices: true,
        running: running.to_vec(),
        said_ms,
        ..Default::default()
    }
}

async fn until(server: &Server, what: &str, holds: impl Fn(&rowen_state::Cluster) -> bool) {
    let mut views = server.log.feed.views.clone();
    in_time(what, views.wait_for(|view| holds(view))).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_of_an_unsupported_release_is_refused_as_in_an_outage() {
    let dir = tempfile::tempdir().unwrap();
    let servers = group(configs(dir.path()).map(patient), |_, machine| machine).await;
    let hello =
        v1::Hello { version: "0.5.0".into(), enforces_failure_notices: false, ..hello(1, 10, &[]) };
    let message = AgentMessage { kind: Some(agent_message::Kind::Hello(Box::new(hello))) };
    let incoming = Box::pin(futures::stream::iter([Ok(message)]));
    let mut messages = AgentApi(servers[0].clone()).serve(incoming, None);
    let first = in_time("a message", messages.next()).await.unwrap().unwrap().kind;
    let Some(Kind::Refused(refused)) = first else { panic!("{first:?}") };
    assert!(refused.why.contains("n1 runs Rowen 0.5.0"), "{refused:?}");
    assert_eq!((refused.r#final, refused.until_mended), (false, false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gang_gets_its_host_list_once_and_its_agents_resume_without_an_entry() {
    let dir = tempfile::tempdir().unwrap();
    let servers = group(configs(dir.path()).map(patient), |_, machine| machine).await;
    let (first, operator) = (&servers[0], Principal::own("test"));
    until(first, "a leader", |view| view.meta().timing.is_some()).await;
    let fabric = rowen_topology::drawing::parse(&format!("block a: n[1-{NODES}] x2")).unwrap();
    first.log.propose(&operator, None, Command::SetFabric(fabric)).await.unwrap();
    let connecting = (1..=NODES).map(|node| Agent::connect(first, hello(node, 10, &[])));
    let mut agents = futures::future::join_all(connecting).await;
    let spec = v1::JobSpec {
        name: "train".into(),
        workers: 2 * NODES,
        resources: Some(v1::Resources { gpus: 1, ..Default::default() }),
        command: vec!["train".into()],
        ..Default::default()
    };
    let spec = convert::job_spec_from_proto(spec).unwrap();
    first.log.propose(&operator, None, Command::SubmitJob(spec)).await.unwrap();

    let mut running = Vec::new();
    for (node, agent) in (1..).zip(&mut agents) {
        let (tasks, lists) = agent.desired(2).await;
        assert_eq!(lists.len(), 1);
        let report = |task: v1::DesiredTask| {
            let named = task.rendezvous.unwrap();
            assert_eq!((&named.host_list, named.hosts.len()), (&lists[0].key, 0));
            let rendezvous = host_list::decompress(&lists[0].deflated).unwrap();
            assert_eq!(rendezvous.nodes.len(), 2 * NODES as usize);
            assert_eq!(rendezvous.hosts[task.rank as usize], format!("10.0.0.{node}"));
            let v1::DesiredTask { allocation, rank, epoch, .. } = task;
            let phase = v1::TaskPhase::Running.into();
            v1::TaskReport { allocation, rank, epoch, phase, ..Default::default() }
        };
        let tasks: Vec<v1::TaskReport> = tasks.into_iter().map(report).collect();
        agent.send(agent_message::Kind::Report(v1::Report { seq: 1, tasks: tasks.clone() }));
        running.push(tasks);
    }
    let is_running = |view: &rowen_state::Cluster| {
        view.jobs().get(JobId(1)).is_some_and(|job| job.state == JobState::Running)
    };
    until(first, "the gang runs", is_running).await;
    let measured = &first.leader;
    until(first, "the start is measured", |_| measured.job_starts.read().count() > 0).await;
    let job = first.log.view().jobs().get(JobId(1)).cloned().unwrap();
    let bound_ms = first.log.view().allocations().get(job.allocation.unwrap()).unwrap().bound_ms;
    let starts = measured.job_starts.read();
    assert_eq!(starts.count(), 1, "a gang starts once, however many nodes report");
    assert_eq!(starts.sum(), Duration::from_millis(job.running_ms.unwrap() - bound_ms));
    assert!(measured.plans.read().count() > 0 && measured.log.commits.read().count() > 0);
    let came = |server: &Server, node| server.log.view().nodes().get(NodeId(node)).unwrap().came;
    let before: Vec<u64> = (1..=NODES).map(|node| came(first, node)).collect();

    for (node, tasks) in (1..).zip(&running) {
        let (tasks, lists) = Agent::connect(first, hello(node, 30, tasks)).await.desired(2).await;
        assert!(lists.is_empty() && tasks[0].rendezvous.as_ref().unwrap().hosts.is_empty());
    }
    assert_eq!((1..=NODES).map(|node| came(first, node)).collect::<Vec<_>>(), before);

    // The next leader receives a hello from before the launch, on a stream that its agent has left.
    first.log.replica.transfer_leadership(ReplicaId(2)).await.unwrap();
    let second = &servers[1];
    until(second, "the second leader", |_| second.leader.leading().is_some()).await;
    let mut delayed = Agent::connect(second, hello(2, 20, &[])).await;
    delayed.sender.close_channel();
    assert!(matches!(delayed.next().await, Some(Kind::Refused(_))));
    assert!(is_running(&second.log.read().await.unwrap()) && came(second, 2) == before[1]);

    // An agent that has really forgotten its tasks responds to the welcome.
    let forgetful = Agent::connect(second, hello(2, 40, &[])).await;
    forgetful.send(agent_message::Kind::Heartbeat(v1::Heartbeat::default()));
    until(second, "the gang stops", |view| !is_running(view)).await;
    assert!(came(second, 2) > before[1]);
}
