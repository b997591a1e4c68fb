//! Converts the health of a node's InfiniBand ports to reports about its rails.
//!
//! The node comes from the agent's session and the leaf switches come from the fabric, so an agent cannot report any
//! other link.

use rowen_api::v1::PortStatus;
use rowen_state::{Cluster, Feature, NodeId, Part, PartReport, Seer, WHOLE_MILLI};
use rowen_topology::FaultyLink;

const REASON_CHARS: usize = 200;

/// The remaining bandwidth in thousandths, and the fault.
type Rail = (u16, String);

/// Returns the reports that would change the state, or `None` if the ports do not match the node's leaf switches.
pub(crate) fn rail_reports(
    view: &Cluster,
    node: NodeId,
    ports: &[PortStatus],
) -> Option<Vec<PartReport>> {
    let record = &view.fabric().nodes[view.index().node_record(view.pos_of(node)?)];
    if !view.has(Feature::OperatorFaults) {
        return Some(Vec::new());
    }
    let report = |(leaf, (left_milli, reason)): (&String, Rail)| {
        let part = Part::Link(FaultyLink::Rail { node: record.name.clone(), leaf: leaf.clone() });
        let is_news = match view.health_of(&part) {
            Some(known) if known.seer == Seer::Operator => left_milli < known.said_milli,
            Some(known) => left_milli != known.said_milli,
            None => left_milli < WHOLE_MILLI,
        };
        is_news.then_some(PartReport { part, left_milli, mended: false, seer: Seer::Agent, reason })
    };
    Some(record.leafs.iter().zip(rails(ports, record.leafs.len())?).filter_map(report).collect())
}

fn rails(ports: &[PortStatus], leafs: usize) -> Option<Vec<Rail>> {
    // If the fabric has a leaf switch for every port, a port that was never active has been down since boot.
    let used: Vec<_> = ports.iter().filter(|port| !port.unused || ports.len() == leafs).collect();
    if leafs == 0 || ports.iter().all(|port| port.unused) {
        Some(Vec::new())
    } else if used.len() == leafs {
        let count = |rate: &u32| used.iter().filter(|port| port.rate_mbps == *rate).count();
        let usual_mbps =
            used.iter().map(|port| port.rate_mbps).find(|rate| 2 * count(rate) > leafs);
        Some(used.iter().map(|port| rail(port, usual_mbps.unwrap_or(0))).collect())
    } else if leafs == 1 {
        // A topology from Slurm has one leaf switch per node, which represents all of its ports.
        let each = || used.iter().map(|port| rail(port, 0));
        let mean = each().map(|(left, _)| usize::from(left)).sum::<usize>() / used.len();
        Some(vec![(mean as u16, each().min()?.1)])
    } else {
        None
    }
}

/// `usual_mbps` reveals a port that has been slow since boot, which the agent considers healthy.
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

    /// Each port is healthy (`+`), slow since boot (`s`), down (`x`), unused (`.`) or reports too much (`!`).
    #[track_caller]
    fn check(ports: &str, leafs: usize, expect: Option<&[u16]>) {
        let port = |sign| {
            let (left_milli, rate_mbps) = match sign {
                '+' => (1000, 400_000),
                's' => (1000, 100_000),
                '!' => (u32::MAX, 400_000),
                _ => (0, 0),
            };
            PortStatus { left_milli, rate_mbps, unused: sign == '.', ..PortStatus::default() }
        };
        let found = rails(&ports.chars().map(port).collect::<Vec<_>>(), leafs);
        let left = found.map(|rails| rails.iter().map(|rail| rail.0).collect::<Vec<_>>());
        assert_eq!(left.as_deref(), expect);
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
}
