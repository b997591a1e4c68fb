//! Summarizes the nodes that each queue offers to a caller. The summary has no node names, so tenants can read it.

use std::collections::{BTreeMap, BTreeSet};

use rowen_api::v1;
use rowen_convert::hosts;
use rowen_state::{
    Cluster,
    scheduler::{
        claims::LEASED_QUEUE,
        jobs::{JobSpec, LabelRule, NodeFilter},
        roles::MAX_ROLES,
        teams::{Applicant, Teams},
    },
};
use rowen_topology::Level;
use tonic::Status;

use super::tenant::{is_buyer, is_closed_to_buyer, prefers_lease};
use crate::{
    convert,
    identity::{account, principal::Principal},
    services::shared::invalid,
};

/// The most queues, and the most features, in one request.
const MAX_NAMES: usize = 64;

pub(super) fn describe(
    view: &Cluster,
    principal: &Principal,
    request: &v1::DescribeQueuesRequest,
) -> Result<v1::DescribeQueuesResponse, Status> {
    let parts =
        request.parts.iter().take(MAX_ROLES).map(|part| describe_part(view, principal, part));
    let parts = parts.collect::<Result<_, _>>()?;
    Ok(v1::DescribeQueuesResponse { parts, ..describe_part(view, principal, request)? })
}

fn describe_part(
    view: &Cluster,
    principal: &Principal,
    request: &v1::DescribeQueuesRequest,
) -> Result<v1::DescribeQueuesResponse, Status> {
    if request.queues.len().max(request.features.len()) > MAX_NAMES {
        return Err(Status::invalid_argument(format!(
            "too many partitions or features; specify at most {MAX_NAMES} of each"
        )));
    }
    let named = Some(request.tenant.as_str()).filter(|name| !name.is_empty());
    let tenant = account::tenant_for(view, principal, named.unwrap_or(JobSpec::NO_TENANT));
    let by = principal.in_log(view);
    let account = named.filter(|name| *name != JobSpec::NO_TENANT);
    let applicant = Applicant {
        user: &by.job_user(view),
        tenant,
        team: None,
        account,
        runs_pods: false,
        by: &by,
    };
    let reservation = view.reservations().values().find(|one| one.spec.name == request.reservation);
    let mut names = match reservation {
        _ if request.reservation.is_empty() && request.queues.is_empty() => {
            let names = view.queues().values().map(|queue| queue.spec.name.clone());
            names.chain(view.queues().is_empty().then(|| "default".to_owned())).collect()
        }
        _ if request.reservation.is_empty()
            && request.uses_default_queue
            && !is_buyer(view, principal) =>
        {
            vec![applicant.default_queue(view).to_owned()]
        }
        _ if request.reservation.is_empty() => request.queues.clone(),
        found => Vec::from_iter(found.and_then(|one| one.spec.queue.clone())),
    };
    let is_closed = |name: &str| is_closed_to_buyer(view, principal, tenant, name);
    let is_unnamed = request.uses_default_queue && request.reservation.is_empty();
    let means_lease = |name: &str| {
        (name == "default" && is_closed(name))
            || (is_unnamed && prefers_lease(view, principal, name))
    };
    if let Some(name) = names.iter_mut().find(|name| means_lease(name)) {
        LEASED_QUEUE.clone_into(name);
    }
    // If the caller has named such a queue, the submission explains which queues a buyer can use.
    names.retain(|name| !request.queues.is_empty() || !is_closed(name));
    names.retain(|name| view.check_queue(name, tenant).is_ok());
    let filter = NodeFilter {
        only: hosts("nodes.only", &request.only_nodes).map_err(invalid)?,
        exclude: hosts("nodes.exclude", &request.exclude_nodes).map_err(invalid)?,
        ..NodeFilter::default()
    };
    let features = request.features.iter().map(|word| word.to_ascii_lowercase()).collect();
    let upcoming = reservation.filter(|one| !one.is_open() && !names.is_empty());
    // Most queues have the same label rules, usually none, so the nodes are counted once for each set of rules.
    let mut by_rules = BTreeMap::new();
    let describe = |queue: String| {
        let known = by_rules.entry(view.labels_of_queue(&queue));
        let known = known.or_insert_with_key(|rules| classes(view, rules, &filter, &features));
        let policies = view.policies(&queue);
        let mut policy = convert::effective_policy(view, &queue);
        if let Some(own) = principal.tenant() {
            // A tenant must not learn the names of other tenants.
            policy.allow_accounts.retain(|account| account == own);
            policy.deny_accounts =
                policies.rejected(own, None, &[]).map(|_| own.to_owned()).into_iter().collect();
        }
        let team = applicant.team(view, Some(&queue));
        let is_rejected =
            |team| policies.rejected(tenant, named, &Teams::of(view).names_above(team)).is_some();
        v1::QueueNodes {
            classes: known.clone(),
            policy: Some(policy),
            rejects_user: team
                .clone()
                .is_ok_and(|team| applicant.check_queue(view, &queue, team).is_err()),
            foreign_team: account.filter(|_| team.is_err()).unwrap_or_default().to_owned(),
            rejects_account: team.map_or(true, is_rejected),
            queue,
        }
    };
    Ok(v1::DescribeQueuesResponse {
        reserved_from_ms: upcoming.map_or(0, |one| one.start_ms),
        queues: names.into_iter().map(describe).collect(),
        cluster_version: view.meta().version,
        sends_mail: view.sends_mail(),
        has_one_site: view.index().domains(Level::Site).len() == 1,
        parts: Vec::new(),
    })
}

fn classes(
    view: &Cluster,
    pool: &[&LabelRule],
    filter: &NodeFilter,
    features: &BTreeSet<String>,
) -> Vec<v1::NodeClass> {
    let is_requested = |word: &String| features.contains(&word.to_ascii_lowercase());
    let mut counts = BTreeMap::new();
    let is_own = |name| view.node_named(name).is_some_and(|node| node.takes_jobs());
    for node in view
        .fabric()
        .nodes
        .iter()
        .filter(|node| view.rooms().guests().is_empty() || is_own(&node.name))
    {
        if filter.admits_name(&node.name) && pool.iter().all(|rule| rule.admits(&node.labels)) {
            let labels = node.labels.iter().filter(|(key, value)| {
                !features.is_empty() && (is_requested(key) || is_requested(value))
            });
            let gpus = (&node.gpu_model, node.gpu_count, node.gpu_memory_mib);
            let class = (gpus, node.cpus, node.memory_mib, labels.collect::<Vec<_>>());
            *counts.entry(class).or_insert(0) += 1;
        }
    }
    counts
        .into_iter()
        .map(|(((model, gpus, gpu_memory_mib), cpus, memory_mib, labels), nodes)| v1::NodeClass {
            nodes,
            gpu_model: model.clone(),
            gpus: gpus.into(),
            gpu_memory_mib,
            cpus,
            memory_mib,
            labels: labels.into_iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
        })
        .collect()
}
