//! Formats fillers as a list and a detail page.

use rowen_api::v1::FillerStory;
use rowen_spec::duration_text;
use rowen_terminal::Printable;
use rowen_views::{FailureView, FillerListView, FillerSpecView, FillerView, InstanceView};

use super::job::resource_details;
use super::style::Style;
use super::table::{Tint, columns, number, page, paragraphs, state, with_state, word};
use super::words::{self, span};

/// `2 to 16 instances × 4 GPUs`.
pub(crate) fn shape(spec: &FillerSpecView) -> String {
    let many = match spec.min_instances {
        0 => format!("up to {}", words::count(spec.max_instances.into(), "instance")),
        min => format!("{min} to {}", words::count(spec.max_instances.into(), "instance")),
    };
    let mut text = format!("{many} × {}", words::gpu_count(spec.resources.milli()));
    let details = resource_details(&spec.resources, " per instance");
    if !details.is_empty() {
        text += &format!(" ({})", details.join(", "));
    }
    text
}

fn in_state(filler: &FillerView, state: &str) -> usize {
    filler.instances.iter().filter(|instance| instance.state == state).count()
}

/// The GPUs of all instances, in thousandths.
fn gpus_milli(filler: &FillerView) -> u64 {
    let gpus: usize = filler.instances.iter().map(|instance| instance.gpus.len()).sum();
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
    if wide {
        header.extend(["TENANT", "WARMING", "DRAINING", "NOTICE", "WARM-UP", "REASON"]);
    }
    let row = |filler: &FillerView| {
        let spec = &filler.spec;
        let mut row = vec![
            word(&spec.name),
            word(spec.model.as_deref().unwrap_or("-")),
            state(&filler.state),
            number(in_state(filler, "ready")),
            number(spec.max_instances),
            number(words::gpus(gpus_milli(filler))),
            number(words::dollars(spec.value_micros_per_gpu_hour)),
            number(filler.evictions),
            number(words::gpu_time(filler.gpu_ms)),
        ];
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
    columns(&header, view.fillers.iter().map(row).collect(), colour)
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
                "the new revision has not become ready yet; revert it with `rowen filler rollback {name}`"
            )
        }
        "canary" => {
            format!("the new revision is waiting for `rowen filler promote {name}` or `rollback`")
        }
        _ => String::new(),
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
        (
            "Failed",
            filler.failure.as_ref().map_or_else(String::new, |one| failure_text(one, now_ms)),
        ),
        ("Model", spec.model.clone().unwrap_or_default()),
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
                "${} per GPU-hour, tenant {}",
                words::dollars(spec.value_micros_per_gpu_hour),
                spec.tenant
            ),
        ),
        ("Keeps", guarantee.unwrap_or_default()),
        ("Spread", spec.spread.clone().unwrap_or_default()),
        ("Files", words::shortened(&files.join(", "), 200)),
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
            word(instance.node.as_deref().unwrap_or("-")),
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
