//! Tests which machines a join token admits.

use rowen_state::{
    Cluster,
    access::{Admits, Enrollment, JoinToken, Joining},
    command::{Command, Entry},
    model::reasons::Refusal,
    scheduler::nodes::NodeReport,
};
use rowen_topology::{FabricRecord, drawing};

const NODES: u8 = 1;
const REPLICAS: u8 = 2;
const REPLACES_N1: u8 = 3;
const REJOIN: u8 = 4;

/// Applies a command, and checks the result and that the state survives a snapshot.
#[track_caller]
fn check(cluster: &mut Cluster, command: Command, expect: Result<(), Refusal>) {
    let before = (cluster.access().clone(), cluster.fabric().clone());
    let at_ms = cluster.now_ms() + 1_000;
    let entry = Entry { at_ms, principal: "test".into(), request: None, command };
    assert_eq!(cluster.apply(cluster.applied() + 1, &entry).answer.unwrap().map(drop), expect);
    assert!(expect.is_ok() || before == (cluster.access().clone(), cluster.fabric().clone()));
    *cluster = Cluster::from_snapshot(&cluster.to_snapshot().unwrap()).unwrap();
}

fn cluster() -> Cluster {
    let mut cluster = Cluster::newest();
    let replacement = Admits::Replacement("n1".into());
    for (id, admits) in [
        (NODES, Admits::Nodes),
        (REPLICAS, Admits::Replicas),
        (REPLACES_N1, replacement),
        (REJOIN, Admits::ReturningNodes),
    ] {
        let token = JoinToken { name: format!("t{id}"), admits, expires_ms: 30_000, joins: 0 };
        check(&mut cluster, Command::Joining(Joining::AddToken([id; 32], token)), Ok(()));
    }
    cluster
}

fn fabric(nodes: &str) -> FabricRecord {
    drawing::parse(&format!("block a: {nodes}")).unwrap()
}

fn join(token: u8, name: &str, key: u8, issued_s: u64) -> Command {
    let mut node = fabric(&format!("{name} x8")).nodes.remove(0);
    node.leafs.clear();
    Command::Joining(Joining::Node(
        [token; 32],
        node.into(),
        Enrollment { key: [key; 32], issued_s },
    ))
}

fn connect(cluster: &mut Cluster, name: &str) {
    let report = NodeReport {
        node: cluster.node_named(name).unwrap().id,
        boot_id: "boot".into(),
        addr: name.into(),
        ports: Vec::new(),
        healthy: Default::default(),
        simulated: true,
        version: String::new(),
        folder: None,
        said_ms: None,
        tasks: Vec::new(),
        witness: Default::default(),
    };
    check(cluster, Command::NodeUp(report), Ok(()));
}

fn lose(cluster: &mut Cluster, name: &str) {
    let (node, came) = cluster.node_named(name).map(|node| (node.id, node.came)).unwrap();
    check(cluster, Command::NodeLost { node, came }, Ok(()));
}

fn used(name: &str) -> Result<(), Refusal> {
    Err(Refusal::NodeNameUsed(name.into()))
}

#[test]
fn a_name_belongs_to_its_first_key_until_an_operator_replaces_it() {
    let cluster = &mut cluster();
    check(cluster, join(NODES, "n1", 1, 10), Ok(()));
    check(cluster, join(NODES, "n1", 1, 20), Ok(()));
    assert_eq!(cluster.enrollment("n1").unwrap().issued_s, 10);
    check(cluster, join(NODES, "n1", 2, 30), used("n1"));
    check(cluster, join(REPLACES_N1, "n1", 2, 30), Ok(()));
    assert!(cluster.is_revoked("agent/n1", 10) && !cluster.is_revoked("agent/n1", 30));
    check(cluster, join(REPLACES_N1, "n1", 2, 31), Ok(()));
    check(cluster, join(REPLACES_N1, "n1", 3, 40), used("n1"));
    check(cluster, join(NODES, "n1", 1, 40), used("n1"));
}

#[test]
fn a_token_does_not_undo_a_revocation() {
    let cluster = &mut cluster();
    check(cluster, join(NODES, "n1", 1, 10), Ok(()));
    for name in ["n1", "n2"] {
        check(
            cluster,
            Command::RevokeCertificates { identity: format!("agent/{name}"), until_s: 15 },
            Ok(()),
        );
        check(cluster, join(NODES, name, 1, 20), used(name));
    }
    check(cluster, join(REPLACES_N1, "n1", 1, 20), used("n1"));
    check(cluster, join(REPLACES_N1, "n1", 2, 20), Ok(()));
}

#[test]
fn a_token_admits_only_its_role_while_it_is_valid() {
    let (cluster, wrong) = (&mut cluster(), || Err(Refusal::WrongJoinToken));
    let replica = |token| Command::Joining(Joining::Replica([token; 32], "c2:7077".into()));
    check(cluster, replica(NODES), wrong());
    check(cluster, replica(REPLACES_N1), wrong());
    check(cluster, join(REPLICAS, "n2", 1, 10), wrong());
    check(cluster, join(REPLACES_N1, "n2", 1, 10), wrong());
    check(cluster, replica(REPLICAS), Ok(()));
    check(cluster, Command::Joining(Joining::RevokeToken("t2".into())), Ok(()));
    check(cluster, replica(REPLICAS), wrong());
    (0..30).for_each(|_| check(cluster, Command::Tick, Ok(())));
    check(cluster, join(NODES, "n2", 1, 10), wrong());
}

#[test]
fn joins_and_fabric_files_do_not_overwrite_each_other() {
    let (cluster, file) = (&mut cluster(), fabric("n[1-2] x4"));
    check(cluster, Command::ExtendFabric(file.clone()), Ok(()));
    check(cluster, join(NODES, "n1", 1, 10), Ok(()));
    assert_eq!(**cluster.fabric(), file);
    check(cluster, join(NODES, "n3", 3, 10), Ok(()));
    check(cluster, Command::ExtendFabric(file), Err(Refusal::NodeOmitted("n3".into())));
    // The agent of n2 connects with a certificate that an operator has issued.
    connect(cluster, "n2");
    check(cluster, join(NODES, "n2", 2, 10), used("n2"));
}

#[test]
fn joined_nodes_are_listed_in_order() {
    let cluster = &mut cluster();
    for name in ["n10", "n1", "n2"] {
        check(cluster, join(NODES, name, 1, 10), Ok(()));
    }
    assert!(cluster.fabric().nodes.iter().map(|node| &node.name).eq(["n1", "n2", "n10"]));
}

#[test]
fn a_rejoin_token_takes_over_only_a_node_that_is_down() {
    let cluster = &mut cluster();
    check(cluster, join(REJOIN, "n1", 1, 10), Ok(()));
    connect(cluster, "n1");
    check(cluster, join(REJOIN, "n1", 2, 100), used("n1"));
    let (node, came) = cluster.node_named("n1").map(|node| (node.id, node.came)).unwrap();
    check(cluster, Command::NodeSilent { node, came }, Ok(()));
    check(cluster, join(REJOIN, "n1", 2, 100), used("n1"));
    lose(cluster, "n1");
    check(cluster, join(NODES, "n1", 2, 100), used("n1"));
    check(cluster, join(REJOIN, "n1", 2, 100), Ok(()));
    assert!(cluster.is_revoked("agent/n1", 10) && !cluster.is_revoked("agent/n1", 100));
    // The new machine has not connected yet. It can repeat its request, and keeps the name.
    check(cluster, join(REJOIN, "n1", 3, 101), used("n1"));
    check(cluster, join(REJOIN, "n1", 2, 200), Ok(()));
    assert!(!cluster.is_revoked("agent/n1", 100));
    connect(cluster, "n1");
    lose(cluster, "n1");
    check(cluster, join(REJOIN, "n1", 3, 300), Ok(()));
}

#[test]
fn a_rejoin_token_does_not_undo_an_operators_decision() {
    let cluster = &mut cluster();
    check(cluster, Command::ExtendFabric(fabric("n[1-3] x4")), Ok(()));
    // The agent of n3 has a certificate that an operator has issued.
    for name in ["n1", "n2"] {
        check(cluster, join(NODES, name, 1, 10), Ok(()));
    }
    for name in ["n1", "n2", "n3"] {
        connect(cluster, name);
        lose(cluster, name);
    }
    check(
        cluster,
        Command::RevokeCertificates { identity: "agent/n1".into(), until_s: 15 },
        Ok(()),
    );
    check(cluster, Command::SetFabric(fabric("n[1,3] x4")), Ok(()));
    for name in ["n1", "n2", "n3"] {
        check(cluster, join(REJOIN, name, 2, 100), used(name));
    }
}
