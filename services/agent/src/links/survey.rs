//! Lists a node's ports once, for callers that need no monitoring. A read blocks if an adapter's firmware hangs.

use std::path::Path;

use super::{
    pci::{self, Distance, Location},
    port::{Port, Ports},
    roles::{Traits, compute_ports},
    sysfs::Sysfs,
};

/// The current state of an InfiniBand or RoCE port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortInfo {
    /// For example, `mlx5_0:1`.
    pub name: String,
    /// Whether the port uses RoCE instead of InfiniBand.
    pub is_ethernet: bool,
    /// Whether the port connects GPUs. The other ports are for storage or management.
    pub is_compute: bool,
    /// Why the port carries no traffic, as a phrase that follows the name. `None` if the port is active.
    pub outage: Option<String>,
    /// The rate of an active port.
    pub rate_mbps: Option<u32>,
    location: Option<Location>,
}

/// Reads the physical ports, or the listed ports, in rail order. `sysfs` is the mount point.
pub fn survey(sysfs: &Path, ports: &Ports) -> Vec<PortInfo> {
    let mut class = Sysfs::new(sysfs);
    let selected = match ports {
        Ports::Listed(ports) => ports.clone(),
        Ports::Auto => class.candidates(),
    };
    let read = |port: &Port| {
        let outage = class.outage(port);
        PortInfo {
            name: port.to_string(),
            is_ethernet: class.is_ethernet(port),
            is_compute: true,
            rate_mbps: class.rate_mbps(port).filter(|_| outage.is_none()),
            outage,
            location: class.location(port),
        }
    };
    let mut found: Vec<PortInfo> = selected.iter().map(read).collect();
    if *ports == Ports::Auto {
        let traits: Vec<_> = found.iter().map(PortInfo::traits).collect();
        let roles = compute_ports(&traits, &pci::gpus(sysfs));
        found.iter_mut().zip(roles).for_each(|(port, is_compute)| port.is_compute = is_compute);
    }
    found
}

/// Returns the names of the active compute ports in a [`survey`] that are closest to the GPU with this PCI address, in rail order.
pub fn nearest_ports(sysfs: &Path, ports: &[PortInfo], gpu_address: &str) -> Vec<String> {
    let Some(gpu) = Location::at(sysfs, gpu_address) else { return Vec::new() };
    let distance = |port: &PortInfo| {
        port.location.as_ref().map_or(Distance::System, |location| location.distance(&gpu))
    };
    let active = || ports.iter().filter(|port| port.is_compute && port.outage.is_none());
    let least = active().map(distance).min();
    active().filter(|port| Some(distance(port)) == least).map(|port| port.name.clone()).collect()
}

impl PortInfo {
    fn traits(&self) -> Traits<'_> {
        Traits {
            is_ethernet: self.is_ethernet,
            has_been_active: self.outage.is_none(),
            location: self.location.as_ref(),
        }
    }
}
