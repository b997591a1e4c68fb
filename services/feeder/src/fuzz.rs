//! Runs the parsers and one round of decisions on arbitrary output of Slurm's commands.

use crate::{config::Config, jobs, partition::Partition, slurm, snapshot, waits};

/// The fuzz target for the output of Slurm's commands. Empty lines separate the outputs.
pub fn fuzz_guest(text: &str) {
    let args = Config {
        partition: "guest".into(),
        qos: Some("low".into()),
        time: std::time::Duration::MAX,
        max_jobs: 9,
        ..Config::default()
    };
    let (site, snapshot) = parse_text(text);
    if let Ok(partition) = Partition::check(&site, &args) {
        let mut way = waits::Waits::default().observe(&snapshot, &partition, 30);
        let demand =
            vec![rowen_api::v1::GuestDemand { workers: 3, gpu_milli: 1_000, ..Default::default() }];
        let guests = rowen_api::v1::Guests { demand, ..Default::default() };
        jobs::Jobs::default().plan((&snapshot, &mut way), &guests, (&partition, &args), 0);
    }
}

pub(crate) fn parse_text(text: &str) -> (slurm::Site, snapshot::Snapshot) {
    let mut parts = text.split("\n\n").map(str::to_owned);
    let [config, partitions, nodes, qos, associations, jobs, reservations] =
        std::array::from_fn(|_| parts.next().unwrap_or_default());
    let (own, others) = snapshot::parse_jobs(&jobs).into_iter().partition(|job| job.is_guest);
    let (parsed, reservations) =
        (snapshot::parse_nodes(&nodes), snapshot::parse_reservations(&reservations));
    let [user, group, default_account] = ["ops", "staff", "lab"].map(String::from);
    (
        slurm::Site {
            config,
            partitions,
            nodes,
            qos,
            associations,
            user,
            group,
            default_account,
            ..Default::default()
        },
        snapshot::Snapshot { now_s: 1_000, own, others, nodes: parsed, reservations },
    )
}
