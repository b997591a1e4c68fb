//! Compares the settings in `serve.toml` that must be equal on all replicas.
//!
//! The leader records a digest of each replica's settings in the state. A new leader can therefore detect that it lacks
//! a setting even if the replica that has the setting is down.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{Cluster, scheduler::replicas::Replica};
use sha2::{Digest, Sha256};

use crate::{config::Config, consensus::log::Log};

/// Recorded for a replica that has no shared setting, to distinguish it from one that has not reported yet.
pub(crate) const ALL_DEFAULTS: &str = "";

/// A digest of each shared setting that differs from its default.
pub(crate) fn digests(config: &Config) -> BTreeMap<String, u64> {
    let text = |value: &Option<String>| value.clone().map(String::into_bytes);
    let key = config.secret_key.as_ref().and_then(|file| std::fs::read(file).ok());
    let is_default = config.archive_retain == rowen_raft::ARCHIVE_RETAIN;
    let values = [
        ("archive_retain", (!is_default).then(|| config.archive_retain.to_le_bytes().to_vec())),
        ("hand_back", text(&config.hand_back)),
        ("hand_over", text(&config.hand_over)),
        ("join_tokens", config.join_tokens.then(Vec::new)),
        ("login", text(&config.login.as_ref().map(|login| format!("{login:?}")))),
        (Cluster::MAIL_SETTING, text(&config.mail_program)),
        ("on_job_end", text(&config.on_job_end)),
        ("on_lease_event", text(&config.on_lease_event)),
        ("partitions", text(&config.partitions)),
        ("repair", text(&config.repair)),
        ("secret_key", key.map(|bytes| bytes.trim_ascii().to_vec())),
    ];
    let digest = |(name, value): (&str, Option<Vec<u8>>)| {
        // The name goes first, because the plain hash of the key file is the encryption key.
        let hash = Sha256::new().chain_update(name).chain_update(value?).finalize();
        Some((name.to_owned(), u64::from_le_bytes(*hash.first_chunk()?)))
    };
    values.into_iter().filter_map(digest).collect()
}

/// Whether the replicas disagree about a setting.
pub(crate) fn differs(view: &Cluster, name: &str) -> bool {
    reported(view).map(|replica| replica.settings.get(name)).collect::<BTreeSet<_>>().len() > 1
}

/// The replicas whose settings are known.
fn reported(view: &Cluster) -> impl Iterator<Item = &Replica> {
    view.replicas().values().filter(|replica| !replica.settings.is_empty())
}

/// Whether a replica other than this one has a setting.
pub(crate) fn is_set_elsewhere(log: &Log, view: &Cluster, name: &str) -> bool {
    let is_other = |replica: &&Replica| replica.id.0 != log.replica.id().0;
    view.replicas().values().filter(is_other).any(|replica| replica.settings.contains_key(name))
}

/// A warning for each setting about which the replicas disagree.
pub(crate) fn warnings(view: &Cluster) -> Vec<String> {
    let names: BTreeSet<&String> = reported(view)
        .flat_map(|one| one.settings.keys())
        .filter(|name| *name != ALL_DEFAULTS)
        .collect();
    let warning = |name: &String| {
        let mut groups: BTreeMap<Option<&u64>, Vec<String>> = BTreeMap::new();
        for replica in reported(view) {
            groups.entry(replica.settings.get(name)).or_default().push(replica.id.to_string());
        }
        let mut values = ["one value"].into_iter().chain(std::iter::repeat("another"));
        let groups = groups.into_iter().map(|(digest, ids)| {
            let value = digest.and_then(|_| values.next()).unwrap_or("not set");
            format!("{value} on replica {}", ids.join(", "))
        });
        let groups = groups.collect::<Vec<_>>().join("; ");
        format!(
            "`{name}` in serve.toml differs between replicas ({groups}); set the same value on \
             all replicas and restart them"
        )
    };
    names.into_iter().filter(|name| differs(view, name)).map(warning).collect()
}

#[cfg(test)]
mod tests {
    use rowen_state::{
        command::{Command, Entry},
        model::ReplicaId,
    };

    use super::*;

    /// Each replica has reported the given setting, or nothing yet.
    fn count_warnings(reports: &[Option<&str>]) -> usize {
        let mut view = Cluster::newest();
        for (id, report) in (1..).zip(reports) {
            let settings = report.iter().map(|name| ((*name).to_owned(), 7)).collect();
            for command in [
                Command::AdmitReplica { id: None, addr: format!("head{id}:7077") },
                Command::SetReplicaSettings { id: ReplicaId(id), settings },
            ] {
                let entry = Entry { at_ms: 1, principal: "test".into(), request: None, command };
                view.apply(view.applied() + 1, &entry).answer.unwrap().unwrap();
            }
        }
        warnings(&view).len()
    }

    #[test]
    fn a_replica_that_has_not_reported_is_not_compared() {
        assert_eq!(count_warnings(&[Some("join_tokens"), None]), 0);
        assert_eq!(count_warnings(&[Some("join_tokens"), Some(ALL_DEFAULTS), None]), 1);
        assert_eq!(count_warnings(&[Some(ALL_DEFAULTS), None]), 0);
    }
}
