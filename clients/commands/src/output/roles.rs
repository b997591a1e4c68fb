//! Formats the roles and replicas of a job as tables.

use rowen_api::v1::Replica;
use rowen_terminal::Printable;
use rowen_views::{JobSpecView, JobView, RoleView};

use super::{
    shape::resource_details,
    table::{columns_if_any, number, page, paragraphs, state, word},
    words,
};

pub(super) fn table(spec: &JobSpecView, colour: bool) -> Printable {
    let row = |role: &RoleView| {
        let (min, max) = (role.min_replicas, role.max_replicas);
        let each = [words::gpu_count(role.resources.milli())]
            .into_iter()
            .chain(resource_details(&role.resources, ""));
        vec![
            word(&role.name),
            number(if min == max { min.to_string() } else { format!("{min}-{max}") }),
            number(role.workers),
            word(each.collect::<Vec<_>>().join(", ")),
            word(role.restart),
            word(if role.after.is_empty() { "-".to_owned() } else { role.after.join(",") }),
            word(if role.must_finish { "yes" } else { "no" }),
        ]
    };
    let header = ["ROLE", "REPLICAS", "WORKERS", "EACH WORKER", "RESTART", "AFTER", "MUST FINISH"];
    let table = columns_if_any(&header, spec.roles.iter().map(row).collect(), colour);
    let lines = |role: &RoleView| Printable::lines(words::command(&role.command).split('\n'));
    let own = spec.roles.iter().filter(|role| !role.command.is_empty());
    let commands: Vec<_> = own.map(|role| (role.name.as_str(), lines(role))).collect();
    if commands.is_empty() {
        table
    } else {
        paragraphs([table, page("Commands", &commands, colour)])
    }
}

/// The first `most` replicas.
pub(crate) fn replicas(job: &JobView, most: usize, colour: bool) -> Printable {
    let row = |replica: &Replica| {
        let workers = job
            .spec
            .roles
            .iter()
            .find(|role| role.name == replica.role)
            .map_or(0, |role| role.workers);
        let tasks = &job.tasks[job.tasks.partition_point(|task| task.rank < replica.first_rank)..];
        let nodes = words::host_list(
            tasks
                .iter()
                .take_while(|task| task.rank < replica.first_rank + workers)
                .map(|task| &task.node),
        );
        let yes_or_no = |is_true| word(if is_true { "yes" } else { "no" });
        vec![
            word(format!("{}_{}_{}", job.id, replica.role, replica.number)),
            state(&replica.state),
            yes_or_no(replica.ready),
            yes_or_no(replica.extra),
            number(replica.attempt),
            word(if replica.reason.is_empty() { nodes } else { format!("({})", replica.reason) }),
        ]
    };
    let header = ["REPLICA", "STATE", "READY", "EXTRA", "ATTEMPT", "NODES (REASON)"];
    let table = columns_if_any(&header, job.replicas.iter().take(most).map(row).collect(), colour);
    match job.replicas.len().saturating_sub(most) {
        0 => table,
        more => Printable::lines([
            table,
            format!("… and {more} more (use `rowen job replicas` to list all)").into(),
        ]),
    }
}
