//! `guest remove`: deletes a cluster's files on this host, on the shared file system and on the nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use rowen_terminal::note;
use rowen_views::words;
use tokio::time::{Instant, sleep};

use crate::{
    config::Config,
    control,
    directory::{Directory, ID_FILE, OWNER_FILE, RECORD_FILE, RESTART_FILE, has_cluster, is_used},
    slurm::Slurm,
    snapshot::{GUEST_PREFIX, parse_nodes},
};

/// What `rowen guest` creates in its directory, apart from the cluster's data and its own records.
const ENTRIES: [&str; 11] = [
    "gateway",
    "batches",
    "env",
    "trial.key",
    "feeder.log",
    "replica.log",
    "gateway.log",
    "feeder.log.1",
    "replica.log.1",
    "gateway.log.1",
    RESTART_FILE,
];
const POLL: Duration = Duration::from_secs(2);

/// Stops the feeder of `dir`, and deletes its cluster if `confirm` succeeds. `wait` limits the jobs that clean the nodes.
pub async fn remove(
    args: &Config,
    dir: &Path,
    wait: Duration,
    slurm: &Slurm,
    confirm: &dyn Fn() -> Result<()>,
) -> Result<()> {
    ensure!(
        is_used(dir),
        "{} is not a directory of `rowen guest`; name one with --dir",
        dir.display()
    );
    confirm()?;
    let mut directory = control::take_over(dir, false, slurm).await?;
    let record = &mut directory.record;
    if record.options.is_empty() {
        record.options = args.owner_options();
        record.node_dirs.insert(args.node_dir.join(&directory.name));
        record
            .shared_dirs
            .extend(args.shared_dir.iter().map(|shared| shared.join(&directory.name)));
    }
    let left = clean_nodes(&directory, wait, slurm).await?;
    for shared in directory.record.shared_dirs.iter().chain([&directory.path.join("jobs")]) {
        clean_shared(shared);
    }
    let foreign = &directory.record.foreign;
    let _ = fs::remove_dir(directory.path.join("replica")); // A start that has failed leaves it empty.
    let own = ENTRIES
        .into_iter()
        .filter(|name| !foreign.contains(*name))
        .chain(has_cluster(&directory.path).then_some("replica"));
    own.map(|name| directory.path.join(name)).try_for_each(|path| delete(&path))?;
    if !left.is_empty() {
        directory.record.nodes = Some(left.keys().cloned().collect());
        directory.save();
        let mut by_cause = BTreeMap::<&str, Vec<&String>>::new();
        left.iter().for_each(|(node, cause)| by_cause.entry(cause).or_default().push(node));
        by_cause
            .iter()
            .for_each(|(cause, nodes)| note(&format!("{}: {cause}", words::host_list(nodes))));
        let dirs: Vec<String> =
            directory.record.node_dirs.iter().map(|dir| dir.display().to_string()).collect();
        bail!(
            "the cluster is deleted, but {} may remain on {}; repeat this command later",
            dirs.join(" and "),
            words::host_list(left.keys())
        );
    }
    directory.flush();
    [RECORD_FILE, OWNER_FILE, ID_FILE]
        .iter()
        .try_for_each(|name| delete(&directory.path.join(name)))?;
    let path = directory.path.clone();
    drop(directory);
    note(&match fs::remove_dir(&path) {
        Ok(()) => "The cluster and its files on the nodes are deleted.".to_owned(),
        Err(_) => format!(
            "The cluster and its files on the nodes are deleted. Other files remain in {}.",
            path.display()
        ),
    });
    Ok(())
}

/// Returns the nodes that were not cleaned, each with the cause.
async fn clean_nodes(
    directory: &Directory,
    wait: Duration,
    slurm: &Slurm,
) -> Result<BTreeMap<String, String>> {
    let (record, name) = (&directory.record, &directory.name);
    let nodes = parse_nodes(&slurm.nodes().await?);
    let partition =
        record.options.last().and_then(|option| option.strip_prefix("--partition=")).unwrap_or("");
    let of_partition = || {
        nodes.iter().filter(|(_, node)| node.total.gpus > 0 && node.partitions.contains(partition))
    };
    let visited = record
        .nodes
        .clone()
        .unwrap_or_else(|| of_partition().map(|(name, _)| name.clone()).collect());
    let (mut left, mut jobs) = (BTreeMap::new(), BTreeMap::new());
    for node in visited {
        let Some(state) = nodes.get(&node) else {
            note(&format!("warning: {node} is not cleaned, because Slurm no longer lists it"));
            continue;
        };
        if !state.is_in_service() || state.is_asleep() {
            left.insert(node, "the node is down, drained or powered down".to_owned());
            continue;
        }
        let fixed = [
            "--nodes=1",
            "--ntasks=1",
            "--time=5",
            "--no-requeue",
            "--output=/dev/null",
            "--error=/dev/null",
            "--chdir=/",
        ];
        let own = [
            format!("--nodelist={node}"),
            format!("--job-name={name}"),
            format!("--wrap={}", script(&record.node_dirs)),
        ];
        let options = [&record.options[..], &fixed.map(String::from), &own].concat();
        // A job without a GPU can run beside others, but some sites require one.
        let mut result = slurm.submit(&options).await;
        if result.is_err() {
            result = slurm.submit(&[&["--gres=gpu:1".to_owned()], &options[..]].concat()).await;
        }
        match result {
            Ok(id) => drop(jobs.insert(id, node)),
            Err(error) => drop(left.insert(node, format!("{error:#}"))),
        }
    }
    let deadline = Instant::now() + wait;
    while !jobs.is_empty() && Instant::now() < deadline {
        sleep(POLL).await;
        for job in slurm
            .jobs(name)
            .await?
            .iter()
            .filter(|job| !job.is_pending() && !job.is_running() && job.state != "COMPLETING")
        {
            if let Some(node) = jobs.remove(&job.id).filter(|_| job.state != "COMPLETED") {
                left.insert(node, format!("its job ended as {}", job.state));
            }
        }
    }
    slurm.on_own_jobs("scancel", name, &["--quiet"]).await?;
    left.extend(jobs.into_values().map(|node| {
        (node, format!("its job did not finish within {}", words::span(wait.as_millis() as u64)))
    }));
    Ok(left)
}

/// Deletes the directories that belong to this user. It follows no link.
fn script(dirs: &BTreeSet<PathBuf>) -> String {
    let is_own = |dir: &&PathBuf| {
        dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with(GUEST_PREFIX))
    };
    let dirs: Vec<String> =
        dirs.iter().filter(is_own).map(|dir| dir.display().to_string()).collect();
    format!(
        r#"for dir in {}; do if [ -O "$dir" ] && [ ! -L "$dir" ]; then find "$dir" -type d -exec chmod u+rwx {{}} \; ; rm -rf "$dir" || exit; fi; done"#,
        words::command(&dirs)
    )
}

/// Deletes the token, the script and the jobs' logs, and the directory if nothing else is in it.
fn clean_shared(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if ["token", "job.sh"].contains(&&*name)
            || name.strip_suffix(".log").is_some_and(|id| id.parse::<u64>().is_ok())
        {
            let _ = fs::remove_file(entry.path());
        }
    }
    let _ = fs::remove_dir(dir);
}

fn delete(path: &Path) -> Result<()> {
    let is_dir = path.symlink_metadata().is_ok_and(|own| own.is_dir());
    match if is_dir { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| format!("cannot delete {}", path.display())),
    }
}
