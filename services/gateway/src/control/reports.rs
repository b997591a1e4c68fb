//! Turns the ledger into one numbered report a second, and sends the reports to the leader in order.
//!
//! Writing and sending are separate tasks, so that use reaches the disk on time while there is no leader.
//!
//! The cluster bills a report in the month in which it arrives. No report is therefore written in a month's last seconds,
//! so that the gateway knows the month of every token when it delivers it, and can put that month on the receipt.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use prometheus_client::metrics::gauge::Gauge;
use prost::Message as _;
use rowen_api::v1::{CatalogUpdate, ReportTokensRequest};
use rowen_client::{CallError, Client};
use tokio::{
    sync::Notify,
    task::spawn_blocking,
    time::{MissedTickBehavior, interval, sleep},
};
use tonic::Code;

use crate::{
    accounts::ledger::{Account, Ledger, period_start_ms},
    catalog::live::LiveCatalog,
    clock::Clock,
    control::{
        plane::ControlPlane,
        spool::{Backlog, Spool},
    },
    pricing::tariff::{cost, rates},
    sync::lock,
    trouble::Trouble,
};

/// While the spool is at either limit, use adds up in memory instead, where it takes one line for each key and model.
const MAX_REPORTS: usize = 20_000;
const MAX_BYTES: usize = 64 << 20;
/// The time that the last report of a month has to reach the log.
const MONTH_END_MS: u64 = 2_000;
/// How far the gateway's estimate of the cluster's time can be ahead.
const CLOCK_ERROR_MS: u64 = 500;

/// The reports that the cluster has not acknowledged.
pub(crate) struct Reports {
    interval: Duration,
    clock: Arc<Clock>,
    catalog: Arc<LiveCatalog>,
    ledger: Arc<Mutex<Ledger>>,
    plane: Arc<ControlPlane>,
    /// The number of reports in `queue`.
    spooled: Gauge,
    spool: Spool,
    /// The ID of this process's reports. Copies of a data directory would otherwise use the same numbers, and the cluster
    /// would apply only one report with each.
    pub(crate) id: String,
    /// The last report number. It is locked while a report is written, which keeps the reports in order.
    number: Mutex<u64>,
    /// The reports and their total size.
    queue: Mutex<(VecDeque<ReportTokensRequest>, usize)>,
    added: Notify,
}

impl Reports {
    pub(crate) fn new(
        interval: Duration,
        clock: Arc<Clock>,
        catalog: Arc<LiveCatalog>,
        ledger: Arc<Mutex<Ledger>>,
        plane: Arc<ControlPlane>,
        spooled: Gauge,
        (spool, backlog): (Spool, Backlog),
    ) -> Arc<Reports> {
        let bytes = backlog.reports.iter().map(|report| report.encoded_len()).sum();
        spooled.set(backlog.reports.len() as i64);
        let (number, queue) = (Mutex::new(backlog.number), Mutex::new((backlog.reports, bytes)));
        let id = format!("{:.40}-{:016x}", spool.id, plane.process);
        Arc::new(Reports {
            interval,
            clock,
            catalog,
            ledger,
            plane,
            spooled,
            spool,
            id,
            number,
            queue,
            added: Notify::new(),
        })
    }

    /// Waits while a change of the month is near. Returns the start of the month in which use is billed now.
    pub(crate) async fn billing_month(&self) -> u64 {
        let month_ms = lock(&self.ledger).month_ms;
        let wait_ms = (month_ms + CLOCK_ERROR_MS).saturating_sub(self.clock.unix_ms());
        if wait_ms > 0 {
            // The limit matters if the clock has been corrected.
            sleep(Duration::from_millis(wait_ms.min(self.lead_ms() + CLOCK_ERROR_MS))).await;
        }
        month_ms
    }

    /// A report that is written this long before the end of a month, or later, is the month's last.
    fn lead_ms(&self) -> u64 {
        self.interval.as_millis() as u64 + MONTH_END_MS
    }

    /// Counts the reports of earlier processes against budgets and credit, because `catalog` does not include them.
    pub(crate) fn count_backlog(&self, catalog: &CatalogUpdate) {
        for report in lock(&self.queue).0.iter().filter(|report| report.gateway != self.id) {
            for line in &report.lines {
                let model = catalog.models.iter().find(|model| model.name == line.model);
                let Some(price) = model.and_then(|model| model.price.as_ref()) else { continue };
                let picos = cost(&line.counts.unwrap_or_default(), rates(price, line.is_flex));
                let (tenant, model) = (line.tenant.as_str().into(), line.model.as_str().into());
                let account =
                    Account { key: line.key, tenant, model, is_flex: line.is_flex, priced_ms: 0 };
                lock(&self.ledger).restore(report.number, account, picos);
            }
        }
    }

    /// Writes a report in each interval, and never returns.
    pub(crate) async fn keep_writing(self: Arc<Self>) {
        let mut ticks = interval(self.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let has_room = {
                let (reports, bytes) = &*lock(&self.queue);
                reports.len() < MAX_REPORTS && *bytes < MAX_BYTES
            };
            if has_room {
                self.write().await;
            }
        }
    }

    /// Moves all use from the ledger into reports.
    pub(crate) async fn write(self: &Arc<Self>) {
        self.billing_month().await;
        let reports = self.clone();
        _ = spawn_blocking(move || while reports.write_one() {}).await;
    }

    /// Returns whether the report is full, so that more use may be left.
    fn write_one(&self) -> bool {
        let mut last = lock(&self.number);
        let number = self.catalog.read().reported.max(*last) + 1;
        let month_ms = period_start_ms("month", self.clock.unix_ms() + self.lead_ms());
        let (lines, refunds) = {
            let mut ledger = lock(&self.ledger);
            ledger.month_ms = month_ms;
            (ledger.cut(number), ledger.cut_refunds())
        };
        if lines.is_empty() && refunds.is_empty() {
            return false;
        }
        *last = number;
        let is_full = lines.len() == crate::accounts::ledger::REPORT_LINES;
        let (gateway, unix_ms) = (self.id.clone(), self.clock.unix_ms());
        let report =
            ReportTokensRequest { gateway, number, unix_ms, lines, refunds, incarnation: 0 };
        if let Err(error) = self.spool.write(&report) {
            tracing::error!(
                number,
                "cannot save a usage report, so a restart could lose it: {error}"
            );
        }
        let (reports, bytes) = &mut *lock(&self.queue);
        *bytes += report.encoded_len();
        reports.push_back(report);
        self.spooled.inc();
        self.added.notify_one();
        is_full
    }

    /// Sends reports as they are written, and never returns.
    pub(crate) async fn keep_sending(self: Arc<Self>) {
        let mut client = self.plane.client();
        loop {
            self.send(&mut client).await;
            self.added.notified().await;
        }
    }

    /// Returns when every report has been acknowledged.
    pub(crate) async fn send(self: &Arc<Self>, client: &mut Client) {
        let mut trouble = Trouble::default();
        loop {
            let Some(report) = lock(&self.queue).0.front().cloned() else { return };
            let (number, size) = (report.number, report.encoded_len());
            let is_earlier = report.gateway != self.id;
            self.plane.replicas.inform(client);
            // A cluster from before a restore must not acknowledge the report, because the restored one would never get it.
            let incarnation = self.plane.replicas.incarnation();
            match client.report_tokens(ReportTokensRequest { incarnation, ..report }).await {
                Ok(_) => trouble.clear(),
                Err(CallError::Refused { status }) if status.code() == Code::InvalidArgument => {
                    tracing::error!(
                        number,
                        "dropping a rejected usage report: {}",
                        status.message()
                    );
                }
                Err(error) => {
                    trouble.warn("send usage reports, which stay in the data directory", error);
                    sleep(Duration::from_millis(200)).await;
                    continue;
                }
            }
            {
                let (reports, bytes) = &mut *lock(&self.queue);
                reports.pop_front();
                *bytes -= size;
            }
            if is_earlier {
                // The catalog shows only the applied reports of this process.
                lock(&self.ledger).applied(number);
            }
            self.spooled.dec();
            // If this fails, the report is sent again after a restart, which changes nothing.
            let reports = self.clone();
            _ = spawn_blocking(move || reports.spool.acknowledge(number)).await;
        }
    }
}
