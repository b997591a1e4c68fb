//! The *feeder*: the loop that submits guest jobs while fillers lack instances, and withdraws those that are in the way.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    time::Duration,
};

use anyhow::{Context as _, Result};
use rowen_agent::clock::boottime_ms;
use rowen_api::v1::{self, GetGuestsRequest, Guests};
use rowen_client::Client;
use rowen_views::words;
use tokio::time::{sleep, timeout};

use crate::{
    config::Config,
    directory::Directory,
    jobs::Jobs,
    launch::Launcher,
    offers::Request,
    partition::Partition,
    slurm::Slurm,
    snapshot::{Job, Snapshot},
    waits::Waits,
};

/// The target of log lines that are each needed, and whose rate the feeder limits itself.
pub const UNLIMITED: &str = "rowen::record";
/// The interval at which the cluster is asked for its demand. Slurm is asked less often.
pub(crate) const TURN: Duration = Duration::from_secs(1);
/// The longest wait for the cluster. Guests must give way even if it does not answer.
const CALL_LIMIT: Duration = Duration::from_secs(3);
/// The interval at which the settings of Slurm are read again.
const CHECK_MS: u64 = 600_000;

pub(crate) struct Feeder<'a> {
    args: &'a Config,
    slurm: Slurm,
    client: Client,
    directory: &'a mut Directory,
    launcher: Launcher<'a>,
    /// The last result of the check, and when it expires.
    partition: Option<(Partition, u64)>,
    /// The limits that the site's jobs were waiting for at the last poll, as reasons and accounts.
    limits: BTreeSet<(String, String)>,
    jobs: Jobs,
    waits: Waits,
    /// Whether the running guests have an address that the replica no longer has.
    has_moved: bool,
    polled_at_ms: Option<u64>,
    problems: Vec<String>,
    /// Describes the pending jobs.
    queue: String,
    /// The jobs whose end the cluster has not been told of.
    ended: Vec<String>,
    /// The jobs that have received the signal to leave, each with its Unix time, and whether `scancel` has followed.
    withdrawn: BTreeMap<String, (u64, bool)>,
}

/// Gives a call to the cluster a time limit.
async fn limited<T, E: Into<anyhow::Error>>(call: impl Future<Output = Result<T, E>>) -> Result<T> {
    timeout(CALL_LIMIT, call)
        .await
        .ok()
        .context("the cluster or the shared directory does not answer")?
        .map_err(Into::into)
}

impl<'a> Feeder<'a> {
    pub(crate) fn new(
        slurm: Slurm,
        client: Client,
        directory: &'a mut Directory,
        launcher: Launcher<'a>,
        partition: Option<Partition>,
    ) -> Self {
        let (record, mut jobs) = (&mut directory.record, Jobs::default());
        record.jobs.iter().for_each(|id| jobs.excuse(id));
        record.options = launcher.args.owner_options();
        record.node_dirs.insert(launcher.node_dir());
        record.shared_dirs.insert(launcher.shared.clone());
        let addr = launcher.addr.clone().unwrap_or_default();
        let has_moved = !record.addr.is_empty() && record.addr != addr;
        record.addr = addr;
        let waits = Waits::new(record.waits);
        directory.save();
        Feeder {
            args: launcher.args,
            slurm,
            client,
            launcher,
            partition: partition.map(|partition| (partition, boottime_ms() + CHECK_MS)),
            limits: BTreeSet::new(),
            jobs,
            waits,
            directory,
            has_moved,
            polled_at_ms: None,
            problems: Vec::new(),
            queue: "starting".into(),
            ended: Vec::new(),
            withdrawn: BTreeMap::new(),
        }
    }

    async fn guests(&mut self) -> Result<Guests> {
        let guests = limited(self.client.get_guests(GetGuestsRequest {})).await?;
        self.jobs.see(&guests, boottime_ms());
        Ok(guests)
    }

    pub(crate) async fn turn(&mut self) {
        let has_demand = self.guests().await.is_ok_and(|guests| !guests.demand.is_empty());
        let is_idle = !has_demand
            && self.jobs.is_empty()
            && self.problems.is_empty()
            && !self.waits.is_watching();
        let is_due = |at_ms: u64| {
            !is_idle && boottime_ms() + 500 >= at_ms + self.args.poll.as_millis() as u64
        };
        if self.polled_at_ms.is_none_or(is_due) {
            // The first round only looks for the jobs of an earlier run, and must not delay the first guest.
            let is_free = self.polled_at_ms.is_none() && is_idle;
            self.polled_at_ms = Some(if is_free { 0 } else { boottime_ms() });
            let problems = self
                .round()
                .await
                .unwrap_or_else(|error| vec![format!("cannot manage guest jobs: {error:#}")]);
            problems
                .iter()
                .filter(|one| !self.problems.contains(one))
                .for_each(|problem| tracing::warn!("{problem}"));
            self.problems = problems;
            self.directory.record.jobs = self.jobs.ids();
            self.directory.record.waits = self.waits.totals;
            self.directory.save();
        }
        if let Err(error) = self.cancel_overdue().await.and(self.report().await) {
            tracing::warn!("{error:#}");
        }
    }

    async fn report(&mut self) -> Result<()> {
        let request = v1::ReportFeederRequest {
            feeder: self.launcher.name.clone(),
            problems: self.problems.clone(),
            queue: self.queue.clone(),
            slurm_waits: Some(self.waits.report()),
            ended_jobs: self.ended.clone(),
        };
        limited(self.client.report_feeder(request)).await?;
        self.ended.clear();
        Ok(())
    }

    /// Returns the current problems.
    async fn round(&mut self) -> Result<Vec<String>> {
        let (mut site, now_ms) = (self.slurm.snapshot(&self.launcher.name).await?, boottime_ms());
        self.withdrawn.retain(|id, _| site.own.iter().any(|job| job.id == *id));
        for job in &mut site.own {
            job.preempt_s = job.preempt_s.or(self.withdrawn.get(&job.id).map(|(at_s, _)| *at_s));
        }
        if let Some(nodes) = &mut self.directory.record.nodes {
            nodes.extend(site.own.iter().flat_map(|job| job.nodes.clone()));
        }
        for (job, has_failed) in self.jobs.take_ended(&site.own) {
            self.ended.push(job.id.clone());
            if has_failed {
                self.failed(&job, now_ms);
            }
        }
        let active = || {
            site.own.iter().filter(|job| job.is_pending() || job.is_running()).map(|job| &job.id)
        };
        let partition = match self.check(&site).await? {
            Ok(partition) => partition,
            Err(error) => {
                self.withdraw(active()).await?;
                return Err(error);
            }
        };
        let mut way = self.waits.observe(&site, &partition, self.args.poll.as_secs());
        if self.has_moved {
            way.withdraw.extend(active().map(|id| (id.clone(), "the replica has moved".into())));
        }
        way.withdraw.iter().for_each(
            |(id, why)| tracing::info!(target: UNLIMITED, "withdrawing guest job {id}: {why}"),
        );
        self.withdraw(way.withdraw.keys()).await?;
        self.has_moved = false;

        self.report().await?; // The demand then includes the instances of the jobs that have ended.
        let guests = self.guests().await?;
        let round = self.jobs.plan((&site, &mut way), &guests, (&partition, self.args), now_ms);
        round.cancel.iter().for_each(|id| tracing::info!(target: UNLIMITED, "canceling guest job {id}, which no filler can use"));
        self.cancel(round.cancel.iter()).await?;
        self.queue = round.queue;
        // An administrator may raise the limit.
        if let Some((_, until_ms)) = self.partition.as_mut().filter(|_| way.reached.is_some()) {
            *until_ms = (*until_ms).min(now_ms + 2 * self.args.poll.as_millis() as u64);
        }
        limited(self.launcher.prepare(&mut self.client, &self.slurm, &partition)).await?;
        for request in &round.submit {
            if !self.submit(request, &site, &partition, now_ms).await {
                break;
            }
        }
        Ok(round.problems)
    }

    /// Reads the settings of Slurm if they are old, or if a job has begun to wait for a limit. The inner error means that
    /// guests can no longer be preempted.
    async fn check(&mut self, site: &Snapshot) -> Result<Result<Partition>> {
        let waiting = site.others.iter().filter(|job| {
            job.is_pending() && ["Assoc", "QOS", "Max"].iter().any(|s| job.reason.starts_with(s))
        });
        let limits: BTreeSet<_> =
            waiting.map(|job| (job.reason.clone(), job.account.clone())).collect();
        let is_known = limits.is_subset(&self.limits);
        self.limits = limits;
        if let Some((last, _)) =
            self.partition.as_ref().filter(|(_, until_ms)| is_known && boottime_ms() < *until_ms)
        {
            return Ok(Ok(last.clone()));
        }
        let (result, last) =
            (self.slurm.describe().await, self.partition.take().map(|(last, _)| last));
        let checked = match (result, &last) {
            (Ok(description), _) => Partition::check(&description, self.args),
            (Err(error), Some(last)) => {
                tracing::warn!("cannot read the settings of Slurm again: {error:#}");
                Ok(last.clone())
            }
            (Err(error), None) => return Err(error),
        };
        if let Ok(new) = &checked {
            let is_new = |text: &&String| {
                last.as_ref().is_none_or(|last| !last.notes().any(|old| old == *text))
            };
            new.notes().filter(is_new).for_each(|text| tracing::warn!("{text}"));
            self.partition = Some((new.clone(), boottime_ms() + CHECK_MS));
        }
        Ok(checked.context("guests are withdrawn until `rowen guest --check` passes"))
    }

    /// Signals connected guests as a preemption does. `scancel` would also signal `srun`, which kills the agent at once.
    async fn withdraw(&mut self, ids: impl Iterator<Item = &String>) -> Result<()> {
        let ids = ids.filter(|id| !self.withdrawn.contains_key(*id));
        let (connected, others): (Vec<&String>, Vec<&String>) =
            ids.partition(|id| self.jobs.has_connected(id));
        if !connected.is_empty() {
            self.withdrawn.extend(
                connected.iter().map(|id| ((*id).clone(), (rowen_client::now_ms() / 1_000, false))),
            );
            let options: Vec<&str> = ["--quiet", "--signal=TERM"]
                .into_iter()
                .chain(connected.iter().map(|id| id.as_str()))
                .collect();
            if let Err(error) =
                self.slurm.on_own_jobs("scancel", &self.launcher.name, &options).await
            {
                tracing::warn!("{error:#}"); // `cancel_overdue` ends these jobs.
            }
        }
        self.cancel(others.into_iter()).await
    }

    /// Cancels the withdrawn jobs whose grace time has passed, as Slurm does after a preemption.
    async fn cancel_overdue(&mut self) -> Result<()> {
        let grace_ms = self.partition.as_ref().map_or(0, |(own, _)| own.grace_ms);
        let is_overdue = |at_s: u64| rowen_client::now_ms() >= (at_s + 1) * 1_000 + grace_ms;
        let overdue = self.withdrawn.iter().filter(|(id, (at_s, is_done))| {
            !is_done && is_overdue(*at_s) && self.jobs.contains(id)
        });
        let overdue: Vec<String> = overdue.map(|(id, _)| id.clone()).collect();
        self.cancel(overdue.iter()).await?;
        self.withdrawn
            .iter_mut()
            .filter(|(id, _)| overdue.contains(id))
            .for_each(|(_, (_, is_done))| *is_done = true);
        Ok(())
    }

    async fn cancel(&mut self, ids: impl Iterator<Item = &String>) -> Result<()> {
        let ids: Vec<&str> = ids.map(String::as_str).collect();
        if !ids.is_empty() {
            ids.iter().for_each(|id| self.jobs.excuse(id));
            self.slurm
                .on_own_jobs("scancel", &self.launcher.name, &[&["--quiet"], &ids[..]].concat())
                .await?;
        }
        Ok(())
    }

    fn failed(&mut self, job: &Job, now_ms: u64) {
        let (Job { id, state, last_field: comment, .. }, node) = (job, job.node());
        let log = self.launcher.node_dir().join(format!("logs/{id}.log"));
        let mut why = format!("job {id} ended as {state}");
        if !node.is_empty() {
            let cause = if comment.is_empty() { "it logged no error" } else { comment };
            why += &format!(
                " on {node}: {}; see {} on that node",
                words::shortened(cause, 300),
                log.display()
            );
        }
        tracing::warn!("{why}");
        self.jobs.fail(node, why, now_ms);
    }

    /// Returns whether further jobs may be submitted in this round.
    async fn submit(
        &mut self,
        request: &Request,
        site: &Snapshot,
        partition: &Partition,
        now_ms: u64,
    ) -> bool {
        let (node, memory_mib) = (&request.node, site.nodes[&request.node].total.memory_mib);
        match self
            .slurm
            .submit(&self.launcher.options(request, partition, memory_mib))
            .await
            .map_err(|error| format!("{error:#}"))
        {
            Ok(id) => {
                tracing::info!(target: UNLIMITED, "submitted guest job {id} for {node}");
                self.jobs.submitted(&id);
                self.directory
                    .record
                    .nodes
                    .iter_mut()
                    .for_each(|nodes| nodes.extend([node.clone()]));
                true
            }
            Err(error) if error.contains("SubmitJob") => {
                self.queue = "Slurm's limit on submitted jobs is reached".into();
                false
            }
            Err(error) => {
                tracing::warn!("cannot submit a guest job for {node}: {error}");
                self.jobs.fail(node, error, now_ms);
                false
            }
        }
    }

    /// SIGINT drains a guest as a preemption does, but is not counted as one.
    pub(crate) async fn stop(&mut self) -> Result<()> {
        tracing::info!("canceling the guest jobs");
        let name = self.launcher.name.clone();
        let limit =
            Duration::from_millis(self.partition.as_ref().map_or(0, |(own, _)| own.grace_ms))
                + 2 * TURN;
        let drain = async {
            self.slurm.on_own_jobs("scancel", &name, &["--quiet", "--state=PENDING"]).await?;
            self.slurm
                .on_own_jobs("scancel", &name, &["--quiet", "--state=RUNNING", "--signal=INT"])
                .await?;
            while self.guests().await?.nodes.iter().any(|node| self.jobs.contains(&node.job)) {
                sleep(TURN / 5).await;
            }
            anyhow::Ok(())
        };
        let _ = timeout(limit, drain).await; // The next command ends any remaining job.
        let canceled = self.slurm.on_own_jobs("scancel", &name, &["--quiet"]).await;
        self.queue.clear();
        self.problems.clear();
        let _ = fs::remove_file(self.launcher.shared.join("token"));
        let revoked = self.launcher.revoke_tokens(&mut self.client, "").await;
        if let Err(error) = revoked.and(self.report().await) {
            tracing::warn!(
                "cannot revoke the guests' token, which expires within a day: {error:#}"
            );
        }
        canceled
            .map(drop)
            .with_context(|| format!("cannot cancel the guest jobs; run `scancel --name={name}`"))
    }
}
