//! Names what stops working because a dry run has removed something that it needs. It performs no I/O.

use std::collections::BTreeSet;

use rowen_api::v1::DryRunEffect;
use rowen_state::{
    Cluster,
    command::Command,
    commerce::hosting::Hosting,
    model::{LimitKind, LimitPeriod},
    scheduler::{
        fillers::Filler,
        queues::QueueSpec,
        secrets::SecretId,
        teams::{Member, TeamCommand, Teams},
    },
};

use super::item::effect;
use crate::{identity::rights::Deed, services::job::tenant::Seen};

pub(super) fn of(seen: &Seen<'_>, after: &Cluster, command: &Command) -> Vec<DryRunEffect> {
    let before = seen.view;
    match command {
        Command::RemoveSecret(name) => users_of_secret(seen, name),
        Command::RemoveFiller(id) | Command::DrainFiller(id) => {
            Vec::from_iter(before.fillers().get(*id).and_then(|one| unserved(before, one)))
        }
        Command::DeployFiller(new) => {
            let model = new.serving.serve.as_ref().map(|serve| &serve.model);
            let old = before.filler_named(&new.name);
            let old = old.filter(|old| old.serve().map(|serve| &serve.model) != model);
            Vec::from_iter(old.and_then(|old| unserved(before, old)))
        }
        Command::Hosting(hosting) => match &**hosting {
            Hosting::SetPrice(price) if price.is_withdrawn => {
                let message = format!("stop selling {}", names_of(before, &price.model));
                vec![effect("model", &price.model, message)]
            }
            Hosting::Alias { name, model: None } => {
                vec![effect("model", name, format!("reject the requests for the alias {name}"))]
            }
            _ => Vec::new(),
        },
        Command::RemoveQueue(name) => users_of_queue(before, name),
        Command::SetQueue(new) => Vec::from_iter(
            before.queue_named(&new.name).and_then(|old| usage("queue", &old.spec, new)),
        ),
        Command::Team(TeamCommand::Set(new)) => {
            let old = Teams::of(before).named(&new.account.name);
            Vec::from_iter(old.and_then(|old| usage("team", &old.spec, &new.account)))
        }
        Command::Team(TeamCommand::Remove(team)) => {
            let member = Member::Team(team).text();
            let queues = after.queues().values().filter(|one| one.spec.members.contains(&member));
            let describe = |name: &String| {
                effect(
                    "queue",
                    name,
                    format!("lock the team out of queue {name}, which keeps listing {member}"),
                )
            };
            queues.map(|queue| describe(&queue.spec.name)).collect()
        }
        Command::SetFabric(_) => reservations_without_nodes(before, after),
        _ => Vec::new(),
    }
}

fn users_of_secret(seen: &Seen<'_>, name: &str) -> Vec<DryRunEffect> {
    let view = seen.view;
    let id = SecretId { owner: seen.principal.in_log(view).secret_owner(), name: name.into() };
    let fillers = view.fillers_using(&id).map(|filler| format!("filler {}", filler.spec.name));
    let jobs = view.jobs_using(&id).filter(|job| seen.principal.may(view, Deed::See, job));
    let describe = |user| {
        effect(
            "secret",
            name,
            format!("take the secret from {user}, which needs it to start or restart"),
        )
    };
    fillers.chain(jobs.map(|job| format!("job {}", seen.label(job)))).map(describe).collect()
}

fn users_of_queue(view: &Cluster, name: &str) -> Vec<DryRunEffect> {
    let is_sold = view.commerce().market().rules.queue.as_deref() == Some(name);
    let buyers = is_sold.then(|| "reject the GPU-hour jobs of buyers".to_owned());
    let teams = Teams::of(view);
    let teams = teams.accounts().filter(|team| teams.roster(team).queue.as_deref() == Some(name));
    let teams = teams.map(|team| {
        format!(
            "send the new jobs of team {} to another queue, without this queue's limits",
            team.spec.name
        )
    });
    buyers.into_iter().chain(teams).map(|message| effect("queue", name, message)).collect()
}

fn reservations_without_nodes(before: &Cluster, after: &Cluster) -> Vec<DryRunEffect> {
    let is_removed = |node: &_| before.nodes().contains(*node) && !after.nodes().contains(*node);
    let all = before.reservations().values().map(|reservation| &reservation.spec);
    all.filter(|spec| spec.nodes.iter().any(is_removed))
        .map(|spec| {
            effect("reservation", &spec.name, format!("take nodes from reservation {}", spec.name))
        })
        .collect()
}

/// A model and its aliases.
fn names_of(view: &Cluster, model: &str) -> String {
    let aliases = view.commerce().market().aliases.iter().filter(|(_, own)| *own == model);
    let names = BTreeSet::from_iter(aliases.map(|(alias, _)| alias.as_str()).chain([model]));
    Vec::from_iter(names).join(", ")
}

/// The model of which this is the last filler.
fn unserved(view: &Cluster, filler: &Filler) -> Option<DryRunEffect> {
    let model = &filler.serve()?.model;
    let others = view.fillers().values().filter(|other| other.spec.name != filler.spec.name);
    let is_last = !others.filter_map(Filler::serve).any(|other| other.model == *model);
    let message = format!("leave no filler to answer requests for {}", names_of(view, model));
    is_last.then(|| effect("model", model, message))
}

/// A budget that is removed forgets what has been used of it. One that gets another period may.
fn usage(kind: &str, old: &QueueSpec, new: &QueueSpec) -> Option<DryRunEffect> {
    let (was, is) = (&old.limits, &new.limits);
    let common = [(&was.total, Some(&is.total)), (&was.each_user, Some(&is.each_user))];
    let of_users = was.users.iter().map(|(user, limits)| {
        let own = is.users.get(user).filter(|own| own.contains_key(&LimitKind::Budget));
        (limits, own.or(Some(&is.each_user)))
    });
    let periods = common.into_iter().chain(of_users).filter_map(|(old, new)| {
        let new = new.and_then(|new| new.get(&LimitKind::Budget));
        let old = old.get(&LimitKind::Budget).filter(|old| old.most.is_some())?;
        Some((old.period, new.map(|new| new.period)))
    });
    let changed: Vec<Option<LimitPeriod>> =
        periods.filter(|(old, new)| Some(*old) != *new).map(|(_, new)| new).collect();
    let condition =
        if changed.contains(&None) { "" } else { ", if it began before the new period" };
    let message = format!("discard the recorded use of a budget of {kind} {}{condition}", old.name);
    (!changed.is_empty()).then(|| effect(kind, &old.name, message))
}
