//! Lists what needs an operator's attention, for `rowen status`, the console and the metrics.

mod accounts;
pub(crate) mod certificates;
mod checks;
mod clocks;
pub(crate) mod guarantees;
pub(crate) mod local;
pub(crate) mod maintenance;
pub(crate) mod node_disks;
mod nvlink_domains;
mod planner;
mod ports;
mod reach;
pub(crate) mod replicas;
pub(crate) mod restore;
mod serving;
mod sites;
pub(crate) mod waits;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use rowen_state::{
    Cluster,
    commerce::{Commerce, market::Remittance},
    scheduler::{
        fillers::{Filler, FillerState},
        nodes::{Duty, Liveness, Node},
        sites::SiteRules,
    },
};
use rowen_topology::hostlist;
use rowen_views::words;

use self::maintenance::Upkeep;
use crate::{
    consensus::shared_settings,
    convert,
    hooks::partitions,
    identity::principal::Principal,
    market::warnings,
    monitoring::Monitor,
    mutex::lock,
    problem_kind::{Kind, LIST_CHARS, Problem, messages},
};

/// The pause between two updates of the list for the metrics.
const REFRESH: Duration = Duration::from_secs(2);

/// The problems of the whole cluster. They are the same on all replicas that can reach each other.
pub(crate) struct Problems {
    /// Failures first, and then `upkeep`.
    pub(crate) all: Vec<Problem>,
    pub(crate) upkeep: Vec<Problem>,
}

/// Queries every replica, which can take a second.
pub(crate) async fn list(monitor: &Monitor, view: &Cluster) -> Problems {
    let of_replicas = replicas::list(monitor).await;
    combine(
        monitor,
        view,
        of_replicas,
        of_state(view, &certificates::expired_nodes(&monitor.log, view)),
    )
}

/// Keeps the list for the metrics up to date, so that a scrape never waits for another replica. It never returns.
pub(crate) async fn refresh(monitor: Arc<Monitor>) {
    loop {
        let of_replicas = replicas::list(&monitor).await;
        let view = monitor.log.view();
        let expired = certificates::expired_nodes(&monitor.log, &view);
        let of_state = move |view: &Cluster| of_state(view, &expired);
        if let Ok(of_state) =
            monitor.leader.questions.scan(&Principal::own("problems"), &view, of_state).await
        {
            let all = combine(&monitor, &view, of_replicas, of_state).all;
            *lock(&monitor.problems) = all.iter().map(|problem| problem.kind).collect();
        }
        drop(view);
        tokio::time::sleep(REFRESH).await;
    }
}

fn combine(
    monitor: &Monitor,
    view: &Cluster,
    (failures, of_replicas): (Vec<Problem>, Vec<Problem>),
    mut of_state: Vec<Problem>,
) -> Problems {
    let mut of_cluster = Upkeep::of(monitor, view).of_cluster();
    withhold_forget(&failures, &mut of_cluster);
    withhold_forget(&failures, &mut of_state);
    let upkeep = [of_cluster, of_replicas, of_settings(view)].concat();
    Problems { all: [failures, of_state, upkeep.clone()].concat(), upkeep }
}

/// Replaces the advice to forget nodes if the control plane may be the reason why they are unreachable.
fn withhold_forget(failures: &[Problem], tasks: &mut [Problem]) {
    use Kind::*;
    let names = |problem: &Problem| {
        BTreeSet::from_iter(hostlist::expand(&problem.nodes).unwrap_or_default())
    };
    for task in
        tasks.iter_mut().filter(|task| matches!(task.kind, JobsAwaitNodes | SiteUnreachable))
    {
        let is_cause = |cause: &&Problem| match cause.kind {
            LeaderIsolated | CertificateUntrusted if !cause.nodes.is_empty() => {
                !names(cause).is_disjoint(&names(task))
            }
            NoQuorum | NoLeader | ReplicaNotReady | ReplicaSlow | ReplicaDiskStalled
            | ReplicaClockBehind | ClockAhead | CertificateExpired | CertificateUntrusted => true,
            _ => false,
        };
        if let Some(cause) = failures.iter().find(is_cause) {
            let name = cause.kind.name();
            task.advice = format!("the nodes may be healthy, so first fix the problem `{name}`");
        }
    }
}

/// The failures that follow from the replicated state. This visits all nodes.
fn of_state(view: &Cluster, expired: &BTreeSet<String>) -> Vec<Problem> {
    [
        sites::without_nodes(view),
        of_nodes(view, expired),
        sites::of_power(view),
        accounts::unusable(view),
        guarantees::excess(view)
            .into_iter()
            .map(|message| Kind::GuaranteesExceedCluster.problem(message))
            .collect(),
        of_fillers(view),
        serving::of_updates(view),
        of_buyers(view),
        partitions::problems(view),
    ]
    .concat()
}

/// The warnings about the market's rules and the replicas' configuration.
fn of_settings(view: &Cluster) -> Vec<Problem> {
    let differing = shared_settings::warnings(view).into_iter();
    let differing = differing.map(|message| Kind::SettingsDiffer.problem(message));
    warnings::warnings(view).into_iter().chain(differing).collect()
}

/// The nodes, GPUs and links that are not in service. The `expired` nodes are listed only for their certificates.
fn of_nodes(view: &Cluster, expired: &BTreeSet<String>) -> Vec<Problem> {
    let nodes = |kind: Kind, wanted: &dyn Fn(&Node) -> bool, what: &str| {
        let names: Vec<String> = view
            .nodes()
            .values()
            .filter(|node| wanted(node) && !expired.contains(&node.name))
            .map(|node| node.name.clone())
            .collect();
        let list = words::shortened(&hostlist::compress(&names), LIST_CHARS);
        (!names.is_empty()).then(|| {
            kind.problem(format!("{} {what}: {list}", words::count(names.len() as u64, "node")))
        })
    };
    let parts: Vec<String> =
        view.health().take(LIST_CHARS).map(|(part, _)| part.to_string()).collect();
    let faults = (!parts.is_empty()).then(|| {
        let count = words::count(view.health().len() as u64, "faulty part");
        let reasons = view.health().take(LIST_CHARS).map(|(_, health)| health.reason.as_str());
        let reasons: BTreeSet<&str> = reasons.filter(|reason| !reason.is_empty()).collect();
        let reasons: String = reasons.iter().map(|reason| format!(" ({reason})")).collect();
        let [parts, reasons] =
            [parts.join(", "), reasons].map(|text| words::shortened(&text, LIST_CHARS));
        Kind::FaultyParts.problem(format!("{count}: {parts}{reasons}"))
    });
    let is_reported = SiteRules::in_unreachable_site(view);
    let all = [
        certificates::of_nodes(expired, LIST_CHARS),
        nodes(
            Kind::NodeDown,
            &|node| is_down(view, node) && !is_reported(node.id),
            "down or unreachable",
        ),
        nodes(
            Kind::NodeWithoutAgent,
            &|node| node.liveness == Liveness::Unknown && !node.is_guest(),
            "without an agent",
        ),
        nodes(Kind::NodeCordoned, &|node| node.duty != Duty::InService, "cordoned or drained"),
        faults,
    ];
    all.into_iter().flatten().chain(checks::list(view, LIST_CHARS)).collect()
}

/// Whether a node is down or unreachable. A node whose lease removes the agent is expected to send no heartbeats.
pub(crate) fn is_down(view: &Cluster, node: &Node) -> bool {
    matches!(node.liveness, Liveness::Silent | Liveness::Lost)
        && !node.is_absent()
        && !view.commerce().lease_on(node).is_some_and(|lease| lease.removes_agent)
}

/// The maintenance tasks that this replica knows of.
pub(crate) fn upkeep(monitor: &Monitor, view: &Cluster) -> Vec<String> {
    let own =
        [Upkeep::of(monitor, view).tasks(), maintenance::agent_warnings(&monitor.leader, view)];
    messages(&[own.concat(), of_settings(view)].concat())
}

/// The fillers that serve nothing because their instances fail.
fn of_fillers(view: &Cluster) -> Vec<Problem> {
    let failing = view.fillers().values().filter(|filler| {
        let mut states =
            view.instances_of(filler).map(|one| convert::instance_state(view, filler, one));
        filler.state == FillerState::Active
            && filler.max_instances() > 0
            && filler.failures > 0
            && !states.any(|state| state == "ready")
    });
    let described = |filler: &Filler| match &filler.failure {
        Some(failure) if !failure.message.is_empty() => {
            format!("{} ({})", filler.spec.name, failure.message)
        }
        _ => filler.spec.name.clone(),
    };
    let names: Vec<String> = failing.map(described).collect();
    Vec::from_iter((!names.is_empty()).then(|| {
        let count = words::count(names.len() as u64, "filler");
        let list = words::shortened(&names.join(", "), LIST_CHARS);
        Kind::FillerNotReady.problem(format!(
            "{count} without a ready instance after a failure: {list}; see `rowen filler show`"
        ))
    }))
}

/// The leases and API keys that do not work for their buyers, and the refunds that wait for an operator.
fn of_buyers(view: &Cluster) -> Vec<Problem> {
    let short = view.commerce().leases().values().filter(|lease| lease.missing_gpus() > 0);
    let mut all: Vec<Problem> = short
        .map(|lease| {
            let missing = words::count(lease.missing_gpus().into(), "GPU");
            let mut nodes = lease.nodes.iter().filter_map(|id| view.nodes().get(*id));
            let is_withheld = nodes.any(|node| Commerce::is_withheld_by_restore(view, node));
            let cause = if is_withheld { " because of the restore" } else { "" };
            Kind::LeaseLacksGpus.problem(format!(
                "lease {} of {} lacks {missing}{cause}, and is being credited",
                lease.id.0, lease.tenant
            ))
        })
        .collect();
    let suspended = view
        .commerce()
        .keys()
        .values()
        .filter(|key| key.is_suspended && key.revoked_ms.is_none())
        .count() as u64;
    all.extend((suspended > 0).then(|| {
        Kind::KeysSuspended.problem(format!(
            "a restore suspended {}; review them, and run `rowen key confirm`",
            words::count(suspended, "API key")
        ))
    }));
    for buyer in view.commerce().buyers().values() {
        all.extend(buyer.open_referrals(view).map(|(_, one)| unrecorded(&buyer.spec.tenant, one)));
    }
    all
}

/// The references come from a token that faces the internet, so the command contains only plain ones.
fn unrecorded(tenant: &str, refund: &Remittance) -> Problem {
    let is_plain = |text: &&str| {
        !text.starts_with('-')
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
    };
    let (reference, payment) = (&*refund.reference, refund.refunds.as_deref().unwrap_or_default());
    let (sign, micros) = (if refund.micros < 0 { "-" } else { "" }, refund.micros.unsigned_abs());
    let dollars = format!("{sign}{}.{:06}", micros / 1_000_000, micros % 1_000_000);
    let dollars = dollars.trim_end_matches('0').trim_end_matches('.');
    let [new, old] = [reference, payment].map(|it| Some(it).filter(is_plain).unwrap_or("ID"));
    Kind::RefundUnrecorded.advising(
        format!("a payments token may not record {reference:?} for {tenant}, because an operator recorded {payment:?}"),
        &format!(
            "check it with your payment processor, and run `rowen buyer paid {tenant} {dollars} --reference {new} --refunds {old}`"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_not_blamed_while_the_control_plane_is_sick() {
        let advises_forget = |failure: Kind| {
            let fact = "jobs are waiting for n1".to_owned();
            let mut tasks = [Kind::JobsAwaitNodes.advising(fact, "run `rowen node forget`")];
            withhold_forget(&[failure.problem("")], &mut tasks);
            assert!(tasks[0].message().starts_with("jobs are waiting for n1; "));
            tasks[0].message().contains("forget")
        };
        assert_eq!(
            [Kind::HookSlow, Kind::NoLeader, Kind::ClockAhead].map(advises_forget),
            [true, false, false]
        );
    }

    #[test]
    fn a_cause_that_names_its_nodes_explains_only_those() {
        let is_explained = |nodes: &str| {
            let site = Kind::SiteUnreachable.advising("west".into(), "restore the link");
            let mut tasks = [site.on_nodes("w[1-2]".into())];
            withhold_forget(&[Kind::LeaderIsolated.problem("").on_nodes(nodes.into())], &mut tasks);
            tasks[0].advice.contains("leader_isolated")
        };
        assert_eq!(["w2", "e1", ""].map(is_explained), [true, false, false]);
    }
}
