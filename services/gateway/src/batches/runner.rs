//! Runs the lines of one batch that have no result yet, and commits their results.
//!
//! A runner first writes a segment under its own random name, and then logs the segment together with its usage. If it
//! is killed or fenced in between, the segment belongs to no file, and the next runner repeats those lines.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures::TryStreamExt as _;
use rowen_api::v1::{
    BatchFile, BatchWork, SegmentRun,
    change_batches_request::{AwaitFunds, Change, Claim, Commit},
};
use rowen_client::CallError;
use tokio::{
    sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    commit,
    input::{self, MAX_LINE_BYTES},
    line::{Lines, WAITING_LINES},
    results::{Finished, Outcome, Pending},
    slot::POLL,
};
use crate::{
    accounts::{outbox::Outbox, receipt::Draft},
    billing::Billing,
    buffers::{Buffers, process},
    catalog::live::LiveCatalog,
    control::{link::Link, plane::ControlPlane, reports::Reports},
    dispatch::Dispatcher,
    metrics::Metrics,
    pricing::tariff::rates,
    request_id::RequestIds,
    route::Route,
    store::{SEGMENT_BYTES, Store, StoreError, random},
};

/// The most bytes of one batch's running lines. A line counts as at least `MIN_LINE_BYTES`.
const RUNNING_BYTES: usize = 4 * MAX_LINE_BYTES;
const MIN_LINE_BYTES: usize = 8 << 10;
/// Results wait for a hundredth of the runner's age within these bounds, so that a slow batch has few segments.
const COMMIT_DELAY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));
const FUNDS_POLL: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Leader(#[from] CallError),
    #[error("the cluster did not accept this runner's results")]
    Fenced,
}

/// The parts that all runners use.
pub(crate) struct RunnerParts {
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) catalog: Arc<LiveCatalog>,
    pub(crate) receipts: Arc<Outbox>,
    pub(crate) ids: Arc<RequestIds>,
    pub(crate) plane: Arc<ControlPlane>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) billing: Arc<Billing>,
    pub(crate) dispatcher: Arc<Dispatcher>,
}

pub(super) struct Runner {
    pub(super) parts: Arc<RunnerParts>,
    pub(super) store: Store,
    /// The memory for the requests of all batches, and for their answers. Waiting requests must leave room for answers.
    pub(super) buffers: Arc<[Buffers; 2]>,
    pub(super) batch: String,
    /// The batch's stop reason, or an empty string.
    pub(super) stop: watch::Receiver<String>,
}

impl Runner {
    pub(super) async fn run(self: Arc<Self>) -> Result<(), RunError> {
        let (mut link, runner) = (Link::new(&self.parts.plane), u64::from_le_bytes(random()));
        let claimed =
            link.change(Change::Claim(Claim { batch: self.batch.clone(), runner })).await?;
        let Some(work) = claimed.work.filter(|work| work.runner == runner) else {
            return Ok(());
        };
        tracing::info!(batch = self.batch, finished = work.finished, "running a batch");
        let (link, (sender, receiver)) = (Arc::new(Mutex::new(link)), mpsc::channel(256));
        let result =
            tokio::try_join!(self.feed(&work, sender), self.collect(&work, &link, receiver));
        let mut link = link.lock().await;
        if let Err(RunError::Store(lost @ StoreError::Lost(_))) = result {
            tracing::error!(batch = self.batch, "the batch fails: {lost}");
            link.change(Change::Abandon(self.batch.clone())).await?;
            return Ok(());
        }
        let (micros, ()) = result?;
        if micros < u64::MAX {
            let wait = Change::AwaitFunds(AwaitFunds { batch: self.batch.clone(), micros });
            // A cluster that has not recorded the wait assigns the batch again.
            if link.change(wait).await.is_err() {
                sleep(FUNDS_POLL).await;
            }
        }
        Ok(())
    }

    /// Starts each line when fewer than [`WAITING_LINES`] lack a slot. Returns [`Lines::lacks_micros`].
    async fn feed(
        self: &Arc<Self>,
        work: &BatchWork,
        sender: mpsc::Sender<Finished>,
    ) -> Result<u64, RunError> {
        let file = work.input.clone().unwrap_or_default();
        let lines = Arc::new(self.lines(work, &file)?);
        let requests = self.buffers[0].reserve(&file.tenant);
        let (room, mut running) = (Arc::new(Semaphore::new(RUNNING_BYTES)), JoinSet::new());
        let (mut segments, mut numbers) = (self.store.read(file, 1), 0_u32..);
        while let Some(segment) = segments.try_next().await? {
            for line in input::lines(&segment) {
                let number = if line.is_empty() { None } else { numbers.next() };
                let Some(number) = number.filter(|number| is_open(work, *number)) else { continue };
                let bytes = line.len().max(MIN_LINE_BYTES);
                let permit = room.clone().acquire_many_owned(bytes as u32).await;
                let mut memory = requests.another();
                while memory.resize(bytes).is_err() && self.stop.borrow().is_empty() {
                    sleep(POLL).await;
                }
                let turn = lines.turn(line.len()).await;
                let finish =
                    self.clone().finish(lines.clone(), number, segment.slice_ref(line), turn);
                let sender = sender.clone();
                running.spawn(async move {
                    if let Some(finished) = finish.await {
                        _ = sender.send(finished).await;
                    }
                    drop((permit, memory));
                });
                while running.try_join_next().is_some() {}
            }
        }
        while running.join_next().await.is_some() {}
        Ok(lines.lacks_micros.load(Relaxed))
    }

    fn lines(&self, work: &BatchWork, file: &BatchFile) -> Result<Lines, StoreError> {
        let route = file.input.as_ref().and_then(|input| Route::of_path(&input.endpoint));
        Ok(Lines {
            dispatcher: self.parts.dispatcher.clone(),
            billing: self.parts.billing.clone(),
            key: work.key,
            model: work.model.clone(),
            route: route.ok_or_else(|| StoreError::Lost(file.id.clone()))?,
            rates: rates(&work.price.clone().unwrap_or_default(), false),
            waiting: Arc::new(Semaphore::new(WAITING_LINES)),
            answers: self.buffers[1].reserve(&file.tenant),
            lacks_micros: u64::MAX.into(),
            first_skipped: Default::default(),
        })
    }

    async fn finish(
        self: Arc<Self>,
        lines: Arc<Lines>,
        number: u32,
        line: Bytes,
        turn: OwnedSemaphorePermit,
    ) -> Option<Finished> {
        // The body is copied, so that a slow line does not keep its whole segment in memory.
        let (custom_id, body) = process(line.len(), move || {
            let (id, fields) = input::parse(&line).unwrap_or_default();
            (id, Bytes::from(fields.get("body").unwrap_or_default().to_owned()))
        })
        .await;
        let receipt = Draft::new(self.parts.ids.issue().1, lines.route);
        let (request_id, mut stop) = (receipt.id.header(), self.stop.clone());
        let outcome = tokio::select! {
            biased;
            Ok(reason) = stop.wait_for(|reason| !reason.is_empty()) => Outcome::Stopped(reason.clone()),
            result = lines.run(body, &request_id, turn) => result.transpose()?.unwrap_or_else(Outcome::from),
        };
        Some(Finished { number, receipt, custom_id, outcome })
    }

    async fn collect(
        &self,
        work: &BatchWork,
        link: &Arc<Mutex<Link>>,
        mut results: mpsc::Receiver<Finished>,
    ) -> Result<(), RunError> {
        let (mut work, started) = (work.clone(), Instant::now());
        for file in &mut work.results {
            file.runs.push(SegmentRun { writer: work.runner, segments: 0 });
        }
        while let Some(first) = results.recv().await {
            let due =
                Instant::now() + (started.elapsed() / 100).clamp(COMMIT_DELAY.0, COMMIT_DELAY.1);
            let mut pending = Pending::default();
            pending.add(first);
            while pending.texts.iter().all(|text| text.len() < SEGMENT_BYTES)
                && let Ok(Some(next)) = timeout_at(due, results.recv()).await
            {
                pending.add(next);
            }
            self.commit(&mut work, link, pending).await?;
        }
        Ok(())
    }

    async fn commit(
        &self,
        work: &mut BatchWork,
        link: &Arc<Mutex<Link>>,
        pending: Pending,
    ) -> Result<(), RunError> {
        let (batch, runner, finished) = (self.batch.clone(), work.runner, work.finished);
        work.finished += pending.lines();
        let [output_bytes, error_bytes] = pending.texts.each_ref().map(|text| text.len() as u32);
        for (file, text) in work.results.iter_mut().zip(pending.texts) {
            if !text.is_empty() {
                self.store.append(file, text).await?;
            }
        }
        let commit =
            Commit { batch, runner, finished, output_bytes, error_bytes, ..pending.commit };
        let used = commit.used.unwrap_or_default();
        let (link, lines) = (link.clone().lock_owned().await, (commit, pending.receipts));
        let reports = self.parts.reports.clone();
        let receipts = self.parts.receipts.clone();
        let task = tokio::spawn(commit::commit(reports, receipts, link, work.clone(), lines));
        let response = task.await.map_err(|_| RunError::Fenced)??;
        let after = response.work.filter(|it| (it.runner, it.finished) == (runner, work.finished));
        after.ok_or(RunError::Fenced)?;
        let counters = self.parts.metrics.tokens(&work.model);
        for (counter, tokens) in
            counters.iter().zip([used.input_tokens, used.cached_tokens, used.output_tokens])
        {
            counter.inc_by(tokens);
        }
        let (catalog, holds) = (self.parts.catalog.clone(), pending.holds);
        // A restore lowers the index, so the wait has a limit.
        tokio::spawn(timeout(COMMIT_DELAY.1, async move {
            while catalog.read().version.is_none_or(|(_, index)| index < response.index) {
                sleep(POLL).await;
            }
            drop(holds);
        }));
        Ok(())
    }
}

/// Whether a line had no result when the batch was claimed.
fn is_open(work: &BatchWork, number: u32) -> bool {
    work.done.get(number as usize / 8).is_some_and(|bits| bits & (1 << (number % 8)) == 0)
}
