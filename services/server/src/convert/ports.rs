//! Converts the health of a node's InfiniBand or RoCE ports to reports about its rails.
//!
//! The node comes from the agent's session and the leaf switches come from the fabric, so an agent cannot report any
//! other link.

use rowen_api::v1::PortStatus;
use rowen_state::{
    Cluster,
    model::Part,
    scheduler::nodes::{PartReport, Seer, WHOLE_MILLI},
};
use rowen_topology::{FaultyLink, NodeRecord};

const REASON_CHARS: usize = 200;

/// The remaining bandwidth in thousandths, and the fault.
type Rail = (u16, String);

/// A node's ports, matched to its leaf switches.
pub(crate) struct Rails {
    /// One entry per leaf switch, or none if the ports could not be matched.
    rails: Vec<Rail>,
    /// Whether the node has leaf switches and active ports, but their numbers differ.
    pub(crate) is_unmatched: bool,
    /// The faults of the ports that belong to no rail.
    pub(crate) other_faults: Vec<String>,
}

impl Rails {
    /// Matches `ports`, which are in rail order, to this number of leaf switches.
    pub(crate) fn new(ports: &[PortStatus], leafs: usize) -> Rails {
        // If the fabric has a leaf switch for a port that was never active, the port is faulty.
        let selections: [fn(&PortStatus) -> bool; 4] = [
            |port| !port.auxiliary,
            |port| !port.auxiliary && !port.unused,
            |_| true,
            |port| !port.unused,
        ];
        let fits = |is_rail: &fn(&PortStatus) -> bool| {
            let selected = || ports.iter().filter(|port| is_rail(port));
            // A topology from Slurm has one leaf switch per node, which represents all of its compute ports.
            let is_shared = leafs == 1 && selected().all(|port| !port.unused);
            selected().any(|port| !port.unused) && (is_shared || selected().count() == leafs)
        };
        let selection = selections.into_iter().find(fits);
        let (selected, others): (Vec<_>, Vec<_>) =
            ports.iter().partition(|port| selection.is_some_and(|is_rail| is_rail(port)));
        let others: Vec<_> = others.into_iter().filter(|port| !port.unused).collect();
        let faults =
            others.iter().map(|port| rail(port, 0)).filter(|(left, _)| *left < WHOLE_MILLI);
        Rails {
            rails: rails(&selected, leafs),
            is_unmatched: leafs > 0 && selection.is_none() && !others.is_empty(),
            other_faults: faults.map(|(_, fault)| fault).collect(),
        }
    }

    /// Whether any rail is slow or down.
    pub(crate) fn has_fault(&self) -> bool {
        self.rails.iter().any(|(left_milli, _)| *left_milli < WHOLE_MILLI)
    }

    /// Returns the reports that would change the state.
    pub(crate) fn reports(&self, view: &Cluster, node: &NodeRecord) -> Vec<PartReport> {
        let report = |(leaf, (left_milli, reason)): (&String, Rail)| {
            let part = Part::Link(FaultyLink::Rail { node: node.name.clone(), leaf: leaf.clone() });
            let is_changed = match view.health_of(&part) {
                Some(known) if known.seer == Seer::Operator => left_milli < known.said_milli,
                Some(known) => left_milli != known.said_milli,
                None => left_milli < WHOLE_MILLI,
            };
            is_changed.then_some(PartReport {
                part,
                left_milli,
                mended: false,
                seer: Seer::Agent,
                reason,
            })
        };
        node.leafs.iter().zip(self.rails.iter().cloned()).filter_map(report).collect()
    }
}

/// There is either one port per leaf switch, or one leaf switch for all ports.
fn rails(ports: &[&PortStatus], leafs: usize) -> Vec<Rail> {
    if ports.len() == leafs {
        let count = |rate: &u32| ports.iter().filter(|port| port.rate_mbps == *rate).count();
        let usual_mbps =
            ports.iter().map(|port| port.rate_mbps).find(|rate| 2 * count(rate) > leafs);
        return ports.iter().map(|port| rail(port, usual_mbps.unwrap_or(0))).collect();
    }
    let each = || ports.iter().map(|port| rail(port, 0));
    let sum: usize = each().map(|(left, _)| usize::from(left)).sum();
    Vec::from_iter(each().min().map(|(_, fault)| ((sum / ports.len()) as u16, fault)))
}

/// `usual_mbps` reveals a port that has always been slow, which the agent considers healthy.
fn rail(port: &PortStatus, usual_mbps: u32) -> Rail {
    let mut worst = (port.left_milli.min(WHOLE_MILLI.into()) as u16, port.fault.clone());
    if (1..usual_mbps).contains(&port.rate_mbps) {
        let left = u64::from(port.rate_mbps) * u64::from(WHOLE_MILLI) / u64::from(usual_mbps);
        worst = worst.min((left as u16, "runs slower than the node's other ports".to_owned()));
    }
    (worst.0, format!("{} {}", port.name, worst.1).chars().take(REASON_CHARS).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each port is healthy (`+`), always slow (`s`), down (`x`), unused (`.`) or reports too much (`!`). A storage port
    /// is healthy (`S`), down (`X`) or unused (`_`).
    fn matched(ports: &str, leafs: usize) -> Rails {
        let port = |(index, sign): (usize, char)| {
            let (left_milli, rate_mbps) = match sign {
                '+' | 'S' => (1000, 400_000),
                's' => (1000, 100_000),
                '!' => (u32::MAX, 400_000),
                _ => (0, 0),
            };
            let (name, fault) = (format!("p{index}"), "fails".to_owned());
            let (unused, auxiliary) = ("._".contains(sign), "SX_".contains(sign));
            PortStatus {
                name,
                left_milli,
                fault,
                unused,
                rate_mbps,
                auxiliary,
                ..PortStatus::default()
            }
        };
        Rails::new(&ports.chars().enumerate().map(port).collect::<Vec<_>>(), leafs)
    }

    #[track_caller]
    fn check(ports: &str, leafs: usize, expect: Option<&[u16]>) {
        let found = matched(ports, leafs);
        let left: Vec<_> = found.rails.iter().map(|rail| rail.0).collect();
        assert_eq!((!found.is_unmatched).then_some(&left[..]), expect);
    }

    #[test]
    fn ports_are_matched_to_rails() {
        check("+x!", 3, Some(&[1000, 0, 1000]));
        check("+.x.", 2, Some(&[1000, 0]));
        check("+.+", 3, Some(&[1000, 0, 1000]));
        check("+s+", 3, Some(&[1000, 250, 1000]));
        check("+s", 2, Some(&[1000, 1000]));
        check("++sx.", 1, Some(&[750]));
        check("..", 2, Some(&[]));
        check("", 1, Some(&[]));
        check("+x", 0, Some(&[]));
        check("++x", 2, None);
        check("+x", 3, None);
    }

    #[test]
    fn storage_ports_are_rails_only_if_the_fabric_has_leaf_switches_for_them() {
        check("+Sx+", 3, Some(&[1000, 0, 1000]));
        check("+S.+", 3, Some(&[1000, 0, 1000]));
        check("+X.+", 2, Some(&[1000, 1000]));
        check("+X+", 1, Some(&[1000]));
        check("+X+", 3, Some(&[1000, 0, 1000]));
        check("+X_+", 3, Some(&[1000, 0, 1000]));
        check(".S", 1, Some(&[1000]));
    }

    #[test]
    fn faults_outside_the_rails_are_listed() {
        for (ports, leafs) in [("+X_x", 2), ("+x+.+", 2), ("+x", 0)] {
            assert_eq!(matched(ports, leafs).other_faults, ["p1 fails"], "{ports}");
        }
    }
}
