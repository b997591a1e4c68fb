//! Lists the instances that may serve a request, and notes why the others may not.

use std::sync::atomic::Ordering::Relaxed;

use rowen_api::v1::CatalogKey;

use crate::{
    catalog::{Catalog, listings::Listing},
    instances::instance::Instance,
    request::Request,
    routing::choice::Candidate,
};

/// The instances of a model, from the view of one request.
#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) preferred: Vec<Candidate>,
    /// The instances that have recently refused a connection.
    pub(crate) avoided: Vec<Candidate>,
    /// Whether an instance will be usable after its probe.
    pub(crate) is_probing: bool,
    /// Whether the key and the route allow any instance.
    pub(crate) has_allowed: bool,
    /// Whether an instance runs in a site that the key excludes.
    pub(crate) has_elsewhere: bool,
    /// Whether an instance runs in a site to which the gateway has no link.
    pub(crate) has_unlinked: bool,
    /// Whether an instance would share a prompt cache between tenants on the route.
    pub(crate) has_unsalted: bool,
}

impl Survey {
    /// `is_wanted` excludes instances for reasons that apply only to this attempt.
    pub(crate) fn new(
        catalog: &Catalog,
        key: &CatalogKey,
        request: &Request,
        uptime_ms: u64,
        is_wanted: impl Fn(&Instance) -> bool,
    ) -> Survey {
        let mut survey = Survey::default();
        for Listing { tenant, row, instance, .. } in catalog.instances.of_model(&request.model) {
            if !tenant.is_empty() && *tenant != key.tenant {
                continue;
            }
            if !key.sites.is_empty() && !key.sites.contains(&row.site) {
                survey.has_elsewhere = true;
                continue;
            }
            if !instance.separates_tenants_on(request.route) {
                survey.has_unsalted = true;
                continue;
            }
            survey.has_allowed = true;
            if !instance.is_reachable() {
                survey.has_unlinked |= instance.is_remote();
                continue;
            }
            if !is_wanted(instance) || instance.health.is_removed.load(Relaxed) {
                continue;
            }
            if instance.model_names.get().is_none() {
                survey.is_probing |= !row.is_leaving && !instance.is_unprotected.load(Relaxed);
                continue;
            }
            let is_avoided = instance.avoided_until_ms.load(Relaxed) > uptime_ms;
            let endpoint = row.endpoint.as_ref();
            if is_avoided { &mut survey.avoided } else { &mut survey.preferred }.push(Candidate {
                id: row.id,
                load: instance.load.load(Relaxed).saturating_add(instance.other_load.load(Relaxed)),
                backlog: instance.backlog.load(Relaxed),
                concurrency: row.concurrency,
                is_leaving: row.is_leaving,
                sigterm_ms: endpoint.and_then(|it| it.sigterm_unix_ms.or(it.leaves_unix_ms)),
                has_one_tenant: instance.has_one_tenant,
                is_remote: instance.is_remote(),
            });
        }
        survey
    }

    /// The slots of all candidates.
    pub(crate) fn capacity(&self) -> u64 {
        let candidates = self.preferred.iter().chain(&self.avoided);
        candidates.map(|it| u64::from(it.concurrency.max(1))).sum()
    }
}
