//! Keeps the latest report about each node's InfiniBand or RoCE ports, and finds the faults that belong to no rail.
//!
//! These faults are only shown to the operator. In particular, a comparison with a node's neighbors never reaches the
//! log, because its result depends on which agents have reported to this leader so far.

use std::collections::{BTreeMap, BTreeSet};

use rowen_api::v1::PortStatus;
use rowen_state::{
    Cluster,
    commerce::partitions::{Partitions, PortReport},
    model::NodeId,
    scheduler::nodes::PartReport,
};
use rowen_topology::{Level, NodePos, NodeRecord};

use crate::convert::Rails;

/// The most nodes that one node is compared with, so that a report's cost does not depend on the size of the block.
const NEIGHBORS: u32 = 8;
/// Limits on the memory that one agent can occupy.
const PORTS_MAX: usize = 256;
const NAME_CHARS: usize = 80;
const PKEYS_MAX: usize = 256;

/// The latest report of each node, by the node's name.
#[derive(Default)]
pub(crate) struct Ports(BTreeMap<String, NodePorts>);

/// The summary of one node's report.
pub(crate) struct NodePorts {
    pub(crate) node: NodeId,
    /// Whether the ports could not be matched to the node's leaf switches.
    pub(crate) is_unmatched: bool,
    /// The faults that the scheduler does not avoid, as phrases that follow the node's name and a colon.
    pub(crate) faults: Vec<String>,
    rates: Rates,
    links: Links,
    /// The distinct partition tables of the active ports.
    tables: BTreeSet<Vec<u16>>,
}

/// The link state of each InfiniBand port by its GUID, as the `partitions` hook receives it.
pub(crate) type Links = BTreeMap<u64, &'static str>;

/// The rate in Mb/s of each compute port that has been active. It is 0 if the port is down.
type Rates = BTreeMap<String, u32>;

impl Ports {
    /// Records an agent's report, and returns the changes of its node's rails.
    pub(crate) fn report(
        &mut self,
        view: &Cluster,
        node: NodeId,
        ports: &[PortStatus],
    ) -> Vec<PartReport> {
        let Some(pos) = view.pos_of(node) else { return Vec::new() };
        let record = record(view, pos);
        if ports.is_empty() {
            self.0.remove(&record.name);
            return Vec::new();
        }
        let ports = &ports[..ports.len().min(PORTS_MAX)];
        let used = ports.iter().filter(|port| !port.auxiliary && !port.unused);
        let rates: Rates = used
            .map(|port| (port.name.chars().take(NAME_CHARS).collect(), port.rate_mbps))
            .collect();
        let rails = Rails::new(ports, record.leafs.len());
        let reports = rails.reports(view, record);
        // A fault that is already reported would otherwise appear twice.
        let faults = if rails.has_fault() || !rails.other_faults.is_empty() {
            rails.other_faults
        } else {
            differences(&rates, &self.neighbors(view, pos))
        };
        let table =
            |port: &PortStatus| port.pkeys.iter().take(PKEYS_MAX).map(|key| *key as u16).collect();
        let tables = ports.iter().filter(|port| !port.pkeys.is_empty()).map(table).collect();
        let with_guid = ports.iter().filter(|port| port.guid != 0);
        let links = with_guid.map(|port| (port.guid, link_state(port))).collect();
        let summary =
            NodePorts { node, is_unmatched: rails.is_unmatched, faults, rates, links, tables };
        self.0.insert(record.name.clone(), summary);
        reports
    }

    /// The nodes that need an operator's attention.
    pub(crate) fn with_problems(&self) -> impl Iterator<Item = &NodePorts> {
        self.0.values().filter(|node| node.is_unmatched || !node.faults.is_empty())
    }

    /// The nodes whose last report contradicts a partition that the fabric manager has confirmed.
    pub(crate) fn with_wrong_tables(&self, partitions: &Partitions) -> Vec<NodeId> {
        let is_wrong = |own: &&NodePorts| {
            let confirmed =
                partitions.members().get(own.node).filter(|one| one.pending_index.is_none());
            confirmed.is_some_and(|member| {
                // `ports_unknown` reports the ports that the state knows to be missing.
                !member.has_unknown_port
                    && !own.links.keys().all(|guid| member.guids.contains(guid))
                    || !own.tables.iter().all(|table| member.accepts_table(table))
            })
        };
        self.0.values().filter(is_wrong).map(|own| own.node).collect()
    }

    /// The link states in a node's last report.
    pub(crate) fn links(&self, node_name: &str) -> Links {
        self.0.get(node_name).map(|own| own.links.clone()).unwrap_or_default()
    }

    /// The rates of the adjacent nodes that have the same block and hardware.
    fn neighbors(&self, view: &Cluster, pos: NodePos) -> Vec<&Rates> {
        let block = &view.index().domain(view.index().domain_of(pos, Level::Block)).nodes;
        let first = pos.0.saturating_sub(NEIGHBORS / 2).max(block.start);
        let adjacent =
            (first..block.end.min(first + NEIGHBORS + 1)).filter(|other| *other != pos.0);
        let own = record(view, pos);
        let is_alike = |other: &&NodeRecord| {
            (&other.gpu_model, other.gpu_count, &other.nic_model)
                == (&own.gpu_model, own.gpu_count, &own.nic_model)
        };
        let alike = adjacent.map(|other| record(view, NodePos(other))).filter(is_alike);
        alike.filter_map(|other| Some(&self.0.get(&other.name)?.rates)).collect()
    }
}

/// The GUIDs in an agent's report.
pub(crate) fn port_report(node: NodeId, ports: &[PortStatus]) -> PortReport {
    let ports = || ports.iter().take(PORTS_MAX);
    PortReport {
        node,
        guids: ports().map(|port| port.guid).filter(|guid| *guid != 0).collect(),
        has_other_port: ports().any(|port| port.guid == 0 && !port.auxiliary && !port.unused),
    }
}

/// An error counter can leave an active port without bandwidth, so only a port without any sign of a link is down.
fn link_state(port: &PortStatus) -> &'static str {
    if port.left_milli > 0 || port.rate_mbps > 0 || !port.pkeys.is_empty() || port.is_cabled {
        "active"
    } else if port.unused {
        "unused"
    } else {
        "down"
    }
}

fn record(view: &Cluster, pos: NodePos) -> &NodeRecord {
    &view.fabric().nodes[view.index().node_record(pos)]
}

/// Describes how a node's ports fall short of those of most of its neighbors.
fn differences(own: &Rates, neighbors: &[&Rates]) -> Vec<String> {
    let mut found = Vec::new();
    let count = majority(neighbors, Rates::len);
    if own.len() < count {
        found
            .push(format!("only {} of its neighbors' {count} compute ports are in use", own.len()));
    }
    for (name, rate_mbps) in own {
        let usual_mbps = majority(neighbors, |rates| rates.get(name).copied().unwrap_or(0));
        if (1..usual_mbps).contains(rate_mbps) {
            let [rate, usual] = [*rate_mbps, usual_mbps].map(|mbps| f64::from(mbps) / 1000.0);
            found.push(format!("{name} runs at {rate} Gb/s, but at {usual} Gb/s on its neighbors"));
        }
    }
    found
}

/// The value that more than half of the neighbors, and at least two, have in common. Otherwise, zero.
fn majority<T: Default + PartialEq>(neighbors: &[&Rates], value: impl Fn(&Rates) -> T) -> T {
    let values = || neighbors.iter().map(|rates| value(rates));
    let count = |wanted: &T| values().filter(|other| other == wanted).count();
    values().find(|one| 2 * count(one) > neighbors.len().max(2)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each digit is the rate of a port, in units of 100 Gb/s.
    #[track_caller]
    fn check(own: &str, neighbors: &[&str], expect: &[&str]) {
        let rates = |digits: &str| -> Rates {
            let rate = |digit: u8| u32::from(digit - b'0') * 100_000;
            digits.bytes().enumerate().map(|(at, digit)| (format!("p{at}"), rate(digit))).collect()
        };
        let neighbors: Vec<Rates> = neighbors.iter().copied().map(rates).collect();
        assert_eq!(differences(&rates(own), &neighbors.iter().collect::<Vec<_>>()), expect);
    }

    #[test]
    fn a_cabled_port_is_never_unused_for_the_hook() {
        let port = |is_cabled| PortStatus { unused: true, is_cabled, ..PortStatus::default() };
        assert_eq!([false, true].map(|one| link_state(&port(one))), ["unused", "active"]);
    }

    #[test]
    fn a_node_is_compared_with_the_majority_of_its_neighbors() {
        let slow = "p1 runs at 100 Gb/s, but at 400 Gb/s on its neighbors";
        check("41", &["44", "44", "41"], &[slow]);
        check(
            "41",
            &["444", "444"],
            &["only 2 of its neighbors' 3 compute ports are in use", slow],
        );
        check("41", &["41", "41"], &[]);
        check("444", &["41", "41"], &[]);
        check("41", &["444", "41"], &[]);
        check("41", &["444"], &[]);
    }
}
