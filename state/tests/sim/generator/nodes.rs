//! Draws the commands about nodes and replicas.

use super::*;
use rowen_state::scheduler::nodes::{Duty, Node, NodeChange};

impl Generator {
    pub(super) fn draw_node_command(&mut self, cluster: &Cluster) -> Option<Drawn> {
        let nodes: Vec<_> = cluster.nodes().values().collect();
        let node = self.rng.pick(&nodes)?;
        let idle: Vec<_> = nodes.iter().filter(|node| node.liveness != Liveness::Up).collect();
        let out: Vec<_> = nodes.iter().filter(|n| n.duty != Duty::InService).collect();
        let reason = String::from("a test");
        Some(match self.rng.below(45) {
            0..=3 if cluster.meta().version >= 5 => {
                let mut commands = Vec::new();
                for _ in 0..self.rng.between(2, 6) {
                    let node = self.rng.pick(&nodes)?;
                    let (id, came) = (node.id, self.came(node));
                    commands.push(match self.rng.below(4) {
                        0 => Command::NodeSilent { node: id, came },
                        1 => Command::NodeLost { node: id, came },
                        _ => self.node_up(cluster, id),
                    });
                }
                let changes = commands.iter().filter_map(NodeChange::of).collect();
                ("several nodes", Command::Nodes(changes), Expect::Any)
            }
            0..=14 => {
                let node = self.rng.pick(&idle).map_or(node, |node| node);
                ("node up", self.node_up(cluster, node.id), Expect::Any)
            }
            15..=18 => (
                "node silent",
                Command::NodeSilent { node: node.id, came: self.came(node) },
                Expect::Any,
            ),
            19..=23 => (
                "node lost",
                Command::NodeLost { node: node.id, came: self.came(node) },
                Expect::Any,
            ),
            24..=26 => ("cordon", Command::CordonNode { node: node.id, reason }, Expect::Any),
            27..=28 => ("drain", Command::DrainNode { node: node.id, reason }, Expect::Any),
            39..=40 if node.liveness == Liveness::Up => (
                "forget a node that is heard",
                Command::ForgetNode(node.id),
                Expect::Refused(Code::Conflict),
            ),
            39..=40 => ("forget node", Command::ForgetNode(node.id), Expect::Any),
            41..=42 => {
                let addr = format!("10.0.1.{}:7078", self.rng.below(20));
                ("admit replica", Command::AdmitReplica { id: None, addr }, Expect::Any)
            }
            43 => {
                let replica = ReplicaId(self.rng.between(1, 8));
                ("remove replica", Command::RemoveReplica(replica), Expect::Any)
            }
            29..=38 => ("undrain", Command::UndrainNode(self.rng.pick(&out)?.id), Expect::Any),
            _ => {
                let node = NodeId(9_999);
                let commands = [
                    Command::NodeLost { node, came: 0 },
                    Command::UndrainNode(node),
                    Command::DrainNode { node, reason },
                    self.agent_comes(node),
                ];
                let command = self.rng.pick(&commands)?;
                ("a node that is not there", command, Expect::Refused(Code::NotFound))
            }
        })
    }

    /// The index at which a leader believes that the node's agent last connected. Sometimes it is too old.
    pub(super) fn came(&mut self, node: &Node) -> u64 {
        if self.rng.chance(90) { node.came } else { node.came.saturating_sub(1) }
    }

    /// An agent connects again. Its machine may have rebooted, and it may have forgotten some of its tasks.
    pub(super) fn node_up(&mut self, cluster: &Cluster, id: NodeId) -> Command {
        let node = cluster.nodes().get(id).expect("drawn from the table");
        let rebooted = self.rng.chance(20);
        let mut tasks = live_tasks(cluster);
        tasks.retain(|task| task.node == id);
        let forgets = self.rng.chance(40);
        tasks.retain(|_| !forgets || self.rng.chance(50));
        let healthy = if self.rng.chance(85) { u64::MAX } else { self.rng.next() };
        let Command::NodeUp(report) = self.agent_comes(id) else { unreachable!("it makes those") };
        let folder = if self.rng.chance(92) { report.folder } else { Some("folder-1".into()) };
        let boot_id = if rebooted { format!("boot-{}", self.index) } else { node.boot_id.clone() };
        Command::NodeUp(NodeReport { boot_id, folder, healthy: GpuMask(healthy), tasks, ..report })
    }
}
