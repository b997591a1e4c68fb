//! The *feeder*: the loop that keeps guest jobs in Slurm's queue while fillers lack instances.

use std::{
    collections::VecDeque,
    fs::{self, File},
    path::{Path, PathBuf, absolute},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rowen_agent::clock::boottime_ms;
use rowen_api::v1::{self, GetGuestsRequest, Guests};
use rowen_client::{Client, now_ms, random_id};
use rowen_terminal::ClusterArgs;
use rowen_tls::{JoinToken, write_secret};
use rowen_views::words;
use sha2::{Digest, Sha256};
use tokio::time::{sleep, timeout};

use super::{
    allocation::private_dir,
    args::GuestArgs,
    jobs::{Jobs, Round},
    partition::Partition,
    services::Services,
    slurm::{Job, Slurm},
};
use crate::verbs::{runtime::interrupted, serve::survive_hangups};

/// The interval at which the cluster is asked for its demand. Slurm is asked less often.
const TURN: Duration = Duration::from_secs(1);
/// A token is replaced after half of this time.
const TOKEN_MS: u64 = 24 * 3_600_000;
const KEPT_LOGS: usize = 100;

struct Feeder<'a> {
    args: &'a GuestArgs,
    slurm: Slurm,
    partition: Partition,
    client: Client,
    /// The name of all its jobs, and the prefix of its tokens' names.
    name: String,
    shared: PathBuf,
    jobs: Jobs,
    token: String,
    /// The logs of the jobs that have ended, oldest first.
    logs: VecDeque<PathBuf>,
    polled_at_ms: Option<u64>,
    problems: Vec<String>,
    /// The last [`Round::queue`].
    queue: String,
}

/// Runs until SIGTERM or Ctrl-C, and then cancels the jobs.
pub(super) async fn run(
    args: &GuestArgs,
    slurm: Slurm,
    partition: Partition,
    cluster: &ClusterArgs,
) -> Result<()> {
    let mut interrupted = interrupted()?;
    survive_hangups()?;
    let dir = absolute(&args.dir)?;
    let (_lock, name) = identity(&dir)?;
    let shared = args
        .shared_dir
        .as_ref()
        .map_or(Ok(dir.join("jobs")), |shared| absolute(shared.join(&name)))?;
    ensure!(
        !shared.to_string_lossy().contains(['%', '\\']),
        "Slurm cannot write logs to {}; choose a --shared-dir without % and \\",
        shared.display()
    );
    ensure!(args.node_dir.is_absolute(), "--node-dir: must be an absolute path");
    ensure!(
        args.sbatch
            .iter()
            .all(|word| !word.starts_with("--export") || word.starts_with("--export=ALL")),
        "guests need this command's environment; use --export=ALL,NAME=VALUE to add a variable"
    );
    let mut services = Services::default();
    let client = match args.connect {
        true => cluster.client(),
        false => services.start(args, &slurm.rowen, &dir).await?,
    };
    let (jobs, token, logs, polled_at_ms, problems, queue) = Default::default();
    let mut feeder = Feeder {
        args,
        slurm,
        partition,
        client,
        name,
        shared,
        jobs,
        token,
        logs,
        polled_at_ms,
        problems,
        queue,
    };
    feeder.write_script()?;
    feeder.renew_token().await.context("guests need a cluster with TLS and join tokens")?;
    tracing::info!("submitting Slurm jobs named {} while fillers lack instances", feeder.name);
    while timeout(TURN, &mut interrupted).await.is_err() {
        services.revive();
        if let Err(error) = feeder.turn().await {
            tracing::warn!("{error:#}");
        }
    }
    let result = feeder.stop().await;
    services.stop().await;
    result
}

/// Locks the directory, and returns the name of its jobs. A copy of the directory has another name.
fn identity(dir: &Path) -> Result<(File, String)> {
    let path = dir.join("feeder");
    let file = fs::create_dir_all(dir)
        .and_then(|()| File::options().create(true).append(true).open(&path));
    let mut file = file.with_context(|| format!("--dir: cannot write {}", path.display()))?;
    file.try_lock().with_context(|| {
        format!("cannot lock {}; is another `rowen guest` using this --dir?", path.display())
    })?;
    if file.metadata()?.len() == 0 {
        std::io::Write::write_all(&mut file, random_id().as_bytes())?;
        file.sync_all()?;
    }
    let hash = Sha256::digest(
        [&fs::read(&path)?, path.canonicalize()?.as_os_str().as_encoded_bytes()].concat(),
    );
    Ok((
        file,
        format!("rowen-guest-{:08x}", u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])),
    ))
}

impl Feeder<'_> {
    async fn guests(&mut self) -> Result<Guests> {
        let guests = self.client.get_guests(GetGuestsRequest {}).await?;
        self.jobs.see(&guests, boottime_ms());
        Ok(guests)
    }

    async fn turn(&mut self) -> Result<()> {
        let is_idle = self.guests().await?.demand.is_empty()
            && self.jobs.is_empty()
            && self.problems.is_empty();
        if self.polled_at_ms.is_some_and(|at_ms| {
            is_idle || boottime_ms() < at_ms + self.args.poll.as_millis() as u64
        }) {
            return self.report(self.problems.clone()).await;
        }
        let problems = self
            .round()
            .await
            .unwrap_or_else(|error| vec![format!("cannot manage guest jobs: {error:#}")]);
        // The first round only looks for the jobs of an earlier run, and must not delay the first guest.
        let is_free = self.polled_at_ms.is_none() && is_idle;
        self.polled_at_ms = Some(if is_free { 0 } else { boottime_ms() });
        self.report(problems).await
    }

    async fn report(&mut self, problems: Vec<String>) -> Result<()> {
        problems
            .iter()
            .filter(|one| !self.problems.contains(one))
            .for_each(|problem| tracing::warn!("{problem}"));
        self.problems.clone_from(&problems);
        self.client
            .report_feeder(v1::ReportFeederRequest {
                feeder: self.name.clone(),
                problems,
                queue: self.queue.clone(),
            })
            .await?;
        Ok(())
    }

    /// Returns the current problems.
    async fn round(&mut self) -> Result<Vec<String>> {
        // Sites purge old files from shared directories.
        if !self.shared.join("job.sh").exists() {
            self.write_script()?;
        }
        self.renew_token().await?;
        let (queue, now_ms) = (self.slurm.jobs(&self.name).await?, boottime_ms());
        for (job, has_failed) in self.jobs.take_ended(&queue) {
            self.ended(&job, has_failed, now_ms);
        }
        let guests = self.guests().await?;
        let round =
            self.jobs.plan(&queue, &guests, (self.partition, self.args.max_jobs as usize), now_ms);
        if !round.cancel.is_empty() {
            let options: Vec<&str> = ["--quiet", "--state=PENDING"]
                .into_iter()
                .chain(round.cancel.iter().map(String::as_str))
                .collect();
            self.slurm.on_own_jobs("scancel", &self.name, &options).await?;
        }
        for _ in 0..round.submit {
            if let Err(error) = self.submit(&round).await {
                tracing::warn!("{error:#}");
                self.jobs.fail("", format!("{error:#}"), now_ms);
                break;
            }
        }
        self.queue = round.queue;
        Ok(round.problems)
    }

    fn ended(&mut self, Job { id, state, node, .. }: &Job, has_failed: bool, now_ms: u64) {
        let log = self.shared.join(format!("{id}.log"));
        if has_failed {
            let cause = match fs::read(&log) {
                Ok(bytes) => {
                    let text = String::from_utf8_lossy(&bytes);
                    let last = text
                        .lines()
                        .rfind(|line| line.starts_with("error: "))
                        .or_else(|| text.lines().find(|line| line.contains("error")));
                    format!(
                        "{}; see {}",
                        words::shortened(last.unwrap_or("it logged no error"), 300),
                        log.display()
                    )
                }
                Err(_) => format!(
                    "it wrote no log; check that the nodes can write to {}",
                    self.shared.display()
                ),
            };
            let why = format!(
                "job {id} ended as {state}{}{node}: {cause}",
                if node.is_empty() { "" } else { " on " }
            );
            tracing::warn!("{why}");
            self.jobs.fail(node, why, now_ms);
        }
        self.logs.push_back(log);
        for old in self.logs.drain(..self.logs.len().saturating_sub(KEPT_LOGS)) {
            let _ = fs::remove_file(old);
        }
    }

    /// The operator's options come before those that keep a guest preemptible and recognizable, which therefore win.
    async fn submit(&mut self, round: &Round) -> Result<()> {
        let (args, shared) = (self.args, self.shared.display());
        let is_given = |prefix: &str| args.sbatch.iter().any(|word| word.starts_with(prefix));
        let mut options = vec![format!("--gres=gpu:{}", args.gpus.unwrap_or(round.request.gpus))];
        options.extend(args.gpus.is_none().then(|| "--exclusive".into()));
        // With `--mem=0`, a job has all memory of its node.
        let (cpus, memory_mib) =
            args.gpus.map_or((0, 0), |_| (round.request.cpus, round.request.memory_mib));
        options
            .extend((cpus > 0 && !is_given("--cpus")).then(|| format!("--cpus-per-task={cpus}")));
        options.extend(
            ((args.gpus.is_none() || memory_mib > 0) && !is_given("--mem"))
                .then(|| format!("--mem={memory_mib}")),
        );
        options.extend(
            (!round.request.excluded.is_empty())
                .then(|| format!("--exclude={}", round.request.excluded.join(","))),
        );
        options.extend(
            args.sbatch.iter().cloned().chain(args.qos.iter().map(|qos| format!("--qos={qos}"))),
        );
        options.extend(
            ["--parsable", "--nodes=1", "--ntasks=1", "--no-requeue", "--output=%j.log"]
                .map(String::from),
        );
        options.extend([
            format!("--time={}", self.partition.time_limit_ms / 60_000),
            format!("--partition={}", args.partition),
            format!("--job-name={}", self.name),
            format!("--chdir={shared}"),
            format!("{shared}/job.sh"),
        ]);
        let answer = self.slurm.run("sbatch", &options).await?;
        let id = answer
            .lines()
            .filter_map(|line| line.trim().split(';').next())
            .rfind(|id| id.parse::<u64>().is_ok());
        let id = id.context("sbatch printed no job ID")?;
        tracing::info!("submitted guest job {id}");
        self.jobs.submitted(id);
        Ok(())
    }

    fn write_script(&self) -> Result<()> {
        let agent = [
            self.slurm.rowen.display().to_string(),
            "agent".into(),
            "--guest".into(),
            format!("--grace={}ms", self.partition.grace_ms),
            format!("--dir={}", self.args.node_dir.join(&self.name).display()),
            format!("--join-token-file={}", self.shared.join("token").display()),
        ];
        let quoted = |word: String| words::command(&[word]);
        let script = format!(
            "#!/bin/sh\npartition={} qos={} srun={}\nset -- {}\n{}",
            quoted(self.args.partition.clone()),
            quoted(self.args.qos.as_deref().unwrap_or("").to_lowercase()),
            quoted(self.slurm.program("srun")?.display().to_string()),
            words::command(&[&agent[..], &self.args.agent_arg].concat()),
            include_str!("job.sh"),
        );
        private_dir(&self.shared)?;
        write_secret(&self.shared.join("job.sh"), &script)
    }

    async fn tokens(&mut self) -> Result<Vec<v1::JoinToken>> {
        let all = self.client.list_join_tokens(v1::ListJoinTokensRequest {}).await?.tokens;
        Ok(all.into_iter().filter(|token| token.name.starts_with(&self.name)).collect())
    }

    /// Replaces a token that is old or revoked. Jobs read the file when they start.
    async fn renew_token(&mut self) -> Result<()> {
        let (tokens, file) = (self.tokens().await?, self.shared.join("token"));
        if file.exists()
            && tokens
                .iter()
                .any(|one| one.name == self.token && one.expires_unix_ms > now_ms() + TOKEN_MS / 2)
        {
            return Ok(());
        }
        // Any other token belongs to an earlier run, or could not be saved.
        self.revoke_other_tokens().await?;
        let secret: [u8; 32] = Sha256::digest(random_id() + &random_id()).into();
        let name = format!("{}-{:.8}", self.name, random_id());
        let request = v1::AddJoinTokenRequest {
            name: name.clone(),
            role: "guest".into(),
            good_for_ms: TOKEN_MS,
            secret_sha256: Sha256::digest(secret).to_vec(),
            ..Default::default()
        };
        let answer = self.client.add_join_token(request).await?;
        write_secret(&file, &JoinToken::new(&answer.authority, secret, answer.replicas).reveal())?;
        self.token = name;
        Ok(())
    }

    async fn revoke_other_tokens(&mut self) -> Result<()> {
        for v1::JoinToken { name, .. } in self.tokens().await? {
            if name != self.token {
                self.client
                    .revoke_join_token(v1::RevokeJoinTokenRequest { request: None, name })
                    .await?;
            }
        }
        Ok(())
    }

    /// SIGINT drains a guest as a preemption does, but is not counted as one.
    async fn stop(&mut self) -> Result<()> {
        tracing::info!("canceling the guest jobs");
        let limit = Duration::from_millis(self.partition.grace_ms) + 2 * TURN;
        let drain = async {
            self.slurm.on_own_jobs("scancel", &self.name, &["--quiet", "--state=PENDING"]).await?;
            self.slurm
                .on_own_jobs("scancel", &self.name, &["--quiet", "--state=RUNNING", "--signal=INT"])
                .await?;
            while self.guests().await?.nodes.iter().any(|node| self.jobs.contains(&node.job)) {
                sleep(TURN / 5).await;
            }
            anyhow::Ok(())
        };
        let _ = timeout(limit, drain).await; // The next command ends any remaining job.
        let canceled = self.slurm.on_own_jobs("scancel", &self.name, &["--quiet"]).await;
        self.token.clear();
        self.queue.clear();
        let _ = fs::remove_file(self.shared.join("token"));
        if let Err(error) = async {
            self.revoke_other_tokens().await?;
            self.report(Vec::new()).await
        }
        .await
        {
            tracing::warn!(
                "cannot revoke the guests' token, which expires within a day: {error:#}"
            );
        }
        canceled.map(drop).with_context(|| {
            format!("cannot cancel the guest jobs; run `scancel --name={}`", self.name)
        })
    }
}
