//! Formats the result of `import slurm`.

use rowen_terminal::Printable;
use rowen_views::SlurmImportView;

use super::fabric::picture;
use super::table::{columns_if_any, paragraphs, word};
use super::words::{count, shortened};

/// The maximum width of a tenant's user list. JSON output has the complete list.
const USERS_CHARS: usize = 80;

pub(crate) fn show(view: &SlurmImportView, colour: bool) -> Printable {
    let queues = view
        .queues
        .iter()
        .map(|queue| vec![word(&queue.name), word(&queue.source), word(queue.options.join(" "))]);
    let tenants = view.tenants.iter().map(|tenant| {
        vec![word(&tenant.name), word(shortened(&tenant.users.join(", "), USERS_CHARS))]
    });
    let imported = format!(
        "{} and {}",
        count(view.found.nodes as u64, "node"),
        count(view.queues.len() as u64, "queue")
    );
    let mut result = vec![match view.dry_run {
        true => {
            format!("Dry run: the cluster was not changed. Omit --dry-run to import {imported}.")
        }
        false => format!("Imported {imported}."),
    }];
    if !view.tenants.is_empty() {
        let command = "rowen token create NAME --role submitter --user USER --tenant TENANT";
        result.push(format!("To give a user access to a tenant, run `{command}`."));
    }
    paragraphs([
        Printable::lines(picture(&view.found).iter().take(1)),
        columns_if_any(&["QUEUE", "FROM", "SETTINGS"], queues.collect(), colour),
        columns_if_any(&["TENANT", "USERS"], tenants.collect(), colour),
        section("Notes:", &view.notes),
        section("No counterpart in Rowen:", &view.unsupported),
        section("Restricted partitions:", &view.restricted),
        Printable::lines(result),
    ])
}

fn section(title: &str, items: &[String]) -> Printable {
    let title = (!items.is_empty()).then(|| title.to_owned());
    Printable::lines(title.into_iter().chain(items.iter().map(|item| format!("  {item}"))))
}
