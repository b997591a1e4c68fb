//! Formats the steps of jobs as a table.

use rowen_terminal::Printable;
use rowen_views::{JobView, StepView};

use super::table::{columns, number, state, word};
use super::words::span;

const HEADER: [&str; 8] = ["STEP", "NAME", "STATE", "EXIT", "TASKS", "GPUS", "TIME", "NODES"];

/// The steps of these jobs, each with the label of its job. Empty if there are none.
pub(super) fn table<'a>(
    jobs: impl Iterator<Item = (String, &'a JobView)>,
    now_ms: u64,
    colour: bool,
) -> Printable {
    let row = |job: &str, step: &StepView| {
        let ended_ms = step.ended_unix_ms.unwrap_or(now_ms);
        let time = step.started_unix_ms.map(|started_ms| span(ended_ms.saturating_sub(started_ms)));
        vec![
            word(format!("{job}.{}", step.number)),
            word(&step.name),
            state(&step.state),
            number(step.exit_code.map(|code| code.to_string()).unwrap_or_default()),
            number(step.tasks),
            number(step.gpus),
            number(time.unwrap_or_default()),
            word(step.nodes.clone().unwrap_or_default()),
        ]
    };
    let rows: Vec<_> =
        jobs.flat_map(|(label, job)| job.steps.iter().map(move |step| row(&label, step))).collect();
    if rows.is_empty() { Printable::default() } else { columns(&HEADER, rows, colour) }
}
