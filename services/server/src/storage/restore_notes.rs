//! The warnings that precede a restore, and the steps that it leaves to the operator.

use rowen_state::{Cluster, scheduler::care::NodeCare};
use rowen_topology::hostlist;

use super::backup::Backup;
use crate::config::Config;

/// The age at which the skipped job IDs approach 2^31.
const LARGE_IDS_S: u64 = 21 * 86_400;

/// Warnings about keys. `missing` lists the key files that will not exist after the restore.
pub(super) fn keys(
    backup: &Backup,
    config: &Config,
    missing: &[String],
    has_passphrase: bool,
) -> Vec<String> {
    let mut notes = Vec::new();
    if has_passphrase && backup.keys.is_none() {
        notes.push("The backup contains no keys, so the passphrase is not used.".to_owned());
    }
    if !missing.is_empty() {
        let fix = match backup.keys.is_some() && !has_passphrase {
            true => {
                "The backup contains keys: restore it with --passphrase-file, into an empty data directory."
            }
            false => {
                "The backup does not contain them: copy them from an old replica before you start this one."
            }
        };
        notes.push(format!("These keys are missing: {}. {fix}", missing.join(", ")));
    }
    if config.secret_key.is_none() && backup.cluster.has_secrets() {
        notes.push(
            "The backup contains users' secrets, but `secret_key` is not set; set it to the old cluster's key file.".into(),
        );
    }
    notes
}

/// Warnings about the records that a partial backup lacks.
pub(super) fn records(backup: &Backup) -> Vec<String> {
    let history = backup.has_gap.then(|| {
        "The backup lacks part of the job history and the audit log, which its replica was still fetching. Its state is \
         complete. To keep those records, restore a backup of another replica."
            .to_owned()
    });
    let missing = backup.missing_segments();
    let billing = missing.first().zip(missing.last()).map(|(first, last)| {
        format!(
            "The backup lacks {} file(s) of billing records between {} and {}. Invoices and exports that need them fail \
             until you copy the files from `blobs` in an old replica's data directory.",
            missing.len(),
            first.first,
            last.last
        )
    });
    history.into_iter().chain(billing).collect()
}

/// Warnings about the restored replica's address `addr`, and about the time `now_s` of its machine.
pub(super) fn machine(backup: &Cluster, addr: &str, now_s: u64) -> Vec<String> {
    let mut notes = Vec::new();
    let written_s = backup.now_ms() / 1_000;
    if now_s + 60 < written_s {
        notes.push(format!(
            "This machine's clock is {} s behind the backup, so IDs may be used again. Correct the clock, and then \
             restore into an empty data directory.",
            written_s - now_s
        ));
    }
    if now_s > written_s + LARGE_IDS_S {
        notes.push(
            "The backup is more than three weeks old, so new job IDs may not fit in a signed 32-bit integer.".into(),
        );
    }
    if backup.replicas().values().all(|replica| replica.addr != addr) {
        notes.push(format!(
            "No old replica had the address {addr}. Unless a DNS name that they use now points here, restart the agents \
             with `--server {addr}` and the gateways with `--addr {addr}`."
        ));
    }
    notes
}

/// The steps that follow a successful restore.
pub(super) fn next_steps(backup: &Cluster) -> Vec<String> {
    let mut notes = vec![
        "Keep all old replicas stopped. All tokens and join tokens are revoked. If you revoked certificates after the \
         backup, revoke them again."
            .to_owned(),
    ];
    let nodes = |wanted: fn(&NodeCare) -> bool| {
        let ids = backup.node_care().iter().filter(|(_, row)| wanted(row));
        let names: Vec<String> =
            ids.filter_map(|(id, _)| Some(backup.nodes().get(id)?.name.clone())).collect();
        (!names.is_empty()).then(|| hostlist::compress(&names))
    };
    notes.extend(nodes(|row| row.repair.is_some()).map(|nodes| {
        format!(
            "The repairs of {nodes} may have finished since the backup, and will not continue. Run `rowen node test` or \
             `rowen node repair` on those nodes."
        )
    }));
    notes.extend(nodes(|row| row.planned.is_some()).map(|nodes| {
        format!(
            "The planned repairs of {nodes} are canceled. Request again those that have not run."
        )
    }));
    let mut market = "The market is closed until you run `rowen market open`.".to_owned();
    if !backup.commerce().market().prices.is_empty() {
        market += " That command also lets `hand_back` wipe the nodes that may have been leased since the backup.";
    }
    notes.push(market);
    notes
}
