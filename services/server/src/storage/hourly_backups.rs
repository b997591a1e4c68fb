//! Writes a backup every hour to the configured directory, and keeps the most recent backups.

use std::{
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, UNIX_EPOCH},
};

use jiff::Timestamp;
use rowen_atomic::{Draft, Flush};
use rowen_raft::{Replica, task};
use rowen_state::{Cluster, model::ReplicaId};
use tokio::time::{sleep, timeout};

use crate::{
    config::Config,
    consensus::{log::Log, peers::missing_segments},
    storage::{
        backup::{self, Coverage},
        keys,
    },
    system_time::unix_s,
};

const EVERY_S: u64 = 3_600;
/// How many backups of this replica are kept.
const KEPT: usize = 24;
/// The end of the name of a backup that lacks part of the archive or the billing store.
const PARTIAL: &str = ".partial.backup";
/// After a failure, the next try comes after this time.
const AGAIN: Duration = Duration::from_secs(60);

/// A replica that has just started knows no leader, and may still be fetching records. It checks each of these this
/// many times, with a pause in between, before it gives up.
const TRIES: u32 = 20;
const PAUSE: Duration = Duration::from_secs(1);

/// The source of the hourly backups, and their results.
pub(crate) struct HourlyBackups {
    config: Arc<Config>,
    log: Arc<Log>,
    /// When the newest backup was written, in Unix time, or since when there is none. 0: none is to be written.
    pub(crate) newest_s: AtomicU64,
    /// The number of failed attempts to write a backup since the last success.
    pub(crate) failures: AtomicU64,
}

impl HourlyBackups {
    pub(crate) fn new(config: Arc<Config>, log: Arc<Log>) -> HourlyBackups {
        HourlyBackups { config, log, newest_s: AtomicU64::new(0), failures: AtomicU64::new(0) }
    }
}

/// Runs as long as the replica does.
pub(crate) async fn run(backups: Arc<HourlyBackups>) {
    if let Some(folder) = backups.config.backups.clone() {
        keep_writing(backups, folder, PAUSE).await;
    }
}

/// Writes a backup every hour. A partial backup is repeated as soon as the replica has all records.
pub(crate) async fn keep_writing(backups: Arc<HourlyBackups>, folder: PathBuf, pause: Duration) {
    let own = format!("rowen-{}-", backups.log.replica.id().0);
    let newest = list(&folder, &own).ok().and_then(|mut files| files.pop());
    let newest_s = newest.as_ref().and_then(|name| written_s(&folder.join(name)));
    let newest_s = newest_s.filter(|written_s| *written_s <= unix_s());
    let mut last_s = newest_s.unwrap_or(0);
    let mut must_repeat = newest.is_some_and(|name| name.ends_with(PARTIAL));
    // If there is none, it counts from now on how long there has been none.
    backups.newest_s.store(newest_s.unwrap_or_else(unix_s), Relaxed);
    loop {
        let is_early = tokio::select! {
            () = until_due(last_s, pause) => false,
            () = until_complete(&backups.log, pause), if must_repeat => true,
        };
        match attempt(&backups, &folder, &own, pause).await {
            Ok(coverage) => {
                // One repetition is the limit, or a disk with read errors could displace all older backups.
                must_repeat = coverage == Coverage::WithGap && !is_early;
                last_s = unix_s();
                backups.newest_s.store(last_s, Relaxed);
                backups.failures.store(0, Relaxed);
            }
            Err(error) => {
                let folder = folder.display();
                tracing::warn!("cannot write the hourly backup to {folder}; retrying: {error:#}");
                sleep(AGAIN).await;
            }
        }
    }
}

/// A backup from the future was written with a wrong clock, and must not postpone the next one.
async fn until_due(last_s: u64, pause: Duration) {
    while (last_s..last_s + EVERY_S).contains(&unix_s()) {
        sleep(pause).await;
    }
}

async fn attempt(
    backups: &Arc<HourlyBackups>,
    folder: &Path,
    own: &str,
    pause: Duration,
) -> anyhow::Result<Coverage> {
    let current = patiently(pause, || backups.log.linear()).await;
    current.map_err(|status| anyhow::anyhow!("{}", status.message()))?;
    // If the records do not arrive, a partial backup is better than none.
    let _ = timeout(pause * TRIES, until_complete(&backups.log, pause)).await;
    let (view, replica, config) =
        (backups.log.view(), backups.log.replica.clone(), backups.config.clone());
    let (folder, own) = (folder.to_owned(), own.to_owned());
    let written = task::blocking(move || {
        let keys = keys::sealed(&config, None)?;
        write(&folder, &own, &view, &replica, keys.as_deref())
    });
    let written = written.await.map_err(anyhow::Error::from).flatten();
    backups.failures.fetch_add(written.is_err().into(), Relaxed);
    written
}

/// Waits until the replica has its whole archive and billing store.
async fn until_complete(log: &Log, pause: Duration) {
    loop {
        let (view, replica) = (log.view(), log.replica.clone());
        let is_complete = task::blocking(move || {
            matches!(replica.archive().has_gap(), Ok(false))
                && missing_segments(&replica, &view).is_empty()
        });
        if is_complete.await.unwrap_or(false) {
            return;
        }
        sleep(pause).await;
    }
}

/// Asks until the answer is good, [`TRIES`] times at most.
async fn patiently<E, F>(pause: Duration, mut ask: impl FnMut() -> F) -> Result<(), E>
where
    F: Future<Output = Result<(), E>>,
{
    for _ in 1..TRIES {
        if ask().await.is_ok() {
            return Ok(());
        }
        sleep(pause).await;
    }
    ask().await
}

/// Writes a backup of `view` atomically, and removes the oldest backups.
fn write(
    folder: &Path,
    own: &str,
    view: &Cluster,
    replica: &Replica,
    keys: Option<&[u8]>,
) -> anyhow::Result<Coverage> {
    fs::create_dir_all(folder)?;
    // The name is fixed so that partial backups left by crashes do not accumulate.
    // A backup contains every job's `env` values, so only its owner may read it.
    let mut file = Draft::named(folder.join(format!("{own}unfinished")), 0o600)?;
    let coverage = backup::write(view, replica, keys, |chunk| Ok(file.write_all(&chunk)?))?;
    let extension = match coverage {
        Coverage::Whole => ".backup",
        Coverage::WithGap => PARTIAL,
    };
    let name = stem(own, unix_s()) + extension;
    file.commit(&folder.join(name), Flush::FileAndDirectory)?;
    let files = list(folder, own)?;
    for old in expired(&files, KEPT) {
        fs::remove_file(folder.join(old))?;
    }
    if files.len() >= KEPT && coverage == Coverage::Whole {
        prune_former_replicas(folder, view)?;
    }
    Ok(coverage)
}

/// Keeps only the last complete backup of each replica that has left the cluster. That backup may have the only copy
/// of changes that a restore has discarded.
fn prune_former_replicas(folder: &Path, view: &Cluster) -> std::io::Result<()> {
    for id in (1..=view.meta().last_replica).filter(|id| !view.replicas().contains(ReplicaId(*id)))
    {
        for old in expired(&list(folder, &format!("rowen-{id}-"))?, 1) {
            let _ = fs::remove_file(folder.join(old)); // Replicas can share the directory.
        }
    }
    Ok(())
}

/// The backups to delete. The newest complete one is kept, because it may have the only copy of some billing records.
fn expired(files: &[String], kept: usize) -> impl Iterator<Item = &String> {
    let complete = files.iter().rfind(|name| !name.ends_with(PARTIAL));
    files[..files.len().saturating_sub(kept)].iter().filter(move |name| Some(*name) != complete)
}

/// The backups whose names begin with `own`, the oldest first. Those that a wrong clock has dated in the future count
/// as the oldest, or they would displace all new backups.
fn list(folder: &Path, own: &str) -> std::io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.starts_with(own) && name.ends_with(".backup") {
            names.push(name);
        }
    }
    let soon = stem(own, unix_s() + EVERY_S);
    names.sort_by_cached_key(|name| (*name < soon, name.clone()));
    Ok(names)
}

/// The name of a backup, without its extension.
fn stem(own: &str, unix_s: u64) -> String {
    let time = Timestamp::from_second(unix_s.cast_signed()).unwrap_or(Timestamp::MAX);
    format!("{own}{}", time.strftime("%Y-%m-%dT%H-%M-%SZ"))
}

/// When the file was written, in Unix time.
fn written_s(file: &Path) -> Option<u64> {
    let written = fs::metadata(file).ok()?.modified().ok()?;
    Some(written.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;
    use crate::test_replica::TestReplica;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_backup_replaces_the_oldest_of_the_same_replica() {
        let replica = TestReplica::start().await;
        replica.submit().await;
        let temporary = tempfile::tempdir().unwrap();
        let folder = temporary.path().join("backups");
        fs::create_dir(&folder).unwrap();
        let old = |hour| format!("rowen-1-2026-12-01T{hour:02}-00-00Z.backup");
        (0..24).for_each(|hour| fs::write(folder.join(old(hour)), "").unwrap());
        let others = ["rowen-11-2026-12-01T00-00-00Z.backup", "notes.txt"];
        fs::write(folder.join("rowen-1-unfinished"), "left by a crash").unwrap();
        others.iter().for_each(|other| fs::write(folder.join(other), "").unwrap());

        write(&folder, "rowen-1-", &replica.view(), &replica.raft, None).unwrap();
        let left = list(&folder, "rowen-1-").unwrap();
        assert_eq!((left.len(), left[0].as_str()), (KEPT, old(1).as_str()));
        assert!(others.iter().all(|other| folder.join(other).exists()));
        let newest = folder.join(&left[KEPT - 1]);
        let backup = backup::read(&fs::read(&newest).unwrap()).unwrap();
        assert_eq!(backup.cluster.state_hash(), replica.view().state_hash());
        assert_eq!(fs::metadata(&newest).unwrap().mode() & 0o777, 0o600);
        assert!(!folder.join("rowen-1-unfinished").exists());
        assert!(unix_s() - written_s(&newest).unwrap() < 60);
        assert!(
            write(&newest, "rowen-1-", &replica.view(), &replica.raft, None).is_err(),
            "no folder"
        );
        replica.raft.shutdown().await;
    }

    #[tokio::test]
    async fn backups_from_the_future_neither_postpone_nor_displace_new_ones() {
        let folder = tempfile::tempdir().unwrap();
        let names = [unix_s() + 86_400, unix_s()].map(|at_s| stem("rowen-1-", at_s) + ".backup");
        names.iter().for_each(|name| fs::write(folder.path().join(name), "").unwrap());
        assert_eq!(list(folder.path(), "rowen-1-").unwrap(), names);
        let is_due = |last_s| futures::FutureExt::now_or_never(until_due(last_s, PAUSE)).is_some();
        assert!(is_due(unix_s() + 86_400) && !is_due(unix_s()));
    }

    #[test]
    fn a_former_replica_keeps_only_its_last_backup() {
        use rowen_state::command::{Command, Entry};
        let (folder, mut view) = (tempfile::tempdir().unwrap(), Cluster::newest());
        let command = Command::AdmitReplica { id: Some(ReplicaId(2)), addr: "c1:7077".into() };
        view.apply(1, &Entry { at_ms: 1, principal: "test".into(), request: None, command });
        let owners = ["rowen-1-", "rowen-2-", "rowen-3-"];
        for (own, at_s) in owners.iter().flat_map(|own| [(own, 1), (own, 2)]) {
            fs::write(folder.path().join(stem(own, at_s) + ".backup"), "").unwrap();
        }
        prune_former_replicas(folder.path(), &view).unwrap();
        assert_eq!(owners.map(|own| list(folder.path(), own).unwrap().len()), [1, 2, 2]);
    }

    #[test]
    fn partial_backups_never_replace_the_last_complete_one() {
        let name = |at: usize| format!("{at:02}{}", if at < 2 { ".backup" } else { PARTIAL });
        let files: Vec<String> = (0..KEPT + 3).map(name).collect();
        assert!(expired(&files, KEPT).eq([&files[0], &files[2]]));
    }

    #[tokio::test]
    async fn an_election_is_waited_for_and_a_longer_lack_of_a_leader_is_not() {
        for (failures, expect) in [(0, Ok(())), (TRIES - 1, Ok(())), (TRIES, Err("no leader"))] {
            let mut answers = (0..failures).map(|_| Err("no leader"));
            let ask = || std::future::ready(answers.next().unwrap_or(Ok(())));
            assert_eq!(patiently(Duration::ZERO, ask).await, expect);
        }
    }
}
