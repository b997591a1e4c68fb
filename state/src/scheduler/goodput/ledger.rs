//! The goodput of each user and queue by month, which outlives the jobs. The table never exceeds a fixed size.

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    Cluster,
    model::{JobId, Since, codec},
    scheduler::{
        goodput::{Goodput, SalesCost},
        jobs::Job,
    },
};

/// A month is dropped when a month that begins this much later gets a row. This keeps 13 months.
const KEPT_MS: u64 = 380 * 86_400_000;
/// In a month with this many rows, further users and queues share one row for each tenant or team.
const DETAILED_ROWS: usize = 4_096;
/// In a month with this many rows, further tenants share one row. Each team keeps its own.
const ROWS: usize = DETAILED_ROWS + 1_024;

/// The jobs of one user in one queue and month. A name is empty if the month had no room for another row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GoodputRow {
    /// The start of the month in UTC.
    pub month_ms: u64,
    /// The tenant that may read the row.
    pub tenant: String,
    /// The name under which the usage is reported: see [`crate::scheduler::jobs::JobSpec::accounted_to`].
    pub account: String,
    /// The name of the user.
    pub user: String,
    /// The name of the queue.
    pub queue: String,
    /// The GPU time within the month.
    pub sums: Goodput,
    /// The team that was charged. Empty for jobs without one.
    pub team: Since<8, String>,
}

impl GoodputRow {
    /// The month and a hash of the names, because the keys of a table are `Copy`.
    pub(crate) fn key(&self) -> (u64, u128) {
        let mut bytes = Vec::with_capacity(128);
        codec::canonical(&[&self.tenant, &self.account, &self.user, &self.queue], &mut bytes);
        bytes.extend(self.team.bytes());
        (self.month_ms, xxh3_128(&bytes))
    }
}

impl Cluster {
    /// The monthly sums until now, including active jobs. This visits every job.
    pub fn goodput_rows(&self) -> Vec<GoodputRow> {
        let mut rows: BTreeMap<_, _> =
            self.goodput.iter().map(|(key, row)| (key, row.clone())).collect();
        for job in self.jobs.values() {
            for (month_ms, sums) in
                self.current_period(job).into_iter().flat_map(|period| period.by_month())
            {
                let row = self.empty_row(job, month_ms);
                rows.entry(row.key()).or_insert(row).sums.add(&sums);
            }
        }
        let newest_ms = rows.keys().next_back().map_or(0, |(month_ms, _)| *month_ms);
        rows.into_values().filter(|row| newest_ms - row.month_ms <= KEPT_MS).collect()
    }

    /// The time that jobs lost to fillers and leases in the month that starts at `month_ms`.
    pub fn sales_cost(&self, month_ms: u64) -> SalesCost {
        let mut total = Goodput::default();
        let rows = self.goodput.values_from((month_ms, 0));
        rows.take_while(|row| row.month_ms == month_ms).for_each(|row| total.add(&row.sums));
        *total.sales
    }

    pub(super) fn add_to_month(&mut self, id: JobId, month_ms: u64, sums: &Goodput) {
        let job = self.jobs.get(id).expect("the job is measured");
        self.add_row(GoodputRow { sums: *sums, ..self.empty_row(job, month_ms) });
    }

    fn empty_row(&self, job: &Job, month_ms: u64) -> GoodputRow {
        GoodputRow {
            month_ms,
            tenant: job.spec.tenant.clone(),
            account: job.spec.accounted_to().to_owned(),
            user: self.user_of_job(job).name,
            queue: job.spec.queue.clone(),
            sums: Goodput::default(),
            team: (*job.spec.team).clone().unwrap_or_default().into(),
        }
    }

    fn add_row(&mut self, row: GoodputRow) {
        let GoodputRow { month_ms, sums, .. } = row;
        if let Some(known) = self.goodput.get_mut(row.key()) {
            return known.sums.add(&sums);
        }
        let rows = self
            .goodput
            .values_from((month_ms, 0))
            .take_while(|row| row.month_ms == month_ms)
            .count();
        let of_all = GoodputRow { month_ms, sums, ..GoodputRow::default() };
        let of_tenant = GoodputRow {
            tenant: row.tenant.clone(),
            account: row.tenant.clone(),
            team: row.team.clone(),
            ..of_all.clone()
        };
        let mut row = match rows {
            ..DETAILED_ROWS => row,
            _ if rows < ROWS || !row.team.is_empty() || self.goodput.contains(of_tenant.key()) => {
                of_tenant
            }
            _ => of_all,
        };
        if let Some(known) = self.goodput.get(row.key()) {
            row.sums.add(&known.sums);
        }
        self.goodput.insert(row.key(), row);
        let newest_ms = self.goodput.values().next_back().map_or(0, |row| row.month_ms);
        let old = self.goodput.values_before((newest_ms.saturating_sub(KEPT_MS), 0));
        for key in old.map(GoodputRow::key).collect::<Vec<_>>() {
            self.goodput.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::months::month_end_ms;

    fn row(month_ms: u64, tenant: usize, user: &str) -> GoodputRow {
        let sums = Goodput { started_jobs: 1, ..Goodput::default() };
        GoodputRow {
            month_ms,
            tenant: format!("t{tenant}"),
            user: user.into(),
            sums,
            ..GoodputRow::default()
        }
    }

    #[test]
    fn a_full_month_merges_rows_and_keeps_the_total() {
        let mut cluster = Cluster::newest();
        (0..ROWS + 10).for_each(|tenant| cluster.add_row(row(0, tenant, "ann")));
        cluster.add_row(row(0, DETAILED_ROWS, "bob"));
        let rows = cluster.goodput_rows();
        let jobs =
            |tenant: &str| rows.iter().find(|row| row.tenant == tenant).unwrap().sums.started_jobs;
        assert_eq!((rows.len(), jobs(""), jobs("t4096")), (ROWS + 1, 10, 2));
    }

    #[test]
    fn thirteen_months_are_kept() {
        let (mut cluster, mut month_ms) = (Cluster::newest(), 0);
        for months in 1..60 {
            cluster.add_row(row(month_ms, 0, "ann"));
            assert_eq!(cluster.goodput.len(), months.min(13));
            month_ms = month_end_ms(month_ms);
        }
    }
}
