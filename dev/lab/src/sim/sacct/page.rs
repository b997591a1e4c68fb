//! Renders a replay as a self-contained HTML page without scripts. All text from the export is escaped.

use std::cmp::Reverse;

use rowen_experiment::escape;
use rowen_state::scheduler::jobs::RESUME_MS;

use super::{
    backlog::{MAX_INTERVAL_MS, MAX_VISIBLE_JOBS, MIN_VISIBLE_JOBS},
    charts, checkpoints,
    cluster::{Source, UNTYPED},
    numbers::{counted, dollars, duration, durations, grouped},
    replay::{LEASE_NOTICE_MS, NOTICE_MS},
    study::{Comparison, Study, Waits},
    summary,
};
use crate::sim::guests::{LIMIT_MS, START_DELAY_MS};

const STYLE: &str = include_str!("page.css");
/// The maximum number of partitions in a table, and of node types in a sentence.
const LISTED: usize = 12;
/// The classes of job sizes, each with its largest number of GPUs.
const SIZES: [(u32, &str); 5] =
    [(1, "1 GPU"), (4, "2–4 GPUs"), (8, "5–8 GPUs"), (64, "9–64 GPUs"), (u32::MAX, "Over 64 GPUs")];

pub(super) fn page(study: &Study<'_>, file_name: &str) -> String {
    let name = escape(file_name);
    let waits = study.waits();
    let warning = |text: &String| format!("<p class=\"warning\">{}</p>\n", escape(text));
    let warnings: String = summary::warnings(study).iter().map(warning).collect();
    format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width,initial-scale=1\">\n\
         <title>Rowen replay of {name}</title>\n<style>\n{STYLE}</style>\n\
         <h1>Your jobs, replayed on Rowen</h1>\n<p><code>{name}</code>: {}</p>\n{warnings}{}{}{}{}{}{}\
         <footer>Simulated with the production scheduler of Rowen {}. State hash {:032x}.</footer>\n</html>\n",
        summary::scope(study),
        cards(study, &waits),
        wait_section(study, &waits),
        checkpoint_section(study),
        idle_section(study, &waits),
        guest_section(study),
        assumptions(study),
        env!("CARGO_PKG_VERSION"),
        study.alone.state_hash,
    )
}

fn cards(study: &Study<'_>, waits: &Comparison) -> String {
    let card = |title: &str, value: String, detail: String| {
        format!("<div>{title}<b>{value}</b>{detail}</div>")
    };
    let idle = study.idle_gpu_hours();
    let [simulated, recorded] = durations([waits.simulated.mean_s(), waits.recorded.mean_s()]);
    let mut cards = card("Mean wait with Rowen", simulated, format!("Recorded: {recorded}"))
        + &card(
            "Idle GPU time",
            format!("{:.0}%", study.percent_of_capacity(idle)),
            format!("{} GPU-hours", grouped(idle)),
        );
    for (title, harvest) in
        ["Fillers could earn", "Or spot leases could earn"].iter().zip(study.harvests())
    {
        let detail = format!(
            "{} GPU-hours at {}",
            grouped(harvest.gpu_hours),
            dollars(harvest.price_dollars)
        );
        cards += &card(title, dollars(harvest.revenue_dollars), detail);
    }
    format!("<div class=\"cards\">{cards}</div>\n")
}

fn wait_section(study: &Study<'_>, all: &Comparison) -> String {
    let by_size = study.waits_by(|run| SIZES.into_iter().find(|(most, _)| run.gpus <= *most));
    let sizes = by_size.iter().filter_map(|(size, waits)| Some(((*size)?.1, waits)));
    let mut tables = wait_table("Job size", [("All jobs", all)].into_iter().chain(sizes));
    let mut partitions = Vec::from_iter(study.waits_by(|run| run.partition.as_str()));
    if partitions.len() > 1 {
        partitions.sort_by_key(|(_, waits)| Reverse(waits.recorded.0.len()));
        let title = if partitions.len() > LISTED { "Busiest partitions" } else { "Partition" };
        let rows = partitions.iter().take(LISTED).map(|(name, waits)| (*name, waits));
        tables += &wait_table(title, rows);
    }
    let limits = if study.over_limits.is_some() { "" } else { "limits, " };
    format!(
        "<section><h2>Wait times</h2>\n<p>The recorded waits include the effects of {limits}reservations, outages, \
         CPUs and memory, which the replay omits. Part of any difference is therefore not due to the scheduler.</p>\n\
         {}{tables}</section>\n",
        charts::wait_histogram(all)
    )
}

fn wait_table<'a>(title: &str, groups: impl Iterator<Item = (&'a str, &'a Comparison)>) -> String {
    let rows = groups.map(|(name, Comparison { recorded, simulated })| {
        let mut cells = vec![name.to_owned(), grouped(recorded.0.len() as f64)];
        cells.extend(durations([recorded, simulated].map(Waits::mean_s)));
        for percent in [50, 95] {
            cells.extend(durations([recorded, simulated].map(|waits| waits.percentile_s(percent))));
        }
        cells
    });
    let header = [
        title,
        "Jobs",
        "Mean<br>recorded",
        "Mean<br>Rowen",
        "Median<br>recorded",
        "Median<br>Rowen",
        "95th percentile<br>recorded",
        "95th percentile<br>Rowen",
    ];
    table(&header, rows)
}

fn checkpoint_section(study: &Study<'_>) -> String {
    let rows = checkpoints::rows(study).into_iter().map(Vec::from);
    format!(
        "<section><h2>Checkpoints on notice</h2>\n<p>A job can declare that it saves a checkpoint when it receives a \
         preemption notice. Rowen then moves it to make room, and starts it on GPUs that are idle for a larger job's \
         reservation.</p>\n{}<p>{}</p></section>\n",
        table(&["Job size", "Mean wait", "With checkpoints", "Change"], rows),
        checkpoints::cost(study)
    )
}

fn idle_section(study: &Study<'_>, waits: &Comparison) -> String {
    let harvests = study.harvests();
    let added_s = harvests.each_ref().map(|one| one.waits.mean_s() - waits.simulated.mean_s());
    let changes = added_s.into_iter().zip(durations(added_s.map(f64::abs)));
    let rows = harvests.into_iter().zip(changes).map(|(harvest, (added_s, change))| {
        let of_idle = 100.0 * harvest.gpu_hours / study.idle_gpu_hours().max(f64::MIN_POSITIVE);
        vec![
            harvest.name.to_owned(),
            grouped(harvest.gpu_hours),
            format!("{:.0}%", of_idle.min(100.0)),
            dollars(harvest.price_dollars),
            dollars(harvest.revenue_dollars),
            format!("{}{change}", if added_s < 0.0 { "−" } else { "+" }),
        ]
    });
    let header = ["Use", "GPU-hours", "Of idle time", "Price", "Revenue", "Change in mean wait"];
    format!(
        "<section><h2>Idle GPUs</h2>\n<p>Jobs used {:.0}% of the GPU time in the replay, and {:.0}% as recorded. \
         Rowen can run <i>fillers</i> (preemptible inference deployments) on idle GPUs, or sell idle nodes as \
         <i>spot leases</i>. Both release their GPUs when a job needs them. They compete for the same GPUs, so do \
         not add their revenues.</p>\n{}{}</section>\n",
        study.percent_of_capacity(study.job_gpu_hours()),
        study.percent_of_capacity(study.recorded_gpu_hours),
        charts::usage_over_time(study),
        table(&header, rows)
    )
}

fn guest_section(study: &Study<'_>) -> String {
    let rows = study.guest_mode.rows().into_iter().map(Vec::from);
    format!(
        "<section><h2>Guest mode</h2>\n<p>Slurm can remain your scheduler. Rowen then runs fillers in <i>guests</i>, \
         which are preemptible Slurm jobs on idle nodes.</p>\n{}<p>{}</p></section>\n",
        table(&["GPU time", "GPU-hours", "Of idle time", "Revenue"], rows),
        study.guest_mode.delays()
    )
}

/// A table whose header is HTML and whose cells are text.
fn table(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let header: String = header.iter().map(|title| format!("<th>{title}")).collect();
    let cell = |text: &String| format!("<td>{}", escape(text));
    let rows = rows.map(|row| format!("<tr>{}\n", row.iter().map(cell).collect::<String>()));
    format!("<div class=\"table\"><table><tr>{header}\n{}</table></div>\n", String::from_iter(rows))
}

fn assumptions(study: &Study<'_>) -> String {
    let seconds = |ms: u64| duration(ms as f64 / 1_000.0);
    let accounting = study.accounting;
    let origin = match accounting.has_eligible {
        true => "Waits start when a job becomes eligible, so they exclude dependencies and holds.",
        false => {
            "Waits start at submission, because the export has no <code>Eligible</code> column. \
                  The recorded waits therefore include dependencies and holds."
        }
    };
    let limits = match accounting.runs.iter().any(|run| run.limit_ms.is_some()) {
        true => "Backfill uses the recorded time limits.",
        false => {
            "The export has no time limits, which restricts backfill. Add the <code>Timelimit</code> column."
        }
    };
    let site = match study.over_limits {
        Some(_) => "The site's limits apply, and an account with shared limits has its own queue.",
        None => "The site's limits do not apply without <code>--slurm-conf</code>.",
    };
    let period = match study.period.is_trimmed {
        true => {
            "The period runs from the first job's end to the last submission, because an export is incomplete \
                 outside that range. Earlier jobs occupy GPUs, but their waits are not compared."
        }
        false => {
            "The export is short, so the period covers all of its jobs. Idle time at both ends may be overstated."
        }
    };
    let items = [
        ("Cluster", cluster(study)),
        ("Period", period.to_owned()),
        ("Jobs", format!(
            "Each job keeps its recorded GPU count and run time. {origin} Each run of a requeued job counts as a \
             job (repeated runs: {}). Skipped {}.",
            accounting.requeued, accounting.skipped
        )),
        ("Scheduling", format!(
            "Each partition is a queue with equal weight, and its users have equal shares. {site} {limits} Jobs have equal \
             priority and never preempt each other. No node fails. During a backlog, the scheduler considers \
             the first {MIN_VISIBLE_JOBS} to {MAX_VISIBLE_JOBS} waiting jobs of each user and size, and runs up to \
             {} after a change, which lengthens waits slightly.",
            seconds(MAX_INTERVAL_MS)
        )),
        ("Checkpoints", format!(
            "Each interruption of a small job (<code>--checkpoint-on-notice-gpus</code>) costs a grace period of {} and \
             {} to resume, which count as its wait. An export has no topology constraints, so the replay omits the gain \
             from freeing whole racks.",
            seconds(NOTICE_MS), seconds(RESUME_MS)
        )),
        ("Fillers", format!(
            "Each instance uses one GPU, earns nothing during a warm-up of {} (<code>--warm-up</code>), and has a \
             grace period of {}. The replay preempted {}.",
            seconds(study.settings.warm_up_ms), seconds(NOTICE_MS),
            counted(study.fillers.preemptions as usize, "instance")
        )),
        ("Spot leases", format!(
            "Once per hour, a buyer leases all whole nodes on offer for up to a day. A job reclaims the nodes that \
             it needs after a grace period of {}.",
            seconds(LEASE_NOTICE_MS)
        )),
        ("Guests", format!(
            "{} A guest starts {} after a whole node becomes free, and has a time limit of {}. It earns nothing \
             during its warm-up, or during a drain of {} (<code>--guest-grace</code>). Jobs without a whole GPU \
             are omitted, although they would also keep guests off a node.",
            study.guest_mode.packing(), seconds(START_DELAY_MS), seconds(LIMIT_MS),
            seconds(study.settings.guest_grace_ms)
        )),
        ("Revenue", "The amounts are upper bounds before costs: they assume demand for every GPU-hour, at one price \
                     for all GPU models. Set your prices with <code>--filler-price</code> and \
                     <code>--lease-price</code>.".to_owned()),
    ];
    let items: String =
        items.iter().map(|(term, text)| format!("<dt>{term}<dd>{text}\n")).collect();
    format!("<section><h2>Assumptions</h2>\n<dl>{items}</dl></section>\n")
}

fn cluster(study: &Study<'_>) -> String {
    let kinds = study.cluster.kinds();
    let mut list: Vec<String> = (kinds.iter().take(LISTED))
        .map(|((model, gpus), nodes)| {
            let noun = if *model == UNTYPED { "GPU".to_owned() } else { format!("{model} GPU") };
            escape(&format!("{} with {}", counted(*nodes, "node"), counted((*gpus).into(), &noun)))
        })
        .collect();
    list.extend((kinds.len() > LISTED).then(|| "and others".to_owned()));
    let source = match study.cluster.source {
        Source::Given => {
            "You specified this cluster. A job is restricted to its partition and GPU model if the nodes define them."
        }
        Source::NodeLists => {
            "A node's size is the most GPUs that jobs used on it at once. It belongs to the partitions of those jobs. \
             All nodes are available for the whole period. To use your real inventory, pass <code>--fabric</code>."
        }
        Source::PeakUsage => {
            "The size is the peak GPU usage, and all partitions share the nodes. For a closer estimate, export the \
             <code>NodeList</code> column, or pass <code>--nodes</code> or <code>--fabric</code>."
        }
    };
    format!("{}. {source}", list.join(", "))
}
