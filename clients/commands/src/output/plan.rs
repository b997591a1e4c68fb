//! Formats the output of `plan` and `why`: a job's expected placement, or the reason that it is waiting.

use std::collections::BTreeMap;

use rowen_spec::duration_text;
use rowen_terminal::Printable;
use rowen_views::{PlanView, VictimView, WhyLevelView, WhyView};

use super::job::gang;
use super::style::Style;
use super::table::{Tint, Value, columns_if_any, number, page, paragraphs, word};
use super::words::{self, count, span};

/// The allocation's GPUs, in thousandths.
fn milli(victim: &VictimView) -> u64 {
    victim.all_gpus * victim.gpu_milli.unwrap_or(1_000)
}

/// A row for each owner among the victims.
fn by_owner(view: &PlanView) -> Vec<Vec<Value>> {
    let mut owners: BTreeMap<(&str, u64), Vec<&VictimView>> = BTreeMap::new();
    for victim in &view.victims {
        owners.entry((victim.owner.kind, victim.owner.id)).or_default().push(victim);
    }
    let row = |victims: &Vec<&VictimView>| {
        let owner = &victims[0].owner;
        let milli: u64 = victims.iter().map(|victim| milli(victim)).sum();
        let notice = victims.iter().map(|victim| victim.notice_ms).max().unwrap_or(0);
        vec![
            word(match owner.kind {
                "filler" => format!("filler {}", owner.name),
                "job" | "unknown" => words::owner(owner),
                kind => format!("{kind} {} {}", owner.id, owner.name),
            }),
            number(victims.len()),
            number(words::gpus(milli)),
            number(duration_text(notice)),
            word(words::host_list(victims.iter().flat_map(|victim| &victim.all_nodes))),
        ]
    };
    owners.values().map(row).collect()
}

fn headline(view: &PlanView, colour: bool) -> Printable {
    let preempted = view.preempted_unix_ms.map_or(String::new(), |at_ms| {
        format!(
            "It would be preempted and requeued at {}, for a lease of its nodes.",
            crate::moment::both(at_ms)
        )
    });
    paragraphs([
        verdict(view, colour),
        interruptions(view).into(),
        super::lease::losses(&view.leases),
        preempted.into(),
    ])
}

/// Explains a placement that moves other jobs, or that is provisional.
fn interruptions(view: &PlanView) -> String {
    let Some((why, reason)) = view.why.as_ref().zip(view.reason.as_ref()) else {
        return String::new();
    };
    match why.code.as_str() {
        "jobs_move" => "To make room, jobs would move to other nodes and restart there.".into(),
        "provisional" => format!("It would run {reason}."),
        _ => String::new(),
    }
}

fn verdict(view: &PlanView, colour: bool) -> Printable {
    let gang = gang(&view.spec);
    let nodes = view.tasks.iter().map(|task| &task.node);
    let place = view
        .span
        .as_ref()
        .map(|span| format!(" in {}", words::domain(span, nodes)))
        .unwrap_or_default();
    let first = |verdict: Printable| verdict + format!("{place}: {gang}.");
    if view.fits_now {
        let yes = Tint::Good.paint("Fits now", colour);
        return first(yes) + " Starts immediately, without evictions.";
    }
    let when = || duration_text(view.start_in_ms.unwrap_or(0));
    if view.victims.is_empty() && !view.leases.is_empty() {
        let yes = Tint::Busy.paint("Fits by reclaiming leased nodes", colour);
        return first(yes) + format!(" Starts within {}.", when());
    }
    if view.fits_by_eviction && view.victims.is_empty() {
        let yes = Tint::Busy.paint("Fits soon", colour);
        let evicts = format!("No evictions are needed: the GPUs become free within {}.", when());
        return Printable::lines([first(yes), evicts.into()]);
    }
    if view.fits_by_eviction {
        let milli = view.victims.iter().map(milli).sum();
        let who = count(view.victims.len() as u64, "allocation");
        let yes = Tint::Busy.paint("Fits by eviction", colour);
        let gpus = words::gpu_count(milli);
        let evicts = format!("Evicts {who} ({gpus}) and starts within {}.", when());
        return Printable::lines([first(yes), evicts.into()]);
    }
    let no = Tint::Bad.paint("Does not fit now", colour);
    let reason = view.reason.as_deref().unwrap_or("no reason was given");
    Printable::lines([no + format!(": {gang}."), reason.into()])
}

/// `job plan`: who leaves, summed up by owner; wide: every worker and every allocation.
pub(crate) fn plan(view: &PlanView, Style { wide, colour }: Style) -> Printable {
    let table = |header: &[&str], rows| columns_if_any(header, rows, colour);
    if !wide {
        let header = ["EVICTS", "ALLOCATIONS", "GPUS", "NOTICE", "NODES"];
        let place = if view.tasks.is_empty() {
            String::new()
        } else {
            let nodes = view.tasks.iter().map(|task| &task.node);
            let (all, now) = (view.spec.workers as usize, view.tasks.len());
            let fewer =
                if now < all { format!(" with {now} of {all} workers") } else { String::new() };
            let asked = view.spec.shape.as_ref().and_then(|shape| shape.spare_nodes);
            let spares = words::spares(asked.unwrap_or(0), &view.spare_nodes);
            format!("It would run{fewer} on {}.{spares}", words::host_list(nodes))
        };
        return paragraphs([headline(view, colour), place.into(), table(&header, by_owner(view))]);
    }
    let tasks = view
        .tasks
        .iter()
        .map(|task| vec![number(task.rank), word(&task.node), word(words::ordinals(&task.gpus))]);
    let victims = view.victims.iter().map(|victim| {
        vec![
            word(words::owner(&victim.owner)),
            word(words::host_list(&victim.all_nodes)),
            word(words::ordinals(&victim.gpus)),
            number(span(victim.notice_ms)),
        ]
    });
    let tasks = table(&["RANK", "NODE", "GPUS"], tasks.collect());
    let victims = table(&["EVICTS", "NODE", "GPUS", "NOTICE"], victims.collect());
    paragraphs([headline(view, colour), tasks, victims])
}

/// `job why`. A job that can never start has no place in the queue.
pub(crate) fn why(view: &WhyView, never_starts: bool, now_ms: u64, colour: bool) -> Printable {
    // The summary is a sentence of its own: `job 8 waits: …`.
    let mut title = view.summary.clone();
    if let Some(first) = title.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    let queued = view.state == "queued";
    let estimate = match view.start_estimate_unix_ms {
        _ if queued && never_starts => "never, unless the job or the cluster changes".to_owned(),
        Some(at) if at <= now_ms => "any moment".to_owned(),
        Some(at) => format!("in about {}", span(at - now_ms)),
        None if queued => "unknown".to_owned(),
        None => String::new(),
    };
    let place = view
        .queue_position
        .filter(|_| !never_starts)
        .map(|at| format!("{at} of {}", view.queue_length));
    let pairs = [
        (
            "Waiting for",
            match rowen_topology::hostlist::compress(&view.awaited_nodes) {
                nodes if nodes.is_empty() => nodes,
                nodes => format!(
                    "{nodes} to connect or be forgotten; an attempt may still be running there"
                ),
            },
        ),
        (
            "Restore wait",
            match view.restore_wait_ms {
                Some(left_ms @ 1..) => {
                    format!("ends in {} at the earliest", span(left_ms.next_multiple_of(1_000)))
                }
                Some(0) => "ends when the nodes have reported".to_owned(),
                None => String::new(),
            },
        ),
        (
            "Unreachable",
            match rowen_topology::hostlist::compress(&view.tolerated_nodes) {
                nodes if nodes.is_empty() => nodes,
                nodes => {
                    format!("{nodes}; the attempt continues there until its tolerance expires")
                }
            },
        ),
        ("Tolerance", view.tolerance_ms.map(rowen_spec::duration_text).unwrap_or_default()),
        ("Bound by", view.binding_constraint.clone().unwrap_or_default()),
        ("Place in queue", place.unwrap_or_default()),
        ("Starts", estimate),
        ("Would admit it", view.cheapest_change.clone().unwrap_or_default()),
    ];
    let rows = view.levels.iter().map(level_row).collect();
    let header = ["LEVEL", "DOMAINS", "LARGE ENOUGH", "NEAREST", "LACKS", "BOUND BY"];
    paragraphs([page(&title, &pairs, colour), columns_if_any(&header, rows, colour)])
}

fn level_row(level: &WhyLevelView) -> Vec<Value> {
    let lacks = match level.nearest_lacks_gpus {
        0 => "-".to_owned(),
        gpus => count(gpus.into(), "GPU"),
    };
    vec![
        word(&level.level),
        number(level.domains_considered),
        number(level.domains_large_enough),
        word(level.nearest.as_deref().unwrap_or("-")),
        number(lacks),
        word(level.bound_by.as_deref().unwrap_or("-")),
    ]
}
