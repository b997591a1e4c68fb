//! Applies a site's limits to a replay, as `rowen import slurm` converts them.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use anyhow::{Context as _, Result};
use rowen_spec::{AccountsAs, SiteFiles, SiteQueue, convert_site, sbatch::site_name};
use rowen_state::{
    model::LimitKind,
    scheduler::queues::{QueueSpec, Quota},
};
use rowen_topology::import::MAX_BYTES;

use super::numbers::counted;
use crate::sim::trace::Run;

/// The imported queues, with only their limits.
#[derive(Debug, Default)]
pub(super) struct SiteLimits {
    /// Parents come before their children.
    pub(super) queues: Vec<QueueSpec>,
    /// The queue of each account that has, or is below, a limit that its users share.
    of_account: BTreeMap<String, String>,
    tenants: BTreeSet<String>,
    /// The notes of the import that concern limits.
    notes: Vec<String>,
}

impl SiteLimits {
    pub(super) fn read(conf: &Path, dump: Option<&Path>) -> Result<SiteLimits> {
        let read = |path: &Path| {
            rowen_text::read(&path.to_string_lossy(), MAX_BYTES as u64)
                .map(rowen_text::without_fences)
        };
        let site = convert_site(
            SiteFiles { conf, dump, partitions: &[], accounts: AccountsAs::Tenants },
            &read,
        )?;
        let tenants = site.tenants.into_iter().map(|tenant| tenant.name).collect();
        let all = SiteLimits { tenants, notes: site.limit_notes, ..SiteLimits::of(&site.queues) };
        for queue in &all.queues {
            queue
                .validate()
                .with_context(|| format!("cannot convert the limits of {}", queue.name))?;
        }
        Ok(all)
    }

    /// Where the replay may apply other limits than Slurm did.
    pub(super) fn warnings(&self, runs: &[Run]) -> Vec<String> {
        let lacks_account = |run: &Run| {
            !self.tenants.is_empty() && !self.tenants.contains(&site_name(&run.account))
        };
        let unknown =
            runs.iter().filter(|run| self.queue_of(run).is_none() || lacks_account(run)).count();
        let unknown = (unknown > 0).then(|| {
            format!("Slurm's files lack the partition or the account of {}, so some limits do not apply.", counted(unknown, "job"))
        });
        self.notes.iter().map(|note| format!("Limits: {note}.")).chain(unknown).collect()
    }

    pub(super) fn of(queues: &[SiteQueue]) -> SiteLimits {
        let (mut all, mut is_shared) = (SiteLimits::default(), BTreeMap::new());
        for queue in queues {
            let mut limits = queue.limits.clone();
            // Slurm has accepted these jobs, so the export already shows when their users could submit them.
            for set in limits.users.values_mut().chain([&mut limits.total, &mut limits.each_user]) {
                set.remove(&LimitKind::Submitted);
            }
            let above =
                queue.parent.as_ref().is_some_and(|parent| is_shared.get(parent) == Some(&true));
            is_shared.insert(
                &queue.name,
                above || queue.limit_gpus.is_some() || !limits.total.is_empty(),
            );
            if let Some(tenant) =
                queue.tenant.clone().filter(|_| queue.parent.is_some() && is_shared[&queue.name])
            {
                all.of_account.insert(tenant, queue.name.clone());
            }
            all.queues.push(QueueSpec {
                parent: queue.parent.clone(),
                quota: Quota { guarantee_gpus: 0, limit_gpus: queue.limit_gpus },
                user_limit_gpus: queue.user_limit_gpus,
                limits: Arc::new(limits).into(),
                ..QueueSpec::named(&queue.name)
            });
        }
        all
    }

    /// The queue of a run: its account's if that has shared limits, and otherwise its partition's.
    pub(super) fn queue_of(&self, run: &Run) -> Option<&str> {
        let partition = site_name(&run.partition);
        let of_partition =
            || self.queues.iter().map(|queue| &queue.name).find(|name| **name == partition);
        self.of_account.get(&site_name(&run.account)).or_else(of_partition).map(String::as_str)
    }

    /// The user of a run, as the limits name it.
    pub(super) fn user_of(run: &Run) -> String {
        match run.account.as_str() {
            "" => run.user.clone(),
            account => format!("{}/{}", site_name(account), run.user),
        }
    }
}
