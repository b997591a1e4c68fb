//! Describes the work that a dry run has stopped and the data that it has discarded. It performs no I/O.
//!
//! Stopped work is found by comparing the states, so it is complete whichever rule caused it. Removals of named
//! objects, and effects outside the state, follow from the accepted commands.

mod dependents;
mod item;
pub(super) mod later;
mod market;
mod power;

use std::collections::{BTreeMap, BTreeSet};

use rowen_api::v1::DryRunEffect;
use rowen_state::{
    Cluster,
    access::Joining,
    command::Command,
    commerce::{
        batches::BatchCommand,
        hosting::Hosting,
        members::{MemberChange, MemberCommand},
    },
    model::{FillerId, JobChange, JobId, reasons::StopKind},
    scheduler::{
        care::Care,
        fillers::FillerEdit,
        jobs::Job,
        nodes::{Liveness, Owner, Vouching},
        sites::SiteRules,
    },
};
use rowen_topology::hostlist;
use rowen_views::words::count;

use self::item::effect;
use crate::{
    convert::node_name,
    identity::{principal::Principal, rights::Deed},
    services::{job::tenant::Seen, members},
};

/// A smaller advance of the clock is the normal delay of a request.
const JUMP_MS: u64 = 2_000;

/// The effects that `caller` may see.
pub(super) fn list(
    caller: &Principal,
    before: &Cluster,
    after: &Cluster,
    commands: &[Command],
) -> Vec<DryRunEffect> {
    let seen = Seen { view: before, principal: caller };
    let mut of_state =
        [jobs(&seen, after, commands), market::leases(&seen, after), keys(&seen, after)].concat();
    if caller.tenant().is_none() {
        of_state.extend(instances(before, after));
        of_state.extend(power::shedding(after, commands));
        of_state.extend(disconnected_nodes(before, after));
        of_state.extend(removed_nodes(before, after));
        of_state.extend(market::buyers(before, after));
        of_state.extend(market::wipes(before, after));
        of_state.extend(market::discarded_records(before, after));
    }
    let stopped = of_state.iter().filter(|one| one.kind == "job");
    let stopped: BTreeSet<String> = stopped.map(|one| one.name.clone()).collect();
    let of_commands = commands.iter().filter_map(|command| of_command(&seen, after, command));
    let of_commands = of_commands.filter(|one| one.kind != "job" || !stopped.contains(&one.name));
    let of_commands = of_commands
        .chain(commands.iter().flat_map(|command| dependents::of(&seen, after, command)));
    // A confirmation shows only the first effects.
    own_access(caller, before, after).into_iter().chain(of_commands).chain(of_state).collect()
}

fn own_access(caller: &Principal, before: &Cluster, after: &Cluster) -> Option<DryRunEffect> {
    let name = &caller.name;
    (caller.proof.holds(before) && !caller.proof.holds(after)).then(|| {
        effect(
            "identity",
            name,
            format!("end your own access, because you are connected as {name}"),
        )
    })
}

/// What happens to a job.
#[derive(Clone, Copy)]
enum Fate {
    CancelArray,
    CancelWaiting,
    CancelRunning,
    /// Its dependency decides whether the cancellation of a parent cancels or releases it.
    LoseParent,
    TimeLimit,
    Preempt,
    Stop,
    StopWorkers,
}

impl Fate {
    fn is_cancellation(self) -> bool {
        matches!(self, Fate::CancelArray | Fate::CancelWaiting | Fate::CancelRunning)
    }

    fn phrase(self) -> &'static str {
        match self {
            Fate::CancelArray => "cancel array",
            Fate::CancelWaiting => "cancel waiting job",
            Fate::CancelRunning => "cancel running job",
            Fate::LoseParent => "cancel or release dependent job",
            Fate::TimeLimit => "enforce the time limit of running job",
            Fate::Preempt => "preempt running job",
            Fate::Stop => "stop running job",
            Fate::StopWorkers => "stop some workers of running job",
        }
    }
}

fn jobs(seen: &Seen<'_>, after: &Cluster, commands: &[Command]) -> Vec<DryRunEffect> {
    let before = seen.view;
    // A gang that replaces one worker keeps its job's row unchanged.
    let allocations = after.allocations().changed_since(before.allocations());
    let owners = allocations.into_iter().filter_map(|id| before.allocations().get(id));
    let gangs = owners.filter_map(|allocation| match allocation.owner {
        Owner::Gang { job, .. } => Some(job),
        Owner::Instance { .. } => None,
    });
    let ids: BTreeSet<JobId> = gangs.chain(after.jobs().changed_since(before.jobs())).collect();
    let visible = |job: &&Job| !job.state.ended() && seen.principal.may(before, Deed::See, job);
    let jobs = ids.into_iter().filter_map(|id| before.jobs().get(id)).filter(visible);
    let mut fates: BTreeMap<JobId, Fate> =
        jobs.filter_map(|job| Some((job.id, fate(before, after, job)?))).collect();
    // An array or a job with roles ends only after its running parts, so its own row does not show the cancellation.
    for command in commands {
        if let Command::CancelJob(id) = command
            && let Some(job) = before.jobs().get(*id).filter(|job| job.has_parts())
        {
            fates.entry(*id).or_insert(if job.array.is_some() {
                Fate::CancelArray
            } else {
                Fate::CancelRunning
            });
        }
    }
    let canceled = fates.iter().filter(|(_, fate)| fate.is_cancellation());
    for id in dependents(before, canceled.map(|(id, _)| *id).collect()) {
        fates.entry(id).or_insert(Fate::LoseParent);
    }
    let describe = |(id, fate): (JobId, Fate)| {
        let job = before.jobs().get(id).filter(visible)?;
        let (phrase, label, user) = (fate.phrase(), seen.label(job), before.user_of_job(job).name);
        let mut message = format!("{phrase} {label} ({}, user {user})", job.spec.name);
        if let (Fate::CancelArray, Some(tasks)) = (fate, before.task_counts(job)) {
            message += &format!(" with {}", count(tasks.queued.into(), "waiting task"));
        }
        // The running tasks of an array have effects of their own.
        let lost_gpu_ms = job.allocation.map_or(0, |_| before.unsaved_gpu_ms(job));
        Some(DryRunEffect { user, lost_gpu_ms, ..effect("job", &label, message) })
    };
    fates.into_iter().filter_map(describe).collect()
}

/// The waiting jobs that depend on `parents`, directly or through other jobs.
fn dependents(view: &Cluster, mut parents: Vec<JobId>) -> BTreeSet<JobId> {
    let mut found = BTreeSet::new();
    while let Some(parent) = parents.pop() {
        parents.extend(view.children(parent).filter(|child| found.insert(*child)));
    }
    found
}

/// `None` if the job keeps running or waiting.
fn fate(before: &Cluster, after: &Cluster, old: &Job) -> Option<Fate> {
    let new = after.jobs().get(old.id).filter(|job| !job.state.ended());
    let is_stopped = new.is_none_or(|new| new.stopping != old.stopping);
    let Some(id) = old.allocation else {
        // The effects on a running job with roles are those on its members, and a waiting one stands for its members.
        if old.spec.is_replica() || (old.members.is_some() && !before.shown_state(old).waits()) {
            return None;
        }
        let fate = if old.array.is_some() { Fate::CancelArray } else { Fate::CancelWaiting };
        return is_stopped.then_some(fate);
    };
    let (was, is) = (before.allocations().get(id)?, after.allocations().get(id));
    Some(match new.and_then(Job::stop_kind).filter(|_| is_stopped) {
        Some(StopKind::Cancellation) => Fate::CancelRunning,
        Some(StopKind::TimeLimit) => Fate::TimeLimit,
        Some(StopKind::Preemption) => Fate::Preempt,
        _ if is_stopped || is.is_none_or(|is| is.stop != was.stop) => Fate::Stop,
        _ if is.is_some_and(|is| is.tasks != was.tasks) => Fate::StopWorkers,
        _ => return None,
    })
}

/// The keys that are revoked, and the batches that stop as a result.
fn keys(seen: &Seen<'_>, after: &Cluster) -> Vec<DryRunEffect> {
    let (before, mut revoked) =
        (seen.view, after.commerce().keys().changed_since(seen.view.commerce().keys()));
    let is_live = |view: &Cluster, id| {
        view.commerce().keys().get(id).is_some_and(|key| key.revoked_ms.is_none())
    };
    revoked.retain(|id| is_live(before, *id) && !is_live(after, *id));
    let keys = revoked.iter().filter_map(|id| before.commerce().keys().get(*id));
    let keys = keys.map(|key| effect("key", &key.name, format!("revoke key {}", key.name)));
    let stopped = before.commerce().batches().active.values().filter(|batch| {
        revoked.contains(&batch.key)
            && after.commerce().keys().get(batch.key).is_none_or(|key| !*key.finishes_batches)
    });
    let names = stopped.map(|batch| format!("batch_{:032x}", batch.id));
    keys.chain(names.map(|name| effect("batch", &name, format!("stop batch {name}")))).collect()
}

fn instances(before: &Cluster, after: &Cluster) -> Vec<DryRunEffect> {
    let mut stopped: BTreeMap<FillerId, u64> = BTreeMap::new();
    for id in after.allocations().changed_since(before.allocations()) {
        if let Some(old) = before.allocations().get(id).filter(|old| old.stop.is_none())
            && let Owner::Instance { filler, .. } = old.owner
            && after.allocations().get(id).is_none_or(|new| new.stop.is_some())
        {
            *stopped.entry(filler).or_default() += 1;
        }
    }
    let describe = |(id, instances)| {
        let name = &before.fillers().get(id)?.spec.name;
        Some(effect(
            "filler",
            name,
            format!("stop {} of filler {name}", count(instances, "instance")),
        ))
    };
    stopped.into_iter().filter_map(describe).collect()
}

fn disconnected_nodes(before: &Cluster, after: &Cluster) -> Option<DryRunEffect> {
    let is_up = |view: &Cluster, id| view.nodes().get(id).map(|node| node.liveness == Liveness::Up);
    let changed = after.nodes().changed_since(before.nodes()).into_iter();
    let lost =
        changed.filter(|id| is_up(before, *id) == Some(true) && is_up(after, *id) == Some(false));
    let names: Vec<String> = lost.map(|id| node_name(before, id)).collect();
    let list = hostlist::compress(&names);
    let message = format!("disconnect {list} from the cluster");
    (!names.is_empty()).then(|| effect("node", list, message))
}

fn removed_nodes(before: &Cluster, after: &Cluster) -> Option<DryRunEffect> {
    let changed = after.nodes().changed_since(before.nodes()).into_iter();
    let removed = changed.filter(|id| !after.nodes().contains(*id));
    let names: Vec<String> = removed.map(|id| node_name(before, id)).collect();
    let list = hostlist::compress(&names);
    let message = format!("remove {list} from the fabric, and discard the faults and drains");
    (!names.is_empty()).then(|| effect("node", list, message))
}

fn of_command(seen: &Seen<'_>, after: &Cluster, command: &Command) -> Option<DryRunEffect> {
    let view = seen.view;
    let named = |verb: &str, kind: &str, name: &str| {
        Some(effect(&kind.replace(' ', "_"), name, format!("{verb} {kind} {name}")))
    };
    let of_cluster = |message: String| Some(effect("cluster", "", message));
    let filler = |id: &FillerId| view.fillers().get(*id).map(|filler| filler.spec.name.as_str());
    match command {
        Command::ChangeJob { job, index, change } => {
            let job = view.jobs().get(*job)?;
            let (array, user) = (seen.label(job), view.user_of_job(job).name);
            let label = index.map_or_else(|| array.clone(), |index| format!("{array}_{index}"));
            let effect = match change {
                JobChange::Cancel => named("cancel waiting", "job", &label),
                JobChange::Signal(signal) => {
                    named(&format!("send signal {} to", signal.number), "job", &label)
                }
                _ => None,
            };
            Some(DryRunEffect { user, ..effect? })
        }
        Command::Step(_) => Some(effect("step", "", "signal the tasks of the step".to_owned())),
        Command::ForgetNode(node) => named("release the GPUs of", "node", &node_name(view, *node)),
        Command::Care(Care::Repair { node, .. }) => {
            named("cordon and repair", "node", &node_name(view, *node))
        }
        Command::RemoveFiller(id) => named("remove", "filler", filler(id)?),
        Command::ChangeFiller {
            filler: id,
            edit: FillerEdit::Restart | FillerEdit::RestartWith(_) | FillerEdit::Promote,
        } => named("replace the old instances of", "filler", filler(id)?),
        Command::RemoveQueue(name) => named("remove", "queue", name),
        Command::Team(rowen_state::scheduler::teams::TeamCommand::Remove(name)) => {
            let has_queue = rowen_state::scheduler::teams::own_queue(view, name).is_some();
            named(if has_queue { "remove the queue and the" } else { "remove" }, "team", name)
        }
        Command::CancelReservation(name) => named("cancel", "reservation", name),
        Command::RemoveSecret(name) => named("remove", "secret", name),
        Command::Member(MemberCommand { tenant, change: MemberChange::Remove(name) }) => {
            let stays =
                members::left_behind(view, tenant, name).into_iter().map(|one| format!(" ({one})"));
            let message = format!("revoke the tokens and delete the secrets of member {name}");
            Some(effect("member", name, [message].into_iter().chain(stays).collect()))
        }
        Command::RemoveToken(name) => named("remove", "token", name),
        Command::Joining(Joining::RevokeToken(name)) => named("revoke", "join token", name),
        Command::ReleaseUser { user, .. } => named("release the name of", "user", user),
        Command::RevokeCertificates { identity, .. } => {
            named("revoke the certificates and close the connections of", "identity", identity)
        }
        Command::RemoveReplica(id) => named("permanently remove", "replica", &id.to_string()),
        Command::Hosting(hosting) => match **hosting {
            Hosting::Batch(BatchCommand::Cancel(id))
                if view.commerce().batches().active.contains(id) =>
            {
                named("cancel", "batch", &format!("batch_{id:032x}"))
            }
            Hosting::Batch(BatchCommand::DeleteFile(id)) => {
                named("delete", "file", &format!("file-{id:032x}"))
            }
            _ => None,
        },
        Command::Trade(trade) => market::of_trade(view, after, trade),
        Command::SetTiming { timing, .. } => {
            let (old, new) = (view.meta().timing?.timing.node_lease_ms, timing.node_lease_ms);
            of_cluster(format!("shorten the heartbeat timeout from {old} ms to {new} ms"))
                .filter(|_| new < old)
        }
        Command::Vouching(Vouching::SetEnabled(false)) if view.uses_witnesses() => {
            of_cluster("turn witnesses off, so that an outage of the replicas stops tasks".into())
        }
        Command::Sites(rules)
            if rules.local_witnesses == Some(false) && SiteRules::survive_cuts(view) =>
        {
            of_cluster(
                "turn local witnesses off, so that a site that is cut off stops its tasks".into(),
            )
        }
        Command::Tick if after.now_ms() >= view.now_ms() + JUMP_MS => {
            let seconds = (after.now_ms() - view.now_ms()) / 1_000;
            of_cluster(format!("advance the cluster clock by {seconds} s, which cannot be undone"))
        }
        _ => None,
    }
}
