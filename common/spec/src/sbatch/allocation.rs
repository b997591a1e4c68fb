//! Chooses a job's queue, nodes and size from its options and from a description of the cluster.

use rowen_api::v1::{DescribeQueuesRequest, DescribeQueuesResponse, NodeClass, QueueNodes};
use rowen_convert::expand_names;
use rowen_state::{Feature, MAX_ROLES};

use super::{
    features::{self, Selection},
    names::site_name,
    options::Options,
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
    /// Whether the script runs only once. By default, it does if it calls `srun`.
    pub is_batch: Option<bool>,
}

/// Slurm's messages, which scripts and users search for.
const NO_CONFIGURATION: &str = "Requested node configuration is not available";
const NO_FEATURE: &str = "Invalid feature specification";

/// The resources of a job. Only a heterogeneous job has several components.
#[derive(Debug)]
pub(super) struct Allocation<'a> {
    pub(super) queue: Option<String>,
    /// The nodes that suit the whole job, unless it has roles.
    pub(super) selection: Selection<'a>,
    /// The nodes that suit each component. Empty unless the components can become roles and the cluster is described.
    pub(super) selections: Vec<Selection<'a>>,
    /// Whether the components can become roles.
    pub(super) may_have_roles: bool,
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
    /// The options of each component. The first also has those of the whole job.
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
        self.constraint_of(self.first())
    }

    /// A component without a constraint has that of the first component.
    fn constraint_of<'o>(&'o self, options: &'o Options) -> Result<String, Problem> {
        let options = if options.has("constraint") { options } else { self.first() };
        options.read("constraint", features::check)?;
        let others = options.read("gres", values::gres)?.unwrap_or_default().others;
        let written = options.text("constraint").map(|text| format!("({text})"));
        Ok(written.into_iter().chain(others).collect::<Vec<_>>().join("&"))
    }

    /// Whether the job has several components, and nothing that only a single gang supports.
    fn may_have_roles(&self, cluster: Option<&DescribeQueuesResponse>) -> bool {
        self.components.len() > 1
            && self.is_batch
            && self.flags.workers.or(self.flags.gpus).is_none()
            && !(self.first().has("array") || self.first().has("segment"))
            && cluster.is_none_or(|cluster| Feature::Roles.is_in(cluster.cluster_version))
    }

    pub(super) fn question(&self) -> DescribeQueuesRequest {
        let text = |option| self.first().text(option).unwrap_or_default();
        let partitions = self.partitions();
        let constraints: Vec<String> =
            self.components.iter().flat_map(|options| self.constraint_of(options)).collect();
        let features: std::collections::BTreeSet<&str> =
            constraints.iter().flat_map(|one| features::features(one)).collect();
        DescribeQueuesRequest {
            queues: if partitions.is_empty() { vec!["default".to_owned()] } else { partitions },
            reservation: site_name(text("reservation")),
            features: features.into_iter().map(str::to_owned).collect(),
            only_nodes: text("nodelist").to_owned(),
            exclude_nodes: text("exclude").to_owned(),
            tenant: site_name(text("account")),
        }
    }

    /// The option that has no effect unless the cluster is described.
    pub(super) fn needs_cluster(&self) -> Option<&'static str> {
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
        let kinds = |all: Vec<Wanted>| all.chunk_by(|a, b| a == b).count();
        let may_have_roles =
            self.may_have_roles(cluster) && kinds(self.wanted(true, &mut Vec::new())?) <= MAX_ROLES;
        let wanted = self.wanted(may_have_roles, notes)?;
        let (constraint, options) = (self.constraint()?, self.first());
        let mut first_error = None;
        let mut queues = Vec::from_iter(cluster.iter().flat_map(|cluster| &cluster.queues));
        queues.sort_by_key(|queue| policy::check(options, queue).is_err());
        for queue in queues {
            match self.fit(&wanted, (&constraint, may_have_roles), queue, notes) {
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
            selections: Vec::new(),
            may_have_roles,
            min_nodes: self.min_nodes(&components),
            unlimited_s: None,
            components,
        })
    }

    fn wanted(
        &self,
        may_have_roles: bool,
        notes: &mut Vec<Problem>,
    ) -> Result<Vec<Wanted>, Problem> {
        let mut all: Vec<Wanted> = Vec::new();
        for options in self.components {
            let mut wanted = Wanted::read(options, self.is_batch, notes)?;
            let differs = |option: &&str| {
                options.has(option) && options.text(option) != self.first().text(option)
            };
            let shared = [
                "partition",
                "constraint",
                "nodelist",
                "exclude",
                "reservation",
                "container-image",
            ];
            let other_model =
                all.iter().filter_map(|one| one.model.as_ref().zip(wanted.model.as_ref()));
            let other_model =
                other_model.filter(|(a, b)| a.1 != b.1).map(|(_, (option, _))| *option).next();
            let shared = shared
                .into_iter()
                .filter(|option| !(may_have_roles && *option == "constraint"))
                .find(differs);
            if let Some(option) = shared.or(other_model.filter(|_| !may_have_roles)) {
                let text = "must be the same in all components of a heterogeneous job";
                return Err(options.problem(option, text));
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
        (constraint, may_have_roles): (&str, bool),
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
        let select = |model: Option<&(&'static str, String)>, constraint: &str| {
            let selection =
                features::select(&queue.classes, model.map(|(_, name)| name.as_str()), constraint);
            if selection.classes.is_empty() {
                Err(self.no_nodes(queue, model, constraint))
            } else {
                Ok(selection)
            }
        };
        let model = wanted.iter().find_map(|one| one.model.as_ref());
        let (mut selection, mut selections) =
            (select(model.filter(|_| !may_have_roles), constraint)?, Vec::new());
        let mut components = Vec::new();
        for (wanted, options) in wanted.iter().zip(self.components) {
            if may_have_roles {
                selections.push(select(wanted.model.as_ref(), &self.constraint_of(options)?)?);
            }
            let selection = selections.last_mut().unwrap_or(&mut selection);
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
        if selections.iter().chain([&selection]).any(|one| one.is_narrowed) {
            let text =
                "the job waits for the most common kind of node that satisfies the constraint";
            notes.push(options.problem("constraint", text));
        }
        let min_nodes = self.min_nodes(&components);
        let (queue, unlimited_s) =
            (Some(queue.queue.clone()), policy::unlimited_s(options, &limits));
        Ok(Allocation {
            queue,
            selection,
            selections,
            may_have_roles,
            components,
            min_nodes,
            unlimited_s,
        })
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
