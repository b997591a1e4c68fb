//! Describes the resource request of a job or filler as text.

use rowen_topology::{Level, hostlist};

use crate::{
    messages::{Told, level_word, plural, say},
    scheduler::jobs::{FillerSpec, Group, JobSpec, LabelRule, LabelTest, Resources},
};

/// The job or filler that a reason concerns. Some messages describe its request.
#[derive(Clone, Copy, Debug)]
pub enum Asks<'a> {
    /// A job.
    Job(&'a JobSpec),
    /// A filler.
    Filler(&'a FillerSpec),
    /// A job of which only the event history remains.
    Forgotten,
}

impl Asks<'_> {
    pub(super) fn resources(&self) -> Resources {
        match self {
            Asks::Job(spec) => spec.resources.clone(),
            Asks::Filler(spec) => spec.resources.clone(),
            Asks::Forgotten => Resources::default(),
        }
    }

    /// Whether it also requests cores or memory.
    pub(super) fn for_host(&self) -> bool {
        let Resources { cpus, memory_mib, .. } = self.resources();
        cpus > 0 || memory_mib > 0
    }

    /// How long GPUs must have been without a gang before an instance starts on them, in seconds.
    pub(super) fn settle_s(&self) -> u64 {
        match self {
            Asks::Job(_) | Asks::Forgotten => 0,
            Asks::Filler(spec) => spec.settle_ms.div_ceil(1_000),
        }
    }

    /// The request of one worker or instance, such as `8 H100 GPUs`.
    pub(super) fn for_one(&self) -> String {
        let asked = self.resources();
        let nodes = match self {
            Asks::Job(spec) => &spec.shape.nodes,
            Asks::Filler(spec) => &spec.serving.node_filter(),
            Asks::Forgotten => return "the requested resources".into(),
        };
        let model = match &asked.gpu_model {
            Some(model) => format!("{model} "),
            None if nodes.gpu_models.is_empty() => String::new(),
            None => format!("{} ", nodes.gpu_models.join(" or ")),
        };
        let alone = match nodes.exclusive {
            None => "",
            Some(Level::Node) => " on exclusive nodes",
            Some(_) => " in exclusive NVLink domains",
        };
        let named = [("on", &nodes.only), ("not on", &nodes.exclude)].into_iter();
        let named = named.filter(|(_, names)| !names.is_empty()).map(|(word, names)| {
            format!("{word} {}", hostlist::compress(&names.iter().cloned().collect::<Vec<_>>()))
        });
        let for_pods = nodes.pod_class.map(|_| "on a node that accepts the pod".to_owned());
        let rules = nodes
            .labels
            .iter()
            .map(rule)
            .chain(named)
            .chain(for_pods)
            .collect::<Vec<_>>()
            .join(" and ");
        let rules = if rules.is_empty() { rules } else { format!(" {rules}") };
        if let Some(milli) = asked.gpu_milli {
            return format!("{} of a {model}GPU{rules}", thousandths(milli));
        }
        if asked.is_cpu_only() {
            let cores =
                if asked.cpus > 1 { format!("{} cores", asked.cpus) } else { "1 core".into() };
            return match asked.memory_mib {
                0 => format!("{cores}{rules}"),
                mib => format!("{cores} and {mib} MiB{rules}"),
            };
        }
        let word = if asked.gpus == 1 { "GPU" } else { "GPUs" };
        format!("{} {model}{word}{alone}{rules}", asked.gpus)
    }

    /// The request of the whole job, such as `12 × 8 H100 GPUs inside one pod`. With `for_level`, the job is still
    /// waiting for its preferred level, which then counts as required.
    pub(super) fn for_all(&self, for_level: bool) -> String {
        let (each, Asks::Job(spec)) = (self.for_one(), self) else { return self.for_one() };
        let shape = &spec.shape;
        let count = match (spec.workers, shape.min_workers) {
            (1, _) => each,
            (workers, None) => format!("{workers} × {each}"),
            (workers, Some(least)) => format!("{least} to {workers} × {each}"),
        };
        let preferred = spec.preferred.filter(|_| for_level);
        let level = preferred.or(spec.required).unwrap_or(Level::Site);
        let mut words = format!("{count} inside one {}", level_word(level));
        for (at, group) in shape.groups.iter().enumerate() {
            words += &grouped(group, at == 0, for_level);
        }
        for spread in &shape.spread {
            words += &format!(", at most {} per {}", spread.workers, level_word(spread.level));
        }
        words
    }
}

/// The words for a group: `, in groups of 8 inside one block`.
fn grouped(group: &Group, is_first: bool, for_level: bool) -> String {
    let of = if is_first { ", in groups of" } else { " of" };
    let may = if group.preferred && !for_level { " preferably" } else { "" };
    format!("{of} {}{may} inside one {}", group.workers, level_word(group.level))
}

/// The words for a label rule: `with tier gold`.
fn rule(rule: &LabelRule) -> String {
    match &rule.test {
        LabelTest::In(values) => format!("with {} {}", rule.key, values.join(" or ")),
        LabelTest::NotIn(values) => format!("without {} {}", rule.key, values.join(" or ")),
        LabelTest::Exists => format!("with label {}", rule.key),
        LabelTest::Missing => format!("without label {}", rule.key),
    }
}

/// Thousandths as a decimal number: `0.25`.
fn thousandths(milli: u32) -> String {
    format!("0.{milli:03}").trim_end_matches('0').to_owned()
}

/// The first event in a job's history.
pub(super) fn submitted(asks: Asks<'_>) -> Told {
    let Asks::Job(spec) = asks else { return say!("submitted", "submitted") };
    if let Some(roles) = spec.roles() {
        let (roles, gpus) = (roles.all.len() as u64, spec.gpus());
        let (s, gpus_s) = (plural(roles), plural(gpus));
        return say!(
            "submitted",
            "submitted: {roles} role{s} with {gpus} GPU{gpus_s}",
            roles,
            gpus
        );
    }
    let (workers, asked) = (spec.workers, &spec.resources);
    match asked.gpu_milli {
        Some(gpu_milli) => say!(
            "submitted",
            "submitted: {workers} × {gpu_milli}/1000 of a GPU",
            workers,
            gpu_milli,
        ),
        None => {
            let s = plural(asked.gpus.into());
            say!("submitted", "submitted: {workers} × {gpus} GPU{s}", workers, gpus = asked.gpus)
        }
    }
}
