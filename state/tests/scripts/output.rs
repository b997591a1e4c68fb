//! Formats the outcome of a command and the state of the cluster for the expected output of a script.

use std::collections::BTreeMap;

use rowen_state::{
    Cluster,
    commerce::{hosting::BudgetPeriod, market::Fact},
    messages::{Reader, Words},
    model::{AuditLine, Effect, JobId, Outcome, Reply, codec, reasons::Rejected},
    scheduler::{jobs::JobEvent, steps::JobStep},
};

/// The lines for an outcome: its answer unless that is `Done`, its records and its effects.
pub(crate) fn told(cluster: &Cluster, outcome: &Outcome) -> Vec<String> {
    let mut lines = Vec::new();
    match outcome.answer.as_ref().expect("an answer") {
        Ok(Reply::Done) => {}
        Ok(Reply::Planned { rejected, .. }) => {
            let reasons = rejected.iter().map(|Rejected { why, .. }| format!("rejected: {why}"));
            lines.extend(reasons);
        }
        Ok(Reply::Job(id)) => lines.push(format!("answer: job {id}")),
        Ok(Reply::Jobs(results)) => lines.push(format!("answer: jobs {results:?}")),
        Ok(Reply::Lease(id)) => lines.push(format!("answer: lease {id}")),
        Ok(Reply::Key(id)) => lines.push(format!("answer: key {id}")),
        Ok(Reply::Count(count)) => lines.push(format!("answer: {count}")),
        Ok(Reply::Replica(id)) => lines.push(format!("answer: replica {id}")),
        Ok(Reply::Filler(id)) => lines.push(format!("answer: filler {id}")),
        Err(refusal) => lines.push(format!("refused, {:?}: {refusal}", refusal.kind())),
    }
    for record in &outcome.records {
        let number = |key: &[u8]| u64::from_be_bytes(key[..8].try_into().expect("an id"));
        if let Some(key) = record.key.strip_prefix(b"story/") {
            let event: JobEvent = codec::decode(&record.value).expect("an event");
            let job = cluster.jobs().get(JobId(number(key)));
            let told = Words::new(cluster, Reader::Everything).event(job, &event.what);
            lines.push(format!("story of {}: {}", number(key), told.sentence));
        } else if let Some(key) = record.key.strip_prefix(b"job/") {
            lines.push(format!("archived: job {}", number(key)));
        } else if record.key.starts_with(b"step/") {
            let step: JobStep = codec::decode(&record.value).expect("a step");
            let (number, tasks, ms) = (step.id.number, step.usage.tasks, step.usage.total.user_ms);
            lines.extend(
                (tasks > 0).then(|| format!("archived: step {number}, {ms} ms in {tasks} tasks")),
            );
        } else if record.key.starts_with(b"audit/") {
            let line: String = codec::decode(&record.value).expect("a line");
            let line: AuditLine = serde_json::from_str(&line).expect("JSON");
            lines.push(format!("audit: {}: {}: {}", line.who, line.what, line.outcome));
        }
    }
    let name = |Effect::Push(id): &Effect| {
        cluster.nodes().get(*id).map_or("?", |node| node.name.as_str()).to_owned()
    };
    if !outcome.effects.is_empty() {
        let pushed: Vec<_> = outcome.effects.iter().map(name).collect();
        lines.push(format!("push: {}", pushed.join(" ")));
    }
    lines
}

/// A line for each job, filler, node, API key, buyer and billing record, by a key that sorts them.
pub(crate) fn lines(cluster: &Cluster) -> BTreeMap<String, String> {
    let mut lines = BTreeMap::new();
    for (id, job) in cluster.jobs().iter() {
        let attempt = if job.attempt > 0 { format!(" #{}", job.attempt) } else { String::new() };
        let told = Words::new(cluster, Reader::Everything).reason(job).sentence;
        let reason = if told.is_empty() { "-" } else { &told };
        lines.insert(
            format!("1job {id:03}"),
            format!("job {id} {:?}{attempt}: {reason}", job.state),
        );
    }
    for step in cluster.jobs().values().flat_map(|job| cluster.steps_of(job.id)) {
        let name = format!("step {}.{}", step.id.job, step.id.number);
        let parts = step
            .parts
            .iter()
            .map(|part| format!("rank {} {:?}", part.rank, part.gpus.iter().collect::<Vec<_>>()));
        let parts = if step.parts.is_empty() {
            "waiting".into()
        } else {
            parts.collect::<Vec<_>>().join(", ")
        };
        lines.insert(format!("1{name}"), format!("{name}: {parts}, signals {:?}", step.signals));
    }
    for filler in cluster.fillers().values() {
        let backoff = filler.backoff_until_ms.saturating_sub(cluster.now_ms()) / 1000;
        let backoff = if backoff > 0 { format!(", waits {backoff} s") } else { String::new() };
        let (name, instances) = (&filler.spec.name, filler.instances.len());
        let line = format!(
            "filler {name} {:?}: {instances} instances, {} evicted{backoff}",
            filler.state, filler.evictions
        );
        lines.insert(format!("2filler {name}"), line);
    }
    for node in cluster.nodes().values() {
        let gpus = node.gpus.iter().map(|slot| {
            let held = slot.held.map_or(String::new(), |job| format!("h{job}"));
            let going = |id| cluster.allocations().get(id).is_some_and(|a| a.stop.is_some());
            let named = |id| format!("{id}{}", if going(id) { "!" } else { "" });
            let sharers =
                slot.sharers.iter().map(|s| format!("{}={}", named(s.allocation), s.milli));
            let sharers = sharers.collect::<Vec<_>>().join("+");
            let owner = slot.owner.map(named).or((!sharers.is_empty()).then_some(sharers));
            let idle = if node.schedulable() && slot.healthy { "." } else { "x" };
            format!("{}{held}", owner.unwrap_or_else(|| idle.into()))
        });
        let gpus = gpus.collect::<Vec<_>>().join(" ");
        let line = format!("{} {:?} {:?}: {gpus}", node.name, node.liveness, node.duty);
        lines.insert(format!("3{}", node.name), line);
    }
    for (part, health) in cluster.health() {
        let flaps =
            if health.flaps() { format!(", {} relapses", health.relapses) } else { String::new() };
        let line = format!("{part}: {}, said {}{flaps}", health.left_milli, health.said_milli);
        lines.insert(format!("4{part}"), line);
    }
    for key in cluster.commerce().keys().values() {
        let [day, month] =
            BudgetPeriod::ALL.map(|period| key.spent_micros(period, cluster.now_ms()));
        let (id, state) = (key.id, key.state(cluster.now_ms()).as_str());
        let line = format!(
            "key {id} {}/{} {state}: spent {day} today, {month} this month",
            key.tenant, key.name
        );
        lines.insert(format!("6key {id}"), line);
    }
    for buyer in cluster.commerce().buyers().values() {
        let tenant = &buyer.spec.tenant;
        lines.insert(format!("7buyer {tenant}"), format!("{tenant} owes {}", buyer.owes_micros()));
    }
    for (model, limits) in cluster.commerce().market().rations.iter() {
        lines.insert(
            format!("8ration of {model}"),
            format!("ration of {model}: {:?}", limits.requests_per_minute),
        );
    }
    for record in cluster.commerce().billing(None, 0) {
        let line = match record.fact {
            Fact::Tokens(_) => {
                let mut event: serde_json::Value =
                    serde_json::from_str(&record.event("")).expect("JSON");
                event.sort_all_objects();
                format!("{}: {}", event["type"], event["data"])
            }
            ref fact => format!("record {}: {fact:?}", record.number),
        };
        lines.insert(format!("9record {:020}", record.number), line);
    }
    for slow in cluster.impaired() {
        let name = &cluster.node_at(slow.pos).name;
        lines.insert(format!("5slow {name}"), format!("slow {name}: {:?}", slow.left_milli));
    }
    lines
}
