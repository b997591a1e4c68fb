//! Formats the result of `import slurm`.

use rowen_terminal::Printable;
use rowen_views::SlurmImportView;

use super::fabric::picture;
use super::table::{columns_if_any, paragraphs, word};
use super::words::{count, shortened};

/// The maximum width of a list of users. JSON output has the complete list.
const USERS_CHARS: usize = 80;
/// The same for a team's settings, which can list thousands of users.
const OPTIONS_CHARS: usize = 400;

pub(crate) fn show(view: &SlurmImportView, colour: bool) -> Printable {
    let queues = view
        .queues
        .iter()
        .map(|queue| vec![word(&queue.name), word(&queue.source), word(queue.options.join(" "))]);
    let tenants = view.tenants.iter().map(|tenant| {
        vec![word(&tenant.name), word(shortened(&tenant.users.join(", "), USERS_CHARS))]
    });
    let teams = view.teams.iter().map(|team| {
        vec![
            word(&team.name),
            word(shortened(&team.members.join(", "), USERS_CHARS)),
            word(shortened(&team.options.join(" "), OPTIONS_CHARS)),
        ]
    });
    let (nodes, queues_count) =
        (count(view.found.nodes as u64, "node"), count(view.queues.len() as u64, "queue"));
    let imported = match view.teams.len() {
        0 => format!("{nodes} and {queues_count}"),
        teams => format!("{nodes}, {queues_count} and {}", count(teams as u64, "team")),
    };
    let mut result = vec![match view.dry_run {
        true => {
            format!("Dry run: the cluster was not changed. Omit --dry-run to import {imported}.")
        }
        false => format!("Imported {imported}."),
    }];
    if !view.tenants.is_empty() {
        let command = "rowen token create NAME --role submitter --user USER --tenant TENANT";
        result.push(format!("To give a user access to a tenant, run `{command}`."));
        result.push("To convert the tenants to teams, repeat the import with --teams.".to_owned());
    }
    if !view.tokens_to_replace.is_empty() {
        result.push(format!(
            "These tokens still submit as tenants, outside the teams' limits: {}. Revoke each with `rowen token revoke`, and \
             give its user a login node or a token without --tenant.",
            view.tokens_to_replace.join(", ")
        ));
    }
    paragraphs([
        Printable::lines(picture(&view.found).iter().take(1)),
        columns_if_any(&["QUEUE", "FROM", "SETTINGS"], queues.collect(), colour),
        columns_if_any(&["TEAM", "MEMBERS", "SETTINGS"], teams.collect(), colour),
        columns_if_any(&["TENANT", "USERS"], tenants.collect(), colour),
        section("Notes:", &view.notes),
        section("No counterpart in Rowen:", &view.unsupported),
        section("Restricted partitions:", &view.restricted),
        section("Kept, although the files do not have them:", &view.kept),
        Printable::lines(result),
    ])
}

fn section(title: &str, items: &[String]) -> Printable {
    let title = (!items.is_empty()).then(|| title.to_owned());
    Printable::lines(title.into_iter().chain(items.iter().map(|item| format!("  {item}"))))
}
