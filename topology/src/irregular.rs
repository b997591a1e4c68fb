//! Detects irregularities in a fabric and reports them as plain-language messages. They are never hidden or repaired.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::hostlist::{compress, expand};
use crate::{Fabric, FabricRecord, Health, LinkKind, VertexId, VertexKind};

/// A component that is unused, or that is connected differently from similar components.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Irregularity {
    /// A leaf switch lacks uplinks that most of its siblings have. Siblings are leaf switches that share a spine
    /// switch.
    LeafLacksSpines {
        /// The leaf switch.
        leaf: String,
        /// The missing spine switches, as a host list.
        spines: String,
    },
    /// A leaf switch has no uplinks, although other leaf switches do.
    LeafWithoutSpines {
        /// The leaf switch.
        leaf: String,
    },
    /// Nodes lack rails that most nodes in their rack have.
    NodesLackRails {
        /// The rack.
        rack: String,
        /// The nodes, as a host list.
        nodes: String,
        /// The rails they lack.
        rails: Vec<u8>,
    },
    /// Nodes are connected to different leaf switches than most nodes in their rack.
    RackMatesDiffer {
        /// The rack.
        rack: String,
        /// The nodes that differ, as a host list.
        nodes: String,
        /// Their leaf switches, as a host list.
        leafs: String,
        /// The most common set of leaf switches in the rack.
        most: String,
    },
    /// An NVLink domain spans several blocks, so it is split at their boundaries.
    NvlinkAcrossBlocks {
        /// The NVLink domain.
        domain: String,
        /// Each block's leaf switches, as a host list.
        leafs: Vec<String>,
    },
    /// A leaf switch has nodes in several sites, so they form one block per site.
    LeafAcrossSites {
        /// The leaf switch.
        leaf: String,
        /// The sites.
        sites: Vec<String>,
    },
    /// No node is connected to this leaf switch.
    UnusedLeaf {
        /// The leaf switch.
        leaf: String,
    },
    /// No leaf switch is connected to this spine switch.
    UnusedSpine {
        /// The spine switch.
        spine: String,
    },
    /// A node's NICs are connected to the right leaf switches in the wrong order, so NCCL's rings must cross rails.
    NicsSwapped {
        /// The nodes, as a host list.
        nodes: String,
        /// The rail of each NIC, in NIC order.
        rails: Vec<u8>,
    },
    /// A rack has no leaf switch for a rail that most similar racks have.
    RackLacksLeaf {
        /// The rack.
        rack: String,
        /// The rail.
        rail: u8,
        /// The probable name of the missing leaf switch, derived from the names of its siblings.
        leaf: Option<String>,
    },
    /// A leaf switch has uplinks with less bandwidth than most uplinks.
    ThinUplink {
        /// The leaf switch.
        leaf: String,
        /// The spine switches of the slow uplinks, as a host list.
        spines: String,
        /// The bandwidth of the slow uplinks.
        gbps: u32,
        /// The most common bandwidth of an uplink.
        most_gbps: u32,
    },
    /// A link is degraded or down.
    Unhealthy {
        /// The leaf switch.
        leaf: String,
        /// The nodes or spine switches at the other end, as a host list.
        others: String,
        /// The link's health.
        health: Health,
    },
    /// The names of sites or failure domains differ only in letter case, or in `-` and `_`, so a limit for one misses the other.
    SimilarDomains {
        /// Each spelling as `KIND=NAME`, with its nodes as a host list.
        spellings: Vec<(String, String)>,
    },
}

impl Irregularity {
    /// The irregular nodes. The list is empty if the irregularity is not about nodes.
    pub fn nodes(&self) -> Vec<String> {
        match self {
            Irregularity::NodesLackRails { nodes, .. }
            | Irregularity::RackMatesDiffer { nodes, .. }
            | Irregularity::NicsSwapped { nodes, .. } => expand(nodes).unwrap_or_default(),
            _ => Vec::new(),
        }
    }
}

impl fmt::Display for Irregularity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Irregularity::LeafLacksSpines { leaf, spines } => {
                write!(f, "leaf {leaf} is not connected to {spines}, unlike most of its siblings")
            }
            Irregularity::LeafWithoutSpines { leaf } => {
                write!(f, "leaf {leaf} is not connected to any spine, unlike other leaf switches")
            }
            Irregularity::NodesLackRails { rack, nodes, rails } => {
                let rails: Vec<String> = rails.iter().map(u8::to_string).collect();
                let rails = rails.join(", ");
                write!(
                    f,
                    "in rack {rack}, rail {rails} is missing on {nodes}, but present on most \
                     other nodes"
                )
            }
            Irregularity::RackMatesDiffer { rack, nodes, leafs, most } => {
                write!(
                    f,
                    "in rack {rack}, the leaf switches of {nodes} are {leafs}, but other nodes \
                     use {most}"
                )
            }
            Irregularity::NvlinkAcrossBlocks { domain, leafs } => {
                let leafs = leafs.join(" and ");
                write!(f, "NVLink domain {domain} spans several blocks: {leafs}")
            }
            Irregularity::LeafAcrossSites { leaf, sites } => {
                write!(f, "leaf {leaf} has nodes in several sites: {}", sites.join(", "))
            }
            Irregularity::UnusedLeaf { leaf } => write!(f, "leaf {leaf} has no nodes"),
            Irregularity::UnusedSpine { spine } => {
                write!(f, "spine {spine} is not connected to any leaf switch")
            }
            Irregularity::NicsSwapped { nodes, rails } => {
                let rails: Vec<String> = rails.iter().map(u8::to_string).collect();
                let rails = rails.join(", ");
                write!(
                    f,
                    "the NICs of {nodes} are swapped: in NIC order, they are on rails {rails}"
                )
            }
            Irregularity::RackLacksLeaf { rack, rail, leaf } => {
                write!(f, "rack {rack} has no leaf switch for rail {rail}")?;
                match leaf {
                    Some(leaf) => {
                        write!(f, " (probably {leaf}, based on the names of its siblings)")
                    }
                    None => Ok(()),
                }
            }
            Irregularity::ThinUplink { leaf, spines, gbps, most_gbps } => {
                write!(
                    f,
                    "leaf {leaf} is connected to {spines} at {gbps} Gb/s, but most links run at \
                     {most_gbps}"
                )
            }
            Irregularity::Unhealthy { leaf, others, health } => {
                let health = match health {
                    Health::Down => "down",
                    Health::Up | Health::Degraded => "degraded",
                };
                write!(f, "the link from leaf {leaf} to {others} is {health}")
            }
            Irregularity::SimilarDomains { spellings } => {
                let all = spellings.iter().map(|(name, nodes)| format!("{name} ({nodes})"));
                let all = all.collect::<Vec<_>>().join(" and ");
                write!(f, "{all} are separate domains, although their names are nearly the same")
            }
        }
    }
}

impl FabricRecord {
    /// The irregularities of names, which the graph does not contain.
    pub fn similar_domains(&self) -> Vec<Irregularity> {
        let mut nodes: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
        for node in &self.nodes {
            let written = node.failure_domains.iter().map(|(kind, name)| (&**kind, &**name));
            for domain in written.chain([("site", &*node.site)]) {
                nodes.entry(domain).or_default().push(node.name.clone());
            }
        }
        let mut similar: BTreeMap<String, Vec<(String, String)>> = BTreeMap::new();
        for ((kind, name), nodes) in nodes {
            let spelling = format!("{kind}={name}");
            let key = spelling.to_lowercase().replace('_', "-");
            similar.entry(key).or_default().push((spelling, compress(&nodes)));
        }
        let several = similar.into_values().filter(|spellings| spellings.len() > 1);
        several.map(|spellings| Irregularity::SimilarDomains { spellings }).collect()
    }
}

impl Fabric {
    /// All irregularities, in a fixed order.
    pub fn irregularities(&self) -> Vec<Irregularity> {
        let mut found = Vec::new();
        self.lacking_spines(&mut found);
        self.differing_racks(&mut found);
        self.cut_domains(&mut found);
        self.unused_switches(&mut found);
        self.rails(&mut found);
        self.links_that_differ(&mut found);
        found.sort();
        found
    }

    fn lacking_spines(&self, found: &mut Vec<Irregularity>) {
        // Leaf switches are grouped by their set of spine switches, because a large fabric has thousands of leaf
        // switches but few sets.
        let mut sets: BTreeMap<Vec<VertexId>, Vec<VertexId>> = BTreeMap::new();
        for leaf in self.vertices().filter(|v| matches!(v.kind, VertexKind::Leaf(_))) {
            sets.entry(self.spines_of(&[leaf.id])).or_default().push(leaf.id);
        }
        for leaf in sets.get(&Vec::new()).filter(|_| sets.len() > 1).into_iter().flatten() {
            found.push(Irregularity::LeafWithoutSpines { leaf: self.name(*leaf).to_owned() });
        }
        for (own, leafs) in &sets {
            let siblings: Vec<_> =
                sets.iter().filter(|(set, _)| set.iter().any(|s| own.contains(s))).collect();
            // The count includes the leaf switch itself, which is not its own sibling.
            let count: usize = siblings.iter().map(|(_, leafs)| leafs.len()).sum();
            let others = count.saturating_sub(1);
            let mut having: BTreeMap<VertexId, usize> = BTreeMap::new();
            for (set, leafs) in siblings {
                for spine in set.iter().filter(|spine| !own.contains(spine)) {
                    *having.entry(*spine).or_default() += leafs.len();
                }
            }
            having.retain(|_, count| *count * 2 > others);
            if having.is_empty() {
                continue;
            }
            let spines = self.names(having.keys());
            for leaf in leafs {
                let leaf = self.name(*leaf).to_owned();
                found.push(Irregularity::LeafLacksSpines { leaf, spines: spines.clone() });
            }
        }
    }

    fn differing_racks(&self, found: &mut Vec<Irregularity>) {
        for rack in self.vertices().filter(|v| matches!(v.kind, VertexKind::Rack(_))) {
            let mut mates = self.neighbours(rack.id, |kind| kind == LinkKind::Contains);
            mates.retain(|id| self.is_node(*id));
            self.differing_mates(self.name(rack.id), &mates, found);
        }
    }

    fn differing_mates(&self, rack: &str, mates: &[VertexId], found: &mut Vec<Irregularity>) {
        let mut sets: BTreeMap<Vec<VertexId>, Vec<VertexId>> = BTreeMap::new();
        let mut having: BTreeMap<u8, usize> = BTreeMap::new();
        for node in mates {
            sets.entry(self.leafs(*node)).or_default().push(*node);
            for rail in self.rails_of(*node) {
                *having.entry(rail).or_default() += 1;
            }
        }
        // Choose the most common set. Ties go to the largest set, and then to the first.
        let rank = |leafs: &Vec<VertexId>, nodes: &Vec<VertexId>| {
            (nodes.len(), leafs.len(), Reverse(leafs.clone()))
        };
        let Some((most, _)) = sets.iter().max_by_key(|(leafs, nodes)| rank(leafs, nodes)) else {
            return;
        };
        having.retain(|_, count| *count * 2 > mates.len() - 1);
        for (leafs, members) in sets.iter().filter(|(leafs, _)| *leafs != most) {
            let own = self.rails_of(members[0]);
            let lacks: Vec<u8> = having.keys().filter(|r| !own.contains(r)).copied().collect();
            let rack = rack.to_owned();
            let nodes = self.names(members);
            found.push(match lacks.is_empty() {
                true => {
                    let (leafs, most) = (self.names(leafs), self.names(most));
                    Irregularity::RackMatesDiffer { rack, nodes, leafs, most }
                }
                false => Irregularity::NodesLackRails { rack, nodes, rails: lacks },
            });
        }
    }

    fn cut_domains(&self, found: &mut Vec<Irregularity>) {
        let mut blocks: BTreeMap<VertexId, BTreeSet<Vec<VertexId>>> = BTreeMap::new();
        let mut sites: BTreeMap<VertexId, BTreeSet<VertexId>> = BTreeMap::new();
        for node in self.vertices().filter(|v| matches!(v.kind, VertexKind::Node { .. })) {
            let leafs = self.leafs(node.id);
            for leaf in &leafs {
                sites.entry(*leaf).or_default().extend(self.site(node.id));
            }
            if let Some(domain) = self.nvlink_domain(node.id) {
                blocks.entry(domain).or_default().insert(leafs);
            }
        }
        for (domain, sets) in blocks.iter().filter(|(_, sets)| sets.len() > 1) {
            let domain = self.name(*domain).to_owned();
            let leafs = sets.iter().map(|set| self.names(set)).collect();
            found.push(Irregularity::NvlinkAcrossBlocks { domain, leafs });
        }
        for (leaf, sites) in sites.iter().filter(|(_, sites)| sites.len() > 1) {
            let leaf = self.name(*leaf).to_owned();
            let sites = sites.iter().map(|site| self.name(*site).to_owned()).collect();
            found.push(Irregularity::LeafAcrossSites { leaf, sites });
        }
    }

    fn unused_switches(&self, found: &mut Vec<Irregularity>) {
        for vertex in self.vertices() {
            let lacks =
                |wanted: fn(LinkKind) -> bool| self.neighbours(vertex.id, wanted).is_empty();
            match &vertex.kind {
                VertexKind::Leaf(leaf) if lacks(|kind| matches!(kind, LinkKind::Rail(_))) => {
                    found.push(Irregularity::UnusedLeaf { leaf: leaf.clone() });
                }
                VertexKind::Spine(spine) if lacks(|kind| kind == LinkKind::Uplink) => {
                    found.push(Irregularity::UnusedSpine { spine: spine.clone() });
                }
                _ => {}
            }
        }
    }

    fn is_node(&self, id: VertexId) -> bool {
        self.vertex(id).is_some_and(|vertex| matches!(vertex.kind, VertexKind::Node { .. }))
    }

    pub(crate) fn rails_of(&self, node: VertexId) -> BTreeSet<u8> {
        let rail = |kind| if let LinkKind::Rail(rail) = kind { Some(rail) } else { None };
        self.link_kinds(node).filter_map(rail).collect()
    }

    pub(crate) fn names<'a>(&self, ids: impl IntoIterator<Item = &'a VertexId>) -> String {
        let names: Vec<String> = ids.into_iter().map(|id| self.name(*id).to_owned()).collect();
        if names.is_empty() { "no leaf switches".to_owned() } else { compress(&names) }
    }
}
