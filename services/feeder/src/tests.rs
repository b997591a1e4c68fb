//! Tests of the check and of the feeder's decisions. `tests/slurm/guests.py` and `guest_twin.py` run both beside real Slurm.

mod check;
mod giving_way;
mod requests;

use std::time::Duration;

use proptest::{prelude::*, test_runner::RngSeed};

use crate::{
    config::Config,
    fuzz::parse_text,
    partition::Partition,
    snapshot::{Job, Size, Snapshot, parse_nodes, parse_tres},
};

const SITE: &str = include_str!("../fuzz/corpus/guest/site");
const NOW_S: u64 = 1_000;

fn args() -> Config {
    Config {
        partition: "guest".into(),
        time: Duration::from_secs(4 * 3_600),
        max_jobs: 100,
        ..Config::default()
    }
}

/// Checks [`SITE`] after replacing some of its text.
fn checked(edits: &[(&str, &str)], args: &Config) -> anyhow::Result<Partition> {
    let text = edits.iter().fold(SITE.to_owned(), |text, (old, new)| {
        assert!(text.contains(old), "{old}");
        text.replace(old, new)
    });
    Partition::check(&parse_text(&text).0, args)
}

/// Nodes such as `n1 h100:8 idle`, and their jobs. Each node has 64 cores, and is in both partitions.
fn site(nodes: &[&str], jobs: Vec<Job>) -> Snapshot {
    let rows = nodes.iter().flat_map(|node| {
        let [name, gres, state] = node.split(' ').collect::<Vec<_>>().try_into().unwrap();
        ["gpu", "guest"].map(|of| format!("{name}|{of}|{state}|gpu:{gres}||0/64/0/64|1000|0|ib\n"))
    });
    let mut nodes = parse_nodes(&rows.collect::<String>());
    for job in jobs.iter().filter(|job| job.is_running()) {
        let node = nodes.get_mut(job.node()).unwrap();
        node.free = node.free.minus(job.size);
    }
    let (own, others) = jobs.into_iter().partition(|job| job.is_guest);
    Snapshot { now_s: NOW_S, own, others, nodes, reservations: Vec::new() }
}

/// A job of another member of the guests' account, with these GPUs on one node.
fn waiting(id: u32, gpus: u64, reason: &str) -> Job {
    Job {
        id: id.to_string(),
        group: id.to_string(),
        copies: (1, u64::MAX),
        state: "PENDING".into(),
        reason: reason.into(),
        partitions: vec!["gpu".into()],
        user: "ann".into(),
        account: "lab".into(),
        qos: "normal".into(),
        node_count: 1,
        size: Size { gpus, cpus: 1, memory_mib: 0 },
        tres: parse_tres(&format!("jobs=1,gres/gpu={gpus}")),
        eligible_s: Some(NOW_S - 5),
        ..Job::default()
    }
}

fn running(id: u32, gpus: u64, node: &str) -> Job {
    Job {
        state: "RUNNING".into(),
        nodes: vec![node.into()],
        start_s: Some(1),
        ..waiting(id, gpus, "None")
    }
}

/// A guest on a whole node with eight GPUs.
fn guest(id: u32, node: &str) -> Job {
    let size = Size { gpus: 8, cpus: 64, memory_mib: 1_000 };
    Job {
        is_guest: true,
        user: "ops".into(),
        partitions: vec!["guest".into()],
        size,
        ..running(id, 8, node)
    }
}

#[test]
fn the_rows_of_squeue_and_sinfo_are_parsed() {
    let (_, site) = parse_text(SITE);
    let [het, array] = &site.others[..] else { panic!("{:?}", site.others) };
    assert_eq!(
        (&*site.own[0].gpu_type, site.own[0].node(), site.own[0].limit_s),
        ("h100", "n1", Some(7_200))
    );
    assert_eq!(
        (het.size, het.is_heterogeneous, &*het.last_field),
        (Size { gpus: 8, cpus: 1, memory_mib: 1_536 }, true, "ib|x")
    );
    assert_eq!(
        (array.copies, array.size.gpus, array.is_exclusive, array.start_s),
        ((5, 3), 2, true, None)
    );
    assert_eq!(site.nodes["n1"].free, Size { gpus: 4, cpus: 56, memory_mib: 255_992 });
    assert_eq!(
        (site.reserved_from_s("n2", ""), site.reserved_from_s("n2", "m")),
        (Some(4_600), None)
    );
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
    #[test]
    fn an_accepted_partition_has_usable_limits(at in 0..SITE.len(), noise in "[0-9:|=,(% \né-]{0,24}") {
        let text = format!("{}{noise}{}", &SITE[..at], &SITE[at..]);
        super::fuzz_guest(&text);
        if let Ok(partition) = Partition::check(&parse_text(&text).0, &args()) {
            prop_assert!(partition.grace_ms > 0 && partition.time_limit_ms > 0);
        }
    }
}
