//! Maps Slurm's options to job file keys. A node becomes a worker, a partition becomes a queue, and an account becomes
//! a tenant.

use std::collections::BTreeMap;

use nix::sys::signal::Signal;
use rowen_api::v1::DescribeQueuesResponse;
use serde_json::{Map, Value, json};

use super::{
    allocation::{Allocation, Request},
    attributes::{self, Attributes},
    features::Selection,
    names::{job_name, site_name},
    options::Options,
    size::Size,
    values::{self, Export},
};
use crate::{Problem, control::slurm_dependency};

/// On the usual machines, two workers with this many GPUs cannot share a node. They need no rule that keeps them apart,
/// which would make them harder to place.
const USUAL_GPUS: u32 = 8;
const MAX_PROCESSES: u32 = 64;
/// The priority of a job without `--nice`, and the value of a bare `--nice`.
const PRIORITY: u32 = 50;
const DEFAULT_NICE: u64 = 100;

/// The job that the options request.
#[derive(Debug, Default)]
pub(super) struct Asked {
    /// The equivalent job file.
    pub(super) keys: Map<String, Value>,
    /// The option behind each key, by the key's dotted path.
    pub(super) places: BTreeMap<&'static str, &'static str>,
    pub(super) attributes: Attributes,
    pub(super) export: Export,
    pub(super) notes: Vec<Problem>,
    /// The SIGTERM of a script that runs on every node. It sets the grace period, and precedes any time limit.
    pub(super) term: Option<values::Warning>,
}

pub(super) fn asked(
    request: &Request<'_>,
    cluster: Option<&DescribeQueuesResponse>,
) -> Result<Asked, Vec<Problem>> {
    let options = &request.components[0];
    let mut reader = Reader { request, options, asked: Asked::default() };
    let mut problems: Vec<Problem> =
        request.components.iter().flat_map(Options::refusals).collect();
    reader.asked.notes.extend(request.components.iter().flat_map(Options::warnings));
    reader.texts();
    match request.choose(cluster, &mut reader.asked.notes) {
        Ok(allocation) => reader.resources(&allocation),
        Err(problem) => problems.push(problem),
    }
    let mail = super::mail::attributes(options, cluster, &mut reader.asked.notes);
    reader.asked.attributes.extend(mail);
    let parts =
        [Reader::times, Reader::start, Reader::streams, Reader::placement, Reader::container];
    problems.extend(parts.into_iter().filter_map(|part| part(&mut reader).err()));
    problems.sort_by_key(|problem| problem.line);
    if problems.is_empty() { Ok(reader.asked) } else { Err(problems) }
}

/// Sets a key, which can be in a table, as in `resources.gpus`.
fn insert(keys: &mut Map<String, Value>, path: &str, value: Value) {
    match path.split_once('.') {
        Some((table, key)) => keys.entry(table).or_insert_with(|| json!({}))[key] = value,
        None => drop(keys.insert(path.to_owned(), value)),
    }
}

/// Whether two workers could be placed on one node. In Slurm, the nodes of a component are different machines.
fn can_share_a_node(size: Size, selection: &Selection<'_>) -> bool {
    size.gpus < USUAL_GPUS || selection.classes.iter().any(|class| class.gpus / 2 >= size.gpus)
}

/// The keys that select nodes, each with the option behind it. `written` is the GPU model that an option names.
fn node_keys(
    selection: &Selection<'_>,
    written: Option<&(&'static str, String)>,
) -> Vec<(&'static str, &'static str, Value)> {
    let models = match (Vec::from_iter(selection.models.iter().copied()), written) {
        (models, Some((option, model))) if models.len() <= 1 => {
            Some(("resources.gpu_model", *option, json!(models.first().copied().unwrap_or(model))))
        }
        (models, _) => {
            (!models.is_empty()).then(|| ("nodes.gpu_models", "constraint", json!(models)))
        }
    };
    let rules: Vec<Value> =
        selection.labels.iter().map(|(key, values)| json!({ "key": key, "in": values })).collect();
    models
        .into_iter()
        .chain((!rules.is_empty()).then(|| ("nodes.labels", "constraint", rules.into())))
        .collect()
}

struct Reader<'a> {
    request: &'a Request<'a>,
    /// The options of the first component, which apply to the whole job.
    options: &'a Options,
    asked: Asked,
}

impl Reader<'_> {
    fn put(&mut self, path: &'static str, option: &'static str, value: impl Into<Value>) {
        insert(&mut self.asked.keys, path, value.into());
        if self.options.has(option) {
            self.asked.places.insert(path, option);
        }
    }

    fn note(&mut self, option: &str, text: impl Into<String>) {
        self.asked.notes.push(self.options.problem(option, text));
    }

    fn texts(&mut self) {
        let file = |text: &str| {
            if text.eq_ignore_ascii_case("none") { "/dev/null" } else { text }.to_owned()
        };
        let conversions = [
            ("account", "tenant", site_name as fn(&str) -> String),
            ("array", "array", str::to_owned),
            ("begin", "begin", str::to_owned),
            ("exclude", "nodes.exclude", str::to_owned),
            ("nodelist", "nodes.only", str::to_owned),
            ("chdir", "working_dir", str::to_owned),
            ("container-image", "container", values::image),
            ("error", "error", file),
            ("job-name", "name", job_name),
            ("output", "output", file),
        ];
        for (option, path, convert) in conversions {
            let Some(text) = self.options.text(option) else { continue };
            if text.contains('$') && self.options.line(option) > 0 {
                self.note(
                    option,
                    "variables are not expanded in #SBATCH lines, so the value is used as written",
                );
            }
            self.put(path, option, convert(text));
        }
        let export = self.options.text("export").map(values::export);
        let export = export.unwrap_or(Export { all: true, ..Export::default() });
        if !export.values.is_empty() {
            self.put("env", "export", export.values.iter().cloned().collect::<Map<_, _>>());
        }
        self.asked.export = export;
    }

    fn resources(&mut self, allocation: &Allocation<'_>) {
        let Request { components, flags, is_batch, .. } = *self.request;
        let sizes = || allocation.components.iter().map(|(_, size)| *size);
        let largest = |a: Size, b: Size| Size {
            nodes: a.nodes.saturating_add(b.nodes),
            tasks: a.tasks.saturating_add(b.tasks),
            gpus: a.gpus.max(b.gpus),
            cpus: a.cpus.max(b.cpus),
            memory_mib: a.memory_mib.max(b.memory_mib),
        };
        let (Some(size), Some((wanted, _))) =
            (sizes().reduce(largest), allocation.components.first())
        else {
            return;
        };
        if let Some(queue) = &allocation.queue {
            self.put("queue", "partition", queue.clone());
        }
        if let Some(seconds) = allocation.unlimited_s {
            self.put("time_limit", "time", format!("{seconds}s"));
        }
        self.asked.attributes = attributes::of_job(components, &allocation.components, is_batch);
        if allocation.may_have_roles {
            return self.roles(allocation);
        }
        self.put("workers", "nodes", size.nodes);
        if allocation.min_nodes < size.nodes {
            // Slurm decides once, when the job starts.
            self.put("min_workers", "nodes", allocation.min_nodes);
            self.put("grow_after", "nodes", "0s");
        }
        if flags.gpus.is_none() {
            let options = ["gres", "gpus-per-node", "gpus-per-task", "gpus"];
            let option = options.into_iter().find(|option| self.options.has(option));
            self.put("resources.gpus", option.unwrap_or("gres"), size.gpus);
        }
        // A gang that requests no CPUs is not limited to one for each task.
        let names_cpus = wanted.cpus_per_task.or(wanted.cpus_per_gpu).or(wanted.min_cpus).is_some();
        let claims = !(is_batch && allocation.needs_idle_gpu_cores(size));
        if !claims && (size.cpus > 1 || size.memory_mib > 0) {
            self.note(
                "",
                "this job spans GPU nodes but has no GPUs, so its CPUs and memory are not reserved",
            );
        }
        if claims && (is_batch || names_cpus || wanted.whole_nodes) {
            self.put("resources.cpus", "cpus-per-task", size.cpus);
        }
        if is_batch && !self.request.must_fit {
            // The default of `rowen step`.
            self.put(
                "processes_per_worker",
                "ntasks",
                size.tasks.div_ceil(size.nodes).min(MAX_PROCESSES),
            );
        }
        if claims && size.memory_mib > 0 {
            self.put("resources.memory", "mem", size.memory_mib);
        }
        if can_share_a_node(size, &allocation.selection) && sizes().any(|size| size.nodes > 1) {
            self.put("topology.spread", "nodes", json!([{ "workers": 1, "level": "node" }]));
        }
        if self.options.has("exclusive") && (size.gpus > 0 || flags.gpus.is_some()) {
            self.put("nodes.exclusive", "exclusive", true);
        }
        self.select_nodes(allocation);
        self.compare(allocation, size);
        if !claims {
            let sizes = [("cpus-per-node", size.cpus.into()), ("memory-per-node", size.memory_mib)];
            self.asked
                .attributes
                .extend(sizes.map(|(name, value)| (name.to_owned(), value.to_string())));
        }
    }

    fn select_nodes(&mut self, allocation: &Allocation<'_>) {
        let written = allocation.components.iter().find_map(|(wanted, _)| wanted.model.as_ref());
        node_keys(&allocation.selection, written)
            .into_iter()
            .for_each(|(path, option, value)| self.put(path, option, value));
    }

    /// Gives each component of a heterogeneous job its own role. Consecutive equal components are replicas of one role.
    fn roles(&mut self, allocation: &Allocation<'_>) {
        let (mut roles, any_node): (Vec<(usize, Map<String, Value>)>, _) =
            (Vec::new(), Selection::default());
        for (group, ((wanted, size), options)) in
            allocation.components.iter().zip(self.request.components).enumerate()
        {
            let selection = allocation.selections.get(group).unwrap_or(&any_node);
            let mut keys = vec![
                ("workers", json!(size.nodes)),
                ("resources.gpus", json!(size.gpus)),
                ("resources.cpus", json!(size.cpus)),
            ];
            keys.extend(
                (size.memory_mib > 0).then(|| ("resources.memory", json!(size.memory_mib))),
            );
            keys.extend(
                (size.nodes > 1 && can_share_a_node(*size, selection))
                    .then(|| ("topology.spread", json!([{ "workers": 1, "level": "node" }]))),
            );
            keys.extend(
                (size.gpus > 0 && (options.has("exclusive") || self.options.has("exclusive")))
                    .then_some(("nodes.exclusive", Value::Bool(true))),
            );
            let nodes = node_keys(selection, wanted.model.as_ref())
                .into_iter()
                .map(|(path, _, value)| (path, value));
            keys.extend(nodes.filter(|(path, _)| size.gpus > 0 || *path == "nodes.labels"));
            let mut role = Map::new();
            keys.into_iter().for_each(|(path, value)| insert(&mut role, path, value));
            self.asked
                .attributes
                .insert(format!("cpus-per-node_HET_GROUP_{group}"), size.cpus.to_string());
            if roles.last().is_none_or(|(_, last)| *last != role) {
                roles.push((group, role));
            }
        }
        let ends: Vec<usize> = roles
            .iter()
            .skip(1)
            .map(|(group, _)| *group)
            .chain([allocation.components.len()])
            .collect();
        let roles = roles.into_iter().zip(ends).map(|((group, mut role), end)| {
            role.extend([
                ("name".to_owned(), json!(format!("component-{group}"))),
                ("replicas".to_owned(), json!(end - group)),
            ]);
            Value::Object(role)
        });
        self.put("roles", "hetjob", roles.collect::<Vec<_>>());
    }

    /// Warns if the job differs from Slurm's in a way that it could notice.
    fn compare(&mut self, allocation: &Allocation<'_>, size: Size) {
        let (wanted, first) = &allocation.components[0];
        let shares = |size: &Size| (size.gpus, size.cpus, size.memory_mib);
        let all_gpus = size.gpus.saturating_mul(size.nodes);
        if allocation.components.iter().any(|(_, own)| shares(own) != shares(&size)) {
            self.note("", "every node of this heterogeneous job receives the largest request of any component");
        } else if let Some(gpus) = wanted.total_gpus().filter(|gpus| *gpus < all_gpus)
            && first.nodes == size.nodes
            && !wanted.whole_nodes
        {
            let text = format!(
                "{gpus} GPUs cannot be divided evenly among {} nodes, so the job receives {all_gpus}",
                size.nodes
            );
            self.note("gpus", text);
        }
        if !self.request.is_batch && size.tasks > size.nodes {
            let text = format!(
                "the script does not call srun, so it runs once on each node and not as {} tasks; to run it for \
                 each task, add --set processes_per_worker={}",
                size.tasks,
                size.tasks.div_ceil(size.nodes),
            );
            self.note("", text);
        }
        if size.nodes > 1
            && size.tasks > size.nodes
            && self.options.read("distribution", values::interleaves) == Ok(Some(true))
        {
            self.note("distribution", "ignored: consecutive tasks run on the same node");
        }
        if self.options.text("exclusive").is_some() && size.gpus == 0 {
            self.note("exclusive", "ignored: a job without GPUs can share its nodes; remove the value to request whole nodes");
        }
        for name in
            self.options.read("gres", values::gres).ok().flatten().unwrap_or_default().others
        {
            self.note(
                "gres",
                format!("{name} selects the nodes with that label, but no amount is reserved"),
            );
        }
    }

    fn times(&mut self) -> Result<(), Problem> {
        let Request { is_batch, must_fit, .. } = *self.request;
        // Slurm's commands round up to whole minutes.
        let limit = self.options.read("time", values::seconds)?.flatten();
        let limit =
            limit.map(|seconds| if must_fit { seconds.next_multiple_of(60) } else { seconds });
        if let Some(seconds) = limit {
            self.put("time_limit", "time", format!("{seconds}s"));
        }
        let Some(mut warning) = self.options.read("signal", values::signal)? else { return Ok(()) };
        let is_term = warning.number == Signal::SIGTERM as u32 && !is_batch;
        if is_term {
            self.put("notice", "signal", format!("{}s", warning.seconds));
            self.asked.term = Some(warning);
        }
        if let Some(limit) =
            limit.filter(|limit| (is_batch || is_term) && warning.seconds >= *limit)
        {
            warning.seconds = limit / 2;
            self.note(
                "signal",
                format!(
                    "precedes the start of the job, so it is sent {} s before the time limit",
                    warning.seconds
                ),
            );
        }
        if is_term {
            return Ok(());
        }
        let reach = if warning.to_script { "" } else { "children:" };
        self.put("signal", "signal", format!("{reach}{}@{}s", warning.number, warning.seconds));
        Ok(())
    }

    fn start(&mut self) -> Result<(), Problem> {
        if self.options.text("dependency").is_some() {
            let after = self.options.read("dependency", slurm_dependency)?;
            self.put("after", "dependency", after);
            let cancels = self.options.text("kill-on-invalid-dep").map(|text| text != "no");
            self.put(
                "keep_waiting",
                "kill-on-invalid-dep",
                !cancels.unwrap_or(!self.request.must_fit),
            );
        }
        if self.options.has("hold") {
            self.put("hold", "hold", true);
        }
        let nice = |text: &str| match text {
            "" => Ok(DEFAULT_NICE),
            text => text
                .parse()
                .map_err(|_| format!("{text:?} is not supported; use 0 or a positive number")),
        };
        if self.request.is_batch
            && let Some(nice) = self.options.read("nice", nice)?
        {
            self.put("priority", "nice", PRIORITY - rowen_state::nice_penalty(nice));
            self.asked.attributes.insert("nice".into(), nice.to_string());
        }
        Ok(())
    }

    fn streams(&mut self) -> Result<(), Problem> {
        self.options.read("open-mode", values::appends)?;
        if self.options.text("input").is_some_and(|file| !["/dev/null", "none"].contains(&file)) {
            let text = "not supported; add `< FILE` to the command in the script";
            return Err(self.options.problem("input", text));
        }
        if self.request.is_batch && !self.asked.keys.contains_key("output") {
            let is_array = self.options.text("array").is_some();
            self.put("output", "output", if is_array { "slurm-%A_%a.out" } else { "slurm-%j.out" });
        }
        Ok(())
    }

    fn placement(&mut self) -> Result<(), Problem> {
        self.options.read("distribution", values::interleaves)?;
        if self
            .options
            .text("exclusive")
            .is_some_and(|scope| !["user", "mcs", "topo"].contains(&scope))
        {
            return Err(self
                .options
                .problem("exclusive", "unknown value; use --exclusive without a value"));
        }
        if let Some(workers) = self.options.read("segment", values::count)? {
            self.put(
                "topology.groups",
                "segment",
                json!([{ "workers": workers, "level": "nvlink" }]),
            );
        }
        Ok(())
    }

    fn container(&mut self) -> Result<(), Problem> {
        if self.options.text("container-image").is_none() {
            return Ok(());
        }
        for option in ["container-env", "container-mount-home"]
            .into_iter()
            .filter(|one| self.options.has(one))
        {
            self.note(option, "ignored: only srun supports this option");
        }
        Ok(())
    }
}
