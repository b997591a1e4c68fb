//! Finds the nodes on which a filler could run as a guest, and the request for each. It performs no I/O.
//!
//! Every guest job names its node. Slurm would otherwise choose the largest, wake a node, or start a pending guest on a
//! node that it has just freed for another job.

use std::collections::BTreeMap;

use rowen_agent::core::Visit;
use rowen_api::v1::GuestDemand;
use rowen_views::words;

use crate::{
    config::Config,
    partition::Partition,
    snapshot::{Job, Node, Size, Snapshot, Tres, hosts},
};

/// The time that is allowed for an agent to start and connect.
const ARRIVAL_MS: u64 = 20_000;

/// The options of a new guest job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) node: String,
    pub(crate) gpu_type: String,
    /// Its cores and memory are 0 where Slurm's defaults apply.
    pub(crate) size: Size,
    pub(crate) is_whole_node: bool,
    pub(crate) minutes: u64,
}

/// The nodes of the guests' partition at one poll.
pub(crate) struct Offers<'a> {
    site: &'a Snapshot,
    partition: &'a Partition,
    args: &'a Config,
    /// The GPU models that guests have found, by [`model_key`].
    models: &'a BTreeMap<String, String>,
    /// The nodes that the operator's options allow.
    pub(crate) nodes: Vec<(&'a str, &'a Node)>,
    /// The first start that Slurm has planned on each node.
    planned_s: BTreeMap<&'a str, u64>,
}

impl Request {
    /// What the job counts toward limits.
    pub(crate) fn tres(&self, partition: &Partition) -> Tres {
        let Size { gpus, cpus, memory_mib } = self.size;
        let (typed, billing) =
            (format!("gres/gpu:{}", self.gpu_type), if partition.is_free { 0 } else { cpus });
        let all = [
            ("jobs", 1),
            ("node", 1),
            ("cpu", cpus.max(1)),
            ("mem", memory_mib),
            ("billing", billing),
        ];
        all.into_iter()
            .chain([("gres/gpu", gpus), (&*typed, gpus)])
            .map(|(name, n)| (name.to_owned(), n))
            .collect()
    }
}

impl<'a> Offers<'a> {
    pub(crate) fn new(
        site: &'a Snapshot,
        partition: &'a Partition,
        args: &'a Config,
        models: &'a BTreeMap<String, String>,
    ) -> Self {
        let option = |long, short| args.sbatch_option(long, short).unwrap_or("");
        let (required, excluded) =
            (hosts(option("--nodelist", "-w")), hosts(option("--exclude", "-x")));
        let is_allowed = |(name, node): &(&String, &Node)| {
            node.partitions.contains(&partition.name)
                && (required.is_empty() || required.contains(name))
                && !excluded.contains(name)
                && node.satisfies(option("--constraint", "-C"))
                && !site.is_outside(name, option("--reservation", ""))
        };
        let nodes =
            site.nodes.iter().filter(is_allowed).map(|(name, node)| (&**name, node)).collect();
        let mut planned_s = BTreeMap::new();
        for job in site.others.iter().filter(|job| job.is_pending() && !job.is_guest) {
            for (name, start_s) in
                job.planned_nodes.iter().filter_map(|name| Some((&**name, job.start_s?)))
            {
                planned_s
                    .entry(name)
                    .and_modify(|first: &mut u64| *first = start_s.min(*first))
                    .or_insert(start_s);
            }
        }
        Offers { site, partition, args, models, nodes, planned_s }
    }

    /// The request for a filler on a node, whether or not the node is free. `all` is the demand of every filler.
    pub(crate) fn request(
        &self,
        name: &str,
        demand: &GuestDemand,
        all: &[&GuestDemand],
    ) -> Option<Request> {
        let node = self.site.nodes.get(name)?;
        let least = u64::from(self.args.gpus.unwrap_or(0));
        let (gpu_type, count) = node.gpus.iter().find(|(kind, count)| {
            *count >= least
                && self.suits(name, kind, if least > 0 { least } else { *count }, demand)
        })?;
        let gpus = if least > 0 { least } else { *count };
        let suited = || all.iter().filter(|other| self.suits(name, gpu_type, gpus, other));
        let most = |of: fn(&GuestDemand) -> u64| {
            suited().map(|one| of(one).saturating_mul(per_job(one, gpus))).max().unwrap_or(0)
        };
        // An agent cannot use GPUs of several models, so a guest can have only its model's share of such a node.
        let share = |total: u64| total * gpus / node.total.gpus;
        let mut size = match least {
            0 => Size {
                gpus,
                cpus: share(node.total.cpus),
                memory_mib: share(node.total.memory_mib),
            },
            _ => Size {
                gpus,
                cpus: most(|one| one.cpus.into()),
                memory_mib: most(|one| one.memory_mib),
            },
        };
        size = size.combine(
            Size { cpus: node.total.cpus.min(self.partition.max_cpus), ..node.total },
            u64::min,
        );
        let is_whole_node = least == 0 && size == node.total;
        let (per_node, per_cpu) = self.partition.max_memory_mib;
        let limits = [per_node, if least == 0 { per_cpu * size.cpus } else { 0 }];
        size.memory_mib = limits.into_iter().filter(|mib| *mib > 0).fold(size.memory_mib, u64::min);
        // Slurm may need two scheduling intervals to start the job.
        let left_s =
            self.closes_s(name).saturating_sub(self.site.now_s + 2 * self.partition.interval_s);
        let minutes = (self.partition.time_limit_ms / 60_000).min(left_s / 60);
        Some(Request {
            node: name.to_owned(),
            gpu_type: gpu_type.clone(),
            size,
            is_whole_node,
            minutes,
        })
    }

    /// Whether a guest with these GPUs could run a worker.
    pub(crate) fn suits(
        &self,
        name: &str,
        gpu_type: &str,
        gpus: u64,
        demand: &GuestDemand,
    ) -> bool {
        let Some(node) = self.site.nodes.get(name) else { return false };
        let worker = Size {
            gpus: demand.gpu_milli.div_ceil(1_000).into(),
            cpus: demand.cpus.into(),
            memory_mib: demand.memory_mib,
        };
        Size { gpus, ..node.total }.covers(worker)
            && self.has_model(name, gpu_type, demand) != Some(false)
    }

    /// Whether a node has the filler's GPU model. `None` if only a visit can tell.
    pub(crate) fn has_model(
        &self,
        name: &str,
        gpu_type: &str,
        demand: &GuestDemand,
    ) -> Option<bool> {
        let wanted = &demand.gpu_model;
        if wanted.is_empty() {
            return Some(true);
        }
        if let Some(found) = self.models.get(&model_key(name, gpu_type)) {
            return Some(found == wanted);
        }
        let features = self.site.nodes.get(name).into_iter().flat_map(|node| &node.features);
        let is_named = names_model(gpu_type, wanted)
            || (gpu_type.is_empty() && features.into_iter().any(|one| names_model(one, wanted)));
        // A type such as `tesla` names no model.
        (is_named || gpu_type.contains(|c: char| c.is_ascii_digit())).then_some(is_named)
    }

    /// Whether a new job could start on a node now.
    pub(crate) fn is_open(&self, node: &Node) -> bool {
        node.accepts_jobs() && !node.is_completing() && (self.args.wake_nodes || !node.is_asleep())
    }

    /// Whether a pending guest still fits into the time before a reservation or a planned job.
    pub(crate) fn has_time_for(&self, job: &Job) -> bool {
        self.site.now_s + job.limit_s.unwrap_or(0) <= self.closes_s(job.node())
    }

    fn closes_s(&self, name: &str) -> u64 {
        let own = self.args.sbatch_option("--reservation", "").unwrap_or("");
        let own_end_s =
            self.site.reservations.iter().find(|one| one.name == own).map(|one| one.end_s);
        let all =
            [self.site.reserved_from_s(name, own), self.planned_s.get(name).copied(), own_end_s];
        all.into_iter().flatten().min().unwrap_or(u64::MAX)
    }

    /// The shortest job in which a filler can start.
    pub(crate) fn needed_ms(&self, demand: &GuestDemand) -> u64 {
        Visit::length_ms(demand.stay_ms, self.partition.grace_ms) + ARRIVAL_MS
    }

    /// Why no guest can ever run a filler.
    pub(crate) fn misfit(&self, demand: &GuestDemand) -> Option<String> {
        let (name, model, needed_ms) = (&demand.filler, &demand.gpu_model, self.needed_ms(demand));
        if needed_ms > self.partition.time_limit_ms {
            return Some(format!(
                "filler {name} needs guest jobs of {} for its warm-up and grace period; raise --time or the partition's MaxTime",
                words::span(needed_ms)
            ));
        }
        if self.nodes.iter().any(|(node, _)| self.request(node, demand, &[]).is_some()) {
            return None;
        }
        if let Some(found) =
            self.models.values().find(|found| *found != model && names_model(model, found))
        {
            return Some(format!(
                "filler {name} needs GPU model {model}, which its nodes call {found}; deploy it with that name"
            ));
        }
        let mut needs = vec![words::count(
            demand.gpu_milli.div_ceil(1_000).into(),
            format!("{model} GPU").trim(),
        )];
        needs.extend((demand.cpus > 0).then(|| words::count(demand.cpus.into(), "core")));
        needs.extend((demand.memory_mib > 0).then(|| words::memory(demand.memory_mib)));
        Some(format!(
            "filler {name} needs {} on one node, which no guest in partition {} can have{}",
            needs.join(" and "),
            self.partition.name,
            self.args.gpus.map(|gpus| format!(" with --gpus {gpus}")).unwrap_or_default()
        ))
    }
}

/// Nodes whose type names a model have the same model. Of others, each visit tells only about its own node.
pub(crate) fn model_key(node: &str, gpu_type: &str) -> String {
    if gpu_type.contains(|c: char| c.is_ascii_digit()) {
        format!("gpu:{gpu_type}")
    } else {
        node.to_owned()
    }
}

/// The number of a filler's workers that fit into one job.
pub(crate) fn per_job(demand: &GuestDemand, gpus: u64) -> u64 {
    if demand.spans_nodes { 1 } else { gpus * 1_000 / u64::from(demand.gpu_milli.max(1)) }
}

/// Whether a name such as `nvidia_h100_80gb_hbm3` or `rtx4090` stands for a model such as `H100` or `RTX-4090`.
fn names_model(name: &str, model: &str) -> bool {
    let (name, model) = (name.to_lowercase(), model.to_lowercase());
    let joined = model.replace('-', "");
    let last = model.rsplit('-').next().unwrap_or("");
    // A word may continue with the form factor, as in `a100sxm` or `rtx2080ti`, but `a10g` and `l40s` are other models.
    let is_model = |word: &str| {
        let rest = word.strip_prefix(&joined).or(word.strip_prefix(last));
        rest.is_some_and(|rest| {
            rest.is_empty()
                || ["sxm", "pcie", "nvl", "ti"].iter().any(|form| rest.starts_with(form))
        })
    };
    name.split(|c: char| !c.is_ascii_alphanumeric()).any(is_model)
}
