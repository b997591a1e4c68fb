//! Formats the status of the control plane replicas.

use rowen_state::model::SERVED_VERSION;
use rowen_terminal::Printable;
use rowen_views::{ClusterView, ReplicaView};

use super::table::{columns, number, page, paragraphs, word};

/// `cluster status`.
pub(crate) fn show(view: &ClusterView, colour: bool) -> Printable {
    let none = || "-".to_owned();
    let row = |replica: &ReplicaView| {
        let if_up = |value: Option<u64>| {
            number(value.filter(|_| !replica.down).map_or_else(none, |value| value.to_string()))
        };
        vec![
            number(replica.id),
            word(&replica.addr),
            word(if replica.down { "down" } else { replica.role }),
            if_up(replica.matched_index),
            if_up(replica.lag),
            number(replica.reads_version.map_or_else(none, |version| version.to_string())),
            number(replica.round_trip_us.map_or_else(none, milliseconds)),
            number(replica.sync_us.map_or_else(none, milliseconds)),
            number(
                replica.clock_offset_ms.map_or_else(none, |ms| format!("{:+.3}s", ms as f64 / 1e3)),
            ),
            word(replica.pending.clone().unwrap_or_else(none)),
        ]
    };
    let head =
        ["ID", "ADDRESS", "ROLE", "MATCHED", "LAG", "READS", "RTT", "SYNC", "CLOCK", "PENDING"];
    let agreed = match view.checkpoint_index {
        Some(index) => format!("a majority agreed at {index}"),
        None => "not compared yet".to_owned(),
    };
    let pairs = [
        ("Term", view.term.to_string()),
        ("Applied", view.applied_index.to_string()),
        ("State hash", view.state_hash.clone()),
        ("Checkpoint", agreed),
        ("Incarnation", view.incarnation.to_string()),
        (
            "Timing",
            format!(
                "node lease {} ms, heartbeat {} ms, kill {} ms, drift {} ppm; {}{}",
                view.timing.node_lease_ms,
                view.timing.heartbeat_ms,
                view.timing.kill_ms,
                view.timing.drift_ppm,
                match view.timing.since_index {
                    0 => "from the leader's configuration".to_owned(),
                    index => format!("since index {index}"),
                },
                if view.timing.settling {
                    ", some nodes may still use the previous settings"
                } else {
                    ""
                },
            ),
        ),
        ("Witnesses", witnesses(view.timing.witnesses, view.timing.sites)),
        ("Defaults", defaults(view.timing.defaults).unwrap_or_default()),
        ("Version", format!("{}, cluster version {}", view.version, view.cluster_version)),
    ];
    let replicas = columns(&head, view.replicas.iter().map(row).collect(), colour);
    let remarks = [pending_upgrade(view), redundancy(view)].into_iter().flatten();
    let log = page("Log", &pairs, colour);
    paragraphs([replicas].into_iter().chain(remarks.map(Printable::from)).chain([log]))
}

fn milliseconds(us: u64) -> String {
    format!("{:.1}ms", us as f64 / 1e3)
}

/// A remark if replicas keep the cluster at a version at which it serves no requests.
fn pending_upgrade(view: &ClusterView) -> Option<String> {
    let is_awaited = |replica: &&ReplicaView| replica.reads_version < Some(SERVED_VERSION);
    let awaited = view.replicas.iter().filter(is_awaited);
    let awaited: Vec<String> = awaited.map(|replica| format!("replica {}", replica.id)).collect();
    (view.cluster_version < SERVED_VERSION && !awaited.is_empty()).then(|| {
        format!(
            "The cluster serves no requests until it reaches cluster version {SERVED_VERSION}. It is waiting for {}. \
             Start each with this release, or remove it with `rowen cluster remove ID`.",
            awaited.join(" and ")
        )
    })
}

/// A remark if there is only one voter, or an even number of them.
fn redundancy(view: &ClusterView) -> Option<String> {
    let voters = view.replicas.iter().filter(|replica| replica.role != "learner").count();
    if voters == 1 {
        return Some(
            "The cluster has only one replica that votes, so it tolerates no failure.".into(),
        );
    }
    let survives = voters.checked_sub(1)? / 2;
    voters.is_multiple_of(2).then(|| {
        format!(
            "{voters} voters tolerate {}, the same as {}. Add or remove a voter.",
            super::words::count(survives as u64, "failure"),
            voters - 1
        )
    })
}

/// The defaults that the cluster has, if any.
pub(crate) fn defaults(defaults: Option<rowen_api::v1::ClusterDefaults>) -> Option<String> {
    let rowen_api::v1::ClusterDefaults { tolerance_ms, failure_notice_ms, keep_warm } = defaults?;
    let parts: Vec<String> = [("tolerance", tolerance_ms), ("failure notice", failure_notice_ms)]
        .into_iter()
        .filter_map(|(name, ms)| Some(format!("{name} {}", rowen_spec::duration_text(ms?))))
        .chain(keep_warm.map(|is_on| format!("keep warm {}", if is_on { "on" } else { "off" })))
        .collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}

/// Whether witnesses are on, with the settings for sites if there are several.
pub(crate) fn witnesses(is_on: bool, sites: Option<rowen_api::v1::SiteSettings>) -> String {
    let word = |value| if value == Some(true) { "on" } else { "off" };
    let sites = sites.filter(|sites| sites.count > 1).map(|sites| {
        format!(
            " (local witnesses {}, local restarts {})",
            word(sites.local_witnesses),
            word(sites.local_restarts)
        )
    });
    format!("{}{}", word(Some(is_on)), sites.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use rowen_api::v1::{ClusterStatus, ReplicaHealth, ReplicaStatus};

    use super::*;

    #[test]
    fn a_learner_that_lags() {
        let replica = |id: u64, leader, voter, matched, reads_version: Option<u32>| ReplicaStatus {
            reads_version,
            id,
            addr: format!("10.0.0.{id}:7077"),
            leader,
            voter,
            matched,
            pending: if voter { "" } else { "joining" }.into(),
            health: reads_version.map(|_| ReplicaHealth {
                round_trip_us: id * 450,
                clock_offset_ms: Some(id as i64 - 2),
                sync_us: Some(1_200),
            }),
        };
        let status = ClusterStatus {
            version: "0.7.0".into(),
            cluster_version: 6,
            incarnation: 1,
            term: 7,
            applied: 5000,
            state_hash: "0123456789abcdef0123456789abcdef".into(),
            checkpoint: Some(4096),
            timing: Some(rowen_api::v1::Timing {
                node_lease_ms: 10_000,
                heartbeat_ms: 1_000,
                kill_ms: 2_000,
                drift_ppm: 1_000,
            }),
            timing_since: 3,
            replicas: vec![
                replica(1, false, true, Some(4998), Some(8)),
                replica(2, true, true, Some(5000), Some(8)),
                replica(4, false, false, Some(17), Some(6)),
                replica(5, false, false, Some(4990), None),
            ],
            ..Default::default()
        };
        expect![[r#"
            ID  ADDRESS        ROLE     MATCHED   LAG  READS    RTT   SYNC    CLOCK  PENDING
             1  10.0.0.1:7077  voter       4998     2      8  0.5ms  1.2ms  -0.001s  -
             2  10.0.0.2:7077  leader      5000     0      8  0.9ms  1.2ms  +0.000s  -
             4  10.0.0.4:7077  learner       17  4983      6  1.8ms  1.2ms  +0.002s  joining
             5  10.0.0.5:7077  down           -     -      -      -      -        -  joining

            The cluster serves no requests until it reaches cluster version 7. It is waiting for replica 4 and replica 5. Start each with this release, or remove it with `rowen cluster remove ID`.

            2 voters tolerate 0 failures, the same as 1. Add or remove a voter.

            Log
              Term         7
              Applied      5000
              State hash   0123456789abcdef0123456789abcdef
              Checkpoint   a majority agreed at 4096
              Incarnation  1
              Timing       node lease 10000 ms, heartbeat 1000 ms, kill 2000 ms, drift 1000 ppm; since index 3
              Witnesses    off
              Version      0.7.0, cluster version 6"#]]
        .assert_eq(&show(&ClusterView::new(&status), false));
    }
}
