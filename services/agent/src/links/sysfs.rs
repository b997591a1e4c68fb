//! Reads InfiniBand and RoCE ports from sysfs, without judging their health.
//!
//! The kernel describes the files in `Documentation/ABI/stable/sysfs-class-infiniband`, and formats their values in
//! `drivers/infiniband/core/sysfs.c`.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Read,
    net::Ipv6Addr,
    path::{Path, PathBuf},
};

use super::{pci::Location, port::Port};

/// An attribute is at most one page long.
const FILE_BYTES: u64 = 4096;

/// The `infiniband` device class.
pub(super) struct Sysfs {
    class: PathBuf,
    /// Whether each adapter is excluded. This is cached because reading its product data is slow.
    excluded: BTreeMap<String, bool>,
}

impl Sysfs {
    pub(super) fn new(root: &Path) -> Self {
        Sysfs { class: root.join("class/infiniband"), excluded: BTreeMap::new() }
    }

    /// Lists the physical InfiniBand and RoCE ports, sorted by name.
    pub(super) fn candidates(&mut self) -> Vec<Port> {
        let devices = names(&self.class);
        self.excluded.retain(|device, _| devices.contains(device));
        let mut ports = Vec::new();
        for device in devices {
            let dir = self.class.join(&device);
            if !*self.excluded.entry(device.clone()).or_insert_with(|| is_excluded(&dir)) {
                let numbers = names(&dir.join("ports")).into_iter().flat_map(|name| name.parse());
                ports.extend(numbers.map(|number| Port { device: device.clone(), number }));
            }
        }
        ports.retain(|port| {
            matches!(self.read(port, "link_layer").as_deref(), Some("InfiniBand" | "Ethernet"))
        });
        ports.sort_by_cached_key(Port::rail_order);
        ports
    }

    pub(super) fn is_ethernet(&self, port: &Port) -> bool {
        self.read(port, "link_layer").as_deref() == Some("Ethernet")
    }

    pub(super) fn location(&self, port: &Port) -> Option<Location> {
        Location::of(&self.class.join(&port.device).join("device"))
    }

    /// Explains why the port carries no traffic, or returns `None` if it is active.
    pub(super) fn outage(&self, port: &Port) -> Option<String> {
        // Both files have the form `4: ACTIVE`.
        let name = |file| Some(self.read(port, file)?.split_once(": ")?.1.to_owned());
        match name("state").as_deref() {
            Some("ACTIVE" | "ACTIVE_DEFER") => None,
            Some(state) => {
                let physical = name("phys_state").map(|state| format!(" ({state})"));
                Some(format!("is {state}{}", physical.unwrap_or_default()))
            }
            None if self.dir(port).exists() => Some("does not report its state".to_owned()),
            None => Some("is missing".to_owned()),
        }
    }

    /// Whether a port's physical link is up.
    pub(super) fn has_link(&self, port: &Port) -> bool {
        self.read(port, "phys_state").is_some_and(|state| state.ends_with("LinkUp"))
    }

    pub(super) fn rate_mbps(&self, port: &Port) -> Option<u32> {
        rate_mbps(&self.read(port, "rate")?)
    }

    /// Returns `None` if the driver lacks the counter, in which case the file may contain `N/A (no PMA)`.
    pub(super) fn counter(&self, port: &Port, name: &str) -> Option<u64> {
        self.read(port, &format!("counters/{name}"))?.parse().ok()
    }

    /// The GUID of an InfiniBand port, which is the second half of its first GID.
    pub(super) fn guid(&self, port: &Port) -> Option<u64> {
        let gid: Ipv6Addr = self.read(port, "gids/0")?.parse().ok()?;
        (!self.is_ethernet(port)).then_some(gid.to_bits() as u64)
    }

    /// The entry at index 0 of the port's partition table, and then the other entries that are in use.
    pub(super) fn pkeys(&self, port: &Port) -> Vec<u32> {
        let entry = |index: u16| {
            let text = self.read(port, &format!("pkeys/{index}"))?;
            Some((index, u32::from_str_radix(text.strip_prefix("0x")?, 16).ok()?))
        };
        let entries = (0..=u16::MAX).map_while(entry);
        entries
            .filter(|(index, key)| *index == 0 || key & 0x7fff != 0)
            .map(|(_, key)| key)
            .collect()
    }

    fn read(&self, port: &Port, file: &str) -> Option<String> {
        read(&self.dir(port).join(file))
    }

    fn dir(&self, port: &Port) -> PathBuf {
        self.class.join(&port.device).join("ports").join(port.number.to_string())
    }
}

/// Parses a positive rate, such as `400 Gb/sec (4X NDR)` or `2.5 Gb/sec (1X SDR)`.
pub fn rate_mbps(text: &str) -> Option<u32> {
    let gbps: f64 = text.split_once(" Gb/sec")?.0.parse().ok()?;
    (0.1..1e6).contains(&gbps).then(|| (gbps * 1000.0).round() as u32)
}

/// Recognizes virtual functions, subfunctions, and the adapter that manages the NVLink switches of an HGX board. A
/// virtual function that is passed to a virtual machine has no `physfn` there, and is monitored.
fn is_excluded(adapter: &Path) -> bool {
    // A multi-plane adapter appears a second time, as a device for subnet management.
    adapter.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"smi"))
        || ["device/physfn", "device/sfnum"].iter().any(|file| adapter.join(file).exists())
        || read(&adapter.join("device/vpd")).is_some_and(|data| data.contains("SW_MNG"))
}

fn read(file: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    File::open(file).ok()?.take(FILE_BYTES).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).trim().to_owned())
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.flat_map(|entry| entry.file_name().into_string()).collect()
}
