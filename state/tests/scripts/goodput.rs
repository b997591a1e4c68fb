//! The `goodput JOB`, `waits JOB`, `months` and `sales` queries of the scripts. Times are printed in GPU-seconds.

use rowen_state::{
    Cluster,
    commerce::hosting::BudgetPeriod,
    model::JobId,
    scheduler::goodput::{Culprit, Goodput},
};

/// The output of a line, if it is one of these queries.
pub(crate) fn query(cluster: &Cluster, line: &str) -> Option<Vec<String>> {
    if line == "sales" {
        let month_ms = BudgetPeriod::Month.start_ms(cluster.now_ms());
        return Some(vec![format!("{:?}", cluster.sales_cost(month_ms))]);
    }
    if let Some(id) = line.strip_prefix("waits ") {
        let meter = cluster.goodput_of(cluster.jobs().get(JobId(id.parse().ok()?))?)?;
        let costs =
            meter.interruptions.iter().map(|one| (one.culprit, seconds(one.cost.waiting_us)));
        return Some(vec![format!("waits of {id}: {:?}", costs.collect::<Vec<_>>())]);
    }
    if line == "months" {
        let rows = cluster.goodput_rows().into_iter();
        return Some(
            rows.map(|row| {
                format!("month from day {}: {}", row.month_ms / 86_400_000, text(&row.sums))
            })
            .collect(),
        );
    }
    let id = JobId(line.strip_prefix("goodput ")?.parse().ok()?);
    let meter = cluster.goodput_of(cluster.jobs().get(id)?)?;
    let mut lines = vec![format!(
        "goodput of {id}: {}, unmeasured {}",
        text(&meter.sums),
        seconds(meter.unmeasured_us)
    )];
    lines.extend(meter.interruptions.last().map(|last| {
        let node = last.node.map_or(String::new(), |node| format!(" {node}"));
        let [lost, waiting] = [last.cost.lost_us, last.cost.waiting_us].map(seconds);
        format!(
            "  attempt {}: {:?}{node}, lost {lost}, waiting {waiting}",
            last.attempt, last.culprit
        )
    }));
    Some(lines)
}

fn text(sums: &Goodput) -> String {
    let outages = match sums.setback(Culprit::Outage) {
        cost if cost.count == 0 => String::new(),
        cost => format!(", lost to outages {}", seconds(cost.lost_us)),
    };
    format!(
        "{} queued for {} s, starting {}, productive {}, lost {:?} ({} estimated), waiting {:?}{outages}",
        sums.started_jobs,
        sums.queued_ms / 1_000,
        seconds(sums.starting_us),
        seconds(sums.productive_us),
        sums.setbacks.map(|one| seconds(one.lost_us)),
        seconds(sums.estimated_us),
        sums.setbacks.map(|one| seconds(one.waiting_us)),
    )
}

fn seconds(gpu_us: u128) -> u128 {
    gpu_us / 1_000_000
}
