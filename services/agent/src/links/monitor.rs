//! Derives the health of each port from its state, rate and error counters. The caller supplies the time.

use std::path::Path;

use rowen_api::v1::PortStatus;
use rowen_topology::Health;
use serde::{Deserialize, Serialize};

use super::{
    counters::{Counter, RULES},
    pci::{self, Location},
    port::{PORTS_MAX, Port, Ports},
    roles::{Traits, compute_ports},
    sysfs::Sysfs,
};

/// How often a partition table is read. It has over a hundred entries, and each can be a query to the firmware.
const TABLE_MS: u64 = 10_000;

pub(super) struct Monitor {
    sysfs: Sysfs,
    is_auto: bool,
    gpus: Vec<Location>,
    /// In rail order. A port that disappears keeps its position, so that the others stay on their rails.
    ports: Vec<Tracked>,
    /// Until this time, a port that is down may still be starting.
    startup_end_ms: u64,
}

/// The facts about a port that outlast a reboot. Older agents saved only the first two fields, as a pair.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Saved {
    /// The port's first name, which determines its rail.
    port: Port,
    /// The highest rate so far. sysfs has no file for the rate that a port supports.
    best_mbps: u32,
    /// The port has never been active, and the operator has not listed it.
    #[serde(default)]
    is_unused: bool,
    #[serde(default)]
    is_ethernet: bool,
    #[serde(default)]
    location: Option<Location>,
}

struct Tracked {
    saved: Saved,
    /// The port's current name, or `None` if its adapter has disappeared.
    current: Option<Port>,
    counters: [Counter; RULES.len()],
    /// The partition table, and when to read it again.
    pkeys: (Vec<u32>, u64),
}

impl Monitor {
    pub(super) fn new(root: &Path, ports: Ports, saved: Vec<Saved>, startup_end_ms: u64) -> Self {
        let is_auto = ports == Ports::Auto;
        let listed = |port: Port| {
            let best_mbps =
                saved.iter().find(|old| old.port == port).map_or(0, |old| old.best_mbps);
            Saved { port, best_mbps, is_unused: false, is_ethernet: false, location: None }
        };
        let ports = match ports {
            Ports::Listed(ports) => ports.into_iter().map(listed).map(Tracked::new).collect(),
            Ports::Auto => saved.into_iter().map(Tracked::new).collect(),
        };
        Monitor { sysfs: Sysfs::new(root), is_auto, gpus: pci::gpus(root), ports, startup_end_ms }
    }

    pub(super) fn saved(&self) -> Vec<&Saved> {
        self.ports.iter().map(|port| &port.saved).collect()
    }

    /// Reads all monitored ports, in rail order. While ports are starting, the list is empty, so that the leader
    /// neither records a new fault nor clears an earlier fault.
    pub(super) fn poll(&mut self, now_ms: u64) -> Vec<PortStatus> {
        let roles = if self.is_auto {
            self.discover();
            let traits: Vec<_> = self.ports.iter().map(|port| port.saved.traits()).collect();
            compute_ports(&traits, &self.gpus)
        } else {
            vec![true; self.ports.len()]
        };
        let mut statuses = Vec::new();
        for (port, is_compute) in self.ports.iter_mut().zip(roles) {
            let is_forgotten = port.saved.is_unused && port.current.is_none();
            // A fabric can have leaf switches for InfiniBand storage ports, so the leader receives those too.
            if !is_forgotten && (is_compute || !port.saved.is_ethernet) {
                let status = port.status(&self.sysfs, now_ms);
                statuses.push(PortStatus { auxiliary: !is_compute, ..status });
            }
        }
        let is_down = |port: &PortStatus| !port.unused && port.left_milli == 0;
        if now_ms < self.startup_end_ms && statuses.iter().any(is_down) {
            return Vec::new();
        }
        self.startup_end_ms = 0;
        statuses
    }

    /// Matches the ports in sysfs to the tracked ports, and tracks the new ones.
    fn discover(&mut self) {
        self.ports.iter_mut().for_each(|port| port.current = None);
        let mut new = Vec::new();
        for port in self.sysfs.candidates() {
            let found = Saved {
                best_mbps: 0,
                is_unused: self.sysfs.outage(&port).is_some(),
                is_ethernet: self.sysfs.is_ethernet(&port),
                location: self.sysfs.location(&port),
                port,
            };
            match self.ports.iter_mut().find(|old| old.current.is_none() && old.saved.is(&found)) {
                Some(old) => {
                    old.saved.is_unused &= found.is_unused;
                    (old.current, old.saved.location) = (Some(found.port), found.location);
                }
                None => new.push(found),
            }
        }
        // A new port replaces a missing port, because an adapter can be moved and a firmware update can change addresses.
        for found in new {
            let missing = |condition: &dyn Fn(&Saved) -> bool| {
                self.ports.iter().position(|old| old.current.is_none() && condition(&old.saved))
            };
            let replaced = missing(&|old| old.port == found.port)
                .or_else(|| missing(&|old| old.is_ethernet == found.is_ethernet));
            match replaced {
                Some(index) => self.ports[index] = Tracked::new(found),
                None => self.ports.push(Tracked::new(found)),
            }
        }
        self.ports.sort_by_cached_key(|Tracked { saved, .. }| {
            (saved.port.rail_order(), saved.address().map(str::to_owned))
        });
        self.ports.truncate(PORTS_MAX);
    }
}

impl Saved {
    /// Prefers addresses to names. If an adapter is missing at boot, the driver gives its name to the next adapter.
    fn is(&self, found: &Saved) -> bool {
        let is_same_adapter = match self.address() {
            Some(address) => found.address() == Some(address),
            None => self.port.device == found.port.device,
        };
        is_same_adapter
            && self.port.number == found.port.number
            && self.is_ethernet == found.is_ethernet
    }

    fn address(&self) -> Option<&str> {
        self.location.as_ref().map(|location| location.address.as_str())
    }

    fn traits(&self) -> Traits<'_> {
        Traits {
            is_ethernet: self.is_ethernet,
            has_been_active: !self.is_unused,
            location: self.location.as_ref(),
        }
    }
}

impl Tracked {
    fn new(saved: Saved) -> Self {
        Tracked {
            current: Some(saved.port.clone()),
            saved,
            counters: Default::default(),
            pkeys: Default::default(),
        }
    }

    fn status(&mut self, sysfs: &Sysfs, now_ms: u64) -> PortStatus {
        let name = self.current.as_ref().unwrap_or(&self.saved.port).to_string();
        let unused = self.saved.is_unused;
        let Some(port) = &self.current else {
            let address =
                self.saved.address().map(|address| format!(" from PCI address {address}"));
            let fault = format!("is missing{}", address.unwrap_or_default());
            return PortStatus { name, fault, unused, ..PortStatus::default() };
        };
        let guid = sysfs.guid(port).unwrap_or(0);
        if let Some(fault) = sysfs.outage(port) {
            let is_cabled = sysfs.has_link(port);
            return PortStatus { name, fault, unused, guid, is_cabled, ..PortStatus::default() };
        }
        if guid != 0 && now_ms >= self.pkeys.1 {
            self.pkeys = (sysfs.pkeys(port), now_ms + TABLE_MS);
        }
        let rate_mbps = sysfs.rate_mbps(port).unwrap_or(0);
        let best_mbps = self.saved.best_mbps.max(rate_mbps);
        (self.saved.best_mbps, self.saved.is_unused) = (best_mbps, false);
        let mut faults = vec![(Health::Up.left_milli(), String::new())];
        if (1..best_mbps).contains(&rate_mbps) {
            let [now, best] = [rate_mbps, best_mbps].map(|mbps| f64::from(mbps) / 1000.0);
            faults.push(((1000.0 * now / best) as u16, format!("runs at {now} of {best} Gb/s")));
        }
        for (rule, counter) in RULES.iter().zip(&mut self.counters) {
            let value = sysfs.counter(port, rule.name);
            if value.is_some_and(|value| counter.observe(rule, value, now_ms)) {
                tracing::warn!(
                    port = name,
                    counter = rule.name,
                    "an error counter is saturated and hides new errors; reset it with `perfquery -R`"
                );
            }
            if counter.is_stuck(rule) {
                let fault = format!("saturated {}; reset it with `perfquery -R`", rule.name);
                faults.push((rule.health.left_milli(), fault));
            } else if counter.is_faulty(now_ms) {
                faults.push((rule.health.left_milli(), rule.fault()));
            }
        }
        let (left_milli, fault) = faults.into_iter().min().expect("the list starts with one entry");
        PortStatus {
            name,
            left_milli: left_milli.into(),
            fault,
            rate_mbps,
            guid,
            pkeys: self.pkeys.0.clone(),
            ..PortStatus::default()
        }
    }
}
