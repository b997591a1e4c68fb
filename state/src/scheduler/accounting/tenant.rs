//! Per-tenant counters. Requires cluster version 2.
//!
//! Each tenant has its own job numbers, so the numbers reveal nothing about other tenants' jobs. A per-tenant limit
//! prevents one tenant from filling the cluster's job table.

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{Earlier, codec, reasons::Refusal},
    scheduler::{
        jobs::JobSpec,
        nodes::{Allocation, Owner},
    },
};

/// How many jobs of a tenant may wait or run, if it submits them itself. A job with long texts counts for several.
const LIVE_JOBS: u64 = 25_000;

/// A tenant's counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenant {
    /// The number of its last job. They begin with 1.
    pub last_number: u64,
    /// How many of its jobs wait or run. A job with long texts counts for several.
    pub live_jobs: u64,
    /// How long the texts are that the state keeps for them. From version 3 on.
    pub text_bytes: u64,
}

impl Tenant {
    /// The tenant's contribution to the digest of all tenants.
    pub(crate) fn hash(self, version: u32, name: &str) -> u128 {
        codec::hash(version, &[10], &[&name, &self])
    }
}

/// Whether a user, given as ROLE/NAME, is this tenant or speaks for it.
pub fn speaks_for(user: &str, tenant: &str) -> bool {
    let rest = user.strip_prefix("tenant/").and_then(|user| user.strip_prefix(tenant));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Cluster {
    /// The counters of each tenant that has ever had a job.
    pub fn tenants(&self) -> impl Iterator<Item = (&str, Tenant)> {
        self.tenants.iter().map(|(name, tenant)| (name.as_str(), *tenant))
    }

    /// The name under which the usage of an allocation is reported: see [`JobSpec::accounted_to`].
    pub(crate) fn accounted_to<'a>(&'a self, allocation: &'a Allocation) -> &'a str {
        let Owner::Gang { job, .. } = allocation.owner else { return &allocation.tenant };
        self.jobs.get(job).map_or(&allocation.tenant, |job| job.spec.accounted_to())
    }

    /// Counts a new job of a tenant, and returns its number.
    pub(crate) fn count_job(&mut self, spec: &JobSpec, by_tenant: bool) -> Result<u64, Refusal> {
        if !self.has(Earlier::Tenants) {
            return Ok(0);
        }
        let name = &spec.tenant;
        let mut tenant = self.tenants.get(name).copied().unwrap_or_default();
        if by_tenant && tenant.live_jobs >= LIVE_JOBS {
            return Err(Refusal::TenantHasMany { tenant: name.clone(), limit: LIVE_JOBS });
        }
        tenant.last_number = tenant.last_number.max(self.lost_job_numbers()) + 1;
        tenant.live_jobs += spec.weight();
        self.set_tenant(name, tenant);
        Ok(tenant.last_number)
    }

    /// Advances the job numbers of all tenants after a restore.
    pub(crate) fn skip_job_numbers(&mut self, count: u64) {
        for (name, mut tenant) in self.tenants.clone() {
            tenant.last_number = tenant.last_number.max(self.lost_job_numbers()) + count;
            self.set_tenant(&name, tenant);
        }
    }

    /// Counts that a job of a tenant has ended.
    pub(crate) fn count_end(&mut self, spec: &JobSpec) {
        if let Some(mut tenant) = self.tenants.get(&spec.tenant).copied() {
            tenant.live_jobs = tenant.live_jobs.saturating_sub(spec.weight());
            self.set_tenant(&spec.tenant, tenant);
        }
    }

    /// Counts that a live job has other settings, with which it may count for more jobs or for fewer.
    pub(crate) fn count_change(&mut self, old: &JobSpec, new: &JobSpec) {
        let mut tenant = self.tenants.get(&old.tenant).copied().unwrap_or_default();
        tenant.live_jobs = (tenant.live_jobs + new.weight()).saturating_sub(old.weight());
        self.set_tenant(&old.tenant, tenant);
    }

    /// Counts a text of a tenant that the state begins to keep, or forgets.
    pub(crate) fn count_text(&mut self, name: &str, change: impl FnOnce(u64) -> u64) {
        let mut tenant = self.tenants.get(name).copied().unwrap_or_default();
        tenant.text_bytes = change(tenant.text_bytes);
        self.set_tenant(name, tenant);
    }

    fn set_tenant(&mut self, name: &str, tenant: Tenant) {
        let hash = |tenant: Tenant| tenant.hash(self.meta.version, name);
        let old = self.tenants.insert(name.to_owned(), tenant).map_or(0, hash);
        let digest = &mut self.derived.tenants_digest;
        *digest = digest.wrapping_sub(old).wrapping_add(hash(tenant));
    }

    /// Numbers the active jobs during the upgrade to version 2. Finished jobs need no number, because no tenant can
    /// have looked them up.
    pub(crate) fn number_jobs(&mut self) {
        let live = self.jobs.values().filter(|job| !job.state.ended());
        let live: Vec<_> = live.map(|job| (job.id, job.spec.clone())).collect();
        for (id, spec) in live {
            let number = self.count_job(&spec, false).expect("only tenants are limited");
            self.jobs.get_mut(id).expect("it was just listed").number = number;
        }
    }

    /// How many jobs of each tenant wait or run, counted anew. [`Tenant::live_jobs`] must equal this.
    pub(crate) fn live_jobs(&self) -> BTreeMap<&str, u64> {
        let mut live = BTreeMap::new();
        for job in self.jobs.values().filter(|job| !job.state.ended()) {
            *live.entry(job.spec.tenant.as_str()).or_default() += job.spec.weight();
        }
        live
    }
}
