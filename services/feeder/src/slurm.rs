//! Runs the site's own Slurm commands, one at a time. It never runs Rowen's commands of the same names.

use std::{env, path::PathBuf, process::Stdio, time::Duration};

use anyhow::{Context as _, Result, ensure};
use nix::unistd::{AccessFlags, Group, User, access, getgid, getuid};
use tokio::{process::Command, sync::OnceCell, time::timeout};

use crate::{
    accounting::{ASSOCIATION_FIELDS, NEWER_QOS_FIELDS, QOS_FIELDS},
    environment,
    snapshot::{
        EXCLUSIVE_FIELD, JOB_FIELDS, Job, NODE_FIELDS, Settings, Snapshot, number, parse_jobs,
        parse_nodes, parse_reservations,
    },
};

const ALL_JOBS: [&str; 4] = ["--all", "--local", "--noheader", "--states=all"];
const COMMAND_LIMIT: Duration = Duration::from_secs(90);

/// The site's Slurm.
pub struct Slurm {
    /// The path of this program.
    pub(crate) rowen: PathBuf,
    /// The further variables that guests receive.
    passed: Vec<String>,
    /// The year and the month of the release of Slurm's commands.
    version: OnceCell<(u64, u64)>,
}

/// The output of the commands that describe a site.
#[derive(Clone, Debug, Default)]
pub(crate) struct Site {
    pub(crate) config: String,
    pub(crate) partitions: String,
    /// Rows of [`NODE_FIELDS`].
    pub(crate) nodes: String,
    /// Rows of [`QOS_FIELDS`] and of [`ASSOCIATION_FIELDS`]. Empty without accounting.
    pub(crate) qos: String,
    pub(crate) associations: String,
    pub(crate) default_account: String,
    pub(crate) cgroup_conf: String,
    pub(crate) is_federated: bool,
    /// The names of this user and of its primary group.
    pub(crate) user: String,
    pub(crate) group: String,
}

impl Slurm {
    /// `passed` has the names of the further variables that guests receive.
    pub fn find(passed: &[String]) -> Result<Slurm> {
        let rowen = env::current_exe().context("cannot find the rowen executable")?;
        Ok(Slurm { rowen, passed: passed.to_vec(), version: OnceCell::new() })
    }

    /// The first program with this name in `PATH` that is not Rowen.
    pub(crate) fn program(&self, name: &str) -> Result<PathBuf> {
        let path = env::var_os("PATH").unwrap_or_default();
        let mut files =
            env::split_paths(&path).filter_map(|dir| std::path::absolute(dir.join(name)).ok());
        files
            .find(|file| {
                file.is_file()
                    && access(file, AccessFlags::X_OK).is_ok()
                    && !rowen_slurm::is_link_to(&self.rowen, file)
            })
            .with_context(|| {
                format!(
                    "Slurm's {name} is not in PATH; add the directory of the site's Slurm commands"
                )
            })
    }

    /// Returns the command's standard output.
    pub async fn run(&self, name: &str, args: &[impl AsRef<std::ffi::OsStr>]) -> Result<String> {
        let mut command = Command::new(self.program(name)?);
        command.env_clear().envs(environment::of_command(name, &self.passed));
        // `sbatch` fails in a directory that has been deleted.
        if env::current_dir().is_err() {
            command.current_dir("/");
        }
        // Times are Unix times, and lists of array tasks are complete.
        if name != "sbatch" {
            command.env("SLURM_TIME_FORMAT", "%s").env("SLURM_BITSTR_LEN", "0");
        }
        output(name, command.args(args)).await
    }

    async fn version(&self) -> Result<(u64, u64)> {
        let read = async || {
            let text = self.run("squeue", &["--version"]).await?;
            let (year, rest) = text
                .split_whitespace()
                .last()
                .and_then(|word| word.split_once('.'))
                .unwrap_or_default();
            anyhow::Ok((number(year), number(rest)))
        };
        self.version.get_or_try_init(read).await.copied()
    }

    async fn job_format(&self, last_field: &str) -> Result<String> {
        let format = format!("--Format={JOB_FIELDS}{last_field}:");
        let (old, new) = EXCLUSIVE_FIELD;
        Ok(if self.version().await? >= (26, 5) { format.replace(old, new) } else { format })
    }

    pub(crate) async fn describe(&self) -> Result<Site> {
        let config = self.run("scontrol", &["show", "config"]).await?;
        let settings = Settings::parse(config.lines());
        let user = User::from_uid(getuid()).ok().flatten().map(|user| user.name);
        let cgroup_conf = PathBuf::from(settings.get("SLURM_CONF")).with_file_name("cgroup.conf");
        let mut site = Site {
            partitions: self.run("scontrol", &["--all", "--oneliner", "show", "partition"]).await?,
            nodes: self.nodes().await?,
            cgroup_conf: std::fs::read_to_string(cgroup_conf).unwrap_or_default(),
            user: user.or_else(|| env::var("USER").ok()).unwrap_or_default(),
            group: Group::from_gid(getgid())
                .ok()
                .flatten()
                .map(|group| group.name)
                .unwrap_or_default(),
            ..Site::default()
        };
        if settings.get("AccountingStorageType").ends_with("slurmdbd") {
            let show = async |subject: &[&str], fields: &str| {
                let format = format!("format={fields}");
                self.run("sacctmgr", &[&["-nP", "show"], subject, &[&*format]].concat()).await
            };
            let cluster = format!("cluster={}", settings.get("ClusterName"));
            site.qos = match self.version().await? >= (23, 2) {
                true => show(&["qos"], QOS_FIELDS).await?,
                false => show(&["qos"], QOS_FIELDS.trim_end_matches(NEWER_QOS_FIELDS))
                    .await?
                    .replace('\n', "||\n"),
            };
            site.associations = show(&["association", &cluster], ASSOCIATION_FIELDS).await?;
            site.default_account = show(&["user", &site.user], "DefaultAccount").await?;
            site.is_federated =
                self.run("scontrol", &["show", "federation"]).await?.contains("Federation:");
        }
        Ok(Site { config, ..site })
    }

    /// Reads the nodes after the jobs, so that a job which starts in between is not missed on its node.
    pub(crate) async fn snapshot(&self, name: &str) -> Result<Snapshot> {
        let own = self.jobs(name).await?;
        let format = self.job_format("Feature").await?;
        let mut others =
            parse_jobs(&self.run("squeue", &[&ALL_JOBS[..], &[&*format]].concat()).await?);
        others.retain(|job| !job.is_guest || own.iter().all(|one| one.id != job.id));
        let reservations = self.run("scontrol", &["--oneliner", "show", "reservation"]).await?;
        Ok(Snapshot {
            own,
            others,
            nodes: parse_nodes(&self.nodes().await?),
            reservations: parse_reservations(&reservations),
            now_s: rowen_client::now_ms() / 1_000,
        })
    }

    pub(crate) async fn nodes(&self) -> Result<String> {
        self.run(
            "sinfo",
            &["--all", "--local", "--noheader", "--Node", &format!("--Format={NODE_FIELDS}")],
        )
        .await
    }

    /// This user's jobs with this name, including those that have ended recently.
    pub(crate) async fn jobs(&self, name: &str) -> Result<Vec<Job>> {
        let format = self.job_format("Comment").await?;
        Ok(parse_jobs(
            &self.on_own_jobs("squeue", name, &[&ALL_JOBS[..], &[&*format]].concat()).await?,
        ))
    }

    /// Returns the ID of the new job.
    pub(crate) async fn submit(&self, options: &[String]) -> Result<String> {
        let answer = self.run("sbatch", &[&["--parsable".to_owned()], options].concat()).await?;
        let mut ids = answer.lines().filter_map(|line| line.trim().split(';').next());
        Ok(ids
            .rfind(|id| id.parse::<u64>().is_ok())
            .context("sbatch printed no job ID")?
            .to_owned())
    }

    /// Runs a command that can affect only this user's jobs with this name.
    pub(crate) async fn on_own_jobs(
        &self,
        command: &str,
        name: &str,
        options: &[&str],
    ) -> Result<String> {
        let (name, user) = (format!("--name={name}"), format!("--user={}", getuid()));
        self.run(command, &[&[&*name, &*user], options].concat()).await
    }
}

/// Runs a command with a time limit. Ctrl-C does not reach it, so that the result of a submission is known.
pub(crate) async fn output(name: &str, command: &mut Command) -> Result<String> {
    let running = command.stdin(Stdio::null()).process_group(0).kill_on_drop(true).output();
    let done = timeout(COMMAND_LIMIT, running)
        .await
        .ok()
        .with_context(|| format!("{name} did not finish within {COMMAND_LIMIT:?}"))?;
    let done = done.with_context(|| format!("cannot run {name}"))?;
    ensure!(
        done.status.success(),
        "{name} failed: {}",
        rowen_views::words::shortened(&String::from_utf8_lossy(&done.stderr), 500)
    );
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}
