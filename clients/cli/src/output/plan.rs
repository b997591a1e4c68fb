//! Formats the output of `plan` and `why`: a job's expected placement, or the reason that it is waiting.

use std::collections::BTreeMap;

use rowen_api::v1::{Owner, PlanJobResponse, WhyJobResponse};
use rowen_client::Printable;
use serde::Serialize;

use super::job::{JobSpecView, TaskView};
use super::reason::ReasonView;
use super::style::Style;
use super::table::{Tint, Value, columns_if_any, number, page, paragraphs, word};
use super::words::{self, count, span};
use crate::files::duration_text;

/// `job plan -o json`.
#[derive(Debug, Serialize)]
pub(crate) struct PlanView {
    /// Starts without evicting.
    fits_now: bool,
    /// Starts once its victims are gone.
    fits_by_eviction: bool,
    /// Why it does not start.
    reason: Option<String>,
    /// The same for programs.
    why: Option<ReasonView>,
    /// The tightest domain that holds it: `block b1`.
    span: Option<String>,
    /// The longest notice among the victims.
    start_in_ms: Option<u64>,
    /// When it would start at the latest, by the time limits of others.
    planned_start_unix_ms: Option<u64>,
    /// Where it would go, by rank.
    tasks: Vec<TaskView>,
    /// Nodes that would be kept beside it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    spare_nodes: Vec<String>,
    /// Whom it would evict.
    victims: Vec<VictimView>,
    /// The spot leases that it would reclaim.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    leases: Vec<rowen_api::v1::LeaseChange>,
    /// When a future lease would preempt it.
    #[serde(skip_serializing_if = "Option::is_none")]
    preempted_unix_ms: Option<u64>,
    /// Log index of the state it was planned on.
    index: u64,
    /// The job as planned.
    spec: JobSpecView,
}

/// One allocation that would end.
#[derive(Debug, Serialize)]
struct VictimView {
    owner: OwnerView,
    node: String,
    gpus: Vec<u32>,
    /// The node of each worker. `node` and `gpus` describe only the first.
    all_nodes: Vec<String>,
    /// The GPUs of all workers.
    all_gpus: u64,
    /// Its share of the one GPU in thousandths; null: all of them.
    gpu_milli: Option<u64>,
    notice_ms: u64,
    #[serde(skip)]
    label: String,
}

/// Who has, or gets, GPUs.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct OwnerView {
    /// job or filler.
    kind: &'static str,
    id: u64,
    name: String,
    /// Attempt of a job, instance of a filler.
    part: u64,
}

impl OwnerView {
    pub(crate) fn new(owner: &Owner) -> OwnerView {
        OwnerView {
            kind: words::owner_kind(owner.kind()),
            id: owner.id,
            name: owner.name.clone(),
            part: owner.part,
        }
    }
}

impl VictimView {
    /// What it has of GPUs, in thousandths.
    fn milli(&self) -> u64 {
        self.all_gpus * self.gpu_milli.unwrap_or(1_000)
    }
}

impl PlanView {
    pub(crate) fn new(plan: &PlanJobResponse, spec: JobSpecView) -> PlanView {
        let victim = |victim: &rowen_api::v1::Victim| {
            let owner = victim.owner.clone().unwrap_or_default();
            VictimView {
                owner: OwnerView::new(&owner),
                node: victim.node.clone(),
                gpus: victim.gpus.clone(),
                // Replicas of release 0.2.0 send only the first worker.
                all_nodes: if victim.all_nodes.is_empty() {
                    vec![victim.node.clone()]
                } else {
                    victim.all_nodes.clone()
                },
                all_gpus: u64::from(victim.all_gpus).max(victim.gpus.len() as u64),
                gpu_milli: words::some(victim.gpu_milli.into()),
                notice_ms: victim.notice_ms,
                label: words::owner(&owner),
            }
        };
        let fits = plan.fits_now || plan.fits_by_eviction;
        PlanView {
            fits_now: plan.fits_now,
            fits_by_eviction: plan.fits_by_eviction,
            reason: words::some_text(&plan.reason),
            why: ReasonView::new(plan.why.as_ref()),
            span: words::some_text(&plan.span),
            start_in_ms: fits.then_some(plan.start_in_ms),
            planned_start_unix_ms: plan.planned_start_ms,
            tasks: plan.tasks.iter().map(TaskView::new).collect(),
            spare_nodes: plan.spare_nodes.clone(),
            victims: plan.victims.iter().map(victim).collect(),
            leases: plan.leases.clone(),
            preempted_unix_ms: plan.preempted_unix_ms,
            index: plan.index,
            spec,
        }
    }

    /// It would start, now or after its victims' notice.
    pub(crate) fn fits(&self) -> bool {
        self.fits_now || self.fits_by_eviction
    }

    /// A row for each owner among the victims.
    fn by_owner(&self) -> Vec<Vec<Value>> {
        let mut owners: BTreeMap<(&str, u64), Vec<&VictimView>> = BTreeMap::new();
        for victim in &self.victims {
            owners.entry((victim.owner.kind, victim.owner.id)).or_default().push(victim);
        }
        let row = |victims: &Vec<&VictimView>| {
            let owner = &victims[0].owner;
            let milli: u64 = victims.iter().map(|victim| victim.milli()).sum();
            let notice = victims.iter().map(|victim| victim.notice_ms).max().unwrap_or(0);
            vec![
                word(match owner.kind {
                    "filler" => format!("filler {}", owner.name),
                    kind => format!("{kind} {} {}", owner.id, owner.name),
                }),
                number(victims.len()),
                number(words::gpus(milli)),
                number(duration_text(notice)),
                word(words::host_list(victims.iter().flat_map(|victim| &victim.all_nodes))),
            ]
        };
        owners.values().map(row).collect()
    }

    fn headline(&self, colour: bool) -> Printable {
        let preempted = self.preempted_unix_ms.map_or(String::new(), |at_ms| {
            format!(
                "It would be preempted and requeued at {}, for a lease of its nodes.",
                crate::moment::both(at_ms)
            )
        });
        paragraphs([self.verdict(colour), super::lease::losses(&self.leases), preempted.into()])
    }

    fn verdict(&self, colour: bool) -> Printable {
        let gang = self.spec.gang();
        let place = self.span.as_ref().map(|span| format!(" in {span}")).unwrap_or_default();
        let first = |verdict: Printable| verdict + format!("{place}: {gang}.");
        if self.fits_now {
            let yes = Tint::Good.paint("Fits now", colour);
            return first(yes) + " Evicts nobody and starts at once.";
        }
        let when = || duration_text(self.start_in_ms.unwrap_or(0));
        if self.victims.is_empty() && !self.leases.is_empty() {
            let yes = Tint::Busy.paint("Fits by reclaiming leased nodes", colour);
            return first(yes) + format!(" Starts within {}.", when());
        }
        if self.fits_by_eviction && self.victims.is_empty() {
            let yes = Tint::Busy.paint("Fits soon", colour);
            let evicts = format!("Evicts nobody: its GPUs come free anyway, within {}.", when());
            return Printable::lines([first(yes), evicts.into()]);
        }
        if self.fits_by_eviction {
            let milli = self.victims.iter().map(VictimView::milli).sum();
            let who = count(self.victims.len() as u64, "allocation");
            let yes = Tint::Busy.paint("Fits by eviction", colour);
            let gpus = words::gpu_count(milli);
            let evicts = format!("Evicts {who} ({gpus}) and starts within {}.", when());
            return Printable::lines([first(yes), evicts.into()]);
        }
        let no = Tint::Bad.paint("Does not fit now", colour);
        let reason = self.reason.as_deref().unwrap_or("no reason was given");
        Printable::lines([no + format!(": {gang}."), reason.into()])
    }
}

/// `job plan`: who leaves, summed up by owner; wide: every worker and every allocation.
pub(crate) fn plan(view: &PlanView, Style { wide, colour }: Style) -> Printable {
    let table = |header: &[&str], rows| columns_if_any(header, rows, colour);
    if !wide {
        let header = ["EVICTS", "ALLOCATIONS", "GPUS", "NOTICE", "NODES"];
        let place = if view.tasks.is_empty() {
            String::new()
        } else {
            let nodes = view.tasks.iter().map(|task| &task.node);
            let (all, now) = (view.spec.workers as usize, view.tasks.len());
            let fewer =
                if now < all { format!(" with {now} of {all} workers") } else { String::new() };
            let spares = words::spares(view.spec.spares(), &view.spare_nodes);
            format!("It would run{fewer} on {}.{spares}", words::host_list(nodes))
        };
        return paragraphs([view.headline(colour), place.into(), table(&header, view.by_owner())]);
    }
    let tasks = view
        .tasks
        .iter()
        .map(|task| vec![number(task.rank), word(&task.node), word(words::ordinals(&task.gpus))]);
    let victims = view.victims.iter().map(|victim| {
        vec![
            word(&victim.label),
            word(words::host_list(&victim.all_nodes)),
            word(words::ordinals(&victim.gpus)),
            number(span(victim.notice_ms)),
        ]
    });
    let tasks = table(&["RANK", "NODE", "GPUS"], tasks.collect());
    let victims = table(&["EVICTS", "NODE", "GPUS", "NOTICE"], victims.collect());
    paragraphs([view.headline(colour), tasks, victims])
}

/// `job why -o json`.
#[derive(Debug, Serialize)]
pub(crate) struct WhyView {
    id: u64,
    state: &'static str,
    /// One sentence.
    summary: String,
    binding_constraint: Option<String>,
    /// The same for programs: one word that never changes.
    binding_code: Option<String>,
    /// The summary for programs.
    why: Option<ReasonView>,
    /// 1 is next; null: it does not queue.
    queue_position: Option<u64>,
    queue_length: u32,
    levels: Vec<LevelView>,
    /// What would admit it.
    cheapest_change: Option<String>,
    /// Null: unknown.
    start_estimate_unix_ms: Option<u64>,
    /// Log index of the decision.
    decided_index: u64,
}

/// What was looked at on one level.
#[derive(Debug, Serialize)]
struct LevelView {
    level: String,
    domains_considered: u32,
    domains_large_enough: u32,
    nearest: Option<String>,
    nearest_lacks_gpus: u32,
    /// What is in the way in most of the domains.
    bound_by: Option<String>,
}

impl WhyView {
    pub(crate) fn new(why: &WhyJobResponse) -> WhyView {
        let level = |level: &rowen_api::v1::LevelReason| LevelView {
            level: level.level.clone(),
            domains_considered: level.considered,
            domains_large_enough: level.could_if_empty,
            nearest: words::some_text(&level.nearest),
            nearest_lacks_gpus: level.nearest_lacks_gpus,
            bound_by: words::some_text(&level.bound_by),
        };
        WhyView {
            id: why.id,
            state: words::job_state(why.state()),
            summary: why.summary.clone(),
            binding_constraint: words::some_text(&why.binding_constraint),
            binding_code: words::some_text(&why.binding_code),
            why: ReasonView::new(why.why.as_ref()),
            queue_position: words::some(why.queue_position.into()),
            queue_length: why.queue_length,
            levels: why.levels.iter().map(level).collect(),
            cheapest_change: words::some_text(&why.cheapest_change),
            start_estimate_unix_ms: why.start_estimate_ms,
            decided_index: why.decided_index,
        }
    }
}

/// `job why`.
pub(crate) fn why(view: &WhyView, now_ms: u64, colour: bool) -> Printable {
    // The summary is a sentence of its own: `job 8 waits: …`.
    let mut title = view.summary.clone();
    if let Some(first) = title.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    let queued = view.state == "queued";
    let estimate = match view.start_estimate_unix_ms {
        Some(at) if at <= now_ms => "any moment".to_owned(),
        Some(at) => format!("in about {}", span(at - now_ms)),
        None if queued => "unknown".to_owned(),
        None => String::new(),
    };
    let place = view.queue_position.map(|at| format!("{at} of {}", view.queue_length));
    let pairs = [
        ("Bound by", view.binding_constraint.clone().unwrap_or_default()),
        ("Place in queue", place.unwrap_or_default()),
        ("Starts", estimate),
        ("Would admit it", view.cheapest_change.clone().unwrap_or_default()),
        (
            "Decided at",
            match view.decided_index {
                0 => String::new(),
                index => format!("log index {index}"),
            },
        ),
    ];
    let rows = view.levels.iter().map(level_row).collect();
    let header = ["LEVEL", "DOMAINS", "LARGE ENOUGH", "NEAREST", "LACKS", "BOUND BY"];
    paragraphs([page(&title, &pairs, colour), columns_if_any(&header, rows, colour)])
}

fn level_row(level: &LevelView) -> Vec<Value> {
    let lacks = match level.nearest_lacks_gpus {
        0 => "-".to_owned(),
        gpus => count(gpus.into(), "GPU"),
    };
    vec![
        word(&level.level),
        number(level.domains_considered),
        number(level.domains_large_enough),
        word(level.nearest.as_deref().unwrap_or("-")),
        number(lacks),
        word(level.bound_by.as_deref().unwrap_or("-")),
    ]
}
