//! Names what stops working because a dry run has removed something that it needs. It performs no I/O.

use std::collections::BTreeSet;

use rowen_api::v1::DryRunEffect;
use rowen_state::{
    Cluster,
    command::Command,
    model::LimitKind,
    scheduler::{
        fillers::Filler,
        queues::QueueSpec,
        teams::{TeamCommand, Teams},
    },
};

use super::item::effect;
use crate::{identity::rights::Deed, services::job::tenant::Seen};

pub(super) fn of(seen: &Seen<'_>, after: &Cluster, command: &Command) -> Vec<DryRunEffect> {
    let before = seen.view;
    match command {
        Command::RemoveSecret(name) => jobs_without_secret(seen, after, name),
        Command::RemoveFiller(id) => {
            Vec::from_iter(before.fillers().get(*id).and_then(|one| unserved(before, one)))
        }
        Command::RemoveQueue(name) => {
            let is_sold = before.commerce().market().rules.queue.as_ref() == Some(name);
            Vec::from_iter(
                is_sold.then(|| {
                    effect("queue", name, "reject the GPU-hour jobs of buyers".to_owned())
                }),
            )
        }
        Command::SetQueue(new) => Vec::from_iter(
            before.queue_named(&new.name).and_then(|old| usage("queue", &old.spec, new)),
        ),
        Command::Team(TeamCommand::Set(new)) => {
            let old = Teams::of(before).named(&new.account.name);
            Vec::from_iter(old.and_then(|old| usage("team", &old.spec, &new.account)))
        }
        _ => Vec::new(),
    }
}

fn jobs_without_secret(seen: &Seen<'_>, after: &Cluster, secret: &str) -> Vec<DryRunEffect> {
    let before = seen.view;
    let jobs = before.jobs().values().filter(|job| {
        let is_lost = |id| before.secret(&id).is_some() && after.secret(&id).is_none();
        !job.state.ended() && job.task_of.is_none() && job.spec.run.secret_ids().any(is_lost)
    });
    let labels =
        jobs.filter(|job| seen.principal.may(before, Deed::See, job)).map(|job| seen.label(job));
    labels
        .map(|job| {
            effect(
                "secret",
                secret,
                format!("take the secret from job {job}, which needs it to start or restart"),
            )
        })
        .collect()
}

/// The model of which this is the last filler.
fn unserved(view: &Cluster, filler: &Filler) -> Option<DryRunEffect> {
    let model = &filler.serve()?.model;
    let others = view.fillers().values().filter(|other| other.spec.name != filler.spec.name);
    if others.filter_map(Filler::serve).any(|other| other.model == *model) {
        return None;
    }
    let aliases = view.commerce().market().aliases.iter().filter(|(_, own)| *own == model);
    let names =
        BTreeSet::from_iter(aliases.map(|(alias, _)| alias.as_str()).chain([model.as_str()]));
    Some(effect(
        "model",
        model,
        format!("leave no filler to answer requests for {}", Vec::from_iter(names).join(", ")),
    ))
}

/// A budget that is removed, or that gets another period, forgets what has been used of it.
fn usage(kind: &str, old: &QueueSpec, new: &QueueSpec) -> Option<DryRunEffect> {
    let periods = |spec: &QueueSpec| {
        [&spec.limits.total, &spec.limits.each_user]
            .map(|all| all.get(&LimitKind::Budget).map(|budget| budget.period))
    };
    let is_lost =
        periods(old).into_iter().zip(periods(new)).any(|(old, new)| old.is_some() && old != new);
    is_lost.then(|| {
        effect(
            kind,
            &old.name,
            format!("discard the recorded use of the budget of {kind} {}", old.name),
        )
    })
}
