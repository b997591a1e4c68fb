//! Creates and revokes join tokens in every other simulation, and presents them for random nodes, also after they have
//! expired. The commands go directly to the log, because `JoinService` needs a certificate authority on a real disk.

use rowen_state::{
    Cluster,
    access::{Admits, Enrollment, JoinToken, Joining, SecretHash},
    command::Command,
    scheduler::nodes::{Liveness, Node},
};

use crate::world::{World, rng::Rng};

/// The operators who create tokens, and the machines that present them.
pub(crate) struct Joiners {
    /// `None` if the cluster uses no join tokens.
    rng: Option<Rng>,
    created: Vec<(SecretHash, JoinToken)>,
}

impl Joiners {
    pub(crate) fn new(seed: u64) -> Joiners {
        Joiners {
            rng: (seed % 2 == 1).then(|| Rng::new(seed.rotate_left(29))),
            created: Vec::new(),
        }
    }

    fn draw(&mut self, cluster: &Cluster) -> Option<Joining> {
        let rng = self.rng.as_mut()?;
        let nodes: Vec<_> = cluster.nodes().values().collect();
        // A diskless node tries to rejoin as soon as it has rebooted, which may be before it is declared lost.
        let shared = self.created.iter().rfind(|(_, token)| token.admits == Admits::ReturningNodes);
        let is_rebooting = |node: &&&Node| {
            node.liveness != Liveness::Up && cluster.enrollment(&node.name).is_some()
        };
        if let Some(((secret, _), node)) = shared.zip(nodes.iter().find(is_rebooting))
            && rng.chance(20)
        {
            return join(cluster, *secret, &node.name, random_hash(rng));
        }
        rng.chance(15).then_some(())?;
        let lost = nodes.iter().copied().find(|node| node.liveness == Liveness::Lost);
        // Few nodes are replaced, so that the same names are claimed again.
        let node = lost.filter(|_| rng.chance(70)).or(rng.pick(&nodes[..2]))?.name.clone();
        let recent = rng.pick(&self.created[self.created.len().saturating_sub(4)..]);
        let Some((secret, token)) = recent.filter(|_| rng.chance(75)) else {
            let mut kinds = vec![
                Admits::Nodes,
                Admits::ReturningNodes,
                Admits::Replacement(node.clone()),
                Admits::Replacement(node),
                Admits::Replicas,
            ];
            kinds.extend(nodes.iter().any(|node| node.is_guest()).then_some(Admits::Guests));
            let token = JoinToken {
                name: format!("token-{}", self.created.len()),
                admits: rng.pick(&kinds)?,
                expires_ms: cluster.now_ms() + rng.between(20_000, 300_000),
                joins: 0,
            };
            self.created.push((random_hash(rng), token));
            return self
                .created
                .last()
                .map(|(secret, token)| Joining::AddToken(*secret, token.clone()));
        };
        let node = match token.admits {
            Admits::Replacement(only) if rng.chance(80) => only,
            Admits::Guests if rng.chance(70) => {
                nodes.iter().find(|node| node.is_guest())?.name.clone()
            }
            _ => node,
        };
        Some(match rng.between(0, 9) {
            0 => Joining::RevokeToken(token.name),
            1 => Joining::Replica(secret, "new:7077".into()),
            _ => {
                let retried = cluster.enrollment(&node).filter(|_| rng.chance(15));
                let key = retried.map_or(random_hash(rng), |known| known.key);
                join(cluster, secret, &node, key)?
            }
        })
    }
}

fn join(cluster: &Cluster, secret: SecretHash, node: &str, key: [u8; 32]) -> Option<Joining> {
    let record = cluster.fabric().nodes.iter().find(|record| record.name == node)?;
    let enrollment = Enrollment { key, issued_s: cluster.now_ms() / 1_000 };
    Some(Joining::Node(secret, Box::new(record.clone()), enrollment))
}

fn random_hash(rng: &mut Rng) -> [u8; 32] {
    std::array::from_fn(|_| rng.next() as u8)
}

impl World {
    pub(crate) fn send_joins(&mut self) {
        if !self.healed
            && let Some(joining) = self.joiners.draw(self.control.core.cluster())
        {
            self.begin(Command::Joining(joining));
        }
    }
}
