//! The first page: the use of all GPUs, revenue, and problems.

use maud::{Markup, html};
use rowen_api::v1;
use rowen_views::words;

use crate::{
    draw::charts,
    draw::plots,
    visit::{Page, Result, Visit, url},
    widgets::{card, facts, figure, money, more, node_link, number, prose, sentence},
};

const SHOWN_PROBLEMS: usize = 20;
const SHOWN_GUESTS: usize = 8;
/// The kinds of problems that are listed for each node instead.
const NODE_KINDS: [&str; 6] = [
    "node_down",
    "node_needs_operator",
    "check_failing",
    "node_without_agent",
    "node_cordoned",
    "node_on_probation",
];
/// The page that explains each use, and the permission that it needs.
const DETAILS: [(&str, &str); 6] = [
    ("/console/jobs?state=running", "read-jobs"),
    ("/console/fleet", "read-cluster"),
    ("/console/models", "read-cluster"),
    ("/console/market", "read-market"),
    ("/console/timeline", "read-usage"),
    ("/console/fleet?color=health", "read-cluster"),
];

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let overview = visit.call.console().get_overview(v1::GetOverviewRequest {}).await?.into_inner();
    if overview.nodes == 0 {
        let problems = card("problems", "Needs attention", problems(visit, &overview));
        return Ok(Page::new(
            "Overview",
            html! { h1 { "Overview" } (first_steps(visit)) (problems) },
        ));
    }
    let goodput = super::goodput::of_cluster(visit).await;
    let ledger = super::ledger::of_cluster(visit).await;
    let power = super::power::limits(visit).await;
    let guests = guests(visit).await;
    let earnings = match overview.revenue {
        Some(_) => visit.call.console().get_earnings(v1::GetEarningsRequest::default()).await.ok(),
        None => None,
    };
    let mut samples = overview.history.clone();
    samples.push(v1::UseSample { unix_ms: overview.now_ms, gpus: overview.gpus });
    let history = html! {
        @if samples.len() < 2 { p.empty { "The chart appears ten seconds after this replica has started." } }
        @else { (plots::history(&samples)) (charts::legend(&charts::USES)) }
    };
    let body = html! {
        h1 { "Overview" }
        (card("now", "GPUs now", now(visit, &overview)))
        div.columns {
            (card("problems", "Needs attention", problems(visit, &overview)))
            @if let Some((revenue, earnings)) = overview.revenue.zip(earnings) {
                (card("revenue", "Revenue", html! {
                    (facts(&[
                        ("This month, until now", figure(money(earnings.get_ref().total_micros))),
                        ("Active leases, per hour", figure(money(revenue.lease_hour_micros))),
                    ]))
                    p { a href="/console/earnings" { "Earnings by product, and their cost to training" } }
                }))
            }
        }
        (ledger)
        (guests)
        (power)
        (card("history", "GPUs over time", history))
        (goodput)
    };
    Ok(Page::live("Overview", body))
}

/// Empty unless the cluster has had guests, and the visitor is an operator.
async fn guests(visit: &Visit) -> Markup {
    if !visit.may("operate") {
        return Markup::default();
    }
    let answer = visit.call.nodes().get_guests(v1::GetGuestsRequest {}).await;
    let Some(guests) = answer.ok().map(|it| it.into_inner()).filter(|it| it.visits > 0) else {
        return Markup::default();
    };
    let nodes = html! { @for node in guests.nodes.iter().take(SHOWN_GUESTS) { (node_link(&node.name)) " " } };
    let figures = facts(&[
        ("Connected", html! { (guests.nodes.len()) " " (nodes) }),
        ("Visits", html! { (number(guests.visits)) }),
        ("Preemptions", html! { (number(guests.preemptions)) }),
        ("Lost without notice", html! { (number(guests.losses)) }),
        ("Idle time used", html! { (words::gpu_time(guests.held_gpu_ms)) }),
        ("Serving", html! { (words::gpu_time(guests.served_gpu_ms)) }),
        ("Earned", html! { (money(guests.earned_micros)) }),
        ("Slurm jobs waited", prose(&words::slurm_waits(guests.slurm_waits))),
    ]);
    card("guests", "Guests in Slurm jobs", figures)
}

fn first_steps(visit: &Visit) -> Markup {
    let steps = [
        ("new-join-token", "Add nodes", "Each machine joins with one command."),
        ("submit", "Submit a job", "It starts as soon as its GPUs are free."),
        ("new-token", "Give people access", "A token has a role and a user."),
        ("new-queue", "Share the GPUs", "Each team's queue can have a guarantee."),
    ];
    card(
        "start",
        "The cluster has no nodes yet",
        html! {
            ol { @for (path, label, help) in steps { li { p { a href=[visit.may("operate").then(|| url(&[path], &[]))] { (label) } ". " (help) } } } }
        },
    )
}

fn problems(visit: &Visit, overview: &v1::Overview) -> Markup {
    let others: Vec<_> =
        overview.problem_details.iter().filter(|one| !NODE_KINDS.contains(&&*one.kind)).collect();
    let fix = |problem: &v1::Problem| html! { " " a href=(url(&["runbooks", problem.runbook.rsplit('#').next().unwrap_or_default()], &[])) { "How to fix" } };
    html! {
        @if overview.problems.is_empty() { p.empty { "Nothing needs attention." } } @else {
            ul.problems {
                @for problem in others.iter().take(SHOWN_PROBLEMS) {
                    li {
                        (prose(&sentence(&words::shortened(&problem.message, 600))))
                        @if let Some(target) = page_of(&problem.kind).filter(|_| visit.may("read-cluster")) { " " a href=(target) { "Show" } " ·" }
                        (fix(problem))
                    }
                }
                @for node in &overview.troubled_nodes {
                    li {
                        @if visit.may("read-cluster") { (node_link(&node.name)) } @else { (node.name) }
                        @for (at, problem) in node.problems.iter().enumerate() { @if at > 0 { "," } " " (problem.message) } "."
                        (node.problems.first().map(fix).unwrap_or_default())
                    }
                }
            }
            (more(overview.troubled_nodes.len(), overview.troubled_node_count as usize, "rowen node list"))
            (more(SHOWN_PROBLEMS, others.len(), "rowen status"))
        }
    }
}

/// The page that shows the subjects of a problem.
fn page_of(kind: &str) -> Option<&'static str> {
    match kind {
        "faulty_parts" | "port_faulty" => Some("/console/health#parts"),
        "breaker_tripped" | "node_suspect" => Some("/console/health"),
        "filler_not_ready" | "keys_suspended" => Some("/console/models"),
        _ => None,
    }
}

fn now(visit: &Visit, overview: &v1::Overview) -> Markup {
    let counts = charts::counts(overview.gpus);
    let total: u64 = counts.iter().sum();
    html! {
        p.muted {
            (number(total)) " GPUs on " (number(overview.nodes)) " nodes. Jobs: "
            (number(overview.jobs_running)) " running, " (number(overview.jobs_queued)) " waiting."
        }
        (charts::use_bar(overview.gpus))
        div.tiles { @for (((class, label), count), (target, right)) in charts::USES.iter().zip(counts).zip(DETAILS) {
            a.tile href=[visit.may(right).then_some(target)] {
                span { (charts::swatch(class)) (label) }
                span.figure { (number(count)) }
                span.muted { ((count * 100 + total / 2) / total.max(1)) "%" }
            }
        } }
    }
}
