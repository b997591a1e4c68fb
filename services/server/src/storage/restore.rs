//! Restores a backup into an empty data directory, as the first replica of a cluster with a higher incarnation. All
//! checks and warnings come before the first write, so a dry run has the same ones.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::{Context as _, bail};
use nix::unistd::{AccessFlags, access};
use rowen_raft::{ArchiveRecord, RaftMember, ReplicaConfig, ReplicaId, disk::Disk};
use rowen_state::{
    Cluster,
    scheduler::timing::{MAX_NODE_LEASE_MS, Timing},
};

use super::{
    backup::{self, Backup},
    data_dir::{self, Identity},
    keys::{self, Keys, Passphrase},
    restore_notes,
};
use crate::{config::Config, system_time::unix_s};

/// A restore that has passed its checks, and has not written anything.
pub struct Restore<'a> {
    config: &'a Config,
    bytes: &'a [u8],
    backup: Backup,
    keys: Keys,
    longest_ms: u64,
    warnings: Vec<String>,
}

impl<'a> Restore<'a> {
    /// Checks the backup in `bytes`, the passphrase and the data directory.
    ///
    /// `longest_lease` is the longest node lease that an agent may still have. The backup cannot know which leases were
    /// granted after it was made. Nodes that do not come back keep their GPUs for that long.
    ///
    /// With a `passphrase`, the keys in the backup will be written to the paths in `config`.
    pub fn check(
        config: &'a Config,
        bytes: &'a [u8],
        longest_lease: Duration,
        passphrase: Option<&Passphrase>,
    ) -> anyhow::Result<Restore<'a>> {
        config.validate().map_err(anyhow::Error::msg)?;
        let longest_ms = u64::try_from(longest_lease.as_millis()).unwrap_or(u64::MAX);
        if longest_ms > MAX_NODE_LEASE_MS {
            bail!("longest-lease: {longest_ms} ms exceeds the maximum node lease; use at most 1h");
        }
        data_dir::refuse_used(config)?;
        check_writable(&config.data)?;
        let backup = backup::read(bytes)?;
        let keys = match backup.keys.as_ref().zip(passphrase) {
            Some((sealed, passphrase)) => Keys::open(sealed, passphrase)?,
            None => Keys::default(),
        };
        if let Some(setting) = keys.unconfigured(config).first() {
            bail!(
                "{setting}: the backup contains its keys, but the configuration does not set it; add the setting"
            );
        }
        let missing = keys.missing_after_restore(config)?;
        let mut warnings = restore_notes::keys(&backup, config, &missing, passphrase.is_some());
        warnings.extend(restore_notes::records(&backup));
        warnings.extend(restore_notes::machine(&backup.cluster, &config.address(), unix_s()));
        Ok(Restore { config, bytes, backup, keys, longest_ms, warnings })
    }

    /// The state in the backup.
    pub fn state(&self) -> &Cluster {
        &self.backup.cluster
    }

    /// The reasons to choose another backup, passphrase or machine.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Writes the keys and the data directory. Returns the replica's ID, and the steps that are left to the operator.
    pub fn run(self) -> anyhow::Result<(u64, Vec<String>)> {
        let Restore { config, bytes, backup, keys, longest_ms, .. } = self;
        keys.install(config)?;
        if keys::has_authority(config) {
            data_dir::issue_first_certificates(config)?;
        }
        let (steps, now_s) = (restore_notes::next_steps(&backup.cluster), unix_s());
        let since = (now_s, config.timing.initial(), longest_ms);
        let Reborn { index, snapshot, records, segments, member } =
            reborn(backup, bytes, config.address(), since)?;
        // The restored cluster gets an ID of its own, so that old replicas that are still running cannot join it.
        let identity = Identity { replica: member.id.0, ..Identity::founder(config)? };
        let raft = data_dir::raft_config(config, identity);
        rowen_raft::seed(&raft, index, &snapshot, records.into_iter(), &segments, member)?;
        identity.save(&config.data)?;
        // The incarnation and the skipped IDs depend on the second, so the next restore must have a later one.
        while unix_s() == now_s {
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok((identity.replica, steps))
    }
}

/// Checks that this user can write to `dir`, or can create it.
fn check_writable(dir: &Path) -> anyhow::Result<()> {
    let existing = dir.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    access(existing, AccessFlags::W_OK).map_err(std::io::Error::from).with_context(|| {
        format!("data: cannot write to {}; choose another directory", existing.display())
    })
}

/// Does what [`Restore::run`] does to an empty disk of a simulated world, whose wall clock shows `unix_s`. Sets the id of
/// the replica in `raft`.
pub(crate) async fn restore_on(
    disk: Arc<dyn Disk>,
    raft: &mut ReplicaConfig,
    bytes: &[u8],
    config: &Config,
    (unix_s, longest_ms): (u64, u64),
) -> anyhow::Result<()> {
    let since = (unix_s, config.timing.initial(), longest_ms);
    let Reborn { index, snapshot, records, segments, member } =
        reborn(backup::read(bytes)?, bytes, config.address(), since)?;
    raft.id = member.id;
    rowen_raft::seed_on(disk, raft, (index, &snapshot), records.into_iter(), &segments, member)
        .await?;
    Ok(())
}

/// What the first replica of a restored cluster begins with.
struct Reborn<'a> {
    index: u64,
    snapshot: Vec<u8>,
    records: Vec<ArchiveRecord>,
    segments: Vec<(u64, &'a [u8])>,
    member: RaftMember,
}

fn reborn(
    backup: Backup,
    bytes: &[u8],
    addr: String,
    (unix_s, timing, longest_ms): (u64, Timing, u64),
) -> anyhow::Result<Reborn<'_>> {
    let (cluster, id, written) = backup.cluster.reincarnate(&addr, unix_s, timing, longest_ms);
    let written =
        written.into_iter().map(|record| ArchiveRecord { key: record.key, value: record.value });
    let records = backup.records.into_iter().chain(written).collect();
    let segments = backup.segments.into_iter().map(|(first, at)| (first, &bytes[at])).collect();
    let member = RaftMember { id: ReplicaId(id.0), addr };
    let (index, snapshot) = (cluster.applied(), cluster.to_snapshot()?);
    Ok(Reborn { index, snapshot, records, segments, member })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn config(dir: &Path) -> Config {
        let [data, tls] = ["data", "tls"].map(|name| dir.join(name));
        toml::from_str(&format!("data = {data:?}\nlisten = '127.0.0.1:1'\ntls = {tls:?}")).unwrap()
    }

    fn warnings(config: &Config, bytes: &[u8]) -> String {
        Restore::check(config, bytes, Duration::ZERO, None).unwrap().warnings().join("\n")
    }

    #[test]
    fn a_check_names_missing_keys_and_records_and_a_new_address_without_writing() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        let text = warnings(&config, &backup::sample(Some(b"sealed"), true));
        for expect in ["tls/ca.crt", "--passphrase-file", "audit log", "--server 127.0.0.1:1"] {
            assert!(text.contains(expect), "{expect}: {text}");
        }
        let text = warnings(&config, &backup::sample(None, false));
        assert!(text.contains("copy them from an old replica"), "{text}");
        assert!(!text.contains("audit log"), "{text}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_certificate_that_the_restore_will_issue_is_not_missing() {
        let dir = tempfile::tempdir().unwrap();
        rowen_tls::Authority::create(&dir.path().join("tls")).unwrap();
        let text = warnings(&config(dir.path()), &backup::sample(None, false));
        assert!(!text.contains("keys are missing"), "{text}");
    }

    #[test]
    fn the_files_of_an_interrupted_restore_are_recognized() {
        let dir = tempfile::tempdir().unwrap();
        let (config, bytes) = (config(dir.path()), backup::sample(None, false));
        fs::create_dir(&config.data).unwrap();
        for (file, expect) in [("LOCK", "is not empty"), (rowen_raft::UNFINISHED, "did not finish")]
        {
            fs::write(config.data.join(file), "").unwrap();
            let error = Restore::check(&config, &bytes, Duration::ZERO, None).err().unwrap();
            assert!(error.to_string().contains(expect), "{error}");
        }
    }
}
