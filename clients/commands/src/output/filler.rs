//! Formats fillers as a list and a detail page.

use rowen_api::v1::{FillerStory, Serve};
use rowen_spec::duration_text;
use rowen_terminal::Printable;
use rowen_views::{FailureView, FillerListView, FillerSpecView, FillerView, InstanceView, some};

use super::shape::resource_details;
use super::style::Style;
use super::table::{Tint, columns, number, page, paragraphs, state, with_state, word};
use super::words::{self, span};

/// `2 to 16 instances × 4 GPUs`.
pub(crate) fn shape(spec: &FillerSpecView) -> String {
    let many = match spec.min_instances {
        0 => format!("up to {}", words::count(spec.max_instances.into(), "instance")),
        min => format!("{min} to {}", words::count(spec.max_instances.into(), "instance")),
    };
    let workers = spec.workers.map_or(String::new(), |workers| format!("{workers} workers × "));
    let mut text = format!("{many} × {workers}{}", words::gpu_count(spec.resources.milli()));
    spec.required_level.iter().for_each(|level| text += &format!(" inside one {level}"));
    let each = if spec.workers.is_some() { " per worker" } else { " per instance" };
    let details = resource_details(&spec.resources, each);
    if !details.is_empty() {
        text += &format!(" ({})", details.join(", "));
    }
    text
}

/// The warning that instances run with secrets that have since changed.
pub(crate) fn outdated_secrets(filler: &FillerView) -> Option<String> {
    let (secrets, name) = (&filler.outdated_secrets, &filler.spec.name);
    let noun = if secrets.len() == 1 { "value of secret" } else { "values of secrets" };
    (!secrets.is_empty()).then(|| {
        format!(
            "running instances have the old {noun} {}; replace them with `rowen filler restart {name}`",
            secrets.join(", ")
        )
    })
}

/// `smollm2 on vllm, 32 requests at once per instance, only for tenant acme`.
fn serving(serve: &Serve) -> String {
    let mut text = format!("{} on {}", serve.model, serve.engine);
    if serve.concurrency > 0 {
        let requests = words::count(serve.concurrency.into(), "request");
        text += &format!(", {requests} at once per instance");
    }
    if !serve.teams.is_empty() {
        text += &format!(", for {}", words::teams(&serve.teams));
    }
    if !serve.tenant.is_empty() {
        text += &format!(", only for tenant {}", serve.tenant);
    }
    text
}

fn autoscaling(filler: &FillerView) -> Option<String> {
    let wanted = words::count(filler.wanted_instances?.into(), "instance");
    if let Some(warm) = filler.warm_instances {
        return Some(format!("{wanted} wanted, {warm} kept warm until other work wants the GPUs"));
    }
    let idle_ms = filler.spec.serve.as_ref().and_then(|serve| some(serve.autoscale?.idle_ms));
    let idle = idle_ms.map(|ms| format!("; scales down after {} of low demand", duration_text(ms)));
    Some(format!("{wanted} wanted{}", idle.unwrap_or_default()))
}

/// The measured value of a GPU-hour, which the scheduler prefers, or else the configured value.
fn value_micros(filler: &FillerView) -> u64 {
    filler.measured_value_micros_per_gpu_hour.unwrap_or(filler.spec.value_micros_per_gpu_hour)
}

fn in_state(filler: &FillerView, state: &str) -> usize {
    filler.instances.iter().filter(|instance| instance.state == state).count()
}

/// The GPUs of all instances, in thousandths.
fn gpus_milli(filler: &FillerView) -> u64 {
    let gpus: usize =
        filler.instances.iter().map(|one| one.gpus.len() * one.worker_nodes.len().max(1)).sum();
    gpus as u64 * filler.spec.resources.each_milli()
}

/// `instance 3 on n1 exited with code 1 12s ago: out of memory; 4 failures in a row; next start in 8s`.
fn failure_text(failure: &FailureView, now_ms: u64) -> String {
    let FailureView { instance, node, exit_code, in_a_row, .. } = failure;
    let ago = span(now_ms.saturating_sub(failure.at_unix_ms));
    let mut text = format!("instance {instance} on {node} exited with code {exit_code} {ago} ago");
    failure.message.iter().for_each(|message| text += &format!(": {message}"));
    if *in_a_row > 1 {
        text += &format!("; {in_a_row} failures in a row");
    }
    if failure.next_unix_ms > now_ms {
        text += &format!("; next start in {}", span(failure.next_unix_ms - now_ms));
    }
    text
}

/// `filler list`.
pub(crate) fn list(view: &FillerListView, Style { wide, colour }: Style) -> Printable {
    if view.fillers.is_empty() {
        return "No fillers: deploy one with `rowen filler deploy FILE`.".into();
    }
    let mut header =
        vec!["NAME", "MODEL", "STATE", "READY", "MAX", "GPUS", "$/GPU-H", "EVICTED", "USED"];
    let has_autoscaling = view.fillers.iter().any(|filler| filler.wanted_instances.is_some());
    header.extend(has_autoscaling.then_some("WANTED"));
    if wide {
        header.extend(["TENANT", "WARMING", "DRAINING", "NOTICE", "WARM-UP", "REASON"]);
    }
    let row = |filler: &FillerView| {
        let spec = &filler.spec;
        let served = spec.serve.as_ref().map(|serve| serve.model.as_str());
        let mut row = vec![
            word(&spec.name),
            word(served.or(spec.model.as_deref()).unwrap_or("-")),
            state(&filler.state),
            number(in_state(filler, "ready")),
            number(spec.max_instances),
            number(words::gpus(gpus_milli(filler))),
            number(words::dollars(value_micros(filler))),
            number(filler.evictions),
            number(words::gpu_time(filler.gpu_ms)),
        ];
        if has_autoscaling {
            row.push(number(filler.wanted_instances.map_or("-".to_owned(), |n| n.to_string())));
        }
        if wide {
            row.extend([
                word(&spec.tenant),
                number(in_state(filler, "warming")),
                number(in_state(filler, "draining")),
                number(duration_text(spec.notice_ms)),
                number(duration_text(spec.warm_up_ms)),
                word(filler.reason.as_deref().unwrap_or("")),
            ]);
        }
        row
    };
    let notes = view.fillers.iter().flat_map(|filler| {
        let notes = [rolled_back(filler), outdated_secrets(filler)].into_iter().flatten();
        notes.map(|note| format!("{}: {note}", filler.spec.name))
    });
    let table = columns(&header, view.fillers.iter().map(row).collect(), colour);
    paragraphs([table, Printable::lines(notes)])
}

fn rolled_back(filler: &FillerView) -> Option<String> {
    let name = &filler.spec.name;
    filler.rolled_back.then(|| {
        format!("the last revision failed and was rolled back; see `rowen filler story {name}`")
    })
}

/// `filler show`.
pub(crate) fn show(filler: &FillerView, now_ms: u64, colour: bool) -> Printable {
    let spec = &filler.spec;
    let withdraw = match spec.withdraw_ms {
        0 => String::new(),
        ms => format!(", SIGTERM {} after removal from the endpoints", duration_text(ms)),
    };
    let settle = match spec.settle_ms {
        0 => String::new(),
        ms => format!(", on GPUs that no job has used for {}", duration_text(ms)),
    };
    let bound = match spec.evictions_per_h {
        None => String::new(),
        Some(most) => {
            format!("; after {most} evictions in an hour, only min_instances are started")
        }
    };
    let name = &spec.name;
    let rollout = match filler.stage.as_str() {
        "trial" => {
            format!(
                "the new revision has not stayed ready long enough yet; revert it with `rowen filler rollback {name}`"
            )
        }
        "canary" => {
            format!("the new revision is waiting for `rowen filler promote {name}` or `rollback`")
        }
        _ => rolled_back(filler).unwrap_or_default(),
    };
    let measured = match filler.measured_value_micros_per_gpu_hour {
        Some(_) => {
            format!(" measured, ${} configured", words::dollars(spec.value_micros_per_gpu_hour))
        }
        None => String::new(),
    };
    let guaranteed = filler.instances.iter().filter(|one| one.guaranteed).count() as u64;
    let guarantee = spec.queue.as_ref().map(|queue| {
        format!("{} under the guarantee of queue {queue}", words::count(guaranteed, "instance"))
    });
    let warm_up = match (filler.measured_warm_up_ms, duration_text(spec.warm_up_ms)) {
        (Some(ms), said) => format!("{} measured, {said} configured", span(ms)),
        (None, said) => said,
    };
    let files: Vec<&str> = spec
        .cache
        .iter()
        .map(|file| if file.name.is_empty() { &*file.from } else { &file.name })
        .collect();
    let pairs = [
        ("Reason", filler.reason.clone().unwrap_or_default()),
        ("Rollout", rollout),
        ("Secrets", outdated_secrets(filler).unwrap_or_default()),
        (
            "Failed",
            filler.failure.as_ref().map_or_else(String::new, |one| failure_text(one, now_ms)),
        ),
        ("Model", spec.model.clone().unwrap_or_default()),
        ("Serves", spec.serve.as_ref().map(serving).unwrap_or_default()),
        ("Autoscale", autoscaling(filler).unwrap_or_default()),
        ("Asks for", format!("{}{settle}", shape(spec))),
        (
            "Has",
            format!(
                "{} with {}, {} ready",
                words::count(filler.instances.len() as u64, "instance"),
                words::gpu_count(gpus_milli(filler)),
                in_state(filler, "ready")
            ),
        ),
        (
            "Earns",
            format!(
                "${} per GPU-hour{measured}, tenant {}",
                words::dollars(value_micros(filler)),
                spec.tenant
            ),
        ),
        ("Keeps", guarantee.unwrap_or_default()),
        ("Spread", spec.spread.clone().unwrap_or_default()),
        ("Files", words::shortened(&files.join(", "), 200)),
        (
            "Commits",
            Vec::from_iter(
                filler.commits.iter().map(|(from, commit)| format!("{commit} of {from}")),
            )
            .join(", "),
        ),
        ("Warm-up", warm_up),
        ("Notice", format!("{}{withdraw}", duration_text(spec.notice_ms))),
        ("Command", words::command(&spec.command)),
        ("Folder", spec.working_dir.clone().unwrap_or_default()),
        ("Evicted", format!("{}{bound}", words::count(filler.evictions, "time"))),
        ("Used", words::gpu_time(filler.gpu_ms)),
    ];
    let pairs = with_state(Tint::of_state(&filler.state).paint(&filler.state, colour), pairs);
    let title = format!("Filler {}", spec.name);
    paragraphs([page(&title, &pairs, colour), instances(filler, now_ms, colour)])
}

fn instances(filler: &FillerView, now_ms: u64, colour: bool) -> Printable {
    if filler.instances.is_empty() {
        return Printable::default();
    }
    let row = |instance: &InstanceView| {
        let note = match (instance.deadline_unix_ms, &instance.reason) {
            (Some(at), Some(why)) => {
                format!("{why}, killed in {}", span(at.saturating_sub(now_ms)))
            }
            (Some(at), None) => format!("killed in {}", span(at.saturating_sub(now_ms))),
            (None, Some(why)) => why.clone(),
            (None, None) => String::new(),
        };
        vec![
            number(instance.id),
            match &instance.worker_nodes[..] {
                [] => word(instance.node.as_deref().unwrap_or("-")),
                nodes => word(rowen_topology::hostlist::compress(nodes)),
            },
            word(words::ordinals(&instance.gpus)),
            state(&instance.state),
            number(span(now_ms.saturating_sub(instance.since_unix_ms))),
            word(instance.address.as_deref().unwrap_or("-")),
            word(note),
        ]
    };
    let header = ["ID", "NODE", "GPUS", "STATE", "FOR", "ADDRESS", "NOTE"];
    columns(&header, filler.instances.iter().map(row).collect(), colour)
}

/// `filler story`.
pub(crate) fn story(story: &FillerStory, colour: bool) -> Printable {
    if story.events.is_empty() {
        return "This replica has no events for the filler.".into();
    }
    let row = |event: &rowen_api::v1::FillerEvent| {
        vec![
            word(words::utc(event.at_unix_ms)),
            word(event.instance.map_or("-".to_owned(), |number| number.to_string())),
            word(event.node.as_deref().unwrap_or("-")),
            word(&event.what),
        ]
    };
    let table = columns(
        &["TIME", "INSTANCE", "NODE", "WHAT"],
        story.events.iter().map(row).collect(),
        colour,
    );
    if story.is_cut {
        Printable::lines(["Older events are omitted; use -n to show more.".into(), table])
    } else {
        table
    }
}
