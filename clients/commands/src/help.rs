//! Groups the commands in `rowen --help` by audience. The tests check the examples and generate the CLI reference.

#[cfg(test)]
mod reference;

use clap::{Command, CommandFactory as _};

use crate::args::RowenArgs;

/// Each heading with its commands, in the manual's order of readers. The first group fits on one screen.
const GROUPS: [(&str, &str); 8] = [
    (
        "Researcher commands",
        "submit run queue why logs cancel job exec port-forward cp secret report",
    ),
    (
        "More researcher commands",
        "plan step ssh-proxy checkpoint heartbeat model key console login logout whoami context",
    ),
    (
        "Operator commands",
        "status team node health doctor fabric filler calendar power whatif cluster import debug replay",
    ),
    ("Operator commands for access", "cert token join-token user tenant audit"),
    ("Operator commands that run services", "serve agent login-node gateway guest"),
    ("Seller commands", "inventory market price buyer invoice usage"),
    ("Buyer commands", "offers quote lease member"),
    ("Other commands", "dev demo slurm sim bench schema completion version"),
];

/// The command line with grouped help. Rendering the groups takes time, so use this only to print help.
pub(crate) fn grouped() -> Command {
    let rowen = RowenArgs::command();
    let header = *rowen.get_styles().get_header();
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (heading, names) in GROUPS {
        let commands = names.split(' ').filter_map(|name| rowen.find_subcommand(name).cloned());
        let commands = commands.zip(0..).map(|(command, order)| command.display_order(order));
        let list = Command::new("rowen")
            .disable_help_subcommand(true)
            .subcommands(commands)
            .help_template("Commands:\n{subcommands}")
            .render_help();
        // Clap trims the start of a help text, so the list is rendered below a line that is then dropped.
        let list = list.ansi().to_string();
        let list = list.trim_start_matches("Commands:\n").trim_end();
        template += &format!("{header}{heading}:{header:#}\n{list}\n\n");
    }
    template += &format!("{header}Options:{header:#}\n{{options}}{{after-help}}");
    rowen.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    /// Every visible command below `parent`, with its full name.
    fn commands(name: &str, parent: &Command) -> Vec<(String, Command)> {
        let visible = parent.get_subcommands().filter(|command| !command.is_hide_set());
        let with_children = |command: &Command| {
            let name = format!("{name} {}", command.get_name());
            let children = commands(&name, command);
            [(name, command.clone())].into_iter().chain(children)
        };
        visible.flat_map(with_children).collect()
    }

    #[test]
    fn the_help_lists_every_command_once() {
        let help = grouped().render_help().to_string();
        for command in RowenArgs::command().get_subcommands() {
            let entry = format!("\n  {}  ", command.get_name());
            let expected = usize::from(!command.is_hide_set());
            assert_eq!(help.matches(&entry).count(), expected, "{entry}:\n{help}");
        }
    }

    #[test]
    fn the_first_screen_has_a_researchers_twelve_commands() {
        let help = grouped().term_width(100).render_help().to_string();
        let first = help.lines().take(24).take_while(|line| *line != "More researcher commands:");
        assert_eq!(first.filter(|line| line.starts_with("  ")).count(), 12, "{help}");
    }

    #[test]
    fn every_command_has_an_example_that_parses() {
        let mut faults = Vec::new();
        for (name, command) in commands("rowen", &RowenArgs::command()) {
            let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let Some((_, example)) = text.split_once("Example:\n") else {
                faults.extend((!command.has_subcommands()).then(|| format!("{name}: no example")));
                continue;
            };
            let example = example.lines().next().unwrap().trim();
            // The odd parts are in single quotes.
            let words = example.split('\'').enumerate().flat_map(|(at, part)| match at % 2 {
                0 => part.split_whitespace().collect(),
                _ => vec![part],
            });
            match RowenArgs::try_parse_from(words) {
                Ok(_) if example.starts_with(&name) => {}
                Ok(_) => faults.push(format!("{name}: the example runs another command")),
                Err(error) => faults.push(format!("{example}: {error}")),
            }
        }
        assert!(faults.is_empty(), "{}", faults.join("\n"));
    }

    #[test]
    fn the_reference_is_current() {
        let mut helps = Vec::new();
        let rowen = RowenArgs::command();
        let all =
            [("rowen".to_owned(), rowen.clone())].into_iter().chain(commands("rowen", &rowen));
        for (name, command) in all {
            let aliases = command.get_visible_aliases().map(str::to_owned).collect();
            let command = command.bin_name(&name).term_width(120).disable_help_subcommand(true);
            let help = command
                .mut_args(|arg| {
                    let takes_value = arg.get_action().takes_values();
                    arg.hide_env_values(takes_value)
                })
                .render_long_help()
                .to_string();
            helps.push(reference::Help::parse(&name, aliases, &help));
        }
        let page = reference::page(&helps);
        expect_test::expect_file![concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../docs/reference/cli.md"
        )]
        .assert_eq(&page);
    }
}
