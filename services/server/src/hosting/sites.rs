//! Finds the gateways whose site is missing or unknown, and the sites that gateways cannot reach. It performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use rowen_api::v1;
use rowen_state::{Cluster, commerce::hosting::ApiKey, scheduler::nodes::Liveness};

/// A broken link is reported after this time. By then, a site that is cut off as a whole has its own problem.
const UNREACHABLE_MS: u64 = 20_000;

/// What one gateway reports about sites.
#[derive(Clone, Debug, Default)]
pub(crate) struct SiteReport {
    pub(crate) site: String,
    /// The address for the gateways of other sites, or an empty string.
    pub(super) address: String,
    pub(super) unreachable: Vec<v1::UnreachableSite>,
}

/// Whether Rowen may pass a key's prompts to a gateway in `site`. A gateway without a site could be anywhere.
pub(super) fn allows(key: &ApiKey, site: &str) -> bool {
    key.sites.is_empty() || (!site.is_empty() && key.sites.iter().any(|one| one == site))
}

/// Each site of the fabric, and whether any of its nodes is sending heartbeats.
pub(crate) fn contact(view: &Cluster) -> BTreeMap<&str, bool> {
    let mut sites = BTreeMap::new();
    for node in &view.fabric().nodes {
        let is_up: &mut bool = sites.entry(node.site.as_str()).or_default();
        *is_up =
            *is_up || view.node_named(&node.name).is_some_and(|it| it.liveness == Liveness::Up);
    }
    sites
}

/// The messages for the gateways with these URLs. `serving` is the number of sites that have instances.
pub(crate) fn problems(
    gateways: &[(String, SiteReport)],
    contact: &BTreeMap<&str, bool>,
    serving: usize,
) -> Vec<String> {
    let (mut messages, mut named) = (Vec::new(), BTreeSet::new());
    for (url, SiteReport { site, unreachable, .. }) in gateways {
        if site.is_empty() && serving > 1 {
            messages.push(format!(
                "the gateway at {url:.200} has no site, so it sends prompts between sites unencrypted; \
                 restart it with --site and --site-listen"
            ));
        } else if !site.is_empty() && !contact.contains_key(site.as_str()) {
            let known = Vec::from_iter(contact.keys().copied()).join(", ");
            messages.push(format!(
                "the gateway at {url:.200} is in site {site}, which is not among the fabric's sites \
                 ({known:.500}); correct its --site"
            ));
        }
        for v1::UnreachableSite { site, cause, duration_ms } in unreachable {
            let is_up = contact.get(site.as_str()) == Some(&true);
            if *duration_ms >= UNREACHABLE_MS && is_up && named.insert(site) {
                messages.push(format!(
                    "the gateway at {url:.200} cannot use the instances in site {site}: {cause:.500}; \
                     run a gateway there whose --site-listen the other sites can reach"
                ));
            }
        }
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mistake_is_reported_but_a_site_that_is_cut_off_is_not() {
        let contact = [("east", true), ("west", true), ("cut", false)].into();
        let check = |site: &str, serving, (other, duration_ms): (&str, u64), expect: &[&str]| {
            let unreachable =
                vec![v1::UnreachableSite { site: other.into(), cause: String::new(), duration_ms }];
            let report = SiteReport { site: site.into(), unreachable, ..SiteReport::default() };
            let found =
                problems(&[("a".into(), report.clone()), ("b".into(), report)], &contact, serving);
            assert_eq!(found.len(), expect.len(), "{found:?}");
            assert!(found.iter().zip(expect).all(|(one, part)| one.contains(part)), "{found:?}");
        };
        check("", 1, ("", 0), &[]);
        check("", 2, ("", 0), &["has no site"; 2]);
        check("eats", 1, ("", 0), &["(cut, east, west)"; 2]);
        check("east", 2, ("west", UNREACHABLE_MS - 1), &[]);
        check("east", 2, ("west", UNREACHABLE_MS), &["in site west"]);
        check("east", 2, ("cut", UNREACHABLE_MS), &[]);
    }
}
