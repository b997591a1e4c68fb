//! GPU-hour billing for buyers who need less than a node. Their jobs in a designated queue are billed at the on-demand
//! price for the time that they hold GPUs. The time is summed by model and price, and written to billing records once a
//! day.

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use rowen_topology::Level;
use serde::Serialize;

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{Billed, Buyer, Fact, Tariff, micros, tokens::PICOS_PER_MICRO},
    },
    model::{
        BuyerId, Earlier, FieldError, LeaseKind,
        reasons::{NoSale, Problem, Refusal},
    },
    scheduler::{
        accounting::HOUR_MS,
        jobs::{JobSpec, spec::DAY_MS},
        nodes::{Allocation, WHOLE_MILLI},
        queues::Windows,
    },
};

/// The GPU time of a buyer's jobs that is in no billing record yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobTime {
    /// Thousandths of GPUs that the jobs have now, by model.
    pub(crate) in_use: BTreeMap<String, u64>,
    /// GPU-microseconds, by model and the price of a GPU-hour.
    used_us: BTreeMap<(String, u64), u128>,
    /// When that time began.
    from_ms: u64,
    /// Until when it is counted.
    counted_ms: u64,
}

impl JobTime {
    pub(crate) fn is_idle(&self) -> bool {
        self.in_use.is_empty() && self.used_us.is_empty()
    }

    /// Each model and price with its whole GPU-milliseconds.
    fn rows(&self) -> impl Iterator<Item = (&String, u64, u64)> {
        self.used_us.iter().map(|((model, price), gpu_us)| {
            (model, *price, (gpu_us / u128::from(WHOLE_MILLI)) as u64)
        })
    }
}

impl Buyer {
    /// What counts against the credit limit, including all reported tokens, and jobs and fees until the last tick.
    pub fn owes_micros(&self) -> i128 {
        self.owes_for_gpus_micros()
            + (self.token_picos() / PICOS_PER_MICRO) as i128
            + i128::from(self.spending.accrued_micros)
    }

    /// The cost of all reported tokens, in trillionths of a dollar.
    pub fn token_picos(&self) -> u128 {
        *self.ledger.token_picos + *self.open_token_picos
    }

    pub(super) fn owes_for_gpus_micros(&self) -> i128 {
        let rows = self
            .job_time
            .rows()
            .map(|(_, price, gpu_ms)| micros(u128::from(gpu_ms) * u128::from(price)) as i128);
        self.owed_micros + rows.sum::<i128>()
    }
}

impl Commerce {
    /// The buyer who pays for a job by the GPU-hour.
    pub fn pays_by_the_hour(&self, spec: &JobSpec) -> Option<&Buyer> {
        self.market.rules.queue.as_ref().filter(|queue| **queue == spec.queue)?;
        self.buyer_named(&spec.tenant)
    }

    /// Whether a job is billed by the GPU-hour, and must therefore not delay jobs that are not.
    pub fn yields_to_training(view: &Cluster, spec: &JobSpec) -> bool {
        view.commerce.pays_by_the_hour(spec).is_some() && view.has(Earlier::HourlyJobsYield)
    }

    /// Whether a job outranks the gangs that are billed by the GPU-hour. False if there can be no such gang.
    pub fn outranks_hourly_jobs(view: &Cluster, spec: &JobSpec) -> bool {
        !view.commerce.listed.metered.is_empty()
            && view.has(Earlier::HourlyJobsYield)
            && view.commerce.pays_by_the_hour(spec).is_none()
            && !spec.is_leased()
    }

    /// Whether a buyer has credit left, and GPUs of these models have a price all day.
    pub(crate) fn may_use_hours<'m>(
        view: &Cluster,
        buyer: &Buyer,
        mut models: impl Iterator<Item = &'m str>,
    ) -> Result<(), NoSale> {
        let day = Windows::once(view.meta.now_ms, DAY_MS);
        if !buyer.spec.kinds.contains(&LeaseKind::OnDemand) {
            return Err(NoSale::Kind(LeaseKind::OnDemand));
        }
        models.try_for_each(|model| {
            let tariff = Tariff::of(
                &view.commerce.market.prices_at(view.meta.now_ms),
                (model, LeaseKind::OnDemand, 0),
                "",
                0,
            );
            view.commerce.checked_cost(&[(0, tariff)], 1, day).map(drop)
        })?;
        if buyer.free_micros() > 0 { Ok(()) } else { Err(NoSale::CreditUsed) }
    }

    /// Whether a job would be stopped for lack of credit as soon as it started, on the most expensive GPUs that it accepts.
    pub fn lacks_credit_to_start(view: &Cluster, spec: &JobSpec) -> bool {
        let Some(buyer) = view.commerce.pays_by_the_hour(spec) else { return false };
        let now_ms = view.meta.now_ms;
        let prices = view.commerce.market.prices_at(now_ms);
        let hour_micros = |gang: &JobSpec| {
            let all = accepted_models(view, gang).map(|model| {
                let tariff = Tariff::of(&prices, (model, LeaseKind::OnDemand, 0), "", 0);
                tariff.by_hour[(now_ms % DAY_MS / HOUR_MS) as usize].1
            });
            gang.resources.earned_micros(all.max().unwrap_or(0))
        };
        let gpu_hour_micros = spec.gangs().map(|gang| hour_micros(&gang)).max().unwrap_or(0);
        !buyer.can_start(gpu_hour_micros.saturating_mul(spec.gpus()))
    }

    /// Checks a job that is submitted, if it is billed by the GPU-hour.
    pub(crate) fn check_hours(view: &Cluster, spec: &JobSpec) -> Result<(), Refusal> {
        let Some(buyer) = view.commerce.pays_by_the_hour(spec) else { return Ok(()) };
        view.commerce.sale_rules().check_open()?;
        Self::may_use_hours(view, buyer, accepted_models(view, spec))?;
        if view.has(Earlier::PaidResources) {
            Self::check_paid_resources(view, spec)?;
        }
        Ok(())
    }

    /// Only GPUs are billed, so a job may keep no more from others than its GPUs' share of any node that it could get.
    fn check_paid_resources(view: &Cluster, spec: &JobSpec) -> Result<(), FieldError> {
        let (wants, exclusive) = (&spec.resources, spec.shape.nodes.exclusive);
        let most_ms = view.commerce.market.rules.longest_notice_ms();
        let reject = |field, problem| Err(FieldError::invalid(field, problem));
        if spec.notice_ms > most_ms {
            return reject("notice", Problem::NoticeAboveLimit { most_ms });
        }
        if wants.is_cpu_only() {
            return reject("resources.gpus", Problem::HourlyWithoutGpus);
        }
        if spec.shape.spares > 0 {
            return reject("nodes.spares", Problem::UnpaidGpus);
        }
        if exclusive.is_none() && wants.cpus == 0 && wants.memory_mib == 0 {
            return Ok(());
        }
        let nodes = view.nodes.values().filter(|node| {
            node.takes_jobs()
                && node.gpus.len() >= wants.place_gpus() as usize
                && wants.gpu_model.as_ref().is_none_or(|model| *model == node.gpu_model)
        });
        let paid_milli = u128::from(wants.place_gpus() * wants.taken_milli());
        for node in nodes {
            let all_milli = node.gpus.len() as u128 * u128::from(WHOLE_MILLI);
            if exclusive.is_some_and(|level| level != Level::Node || paid_milli < all_milli) {
                return reject("nodes.exclusive", Problem::UnpaidGpus);
            }
            for (field, wanted, has, is_memory) in [
                ("resources.cpus", wants.cpus.into(), node.cpus.map(u64::from), false),
                ("resources.memory", wants.memory_mib, node.memory_mib, true),
            ] {
                let most = has.map(|has| (u128::from(has) * paid_milli / all_milli).max(1) as u64);
                if let Some(most) = most.filter(|most| wanted > *most) {
                    return reject(field, Problem::AboveGpuShare { most, is_memory });
                }
            }
        }
        Ok(())
    }

    /// Records that a buyer's task has received this many thousandths of GPUs, or has released them if the number is
    /// negative.
    pub(crate) fn meter_hours(cluster: &mut Cluster, id: BuyerId, model: String, milli: i64) {
        Self::count_hours(cluster, id);
        let in_use = &mut cluster
            .commerce
            .buyers
            .get_mut(id)
            .expect("buyers are never removed")
            .job_time
            .in_use;
        let has = in_use.entry(model).or_default();
        *has = has.saturating_add_signed(milli);
        in_use.retain(|_, has| *has > 0);
        cluster.commerce.list_hours(id);
        Self::rate_hours(cluster, id);
    }

    /// Updates [`crate::commerce::market::Spending::job_hour_micros`].
    pub(crate) fn rate_hours(cluster: &mut Cluster, id: BuyerId) {
        if !cluster.has(Earlier::OneBalance) {
            return;
        }
        let (now_ms, prices) =
            (cluster.meta.now_ms, cluster.commerce.market.prices_at(cluster.meta.now_ms));
        let buyer = cluster.commerce.buyers.get_mut(id).expect("buyers are never removed");
        let costs = buyer.job_time.in_use.iter().flat_map(|(model, milli)| {
            let tariff = Tariff::of(&prices, (model, LeaseKind::OnDemand, 0), "", 0);
            let current = tariff.split([(now_ms, now_ms + 1)].into_iter()).into_iter();
            current.map(|((_, price), _)| milli.saturating_mul(price).div_ceil(WHOLE_MILLI.into()))
        });
        buyer.spending.job_hour_micros = costs.fold(0, u64::saturating_add);
    }

    /// Counts the time of a buyer's jobs until now, and writes the records of the days that have ended.
    pub(crate) fn count_hours(cluster: &mut Cluster, id: BuyerId) {
        let (now_ms, market) = (cluster.meta.now_ms, cluster.commerce.market.clone());
        loop {
            let time = &mut cluster
                .commerce
                .buyers
                .get_mut(id)
                .expect("buyers are never removed")
                .job_time;
            if time.is_idle() {
                (time.from_ms, time.counted_ms) = (now_ms, now_ms);
                return cluster.commerce.list_hours(id);
            }
            let (from_ms, midnight_ms) = (time.counted_ms, (time.from_ms / DAY_MS + 1) * DAY_MS);
            time.counted_ms = now_ms.min(midnight_ms);
            for (model, milli) in &time.in_use {
                let tariff =
                    Tariff::of(&market.prices_at(from_ms), (model, LeaseKind::OnDemand, 0), "", 0);
                for ((_, price), ms) in tariff.split([(from_ms, time.counted_ms)].into_iter()) {
                    *time.used_us.entry((model.clone(), price)).or_default() +=
                        u128::from(*milli) * u128::from(ms);
                }
            }
            if now_ms < midnight_ms {
                return;
            }
            Self::bill_hours(cluster, id);
        }
    }

    /// Writes the records of the time that is counted.
    pub(crate) fn bill_hours(cluster: &mut Cluster, id: BuyerId) {
        let buyer = cluster.commerce.buyers.get_mut(id).expect("buyers are never removed");
        let (from_ms, to_ms) = (buyer.job_time.from_ms, buyer.job_time.counted_ms);
        let mut facts = Vec::new();
        for (model, price_micros, gpu_ms) in buyer.job_time.rows() {
            buyer.ledger.priced_ms[Billed::Usage as usize] +=
                u128::from(gpu_ms) * u128::from(price_micros);
            facts.push(Fact::JobTime { model: model.clone(), from_ms, gpu_ms, price_micros });
        }
        buyer.owed_micros = buyer.owes_for_gpus_micros();
        buyer.job_time.used_us.clear();
        buyer.job_time.from_ms = to_ms;
        facts.into_iter().for_each(|fact| Self::write_fact(cluster, id, None, to_ms, fact));
    }

    /// Leaves the time from now until `at_ms` unbilled. Call it just before the clock moves there.
    pub(crate) fn skip_hours(cluster: &mut Cluster, id: BuyerId, at_ms: u64) {
        Self::count_hours(cluster, id);
        Self::bill_hours(cluster, id);
        let time =
            &mut cluster.commerce.buyers.get_mut(id).expect("buyers are never removed").job_time;
        (time.from_ms, time.counted_ms) = (at_ms, at_ms);
        cluster.commerce.list_hours(id);
    }

    /// Takes back the time of an attempt since `from_ms`, as far as it is in no billing record yet.
    pub(crate) fn refund_hours(cluster: &mut Cluster, attempt: &Allocation, from_ms: u64) {
        let Some(id) = attempt.service.billed_to else { return };
        Self::count_hours(cluster, id);
        let milli = u128::from(attempt.resources.gpu_milli.unwrap_or(WHOLE_MILLI.into()));
        let prices = cluster.commerce.market.prices_at(cluster.meta.now_ms);
        let time =
            &mut cluster.commerce.buyers.get_mut(id).expect("buyers are never removed").job_time;
        let span = (from_ms.max(time.from_ms), cluster.meta.now_ms);
        for task in attempt.tasks.iter().filter(|task| !task.released) {
            let model = &cluster.nodes.get(task.node).expect("a task is on a node").gpu_model;
            let tariff = Tariff::of(&prices, (model, LeaseKind::OnDemand, 0), "", 0);
            for ((_, price), ms) in tariff.split([span].into_iter()) {
                if let Some(used_us) = time.used_us.get_mut(&(model.clone(), price)) {
                    *used_us = used_us
                        .saturating_sub(milli * u128::from(task.gpus.count()) * u128::from(ms));
                }
            }
        }
        time.used_us.retain(|_, used_us| *used_us > 0);
    }

    fn list_hours(&mut self, id: BuyerId) {
        match self.buyers.get(id).is_some_and(|buyer| buyer.job_time.is_idle()) {
            true => self.listed.metered.remove(&id),
            false => self.listed.metered.insert(id),
        };
    }
}

/// The GPU models of the fabric on which a gang can run.
fn accepted_models<'a>(view: &'a Cluster, spec: &'a JobSpec) -> impl Iterator<Item = &'a str> {
    let index = view.index();
    let all = (0..index.model_count()).map(|id| index.model_name(rowen_topology::ModelId(id)));
    all.filter(|model| {
        !model.is_empty() && spec.resources.gpu_model.as_ref().is_none_or(|own| own == model)
    })
}
