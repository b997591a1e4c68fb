//! Describes a state and its next plan for the report of a violation.

use std::fmt::Debug;

use rowen_placement::plan;
use rowen_state::{
    Cluster,
    scheduler::{
        jobs::{Job, JobSpec, Resources},
        nodes::{Allocation, Node, Owner},
        queues::QueueSpec,
    },
};

pub(super) fn one(title: &str, cluster: &Cluster) -> String {
    format!("{title}\n{}{}", lines(cluster).concat(), next_plan(cluster))
}

/// Shows only the lines of the twin that differ.
pub(super) fn twins(title: &str, cluster: &Cluster, twin: &Cluster) -> String {
    let same = lines(cluster);
    let changed: String = lines(twin).into_iter().filter(|line| !same.contains(line)).collect();
    format!("{} in the twin:\n{changed}{}", one(title, cluster), next_plan(twin))
}

/// Shows the first state, and the lines of each later one that differ from it.
pub(super) fn story(title: &str, states: &[&Cluster]) -> String {
    let same = lines(states[0]);
    let later = states[1..].iter().map(|state| {
        let changed: String =
            lines(state).into_iter().filter(|line| !same.contains(line)).collect();
        format!(" becomes:\n{changed}")
    });
    format!("{title}\n{}{}", same.concat(), later.collect::<String>())
}

fn next_plan(cluster: &Cluster) -> String {
    plan(cluster).decisions.iter().map(|one| shorten(format!("  plan: {one:?}"))).collect()
}

fn lines(cluster: &Cluster) -> Vec<String> {
    let mut all = vec![format!("version {} at {}", cluster.meta().version, cluster.now_ms())];
    all.extend(cluster.queues().values().map(|queue| {
        let spec = changes(&queue.spec, &QueueSpec::named(""));
        format!("queue {} {spec} uses {:?} {:?}", queue.id, queue.used, queue.cells)
    }));
    all.extend(cluster.nodes().values().map(|one| node(cluster, one)));
    all.extend(cluster.commerce().leases().values().map(|one| {
        format!(
            "lease {:?} {:?} {:?} {}..{}",
            one.kind,
            one.phase,
            one.nodes,
            one.start_ms,
            one.end_ms()
        )
    }));
    all.extend(cluster.reservations().values().map(|one| {
        let nodes: Vec<_> = one.nodes().collect();
        format!(
            "calendar {nodes:?} for q0 {}..{} evicts={}",
            one.start_ms,
            one.end_ms(),
            one.spec.evicts
        )
    }));
    all.extend(cluster.fillers().iter().map(|(id, filler)| {
        let spec = &filler.spec;
        let range = spec.min_instances..=spec.max_instances;
        format!(
            "filler {id} {range:?} of {}x{} value={} {:?}",
            spec.workers(),
            size(&spec.resources),
            spec.value_micros,
            spec.serving.queue
        )
    }));
    all.extend(cluster.jobs().values().filter(|one| !one.state.ended()).map(job));
    all.into_iter().map(shorten).collect()
}

fn node(cluster: &Cluster, node: &Node) -> String {
    let occupant = |one: &Allocation| {
        let owner = match one.owner {
            Owner::Gang { job, .. } => format!("job{job}"),
            Owner::Instance { filler, .. } => format!("filler{filler}"),
        };
        let tasks = one.tasks.iter().filter(|task| task.node == node.id && !task.released);
        let marks = [
            some("stops", one.stop.map(|stop| stop.reason)),
            some("guaranteed", one.service.guaranteed),
            some("provisional", *one.service.provisional_for),
        ]
        .concat();
        tasks
            .map(|task| {
                format!(" | #{} {owner} {:?} {}{marks}", one.id, task.gpus, size(&one.resources))
            })
            .collect::<String>()
    };
    let marks = [
        some("out", (!node.in_service()).then_some((node.liveness, node.duty))),
        some("leased", node.sold.as_ref().map(|tenure| tenure.stage)),
        some("guest", node.guest.as_ref().map(|guest| (guest.stage, guest.open_until_ms))),
        some("spare", cluster.spare_of(node.id)),
    ];
    let (cores, memory_mib) = cluster.claimed(node);
    let occupants: String = cluster.allocations().values().map(occupant).collect();
    format!(
        "node {} {} {} free {:?} claimed {cores}c/{}G{}{occupants}",
        node.id,
        node.name,
        node.gpu_model,
        node.free(),
        memory_mib >> 10,
        marks.concat()
    )
}

fn job(job: &Job) -> String {
    let spec = &job.spec;
    let what = match job.part_name() {
        Some(name) if spec.is_replica() => format!("({name}) {}", size(&spec.resources)),
        _ => {
            let ranges = spec.roles().map(|of| {
                (of.all.iter().map(|role| role.min..=role.max).collect::<Vec<_>>(), spec.required)
            });
            let gangs: Vec<_> = spec.gangs().map(|one| gang(&one)).collect();
            format!(
                "{} {}/{} p{} {}{}{}",
                spec.queue,
                spec.tenant,
                spec.user,
                spec.priority,
                gangs.join(" + "),
                some("roles", ranges),
                some("limit", spec.time_limit_ms)
            )
        }
    };
    let marks = [
        some("since", job.running_ms),
        some("holds", job.hold.as_ref().map(|hold| &hold.places)),
        some("keeps", job.recovery.as_ref().and_then(|recovery| recovery.keep)),
        some("retry", job.retry.as_ref().map(|retry| retry.from_ms)),
        some("reason", job.state.waits().then_some(&job.reason)),
    ];
    format!("job {} {what} {:?}{}", job.id, job.state, marks.concat())
}

fn gang(spec: &JobSpec) -> String {
    let marks = [
        some("required", spec.required),
        some("preferred", spec.preferred),
        some("preemptible", spec.control.never_preemptible.then_some(false)),
    ];
    format!(
        "{}x{}{} {}",
        spec.workers,
        size(&spec.resources),
        marks.concat(),
        changes(&spec.shape, &Default::default())
    )
}

/// GPUs, cores and GiB of memory. A star means preemptible.
fn size(of: &Resources) -> String {
    let marks = [some("milli", of.gpu_milli), some("model", of.gpu_model.as_ref())].concat();
    let star = if of.preemptible { "*" } else { "" };
    format!("{}g/{}c/{}G{star}{marks}", of.gpus, of.cpus, of.memory_mib >> 10)
}

fn some(name: &str, value: Option<impl Debug>) -> String {
    value.map_or(String::new(), |value| format!(" {name}={value:?}"))
}

/// The fields that differ from the default.
fn changes<T: Debug>(value: &T, default: &T) -> String {
    let (value, default) = (format!("{value:#?}"), format!("{default:#?}"));
    let changed = value.lines().filter(|line| !default.lines().any(|same| same == *line));
    changed.map(str::trim).collect::<String>()
}

/// Removes type names, and the digits that all times share.
fn shorten(line: String) -> String {
    let noise = [
        "Place ",
        r#"LabelRule {key: "pool",test: "#,
        ", for_level: false",
        "DomainOf ",
        "PlannedStart ",
        "NodeId",
        "JobId",
        "AllocationId",
        "Some",
        "\"",
    ];
    let line = noise.iter().fold(line, |line, word| line.replace(word, ""));
    format!("  {}\n", line.replace("17777", "t"))
}
