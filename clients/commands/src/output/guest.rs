//! Formats the result of guest mode.

use rowen_api::v1::Guests;
use rowen_terminal::Printable;

use super::table::{columns_if_any, number, page, paragraphs, word};
use super::words::{count, gpu_time, money};

pub(crate) fn status(guests: &Guests, colour: bool) -> Printable {
    let [mean_s, longest_s] =
        [guests.mean_delay_ms, guests.longest_delay_ms].map(|ms| ms as f64 / 1e3);
    let missing = guests.demand.iter().map(|one| {
        format!(
            "{} of {}",
            count(one.workers.into(), if one.spans_nodes { "worker" } else { "instance" }),
            one.filler
        )
    });
    let mut pairs = vec![
        ("Idle time used", gpu_time(guests.held_gpu_ms)),
        ("Serving", gpu_time(guests.served_gpu_ms)),
        ("Earned", money(guests.earned_micros)),
        (
            "Visits",
            format!(
                "{} ({} preempted, {} lost without notice)",
                guests.visits, guests.preemptions, guests.losses
            ),
        ),
        (
            "Guests exited in",
            format!("{mean_s:.1} s per preemption on average, {longest_s:.1} s at most"),
        ),
        ("Slurm jobs waited", rowen_views::words::slurm_waits(guests.slurm_waits)),
        ("Unmet demand", missing.collect::<Vec<_>>().join(", ")),
    ];
    pairs.extend(guests.feeders.iter().map(|queue| ("Feeder", queue.clone())));
    pairs.extend(
        guests.feeders.is_empty().then(|| ("Feeder", "none; start one with `rowen guest`".into())),
    );
    pairs.extend(guests.problems.iter().map(|problem| ("Problem", problem.clone())));
    let rows = guests.nodes.iter().map(|node| {
        let texts = [&node.name, &node.job, &node.stage].map(word);
        texts.into_iter().chain([node.gpus, node.instances, node.ready].map(number)).collect()
    });
    let header = ["NODE", "SLURM JOB", "STAGE", "GPUS", "INSTANCES", "READY"];
    paragraphs([page("Guests", &pairs, colour), columns_if_any(&header, rows.collect(), colour)])
}
