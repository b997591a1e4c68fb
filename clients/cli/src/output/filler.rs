//! Formats fillers as a list, a detail page and JSON.

use rowen_api::v1::{CachedFile, Filler, FillerSpec, FillerStory, Instance, LabelRule};
use rowen_client::Printable;
use rowen_state::usual_settle_ms;
use serde::Serialize;

use super::job::ResourcesView;
use super::reason::ReasonView;
use super::style::Style;
use super::table::{Tint, columns, number, page, paragraphs, state, with_state, word};
use super::words::{self, span};
use crate::files::duration_text;

/// `filler list -o json`.
#[derive(Debug, Serialize)]
pub(crate) struct FillerListView {
    pub(crate) fillers: Vec<FillerView>,
    /// Log index of the state that was read.
    pub(crate) index: u64,
}

/// `filler show -o json`, and one of a list.
#[derive(Debug, Serialize)]
pub(crate) struct FillerView {
    id: u64,
    /// active, draining or removing.
    state: String,
    /// Why there are fewer instances than asked for.
    reason: Option<String>,
    /// The same for programs.
    why: Option<ReasonView>,
    spec: FillerSpecView,
    instances: Vec<InstanceView>,
    /// Used so far.
    gpu_ms: u64,
    evictions: u64,
    failure: Option<FailureView>,
    /// Of its file: proven, fresh, trial or canary.
    stage: String,
    measured_warm_up_ms: Option<u64>,
    /// Instances that failed or hung.
    restarts: u64,
}

/// The last instance that ended by itself since the filler was deployed.
#[derive(Debug, Serialize)]
struct FailureView {
    instance: u64,
    node: String,
    exit_code: i32,
    message: Option<String>,
    at_unix_ms: u64,
    in_a_row: u32,
    /// No instance starts before.
    next_unix_ms: u64,
}

/// What a filler asks for.
#[derive(Debug, Serialize)]
pub(crate) struct FillerSpecView {
    name: String,
    tenant: String,
    model: Option<String>,
    resources: ResourcesView,
    min_instances: u32,
    max_instances: u32,
    /// Micro-dollars.
    value_micros_per_gpu_hour: u64,
    warm_up_ms: u64,
    notice_ms: u64,
    withdraw_ms: u64,
    settle_ms: u64,
    evictions_per_h: Option<u64>,
    readiness: Option<ProbeView>,
    command: Vec<String>,
    env: std::collections::BTreeMap<String, String>,
    working_dir: Option<String>,
    /// The image of the container in which it runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    container: Option<String>,
    /// It has RANK and the like, too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    ranks: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    queue: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    spread: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    node_labels: Vec<LabelRule>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cache: Vec<CachedFile>,
    /// Names of secrets, by variable.
    #[serde(skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    secrets: std::collections::BTreeMap<String, String>,
}

/// How an instance says that it serves.
#[derive(Debug, Serialize)]
struct ProbeView {
    http_path: Option<String>,
    /// Null: the one in ROWEN_PORT.
    port: Option<u64>,
    period_ms: u64,
    exec: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    failures: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replace_after_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    start_limit_ms: Option<u64>,
}

/// One instance.
#[derive(Debug, Serialize)]
struct InstanceView {
    id: u64,
    node: Option<String>,
    /// Ordinals.
    gpus: Vec<u32>,
    /// pending, warming, ready, unready or draining.
    state: String,
    since_unix_ms: u64,
    /// When a draining one is killed.
    deadline_unix_ms: Option<u64>,
    reason: Option<String>,
    /// host:port of a ready one.
    address: Option<String>,
    /// No gang evicts it.
    guaranteed: bool,
}

impl FillerSpecView {
    pub(crate) fn new(spec: &FillerSpec) -> FillerSpecView {
        FillerSpecView {
            name: spec.name.clone(),
            tenant: spec.tenant.clone(),
            model: words::some_text(&spec.model),
            resources: ResourcesView::new(spec.resources.as_ref()),
            min_instances: spec.min_instances,
            max_instances: spec.max_instances,
            value_micros_per_gpu_hour: spec.value_micros,
            warm_up_ms: spec.warm_up_ms,
            notice_ms: spec.notice_ms,
            withdraw_ms: spec.withdraw_ms,
            settle_ms: spec.settle_ms.unwrap_or(usual_settle_ms(spec.warm_up_ms)),
            evictions_per_h: words::some(spec.evictions_per_h.into()),
            readiness: spec.readiness.as_ref().map(|probe| ProbeView {
                http_path: words::some_text(&probe.http_path),
                port: words::some(probe.port.into()),
                period_ms: probe.period_ms,
                exec: probe.exec.clone(),
                failures: words::some(probe.failures.into()),
                timeout_ms: words::some(probe.timeout_ms),
                replace_after_ms: words::some(probe.replace_after_ms),
                start_limit_ms: words::some(probe.start_limit_ms),
            }),
            command: spec.command.clone(),
            env: spec.env.clone(),
            working_dir: words::some_text(&spec.working_dir),
            container: words::some_text(&spec.container),
            ranks: spec.ranks,
            queue: words::some_text(&spec.queue),
            spread: words::some_text(&spec.spread),
            node_labels: spec.node_labels.clone(),
            cache: spec.cache.clone(),
            secrets: spec.secrets.clone(),
        }
    }

    /// `2 to 16 instances × 4 GPUs`.
    pub(crate) fn shape(&self) -> String {
        let many = match self.min_instances {
            0 => format!("up to {}", words::count(self.max_instances.into(), "instance")),
            min => format!("{min} to {}", words::count(self.max_instances.into(), "instance")),
        };
        let mut text = format!("{many} × {}", words::gpu_count(self.resources.milli()));
        let details = self.resources.details(" an instance");
        if !details.is_empty() {
            text += &format!(" ({})", details.join(", "));
        }
        text
    }
}

impl FillerView {
    pub(crate) fn new(filler: &Filler) -> FillerView {
        FillerView {
            id: filler.id,
            state: filler.state.clone(),
            reason: words::some_text(&filler.reason),
            why: ReasonView::new(filler.why.as_ref()),
            spec: FillerSpecView::new(filler.spec.as_ref().unwrap_or(&FillerSpec::default())),
            instances: filler.instances.iter().map(InstanceView::new).collect(),
            gpu_ms: filler.gpu_ms,
            evictions: filler.evictions,
            stage: filler.stage.clone(),
            measured_warm_up_ms: filler.measured_warm_up_ms,
            restarts: filler.restarts,
            failure: filler.failure.as_ref().map(|failure| FailureView {
                instance: failure.instance,
                node: failure.node.clone(),
                exit_code: failure.exit_code,
                message: words::some_text(&failure.message),
                at_unix_ms: failure.at_ms,
                in_a_row: failure.in_a_row,
                next_unix_ms: failure.next_ms,
            }),
        }
    }

    fn in_state(&self, state: &str) -> usize {
        self.instances.iter().filter(|instance| instance.state == state).count()
    }

    /// In thousandths.
    fn gpus_milli(&self) -> u64 {
        let gpus: usize = self.instances.iter().map(|instance| instance.gpus.len()).sum();
        gpus as u64 * self.spec.resources.each_milli()
    }
}

impl FailureView {
    /// `instance 3 on n1 ended with 1 12s ago: killed by SIGKILL; 4 in a row, the next starts in 8s`.
    fn text(&self, now_ms: u64) -> String {
        let FailureView { instance, node, exit_code, in_a_row, .. } = self;
        let ago = span(now_ms.saturating_sub(self.at_unix_ms));
        let mut text = format!("instance {instance} on {node} ended with {exit_code} {ago} ago");
        self.message.iter().for_each(|message| text += &format!(": {message}"));
        if *in_a_row > 1 {
            text += &format!("; {in_a_row} in a row");
        }
        if self.next_unix_ms > now_ms {
            text += &format!("; none starts for {}", span(self.next_unix_ms - now_ms));
        }
        text
    }
}

impl InstanceView {
    fn new(instance: &Instance) -> InstanceView {
        InstanceView {
            id: instance.id,
            node: words::some_text(&instance.node),
            gpus: instance.gpus.clone(),
            state: instance.state.clone(),
            since_unix_ms: instance.since_ms,
            deadline_unix_ms: words::some(instance.deadline_ms),
            reason: words::some_text(&instance.reason),
            address: words::some_text(&instance.address),
            guaranteed: instance.guaranteed,
        }
    }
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
            number(filler.in_state("ready")),
            number(spec.max_instances),
            number(words::gpus(filler.gpus_milli())),
            number(words::dollars(spec.value_micros_per_gpu_hour)),
            number(filler.evictions),
            number(words::gpu_time(filler.gpu_ms)),
        ];
        if wide {
            row.extend([
                word(&spec.tenant),
                number(filler.in_state("warming")),
                number(filler.in_state("draining")),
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
        ms => format!(", SIGTERM {} after it left the ready list", duration_text(ms)),
    };
    let settle = match spec.settle_ms {
        0 => String::new(),
        ms => format!(", on GPUs that no gang has had for {}", duration_text(ms)),
    };
    let bound = match spec.evictions_per_h {
        None => String::new(),
        Some(most) => format!("; after {most} within an hour, only its minimum is started"),
    };
    let name = &spec.name;
    let rollout = match filler.stage.as_str() {
        "trial" => {
            format!("the new file has not served yet; `rowen filler rollback {name}` gives it up")
        }
        "canary" => format!("the new file waits for `rowen filler promote {name}` or `rollback`"),
        _ => String::new(),
    };
    let guaranteed = filler.instances.iter().filter(|one| one.guaranteed).count() as u64;
    let guarantee = spec.queue.as_ref().map(|queue| {
        format!("{} on the guarantee of queue {queue}", words::count(guaranteed, "instance"))
    });
    let warm_up = match (filler.measured_warm_up_ms, duration_text(spec.warm_up_ms)) {
        (Some(ms), said) => format!("{} measured, {said} in its file", span(ms)),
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
        ("Failed", filler.failure.as_ref().map_or_else(String::new, |one| one.text(now_ms))),
        ("Model", spec.model.clone().unwrap_or_default()),
        ("Asks for", format!("{}{settle}", spec.shape())),
        (
            "Has",
            format!(
                "{} with {}, {} ready",
                words::count(filler.instances.len() as u64, "instance"),
                words::gpu_count(filler.gpus_milli()),
                filler.in_state("ready")
            ),
        ),
        (
            "Earns",
            format!(
                "${} a GPU-hour, tenant {}",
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
        return "Nothing has happened that this replica knows of.".into();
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
        Printable::lines(["Older lines are left out; ask for more with -n.".into(), table])
    } else {
        table
    }
}
