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
        let monitor = Monitor::new(root.path(), ports.parse().unwrap(), Rates::new());
        let node = Node { root, monitor, now_ms: 0 };
        for device in devices {
            let pci = node.root.path().join("devices").join(device);
            let adapter = pci.join("infiniband").join(device);
            fs::create_dir_all(adapter.join("ports/1/counters")).unwrap();
            fs::create_dir_all(node.path("")).unwrap();
            symlink(&pci, adapter.join("device")).unwrap();
            symlink(&adapter, node.path(device)).unwrap();
            node.set(device, "link_layer", "InfiniBand");
            node.set(device, "state", "4: ACTIVE");
            node.set(device, "phys_state", "5: LinkUp");
            node.set(device, "rate", "400 Gb/sec (4X NDR)");
            RULES.iter().for_each(|rule| node.set(device, &format!("counters/{}", rule.name), "0"));
        }
        node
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
            format!("{} {left} {}", port.name, port.fault).trim().to_owned()
        });
        assert_eq!(lines.collect::<Vec<_>>(), expect);
    }
}

#[test]
fn only_physical_infiniband_ports_are_selected() {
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

    node.monitor =
        Monitor::new(node.root.path(), "mlx5_3,eth,eth:2".parse().unwrap(), Rates::new());
    node.check(&["mlx5_3:1 0 is DOWN (Polling)", "eth:1 1000", "eth:2 0 is missing"]);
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
fn ports_are_remembered_until_the_next_boot() {
    let node = Node::new("auto", &["a", "b"]);
    let start = |boot: &str| {
        let (events, mut queue) = crate::events::queue();
        let links = Links { sysfs: node.root.path().into(), ports: Ports::Auto };
        links.watch(node.root.path(), boot.to_owned(), events).unwrap();
        let Some(Event::PortHealth(ports)) = queue.blocking_recv() else { panic!("no report") };
        ports.into_iter().map(|port| port.fault).collect::<Vec<_>>()
    };
    assert_eq!(start("first"), ["", ""]);
    fs::remove_file(node.path("a")).unwrap();
    node.set("b", "rate", "100 Gb/sec (1X NDR)");
    assert_eq!(start("first"), ["is missing", "runs at 100 of 400 Gb/s"]);
    assert_eq!(start("second"), [""]);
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
