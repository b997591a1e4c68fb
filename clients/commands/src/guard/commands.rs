//! Classifies every subcommand as guarded or harmless. A test fails until a new subcommand is listed here.

/// The commands that can stop running work, discard data in bulk, or have warnings to preview. Each of their requests needs a variant of
/// `GuardedRequest`, and a command without requests must call `review_local`.
pub(super) const GUARDED: &[&str] = &[
    "buyer close",
    "buyer correct",
    "buyer resume",
    "buyer set",
    "buyer suspend",
    "calendar cancel",
    "calendar reserve",
    "cancel",
    "cert revoke",
    "cluster remove",
    "cluster restore",
    "cluster set-clock",
    "cluster set-timing",
    "fabric health set",
    "fabric set",
    "filler deploy",
    "filler drain",
    "filler promote",
    "filler remove",
    "filler restart",
    "filler rollback",
    "filler scale",
    "guest remove",
    "health reset",
    "health set",
    "job cancel",
    "job requeue",
    "job set",
    "job signal",
    "join-token revoke",
    "key revoke",
    "lease end",
    "market close",
    "market open",
    "market set",
    "member remove",
    "model alias",
    "model batch cancel",
    "model batch delete-file",
    "model price",
    "model ration",
    "model reserve",
    "node drain",
    "node forget",
    "node repair",
    "power declare",
    "power set",
    "price set",
    "queue remove",
    "queue set",
    "secret remove",
    "team remove",
    "team set",
    "token remove",
    "user release",
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::{Command, CommandFactory as _, Parser as _};

    use super::*;
    use crate::{args::RowenArgs, guard::flags::GuardArgs};

    /// All other commands, by the reason why they need no guard. `NAME *` stands for all subcommands of NAME.
    const HARMLESS: &[&str] = &[
        // They only read.
        "plan, queue, queue limits, queue list, queue show, why, whatif, logs, job plan, job validate, job list, job show, job script, \
         job history, job replicas, job idle, job why, job logs, job schema, node list, node show, node history, health status, health get, \
         fabric show, fabric check, fabric get, fabric diff, fabric health list, fabric schema, filler endpoints, \
         filler story, filler validate, filler list, filler show, filler logs, filler schema, calendar, inventory, \
         report, offers, quote, lease list, lease show, model list, key list, key show, tenant export, invoice, \
         usage export, price list, buyer list, market, status, cluster status, cluster backup, cert show, token list, \
         join-token list, user list, user accounts, secret list, whoami, audit export, audit verify, debug bundle, replay, schema, \
         completion, version, model batch list, model batch files, cluster wait, member list, power, team list, team show",
        // Running tasks keep their accounts.
        "user set-accounts",
        // They add work. Any preemption follows the scheduling policy, and `rowen plan` shows it.
        "submit, job submit, run, exec, step, cp, port-forward, ssh-proxy, doctor",
        // They add something, or change a setting that stops no work and can be changed back.
        "job hold, job release, node cordon, node undrain, node test, node trust, lease keys, \
         key create, key set, key confirm, buyer paid, \
         cluster transfer-leader, token create, join-token create, secret set, login, logout, console, checkpoint, \
         heartbeat, member invite, member rotate, member set, buyer privacy, \
         cluster share-logs, tenant share-logs, team add-member, team remove-member, team use",
        // Its rolling restart lets running answers finish.
        "market replace-secret",
        // It stops no work, and requires a confirmation of its own.
        "cluster confirm-restore",
        // They have a dry run of their own.
        "import slurm, lease buy, lease extend",
        // They act on this machine, and change no running cluster.
        "slurm install, health try, fabric import, cluster init, cluster join, cert authority, \
         cert issue, cert renew, context set, context use, context list, context remove, dev, demo, bench *, sim *",
        // Its step `status` is the preview, and the other steps refuse to lock anybody out.
        "cluster replace-ca",
        // They are long-running services or their helpers.
        "serve, agent, login-node, gateway, guest, guest status, guest stop, shim, probe-gpus, demo-worker, demo-filler, cluster-guard",
    ];

    /// The names of the commands below `parent` that can be run.
    fn names(prefix: &str, parent: &Command) -> Vec<String> {
        let of = |command: &Command| {
            let name = format!("{prefix}{}", command.get_name());
            if name == "bench" || name == "sim" {
                return vec![format!("{name} *")];
            }
            let mut all = names(&format!("{name} "), command);
            all.extend((!command.is_subcommand_required_set()).then_some(name));
            all
        };
        parent.get_subcommands().flat_map(of).collect()
    }

    #[test]
    fn every_command_is_either_guarded_or_harmless() {
        let listed =
            HARMLESS.iter().flat_map(|list| list.split(", ")).chain(GUARDED.iter().copied());
        let mut unlisted = BTreeSet::from_iter(names("", &RowenArgs::command()));
        let stale: Vec<&str> = listed.filter(|name| !unlisted.remove(*name)).collect();
        assert!(stale.is_empty(), "these commands do not exist or are listed twice: {stale:?}");
        assert!(unlisted.is_empty(), "add these commands to GUARDED or HARMLESS: {unlisted:?}");
    }

    #[test]
    fn the_guide_lists_every_guarded_command() {
        let guide = include_str!("../../../../docs/guides/operations.md");
        for name in GUARDED {
            assert!(guide.contains(&format!("`{name}`")), "{name}");
        }
    }

    #[test]
    fn only_guarded_commands_take_the_flags() {
        let guard = |line: &str| {
            RowenArgs::try_parse_from(line.split(' ')).ok().map(|args| args.global.guard)
        };
        assert_eq!(guard("rowen cancel --me"), Some(GuardArgs::Confirm));
        assert_eq!(guard("rowen filler rm chat -y"), Some(GuardArgs::Send));
        assert_eq!(guard("rowen -o json node drain n1 --yes --dry-run"), Some(GuardArgs::DryRun));
        assert_eq!(guard("rowen lease extend 7 --for 1h --dry-run"), Some(GuardArgs::Send));
        assert_eq!(guard("rowen market open"), Some(GuardArgs::Confirm));
        assert_eq!(guard("rowen market open --dry-run"), Some(GuardArgs::DryRun));
        assert_eq!(guard("rowen node cordon n1 --dry-run"), None);
        assert_eq!(
            guard("rowen cluster set-timing --dry-run"),
            None,
            "a setting is still required"
        );
    }
}
