//! `cluster backup` and `cluster restore`.

use std::{
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use clap::Args;
use rowen_api::v1::BackupRequest;
use rowen_atomic::{Draft, Flush};
use rowen_client::{CallError, now_ms};
use rowen_server::{Passphrase, Restore, backup::BackupError};
use rowen_terminal::note;
use rowen_views::BackupView;

use super::{file::read_checked, serve::ServeArgs, session::Session};
use crate::{
    exit::{Outcome, UsageError},
    global::GlobalArgs,
    guard, moment,
    output::{Output, words},
};

/// `cluster backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// File to write the backup to.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Overwrite the file if it exists.
    #[arg(long)]
    force: bool,
    /// Include the replica's keys, encrypted with the passphrase in this file [default: the replica's `backup_passphrase_file`]
    ///
    /// This option requires a cluster with join tokens.
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

/// `cluster restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup file written by `cluster backup`.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Longest node lease (heartbeat timeout) that an agent may still hold from before the restore.
    ///
    /// Jobs from the backup start only after this time, and after every node has connected or been forgotten, because
    /// they may have started since the backup and still be running. Jobs submitted after the restore start immediately.
    ///
    /// The default is the longest possible node lease. Use a shorter time only if you know which node leases were
    /// granted since the backup.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = rowen_spec::duration)]
    longest_lease: Duration,
    /// Restore the keys in the backup with the passphrase in this file [default: `backup_passphrase_file` in the configuration]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// The replica's configuration, including its data directory and address.
    #[command(flatten)]
    pub(super) serve: ServeArgs,
}

/// Initializes the data directory from a backup, and returns the replica's ID.
pub(super) fn restore(
    global: &GlobalArgs,
    config: &rowen_server::Config,
    args: &RestoreArgs,
) -> anyhow::Result<u64> {
    let bytes = read_backup(&args.file)
        .with_context(|| format!("cannot read the backup {}", args.file.display()))?;
    let configured = config.backup_passphrase_file.as_deref().filter(|file| file.exists());
    let passphrase =
        args.passphrase_file.as_deref().or(configured).map(Passphrase::read).transpose()?;
    let name = || args.file.display().to_string();
    let restore = Restore::check(config, &bytes, args.longest_lease, passphrase.as_ref())
        .with_context(name)?;
    let taken_ms = restore.state().now_ms();
    let age = match now_ms().checked_sub(taken_ms) {
        Some(age_ms) => format!("{} old", words::span(age_ms)),
        None => "ahead of this machine's clock".to_owned(),
    };
    note(&format!("the state in {} is from {}, and is {age}", name(), moment::both(taken_ms)));
    restore.warnings().iter().for_each(note);
    guard::review_local(global.guard, Output::new(global.output), || {
        let state = restore.state();
        let (index, time) = (state.applied(), moment::both(state.now_ms()));
        let sold = (!state.commerce().market().prices.is_empty()).then(|| {
            "stop the fillers on the unleased nodes that were for sale, and keep those nodes out of service until \
             `rowen market open` has wiped them"
                .to_owned()
        });
        let effects = [
            format!(
                "restore the state at log index {index}, from {time}, and discard all later changes"
            ),
            "stop the tasks that the backup does not contain, when their nodes connect".to_owned(),
            "revoke all tokens and join tokens, suspend all API keys, and close the market"
                .to_owned(),
            "stop the old replicas that reach the restored cluster".to_owned(),
        ];
        let members = state.commerce().buyers().values().next().map(|_| {
            "undo the buyers' later changes to their members and privacy; check both before you confirm API keys"
                .to_owned()
        });
        Ok(effects.into_iter().chain(sold).chain(members).collect())
    })?;
    let (replica, steps) = restore.run().with_context(name)?;
    steps.iter().for_each(note);
    Ok(replica)
}

fn read_backup(file: &Path) -> anyhow::Result<Vec<u8>> {
    // The start of a valid backup is reported as truncated, but never at offset 0.
    read_checked(File::open(file)?, |start| match rowen_server::backup::read(start) {
        Err(error @ BackupError::Damaged { at: 0, .. }) => Err(error.into()),
        _ => Ok(()),
    })
}

/// Downloads a backup, verifies it, and renames it to its final name.
pub(super) async fn take(session: &mut Session, args: BackupArgs) -> Outcome {
    let BackupArgs { file, force, passphrase_file } = args;
    let passphrase = passphrase_file.as_deref().map(Passphrase::read).transpose()?;
    let request =
        BackupRequest { passphrase: passphrase.map(Passphrase::into_bytes).unwrap_or_default() };
    if file.exists() && !force {
        let text = format!("{} exists; choose another name, or add --force", file.display());
        return Err(UsageError(text).into());
    }
    if let Some((one, other)) = passphrase_file.as_ref().zip(file.canonicalize().ok())
        && one.canonicalize().is_ok_and(|one| one == other)
    {
        let text = format!("{} contains the passphrase; choose another name", file.display());
        return Err(UsageError(text).into());
    }
    let cannot = || format!("cannot write {}", file.display());
    // A backup contains the environment variables of jobs, so only its owner may read it.
    let mut temporary = Draft::new(rowen_atomic::directory(&file), 0o600).with_context(cannot)?;
    let missing_keys = download(session, request, &mut temporary, &file).await?;
    let view = BackupView { missing_keys, ..check(temporary.path(), &file)? };
    if passphrase_file.is_some() && !view.has_keys {
        anyhow::bail!(
            "the backup lacks the keys that were requested; try again, or omit --passphrase-file"
        );
    }
    temporary.commit(&file, Flush::FileAndDirectory).with_context(cannot)?;
    if !view.missing_keys.is_empty() {
        note(&format!(
            "the backup lacks these keys of the replica, which a restore needs: {}. Keep a private copy of them, or \
             include them with --passphrase-file or the replica's `backup_passphrase_file`",
            view.missing_keys.join(", ")
        ));
    }
    session.print(&view, sentence)
}

/// Writes the backup to `out`. Errors name the final `file`. Returns the keys that the backup lacks.
async fn download(
    session: &mut Session,
    request: BackupRequest,
    out: &mut Draft,
    file: &Path,
) -> anyhow::Result<Vec<String>> {
    let cannot = || format!("cannot write {}", file.display());
    let (mut chunks, mut missing_keys) = (session.client.backup(request).await?, Vec::new());
    while let Some(chunk) = chunks.message().await.map_err(CallError::from)? {
        out.write_all(&chunk.data).with_context(cannot)?;
        missing_keys.extend(chunk.missing_keys);
        if chunk.lacks_history {
            note(
                "the backup contains the complete state but only part of the history or billing records, \
                 which this replica is still fetching; take another backup later, or use another replica",
            );
        }
    }
    Ok(missing_keys)
}

/// Reads the backup back, to verify that it can be restored.
fn check(aside: &Path, file: &Path) -> anyhow::Result<BackupView> {
    let bytes = fs::read(aside)?;
    let backup = rowen_server::backup::read(&bytes).context("cannot verify the received backup")?;
    let checksum =
        bytes.last_chunk::<16>().context("the received backup is incomplete or damaged")?;
    Ok(BackupView {
        file: file.to_owned(),
        index: backup.cluster.applied(),
        state_hash: format!("{:032x}", backup.cluster.state_hash()),
        archive_records: backup.records.len(),
        has_keys: backup.keys.is_some(),
        missing_keys: Vec::new(),
        bytes: bytes.len(),
        checksum: format!("{:032x}", u128::from_le_bytes(*checksum)),
    })
}

fn sentence(view: &BackupView) -> String {
    format!(
        "Wrote {}: index {}, state hash {}, {} archive records, {} bytes, checksum {}.",
        view.file.display(),
        view.index,
        view.state_hash,
        view.archive_records,
        view.bytes,
        view.checksum
    )
}

/// `cluster confirm-restore`.
#[derive(Debug, Args)]
pub(crate) struct ConfirmArgs {
    /// Confirm that you have stopped the old replicas, that you have powered off the nodes that were added after the backup, and that no job has moved to another site since the backup.
    ///
    /// If any of this is untrue, two attempts of a job may run at once.
    #[arg(long)]
    i_checked: bool,
    /// Let every job wait for the nodes of all sites; use this if a job may have moved to another site.
    #[arg(long)]
    all_sites: bool,
}

pub(super) async fn confirm(session: &mut Session, args: ConfirmArgs) -> Outcome {
    let ConfirmArgs { i_checked, all_sites } = args;
    if !i_checked {
        let text = "--i-checked is missing: verify that the old replicas and the nodes that were added after the backup are \
                    stopped, then add the option; also add --all-sites if a job may have moved to another site since the \
                    backup; otherwise, two attempts of a job may run at once";
        return Err(crate::exit::UsageError(text.to_owned()).into());
    }
    let request = rowen_api::v1::ConfirmRestoreRequest { request: None, all_sites };
    let view =
        rowen_views::RestoreConfirmedView::from(session.client.confirm_restore(request).await?);
    let nodes = match rowen_topology::hostlist::compress(&view.awaited_nodes) {
        nodes if nodes.is_empty() => nodes,
        nodes if all_sites => format!(" They also wait for {nodes}."),
        nodes => format!(" They also wait for {nodes}, unless they are bound to another site."),
    };
    let text = match view.wait_ms.map(|ms| rowen_views::words::span(ms.next_multiple_of(1_000))) {
        Some(time) => format!("Confirmed. The backup's jobs can start in {time}.{nodes}"),
        None => "No job is waiting because of a restore.".to_owned(),
    };
    session.done(&view, &text)
}
