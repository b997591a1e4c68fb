//! `scontrol show step`: the batch scripts and the steps that are running.

use super::show::{Lines, pairs, text};
use crate::{
    Command, Outcome,
    jobs::{self, Filter, Selector},
    print,
    record::{Record, records, uid},
    value::Value,
};

/// Shows the steps of all jobs, the steps of one job, or one step.
pub(super) async fn show(command: &mut Command, id: Option<&str>, is_one_line: bool) -> Outcome {
    let ids = Selector::parse(&Vec::from_iter(id.map(str::to_owned)))?;
    let filter = Filter { ids, ..Filter::default() };
    let mut jobs = jobs::active(&mut command.client, filter.choice(), true).await?;
    jobs::add_steps(&mut command.client, &mut jobs).await?;
    let steps: Vec<Lines> = filter
        .apply(records(&jobs), Record::state)
        .iter()
        .flat_map(Record::steps)
        .filter(|step| step.state().is_active() && filter.has_step(step))
        .map(|step| lines(&step))
        .collect();
    match (&steps[..], id) {
        ([], Some(id)) => print(&format!("Job step {id} not found\n")).map(|_| 1),
        ([], None) => print("No job steps in the system\n"),
        _ => print(&text(&steps, is_one_line)),
    }
}

fn lines(step: &Record<'_>) -> Lines {
    vec![
        pairs!(
            "StepId" = step.id(),
            "UserId" = Value::count(uid(step.user())),
            "StartTime" = Value::Time(step.start_ms(), "Unknown")
        ),
        pairs!(
            "State" = step.state().long(),
            "Partition" = step.partition(),
            "NodeList" = step.node_list()
        ),
        pairs!(
            "Nodes" = Value::Number(step.nodes()),
            "CPUs" = Value::Number(step.cpus()),
            "Tasks" = Value::Number(step.task_count()),
            "Name" = step.name(),
            "Network" = "(null)"
        ),
        pairs!("TRES" = step.tres(false)),
    ]
}
