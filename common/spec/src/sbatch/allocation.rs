//! Chooses a job's queue, nodes and size from its options and from a description of the cluster.

use rowen_api::v1::{DescribeQueuesRequest, DescribeQueuesResponse, NodeClass, QueueNodes};
use rowen_convert::expand_names;
use rowen_state::scheduler::roles::MAX_ROLES;

use super::{
    features::{self, Selection},
    names::site_name,
    options::{NOT_SHARED, Options},
    policy,
    size::{Memory, Size, Wanted},
    values,
};
use crate::Problem;

/// The options of `rowen submit` that a script's directives depend on.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// The number of workers.
    pub workers: Option<u32>,
    /// The GPUs of each worker. 0 also stands for a fraction of a GPU.
    pub gpus: Option<u32>,
    /// The queue.
    pub queue: Option<String>,
    /// The team, which replaces the script's account.
    pub team: Option<String>,
    /// Whether the script runs only once. By default, it does if it calls `srun`.
    pub is_batch: Option<bool>,
}

/// Slurm's messages, which scripts and users search for.
const NO_CONFIGURATION: &str = "Requested node configuration is not available";
const NO_FEATURE: &str = "Invalid feature specification";

/// The resources of a job. Only a heterogeneous job has several components.
#[derive(Debug, Default)]
pub(super) struct Allocation<'a> {
    pub(super) queue: Option<String>,
    /// The nodes that suit the whole job, unless it has roles.
    pub(super) selection: Selection<'a>,
    /// The allocation of each component. Empty unless the components become roles.
    pub(super) parts: Vec<Allocation<'a>>,
    pub(super) components: Vec<(Wanted, Size)>,
    /// The fewest nodes that the job can start with.
    pub(super) min_nodes: u32,
    /// The time limit in seconds that stands for an unlimited time in this queue.
    pub(super) unlimited_s: Option<u64>,
}

impl Allocation<'_> {
    /// Whether a job of several workers could get its CPUs only from idle GPUs, which only single workers can borrow.
    pub(super) fn needs_idle_gpu_cores(&self, size: Size) -> bool {
        let classes = &self.selection.classes;
        let without_gpus = classes.iter().filter(|class| class.gpus == 0 && size.fits(class));
        size.gpus == 0
            && size.nodes > 1
            && !classes.is_empty()
            && without_gpus.map(|class| class.nodes).sum::<u32>() < size.nodes
    }
}

/// The inputs of the choice.
pub(super) struct Request<'a> {
    /// The options of each component. They include those of the whole job.
    pub(super) components: &'a [Options],
    pub(super) flags: &'a Flags,
    pub(super) is_batch: bool,
    /// Whether a job that can never start is an error.
    pub(super) must_fit: bool,
}

impl Request<'_> {
    fn first(&self) -> &Options {
        &self.components[0]
    }

    fn partitions(&self) -> Vec<String> {
        match (&self.flags.queue, self.first().text("partition")) {
            (Some(queue), _) => vec![queue.clone()],
            (None, Some(list)) => {
                list.split(',').map(site_name).filter(|name| !name.is_empty()).collect()
            }
            (None, None) => Vec::new(),
        }
    }

    /// The constraint, together with the generic resources other than GPUs, which count as features.
    fn constraint(&self) -> Result<String, Problem> {
        let options = self.first();
        options.read("constraint", features::check)?;
        let others = options.read("gres", values::gres)?.unwrap_or_default().others;
        let written = options.text("constraint").map(|text| format!("({text})"));
        Ok(written.into_iter().chain(others).collect::<Vec<_>>().join("&"))
    }

    /// Whether the job has several components, and nothing that only a single gang supports.
    fn may_have_roles(&self) -> bool {
        self.components.len() > 1
            && self.is_batch
            && self.flags.workers.or(self.flags.gpus).is_none()
            && !self.first().has("array")
    }

    /// Each component as a job of its own.
    fn parts(&self) -> impl Iterator<Item = Request<'_>> {
        self.components.chunks(1).map(|components| Request { components, ..*self })
    }

    /// Asks about the first component, and about each one that selects other nodes than its predecessor.
    pub(super) fn question(&self) -> DescribeQueuesRequest {
        let mut parts = Vec::from_iter(self.parts().map(|part| part.own_question()));
        parts.dedup();
        let constraints: Vec<String> = self.parts().flat_map(|part| part.constraint()).collect();
        let features: std::collections::BTreeSet<&str> =
            constraints.iter().flat_map(|one| features::features(one)).collect();
        for part in &mut parts {
            part.features = features.iter().map(ToString::to_string).collect();
        }
        let first = parts.remove(0);
        DescribeQueuesRequest { parts, ..first }
    }

    fn own_question(&self) -> DescribeQueuesRequest {
        let text = |option| self.first().text(option).unwrap_or_default();
        let partitions = self.partitions();
        DescribeQueuesRequest {
            uses_default_queue: partitions.is_empty(),
            queues: if partitions.is_empty() { vec!["default".to_owned()] } else { partitions },
            reservation: site_name(text("reservation")),
            only_nodes: text("nodelist").to_owned(),
            exclude_nodes: text("exclude").to_owned(),
            tenant: self.flags.team.clone().unwrap_or_else(|| site_name(text("account"))),
            ..Default::default()
        }
    }

    /// The option that has no effect unless the cluster is described.
    fn needs_cluster(&self) -> Option<&'static str> {
        let has_features = self.constraint().is_ok_and(|constraint| !constraint.is_empty());
        let option =
            ["reservation", "constraint"].into_iter().find(|one| self.first().text(one).is_some());
        option.or(has_features.then_some("gres"))
    }

    /// Uses the first partition in which the job fits.
    pub(super) fn choose<'c>(
        &self,
        cluster: Option<&'c DescribeQueuesResponse>,
        notes: &mut Vec<Problem>,
    ) -> Result<Allocation<'c>, Problem> {
        // A job with too many different components for roles remains a single gang.
        let kind = |part: Request<'_>| (part.wanted(&mut Vec::new()).ok(), part.own_question());
        let kinds = || Vec::from_iter(self.parts().map(kind)).chunk_by(|a, b| a == b).count();
        if !self.may_have_roles() || kinds() > MAX_ROLES {
            return self.choose_gang(cluster, "", notes);
        }
        let answers =
            || cluster.into_iter().flat_map(|first| [first].into_iter().chain(&first.parts));
        let queues = answers().flat_map(|answer| &answer.queues).map(|one| one.queue.as_str());
        let requests = Vec::from_iter(self.parts());
        for preferred in queues.chain([""]) {
            let (mut parts, mut own_notes, mut answers) = (Vec::new(), Vec::new(), answers());
            for alike in requests.chunk_by(|a, b| a.own_question() == b.own_question()) {
                let answer = answers.next();
                for request in alike {
                    parts.push(request.choose_gang(answer, preferred, &mut own_notes)?);
                }
            }
            // One queue accounts for all GPUs of a job.
            let mut with_gpus = parts.iter().filter(|part| part.components[0].1.gpus > 0);
            let queue = with_gpus.next().unwrap_or(&parts[0]).queue.clone();
            if cluster.is_none() || with_gpus.all(|part| part.queue == queue) {
                notes.extend(own_notes);
                let components = parts.iter().flat_map(|part| part.components.clone()).collect();
                let unlimited_s = parts.iter().find_map(|part| part.unlimited_s);
                return Ok(Allocation {
                    queue,
                    parts,
                    components,
                    unlimited_s,
                    ..Default::default()
                });
            }
        }
        Err(self.first().problem("partition", "must be the same in all components that have GPUs"))
    }

    fn choose_gang<'c>(
        &self,
        cluster: Option<&'c DescribeQueuesResponse>,
        preferred: &str,
        notes: &mut Vec<Problem>,
    ) -> Result<Allocation<'c>, Problem> {
        let wanted = self.wanted(notes)?;
        let (constraint, options) = (self.constraint()?, self.first());
        let mut first_error = None;
        let mut queues = Vec::from_iter(cluster.iter().flat_map(|cluster| &cluster.queues));
        queues.sort_by_key(|queue| {
            (policy::check(options, queue).is_err(), queue.queue != preferred)
        });
        for queue in queues {
            match self.fit(&wanted, &constraint, queue, notes) {
                Ok(allocation) => return Ok(allocation),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        let is_needed = cluster.is_some() && self.needs_cluster().is_some();
        match (first_error, options.text("reservation"), options.text("partition")) {
            (Some(error), ..) if self.must_fit || is_needed => return Err(error),
            (None, Some(name), _) if is_needed => {
                let text = format!(
                    "Requested reservation is invalid: you cannot use a reservation named {name}"
                );
                return Err(options.problem("reservation", text));
            }
            (None, _, name)
                if is_needed || (self.must_fit && cluster.is_some() && name.is_some()) =>
            {
                let name = name.unwrap_or("default");
                return Err(options
                    .problem("partition", format!("Invalid partition name specified: {name}")));
            }
            _ => {}
        }
        let existing =
            cluster.and_then(|cluster| cluster.queues.first()).map(|one| one.queue.clone());
        let components: Vec<(Wanted, Size)> = wanted
            .into_iter()
            .map(|wanted| {
                let (least, most) = wanted.node_range();
                let size = wanted.on(if self.prefers_more(&wanted) { most } else { least }, None);
                (wanted, size)
            })
            .collect();
        Ok(Allocation {
            queue: existing.or_else(|| self.partitions().into_iter().next()),
            selection: Selection::default(),
            parts: Vec::new(),
            min_nodes: self.min_nodes(&components),
            unlimited_s: None,
            components,
        })
    }

    fn wanted(&self, notes: &mut Vec<Problem>) -> Result<Vec<Wanted>, Problem> {
        let mut all: Vec<Wanted> = Vec::new();
        for options in self.components {
            let mut wanted = Wanted::read(options, self.is_batch, notes)?;
            let differs = |option: &&str| {
                options.has(option) && options.text(option) != self.first().text(option)
            };
            let shared = ["partition", "constraint", "nodelist", "exclude", "segment"];
            let other_model =
                all.iter().filter_map(|one| one.model.as_ref().zip(wanted.model.as_ref()));
            let other_model =
                other_model.filter(|(a, b)| a.1 != b.1).map(|(_, (option, _))| *option).next();
            if let Some(option) = shared.into_iter().find(differs).or(other_model) {
                return Err(options.problem(option, NOT_SHARED));
            }
            self.apply_node_list(options, &mut wanted)?;
            if let Some(workers) = self.flags.workers {
                wanted.nodes = Some((workers, workers));
                wanted.tasks = wanted.tasks.map(|tasks| tasks.max(workers));
            }
            if let Some(gpus) = self.flags.gpus {
                wanted.set_gpus_per_node(gpus);
                wanted.whole_nodes = false;
            }
            if let Some(((nodes, _), tasks)) =
                wanted.nodes.zip(wanted.tasks).filter(|((nodes, _), tasks)| tasks < nodes)
            {
                let text = format!(
                    "cannot run {tasks} tasks on {nodes} nodes, so the job has {tasks} nodes"
                );
                notes.push(options.problem("nodes", text));
            }
            // Without a claim, a gang can use all memory.
            wanted.memory =
                wanted.memory.filter(|memory| self.is_batch || *memory != Memory::Node(0));
            all.push(wanted);
        }
        Ok(all)
    }

    /// In Slurm, a job runs on all listed nodes, unless it requests fewer.
    fn apply_node_list(&self, options: &Options, wanted: &mut Wanted) -> Result<(), Problem> {
        let names = options.text("nodelist").and_then(expand_names);
        let Some(names) = names.filter(|_| self.components.len() == 1) else { return Ok(()) };
        let count = names.into_iter().collect::<std::collections::BTreeSet<_>>().len() as u32;
        if wanted.nodes.get_or_insert((count, count)).0 > count && self.is_batch {
            let text = "must list all nodes of the job; add nodes, or use --exclude";
            return Err(options.problem("nodelist", text));
        }
        Ok(())
    }

    fn min_nodes(&self, components: &[(Wanted, Size)]) -> u32 {
        match components {
            [(wanted, size)]
                if size.gpus > 0
                    && (wanted.is_elastic() || (!self.is_batch && wanted.nodes.is_some())) =>
            {
                wanted.node_range().0
            }
            all => all.iter().fold(0, |sum, (_, size)| size.nodes.saturating_add(sum)),
        }
    }

    fn prefers_more(&self, wanted: &Wanted) -> bool {
        let is_elastic = wanted.is_elastic() || !self.is_batch;
        let is_range = is_elastic && wanted.nodes.is_some() && !self.first().has("use-min-nodes");
        is_range || (wanted.tasks.is_some() && self.first().has("spread-job"))
    }

    fn fit<'c>(
        &self,
        wanted: &[Wanted],
        constraint: &str,
        queue: &'c QueueNodes,
        notes: &mut Vec<Problem>,
    ) -> Result<Allocation<'c>, Problem> {
        let options = self.first();
        // The flags of `rowen submit` can still replace the time limit and the account.
        if self.must_fit {
            policy::check(options, queue)?;
        }
        // The server applies the defaults to a fraction of a GPU, whose size is not known here.
        let limits = queue.policy.clone().unwrap_or_default();
        let with_defaults = |(wanted, options): (&Wanted, &Options)| match self.flags.gpus {
            Some(0) => wanted.clone(),
            _ => policy::with_defaults(wanted, options, &limits),
        };
        let wanted = &Vec::from_iter(wanted.iter().zip(self.components).map(with_defaults));
        let model = wanted.iter().find_map(|one| one.model.as_ref());
        let mut selection =
            features::select(&queue.classes, model.map(|(_, name)| name.as_str()), constraint);
        if selection.classes.is_empty() {
            return Err(self.no_nodes(queue, model, constraint));
        }
        let mut components = Vec::new();
        for wanted in wanted {
            let found = wanted.fit(&selection.classes, self.prefers_more(wanted));
            let (size, class) =
                found.ok_or_else(|| too_large(wanted, queue, &selection.classes))?;
            // On a larger node, the job would not receive all GPUs.
            let is_larger = |other: &&NodeClass| other.gpus > size.gpus && size.gpus > 0;
            if wanted.whole_nodes && selection.classes.iter().any(is_larger) {
                selection.models = [class.gpu_model.as_str()].into();
            }
            components.push((wanted.clone(), size));
        }
        if selection.is_narrowed {
            let text =
                "the job waits for the most common kind of node that satisfies the constraint";
            notes.push(options.problem("constraint", text));
        }
        let min_nodes = self.min_nodes(&components);
        let (queue, unlimited_s) =
            (Some(queue.queue.clone()), policy::unlimited_s(options, &limits));
        Ok(Allocation { queue, selection, parts: Vec::new(), components, min_nodes, unlimited_s })
    }

    fn no_nodes(
        &self,
        queue: &QueueNodes,
        model: Option<&(&'static str, String)>,
        constraint: &str,
    ) -> Problem {
        let (options, name) = (self.first(), &queue.queue);
        let matches = |model, constraint| {
            !features::select(&queue.classes, model, constraint).classes.is_empty()
        };
        if !matches(None, "") {
            let option = ["nodelist", "exclude"].into_iter().find(|one| options.has(one));
            let text = format!("{NO_CONFIGURATION}: partition {name} has no usable nodes");
            return options.problem(option.unwrap_or("partition"), text);
        }
        let models: std::collections::BTreeSet<&str> = queue
            .classes
            .iter()
            .filter(|class| class.gpus > 0)
            .map(|class| class.gpu_model.as_str())
            .collect();
        let models = format!("(GPU models: {})", Vec::from_iter(models).join(", "));
        match model.filter(|(_, model)| !matches(Some(model), "")) {
            Some((option, model)) => options
                .problem(option, format!("{NO_CONFIGURATION}: partition {name} has no {model} GPUs {models}")),
            None => options.problem(
                if options.has("constraint") { "constraint" } else { "gres" },
                format!("{NO_FEATURE}: no node of partition {name} has GPUs or labels that match {constraint} {models}"),
            ),
        }
    }
}

fn too_large(wanted: &Wanted, queue: &QueueNodes, classes: &[&NodeClass]) -> Problem {
    let Size { nodes, gpus, cpus, memory_mib, .. } = wanted.on(wanted.node_range().0, None);
    let most =
        |value: fn(&NodeClass) -> u64| classes.iter().map(|class| value(class)).max().unwrap_or(0);
    let limits = [
        (most(|class| class.gpus.into()), "GPUs"),
        (most(|class| class.cpus.into()), "CPUs"),
        (most(|class| class.memory_mib), "MiB"),
    ];
    let limits = limits.iter().filter(|(most, unit)| *most > 0 || *unit == "GPUs");
    let limits: Vec<String> = limits.map(|(most, unit)| format!("{most} {unit}")).collect();
    Problem::new(
        "",
        format!(
            "{NO_CONFIGURATION}: the job needs {nodes} x ({gpus} GPUs, {cpus} CPUs, {memory_mib} MiB), but \
             partition {} has {} matching nodes with at most {}",
            queue.queue,
            classes.iter().map(|class| class.nodes).sum::<u32>(),
            limits.join(", "),
        ),
    )
}
