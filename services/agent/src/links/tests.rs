//! Tests link monitoring on a directory tree with the layout and the formats of the kernel's sysfs.

use std::{fs, os::unix::fs::symlink};

use proptest::{prelude::*, test_runner::RngSeed};
use tempfile::TempDir;

use super::{
    counters::{HOLD_MS, RULES},
    *,
};

struct Node {
    root: TempDir,
    monitor: Monitor,
    now_ms: u64,
}

impl Node {
    fn new(ports: &str, devices: &[&str]) -> Node {
        let root = TempDir::new().unwrap();
        let monitor = Monitor::new(root.path(), ports.parse().unwrap(), Vec::new(), 0);
        let node = Node { root, monitor, now_ms: 0 };
        for device in devices {
            node.add_adapter(device, &node.root.path().join("devices").join(device));
        }
        node
    }

    /// Half of a DGX H100: each GPU shares a switch with one adapter, and `mlx5_1` and `mlx5_2` are a storage card.
    fn dgx(compute_layer: &str) -> Node {
        let mut node = Node::new("auto", &[]);
        for (bus, device) in [(1, "mlx5_0"), (4, "mlx5_3"), (5, "mlx5_4"), (6, "mlx5_5")] {
            let switch = format!("pci0000:{bus}5/0000:{bus}5:01.0/0000:{bus}6:00.0");
            node.add_pci(&format!("{switch}/0000:{bus}7:02.0/0000:{bus}b:00.0"), "0x030200");
            let pci =
                node.add_pci(&format!("{switch}/0000:{bus}7:00.0/0000:{bus}8:00.0"), "0x020700");
            node.add_adapter(device, &pci);
            node.set(device, "link_layer", compute_layer);
        }
        for (function, device) in ["mlx5_1", "mlx5_2"].into_iter().enumerate() {
            let path = format!("pci0000:26/0000:26:01.0/0000:29:00.{function}");
            node.add_adapter(device, &node.add_pci(&path, "0x020700"));
        }
        node.set("mlx5_2", "link_layer", "Ethernet");
        node.restart("auto", 0);
        node
    }

    fn add_pci(&self, path: &str, class: &str) -> PathBuf {
        let dir = self.root.path().join("devices").join(path);
        let bus = self.root.path().join("bus/pci/devices");
        fs::create_dir_all(&dir).unwrap();
        fs::create_dir_all(&bus).unwrap();
        symlink(&dir, bus.join(dir.file_name().unwrap())).unwrap();
        let vendor = if class.starts_with("0x03") { "0x10de" } else { "0x15b3" };
        let numa_node = if path < "pci0000:50" { "0" } else { "1" };
        for (file, value) in [("vendor", vendor), ("class", class), ("numa_node", numa_node)] {
            fs::write(dir.join(file), format!("{value}\n")).unwrap();
        }
        dir
    }

    fn add_adapter(&self, device: &str, pci: &Path) {
        let adapter = pci.join("infiniband").join(device);
        fs::create_dir_all(adapter.join("ports/1/counters")).unwrap();
        fs::create_dir_all(self.path("")).unwrap();
        symlink(pci, adapter.join("device")).unwrap();
        symlink(&adapter, self.path(device)).unwrap();
        self.set(device, "link_layer", "InfiniBand");
        self.set(device, "state", "4: ACTIVE");
        self.set(device, "phys_state", "5: LinkUp");
        self.set(device, "rate", "400 Gb/sec (4X NDR)");
        RULES.iter().for_each(|rule| self.set(device, &format!("counters/{}", rule.name), "0"));
    }

    fn restart(&mut self, ports: &str, startup_ms: u64) {
        let saved = serde_json::to_string(&self.monitor.saved()).unwrap();
        let (ports, saved) = (ports.parse().unwrap(), serde_json::from_str(&saved).unwrap());
        self.monitor = Monitor::new(self.root.path(), ports, saved, self.now_ms + startup_ms);
    }

    fn path(&self, file: &str) -> PathBuf {
        self.root.path().join("class/infiniband").join(file)
    }

    fn set(&self, device: &str, file: &str, value: &str) {
        fs::write(self.path(&format!("{device}/ports/1/{file}")), format!("{value}\n")).unwrap();
    }

    #[track_caller]
    fn check(&mut self, expect: &[&str]) {
        let lines = self.monitor.poll(self.now_ms).into_iter().map(|port| {
            let left = if port.unused { "unused".to_owned() } else { port.left_milli.to_string() };
            let role = if port.auxiliary { " auxiliary" } else { "" };
            format!("{}{role} {left} {}", port.name, port.fault).trim().to_owned()
        });
        assert_eq!(lines.collect::<Vec<_>>(), expect);
    }
}

#[test]
fn only_physical_ports_are_selected() {
    Node::new("auto", &[]).check(&[]);
    Node::new("none", &["mlx5_0"]).check(&[]);
    let mut node =
        Node::new("auto", &["mlx5_10", "mlx5_2", "mlx5_3", "eth", "vf", "bridge", "smi0"]);
    node.set("eth", "link_layer", "Ethernet");
    symlink("../mlx5_2", node.path("vf/device/physfn")).unwrap();
    fs::write(node.path("bridge/device/vpd"), b"\x82\x00MLX:SMDL=SW_MNG:MODL=C7010Z").unwrap();
    node.set("mlx5_3", "state", "1: DOWN");
    node.set("mlx5_3", "phys_state", "2: Polling");
    node.check(&["mlx5_2:1 1000", "mlx5_3:1 unused is DOWN (Polling)", "mlx5_10:1 1000"]);

    node.restart("mlx5_3,eth,eth:2", 0);
    node.check(&["mlx5_3:1 0 is DOWN (Polling)", "eth:1 1000", "eth:2 0 is missing"]);
}

#[test]
fn infiniband_ports_have_a_guid_and_active_ones_a_partition_table() {
    let mut node = Node::new("a,down,eth", &["a", "down", "eth"]);
    for device in ["a", "down", "eth"] {
        for dir in ["gids", "pkeys"] {
            fs::create_dir(node.path(&format!("{device}/ports/1/{dir}"))).unwrap();
        }
        node.set(device, "gids/0", "fe80:0000:0000:0000:b83f:d203:00a1:0b2c");
        for (index, key) in ["0x0000", "0x8000", "0x9000", "0x0000", "0x7fff"].iter().enumerate() {
            node.set(device, &format!("pkeys/{index}"), key);
        }
    }
    node.set("down", "state", "1: DOWN");
    node.set("eth", "link_layer", "Ethernet");
    let ports: Vec<_> =
        node.monitor.poll(0).into_iter().map(|port| (port.guid, port.pkeys)).collect();
    let guid = 0xb83f_d203_00a1_0b2c;
    assert_eq!(ports, [(guid, vec![0, 0x9000, 0x7fff]), (guid, vec![]), (0, vec![])]);

    node.set("a", "pkeys/0", "0x8001");
    assert_eq!([9_999, 10_000].map(|ms| node.monitor.poll(ms)[0].pkeys[0]), [0, 0x8001]);
}

#[test]
fn state_and_rate_fail_and_recover() {
    let mut node = Node::new("auto", &["a"]);
    node.check(&["a:1 1000"]);
    for (file, value, expect) in [
        ("state", "2: INIT", "a:1 0 is INIT (LinkUp)"),
        ("state", "", "a:1 0 does not report its state"),
        ("state", "5: ACTIVE_DEFER", "a:1 1000"),
        ("rate", "200 Gb/sec (2X NDR)", "a:1 500 runs at 200 of 400 Gb/s"),
        ("rate", "2.5 Gb/sec (1X SDR)", "a:1 6 runs at 2.5 of 400 Gb/s"),
        ("rate", "400 Gb/sec (4X NDR)", "a:1 1000"),
    ] {
        node.set("a", file, value);
        node.check(&[expect]);
    }
    fs::remove_file(node.path("a/ports/1/rate")).unwrap();
    fs::remove_dir_all(node.path("a/ports/1/counters")).unwrap();
    node.check(&["a:1 1000"]);
}

#[test]
fn compute_ports_share_a_switch_with_the_gpus() {
    for layer in ["InfiniBand", "Ethernet"] {
        let mut node = Node::dgx(layer);
        node.set("mlx5_4", "state", "2: INIT");
        node.check(&[
            "mlx5_0:1 1000",
            "mlx5_1:1 auxiliary 1000",
            "mlx5_3:1 1000",
            "mlx5_4:1 unused is INIT (LinkUp)",
            "mlx5_5:1 1000",
        ]);
        let ports = survey(node.root.path(), &Ports::Auto);
        let roles: Vec<_> = ports.iter().map(|port| port.is_compute).collect();
        assert_eq!(roles, [true, false, false, true, true, true]);
        assert_eq!((ports[3].rate_mbps, ports[4].rate_mbps), (Some(400_000), None));
    }
}

#[test]
fn roce_is_selected_only_if_infiniband_is_not_in_use() {
    let check = |ports: [(&str, &str); 3], expect: [bool; 3]| {
        let node = Node::new("auto", &["a", "b", "c"]);
        for (device, (layer, state)) in ["a", "b", "c"].into_iter().zip(ports) {
            node.set(device, "link_layer", layer);
            node.set(device, "state", state);
        }
        let found = survey(node.root.path(), &Ports::Auto);
        assert_eq!(found.iter().map(|port| port.is_compute).collect::<Vec<_>>(), expect);
    };
    let (roce, up, down) =
        (("Ethernet", "4: ACTIVE"), ("InfiniBand", "4: ACTIVE"), ("InfiniBand", "1: DOWN"));
    check([roce, roce, roce], [true, true, true]);
    check([roce, roce, down], [true, true, false]);
    check([roce, roce, up], [false, false, true]);
    check([roce, down, down], [false, true, true]);
}

#[test]
fn each_gpu_gets_the_nearest_active_compute_ports() {
    let node = Node::dgx("InfiniBand");
    let nearest = |gpu| {
        nearest_ports(node.root.path(), &survey(node.root.path(), &Ports::Auto), gpu).join(",")
    };
    assert_eq!(nearest("00000000:4B:00.0"), "mlx5_3:1");
    assert_eq!(nearest("0000:ff:00.0"), "");
    node.set("mlx5_3", "state", "1: DOWN");
    assert_eq!(nearest("0000:4b:00.0"), "mlx5_0:1");
    node.set("mlx5_0", "state", "1: DOWN");
    assert_eq!(nearest("0000:4b:00.0"), "mlx5_4:1,mlx5_5:1");
}

#[test]
fn a_port_that_is_dead_after_a_reboot_is_reported_after_the_startup_time() {
    let mut node = Node::new("auto", &["a", "b"]);
    node.check(&["a:1 1000", "b:1 1000"]);
    node.set("a", "state", "2: INIT");
    node.restart("auto", STARTUP_MS);
    node.check(&[]);
    node.now_ms += STARTUP_MS;
    node.check(&["a:1 0 is INIT (LinkUp)", "b:1 1000"]);

    // The startup time ends as soon as all ports are active.
    node.restart("auto", STARTUP_MS);
    node.set("a", "state", "4: ACTIVE");
    node.check(&["a:1 1000", "b:1 1000"]);
    node.set("b", "state", "2: INIT");
    node.check(&["a:1 1000", "b:1 0 is INIT (LinkUp)"]);
}

#[test]
fn renamed_adapters_stay_on_their_rails() {
    let mut node = Node::dgx("InfiniBand");
    node.monitor.poll(0);
    fs::remove_file(node.path("mlx5_3")).unwrap();
    fs::rename(node.path("mlx5_4"), node.path("mlx5_3")).unwrap();
    fs::rename(node.path("mlx5_5"), node.path("mlx5_4")).unwrap();
    node.restart("auto", 0);
    let mut expect = [
        "mlx5_0:1 1000",
        "mlx5_1:1 auxiliary 1000",
        "mlx5_3:1 0 is missing from PCI address 0000:48:00.0",
        "mlx5_3:1 1000",
        "mlx5_4:1 1000",
    ];
    node.check(&expect);

    // The replacement has another address.
    let pci =
        node.add_pci("pci0000:45/0000:45:01.0/0000:46:00.0/0000:47:01.0/0000:49:00.0", "0x020700");
    fs::rename(node.path("mlx5_4"), node.path("mlx5_5")).unwrap();
    fs::rename(node.path("mlx5_3"), node.path("mlx5_4")).unwrap();
    node.add_adapter("mlx5_3", &pci);
    expect[2..].copy_from_slice(&["mlx5_3:1 1000", "mlx5_4:1 1000", "mlx5_5:1 1000"]);
    node.check(&expect);
}

#[test]
fn rates_are_saved_across_upgrades_and_reboots() {
    let node = Node::new("auto", &["a", "b"]);
    let start = |boot: &str| {
        let (events, mut queue) = crate::events::queue();
        let links = Links { sysfs: node.root.path().into(), ports: Ports::Auto };
        links.watch(node.root.path(), boot.to_owned(), events).unwrap();
        let Some(Event::PortHealth(ports)) = queue.blocking_recv() else { panic!("no report") };
        ports.into_iter().map(|port| port.fault).collect::<Vec<_>>()
    };
    let old_format = r#"["first",[[{"device":"a","number":1},800000]]]"#;
    fs::write(node.root.path().join(FILE), old_format).unwrap();
    assert_eq!(start("first"), ["runs at 400 of 800 Gb/s", ""]);
    node.set("b", "rate", "100 Gb/sec (1X NDR)");
    assert_eq!(start("second"), ["runs at 400 of 800 Gb/s", "runs at 100 of 400 Gb/s"]);
}

#[test]
fn only_recent_errors_count() {
    // Each reading has the time since the previous one, the file's content, and the expected health.
    let check = |counter: &str, readings: &[(u64, &str, u32)]| {
        let mut node = Node::new("auto", &["a"]);
        for (after_ms, value, expect) in readings {
            node.now_ms += after_ms;
            node.set("a", &format!("counters/{counter}"), value);
            assert_eq!(
                node.monitor.poll(node.now_ms)[0].left_milli,
                *expect,
                "{value} in {readings:?}"
            );
        }
    };
    check("link_downed", &[(0, "7", 1000), (1, "8", 0), (HOLD_MS - 1, "8", 0), (1, "8", 1000)]);
    check("link_downed", &[(0, "7", 1000), (1, "N/A (no PMA)", 1000), (1, "7", 1000)]);
    check(
        "link_error_recovery",
        &[(0, "0", 1000), (1, "5", 1000), (60_000, "10", 1000), (1, "11", 500)],
    );
    // A reset is not an error, and does not hide errors.
    check("link_downed", &[(0, "7", 1000), (1, "0", 1000)]);
    check("symbol_error", &[(0, "0", 1000), (1, "100", 1000), (1, "20", 1000), (1, "21", 0)]);
    // Saturation is a fault only if the counter was rising too quickly.
    check("symbol_error", &[(0, "65535", 1000), (1, "65535", 1000)]);
    check("symbol_error", &[(0, "65534", 1000), (1, "65535", 1000)]);
    check(
        "symbol_error",
        &[(0, "0", 1000), (1, "65535", 0), (9 * HOLD_MS, "65535", 0), (1, "0", 1000)],
    );
}

#[test]
fn lists_of_ports_are_validated() {
    assert_eq!("=a:1, b,".parse::<Ports>().unwrap(), "a,b:1".parse().unwrap());
    for text in ["", "^a", "a b", "../a", "a:0", "a:x", "a,,b", "mlx5_[0-3]"] {
        assert!(text.parse::<Ports>().unwrap_err().contains("is not a port"), "{text}");
    }
    assert_eq!("a,a:1".parse::<Ports>().unwrap_err(), "a:1 is listed twice");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn rates_and_ports_round_trip(halves in 1..10_000_u32, port in "[a-z][a-z0-9_]{0,9}:[1-9]") {
        let text = format!("{}{} Gb/sec (4X)", halves / 2, if halves % 2 == 1 { ".5" } else { "" });
        prop_assert_eq!(rate_mbps(&text), Some(halves * 500));
        prop_assert!(matches!(port.parse(), Ok(Ports::Listed(list)) if list[0].to_string() == port));
    }
}

#[test]
fn a_port_that_waits_for_its_subnet_manager_is_cabled() {
    let mut node = Node::new("auto", &["a", "b", "c"]);
    node.set("b", "state", "2: INIT");
    node.set("c", "state", "1: DOWN");
    node.set("c", "phys_state", "2: Polling");
    let ports = node.monitor.poll(node.now_ms);
    let found: Vec<_> = ports.iter().map(|port| (port.unused, port.is_cabled)).collect();
    assert_eq!(found, [(false, false), (true, true), (true, false)]);
}
