//! Writes, reads and expires the receipts in the store.
//!
//! An object is named `MONTH/TENANT/HOUR/MINUTE/PROCESS-NUMBER`, where each time is the start of its period in Unix
//! milliseconds. A request's ID contains its time, so a lookup reads one minute of one tenant.

use std::{ops::Range, sync::Arc, time::Duration};

use futures::{
    Stream, StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use object_store::path::Path;
use prost::Message as _;
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};

use crate::{
    accounts::{
        ledger::{next_month_ms, period_start_ms},
        outbox::{MINUTE_MS, Outbox, Write},
        receipt::{Receipt, Segment},
    },
    buffers::Buffers,
    clock::Clock,
    config::Config,
    contact::Contact,
    control::{link::Link, plane::ControlPlane},
    store::{RECEIPTS, Store, StoreError},
    trouble::Trouble,
};

const HOUR_MS: u64 = 60 * MINUTE_MS;
const WRITES_AT_ONCE: usize = 32;
const READ_AHEAD: usize = 8;
/// The memory of one reader, and of all readers.
pub(crate) const READER_BYTES: usize = 1 << 20;
const ALL_READERS_BYTES: usize = 64 << 20;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const SWEEP_INTERVAL: Duration = Duration::from_secs(3_600);

/// The receipts of all gateways.
pub(crate) struct Archive {
    pub(crate) config: Arc<Config>,
    pub(crate) clock: Arc<Clock>,
    contact: Arc<Contact>,
    receipts: Arc<Outbox>,
    process: u64,
    store: Store,
    pub(crate) readers: Buffers,
    /// Fetches invoices, one at a time.
    pub(crate) link: Mutex<Link>,
    /// Locked during a flush, so that an older copy of a segment cannot replace a newer copy.
    flushing: Mutex<()>,
}

/// The receipts of one object, and the start of their minute.
pub(crate) type Found = Result<(u64, Vec<Receipt>), StoreError>;

impl Archive {
    /// Returns `None` if receipts are off.
    pub(crate) fn open(
        config: &Arc<Config>,
        clock: &Arc<Clock>,
        contact: &Arc<Contact>,
        receipts: &Arc<Outbox>,
        plane: &Arc<ControlPlane>,
        store: &Store,
    ) -> Option<Arc<Archive>> {
        config.has_receipts().then(|| {
            Arc::new(Archive {
                config: config.clone(),
                clock: clock.clone(),
                contact: contact.clone(),
                receipts: receipts.clone(),
                process: plane.process,
                store: store.area(RECEIPTS),
                readers: Buffers::new(ALL_READERS_BYTES),
                link: Link::new(plane).into(),
                flushing: Mutex::default(),
            })
        })
    }

    /// Never returns.
    pub(crate) async fn keep_writing(self: Arc<Self>) {
        let mut trouble = Trouble::default();
        loop {
            sleep(self.config.report_interval).await;
            // A separate task finishes its writes even if this task is aborted.
            match tokio::spawn(self.clone().flush()).await {
                Ok(Err(error)) => trouble.warn("write receipts, which stay in memory", error),
                _ => trouble.clear(),
            }
        }
    }

    /// Writes the last receipts of a stopping gateway.
    pub(crate) async fn close(self: &Arc<Self>) {
        _ = timeout(CLOSE_TIMEOUT / 2, self.receipts.wait_for_expected()).await;
        if !matches!(timeout(CLOSE_TIMEOUT, self.clone().flush()).await, Ok(Ok(()))) {
            let count = self.receipts.unwritten.get();
            tracing::error!("{count} receipts are lost, because the store is unavailable");
        }
    }

    async fn flush(self: Arc<Self>) -> Result<(), StoreError> {
        let _turn = self.flushing.lock().await;
        let due = self.receipts.sweep(self.clock.unix_ms());
        for names in due.chunks(WRITES_AT_ONCE) {
            let writes =
                Vec::from_iter(names.iter().filter_map(|it| self.receipts.copy(it.clone())));
            self.store.require().await?;
            let results = futures::future::join_all(writes.iter().map(|it| self.put(it))).await;
            self.store.require().await?;
            let written = writes.iter().zip(&results).filter(|(_, result)| result.is_ok());
            written.for_each(|(write, _)| self.receipts.note_written(write));
            results.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    async fn put(
        &self,
        Write { slot: (tenant, minute_ms), number, encoded, .. }: &Write,
    ) -> Result<(), StoreError> {
        let name = format!("{:016x}-{number}", self.process);
        let path = hour(tenant, *minute_ms).join(minute_ms.to_string()).join(name);
        self.store.put(&path, encoded.clone().into()).await
    }

    /// Deletes expired months, and never returns.
    pub(crate) async fn keep_sweeping(self: Arc<Self>) {
        loop {
            self.store.wait_until_known(&self.contact, self.config.report_interval).await;
            let sweep = async {
                let kept_ms = self.kept_from_ms(self.clock.expiry_ms());
                for month_ms in self.periods(&Path::default(), 0..kept_ms).await? {
                    self.store.delete(&month_ms.to_string()).await?;
                }
                Ok::<_, StoreError>(())
            };
            if let Err(error) = sweep.await {
                tracing::warn!("cannot delete expired receipts: {error}");
            }
            sleep(SWEEP_INTERVAL).await;
        }
    }

    /// The start of the oldest month whose receipts have not expired.
    fn kept_from_ms(&self, now_ms: u64) -> u64 {
        period_start_ms(
            "month",
            now_ms.saturating_sub(self.config.keep_receipts.as_millis() as u64),
        )
    }

    /// A tenant's objects whose minutes overlap `range`, ordered by minute. The caller filters their receipts.
    pub(crate) async fn scan(
        self: &Arc<Self>,
        tenant: &str,
        range: Range<u64>,
        is_newest_first: bool,
    ) -> Result<BoxStream<'static, Found>, StoreError> {
        self.store.require().await?;
        let now_ms = self.clock.unix_ms();
        let range = range.start.max(self.kept_from_ms(now_ms)) / MINUTE_MS * MINUTE_MS
            ..range.end.min(now_ms + HOUR_MS);
        let mut directories = Vec::new();
        if range.end.saturating_sub(range.start) <= MINUTE_MS {
            directories.extend(
                (!range.is_empty())
                    .then(|| hour(tenant, range.start).join(range.start.to_string())),
            );
        } else {
            let mut month_ms = period_start_ms("month", range.start);
            while month_ms < range.end {
                let parent = Path::from_iter([&month_ms.to_string(), tenant]);
                let hours =
                    self.periods(&parent, range.start / HOUR_MS * HOUR_MS..range.end).await?;
                directories.extend(hours.into_iter().map(|hour_ms| hour(tenant, hour_ms)));
                month_ms = next_month_ms(month_ms);
            }
        }
        if is_newest_first {
            directories.reverse();
        }
        let (lister, reader) = (self.store.clone(), self.store.clone());
        let objects = stream::iter(directories).then(move |directory| {
            objects(lister.clone(), directory, range.clone(), is_newest_first)
        });
        let read = move |(minute_ms, path)| read(reader.clone(), minute_ms, path);
        Ok(objects.try_flatten().map_ok(read).try_buffered(READ_AHEAD).boxed())
    }

    /// The subdirectories whose names are times in `range`, in order.
    async fn periods(&self, parent: &Path, range: Range<u64>) -> Result<Vec<u64>, StoreError> {
        let names = self.store.directories(parent).await?;
        let mut times = Vec::from_iter(
            names.iter().filter_map(|it| it.parse().ok()).filter(|it| range.contains(it)),
        );
        times.sort_unstable();
        Ok(times)
    }
}

fn hour(tenant: &str, unix_ms: u64) -> Path {
    let [month, hour] =
        [period_start_ms("month", unix_ms), unix_ms / HOUR_MS * HOUR_MS].map(|it| it.to_string());
    Path::from_iter([&month, tenant, &hour])
}

/// The objects below a directory whose minutes start in `range`.
async fn objects(
    store: Store,
    directory: Path,
    range: Range<u64>,
    is_newest_first: bool,
) -> Result<impl Stream<Item = Result<(u64, Path), StoreError>>, StoreError> {
    let (mut listed, mut found) = (store.list(&directory), Vec::new());
    while let Some(object) = listed.try_next().await? {
        let minute_ms = object.location.parts().nth(3).and_then(|it| it.as_ref().parse().ok());
        found.extend(minute_ms.filter(|it| range.contains(it)).map(|it| (it, object.location)));
    }
    found.sort_unstable_by(|a, b| if is_newest_first { b.cmp(a) } else { a.cmp(b) });
    Ok(stream::iter(found).map(Ok))
}

/// A damaged object is skipped, so that it cannot block a month's export, which shows its receipts as missing.
async fn read(store: Store, minute_ms: u64, path: Path) -> Found {
    let segment = Segment::decode(store.get(&path).await?);
    let segment = segment
        .inspect_err(|error| tracing::warn!("skipping the receipts in {RECEIPTS}/{path}: {error}"));
    Ok((minute_ms, segment.unwrap_or_default().receipts))
}
