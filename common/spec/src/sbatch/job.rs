//! Maps Slurm's options to job file keys. A node becomes a worker, a partition becomes a queue, and an account becomes
//! a tenant.

use std::collections::BTreeMap;

use nix::sys::signal::Signal;
use rowen_api::v1::DescribeQueuesResponse;
use rowen_convert::expand_names;
use rowen_state::scheduler::{claims::LEASED_QUEUE, jobs::JobSpec, roles::MAX_ROLES};
use serde_json::{Map, Value, json};

use super::{
    allocation::{Allocation, Request},
    attributes::{self, Attributes},
    components::{Need, can_be_separated},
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

/// The keys of a component's role, apart from its name, its pool and its excluded nodes.
fn role_keys(options: &Options, part: &Allocation<'_>) -> Map<String, Value> {
    let (wanted, size) = &part.components[0];
    let spreads = size.nodes > 1 && can_share_a_node(*size, &part.selection);
    let segment = options.read("segment", values::count).ok().flatten();
    let keys = [
        ("workers", Some(json!(size.nodes))),
        ("resources.gpus", Some(json!(size.gpus))),
        ("resources.cpus", Some(json!(size.cpus))),
        ("resources.memory", (size.memory_mib > 0).then(|| json!(size.memory_mib))),
        ("topology.spread", spreads.then(|| json!([{ "workers": 1, "level": "node" }]))),
        ("topology.groups", segment.map(|size| json!([{ "workers": size, "level": "nvlink" }]))),
        ("nodes.exclusive", (size.gpus > 0 && options.has("exclusive")).then_some(true.into())),
        ("nodes.only", options.text("nodelist").map(Value::from)),
    ];
    let nodes = node_keys(&part.selection, wanted.model.as_ref())
        .into_iter()
        .map(|(path, _, value)| (path, (size.gpus > 0 || path == "nodes.labels").then_some(value)));
    let mut role = Map::new();
    for (path, value) in keys.into_iter().chain(nodes) {
        value.into_iter().for_each(|value| insert(&mut role, path, value));
    }
    role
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
        if !allocation.parts.is_empty() {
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
        if components.iter().any(|one| one.has("exclusive"))
            && (size.gpus > 0 || flags.gpus.is_some())
        {
            self.put("nodes.exclusive", "exclusive", true);
        }
        self.select_nodes(allocation);
        self.compare(self.options, allocation, size);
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

    /// Keeps the components on separate nodes, unless the job might then never start. Returns whether it does.
    fn separate(&mut self, allocation: &Allocation<'_>, has_own_exclusions: bool) -> bool {
        let all = self.request.components.iter().zip(&allocation.parts);
        let needs = Vec::from_iter(all.map(|(options, part)| {
            let role = role_keys(options, part);
            Need {
                size: part.components[0].1,
                selection: &part.selection,
                named: options
                    .text("nodelist")
                    .and_then(expand_names)
                    .into_iter()
                    .flatten()
                    .collect(),
                selects: role.contains_key("nodes")
                    || role["resources"].get("gpu_model").is_some()
                    || (has_own_exclusions && options.text("exclude").is_some()),
            }
        }));
        if needs.iter().any(|one| one.selection.classes.is_empty())
            || !needs.iter().any(|one| can_share_a_node(one.size, one.selection))
        {
            return false;
        }
        // The description of the cluster does not say how many nodes a buyer has leased.
        let separates = needs.len() <= MAX_ROLES
            && allocation.queue.as_deref() != Some(LEASED_QUEUE)
            && can_be_separated(&needs);
        match separates {
            true => _ = self.asked.attributes.insert(JobSpec::SEPARATE_NODES.into(), "1".into()),
            false => self.note(
                "",
                "the components can share nodes, because separate nodes might never be available",
            ),
        }
        separates
    }

    /// Gives each component of a heterogeneous job a role. Consecutive equal components are replicas of one role, unless
    /// they have to be kept apart.
    fn roles(&mut self, allocation: &Allocation<'_>) {
        let (all, mut roles) = (self.request.components, Vec::<(usize, Map<String, Value>)>::new());
        let has_own_exclusions =
            all.iter().any(|one| one.text("exclude") != all[0].text("exclude"));
        if let Some(Value::Object(nodes)) = self.asked.keys.get_mut("nodes") {
            nodes.retain(|key, _| key == "exclude" && !has_own_exclusions);
        }
        let separates = self.separate(allocation, has_own_exclusions);
        for (group, (options, part)) in all.iter().zip(&allocation.parts).enumerate() {
            let (mut role, size) = (role_keys(options, part), part.components[0].1);
            let avoids_others = separates && options.text("nodelist").is_none();
            let named = all.iter().filter_map(|one| one.text("nodelist")).filter(|_| avoids_others);
            let excluded =
                Vec::from_iter(named.chain(options.text("exclude").filter(|_| has_own_exclusions)));
            if !excluded.is_empty() {
                insert(&mut role, "nodes.exclude", excluded.join(",").into());
            }
            let pool =
                part.queue.clone().filter(|_| size.gpus == 0 && part.queue != allocation.queue);
            role.extend(pool.clone().map(|pool| ("pool".to_owned(), pool.into())));
            for (name, value) in
                [("cpus-per-node", Some(size.cpus.to_string())), ("SLURM_JOB_PARTITION", pool)]
            {
                self.asked
                    .attributes
                    .extend(value.map(|value| (format!("{name}_HET_GROUP_{group}"), value)));
            }
            self.compare(options, part, size);
            if (separates && can_share_a_node(size, &part.selection))
                || roles.last().is_none_or(|(_, last)| *last != role)
            {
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
    fn compare(&mut self, options: &Options, allocation: &Allocation<'_>, size: Size) {
        let mut note =
            |option: &str, text: &str| self.asked.notes.push(options.problem(option, text));
        let (wanted, first) = &allocation.components[0];
        let shares = |size: &Size| (size.gpus, size.cpus, size.memory_mib);
        let all_gpus = size.gpus.saturating_mul(size.nodes);
        if allocation.components.iter().any(|(_, own)| shares(own) != shares(&size)) {
            note(
                "",
                "every node of this heterogeneous job receives the largest request of any component",
            );
        } else if let Some(gpus) = wanted.total_gpus().filter(|gpus| *gpus < all_gpus)
            && first.nodes == size.nodes
            && !wanted.whole_nodes
        {
            let text = format!(
                "{gpus} GPUs cannot be divided evenly among {} nodes, so the job receives {all_gpus}",
                size.nodes
            );
            note("gpus", &text);
        }
        if !self.request.is_batch && size.tasks > size.nodes {
            let text = format!(
                "the script does not call srun, so it runs once on each node and not as {} tasks; to run it for \
                 each task, add --set processes_per_worker={}",
                size.tasks,
                size.tasks.div_ceil(size.nodes),
            );
            note("", &text);
        }
        if size.nodes > 1
            && size.tasks > size.nodes
            && options.read("distribution", values::interleaves) == Ok(Some(true))
        {
            note("distribution", "ignored: consecutive tasks run on the same node");
        }
        if options.text("exclusive").is_some() && size.gpus == 0 {
            note(
                "exclusive",
                "ignored: a job without GPUs can share its nodes; remove the value to request whole nodes",
            );
        }
        for name in options.read("gres", values::gres).ok().flatten().unwrap_or_default().others {
            note(
                "gres",
                &format!("{name} selects the nodes with that label, but no amount is reserved"),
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
        let saves = |text: &str| match text.to_ascii_lowercase().as_str() {
            "" | "yes" | "true" | "1" => Ok(true),
            "no" | "false" | "0" => Ok(false),
            _ => Err(format!("{text:?} is not valid; use yes or no")),
        };
        // The variable applies to all scripts of a pipeline, so it skips those that cannot be declared.
        let gpus = self.asked.keys.get("resources").and_then(|keys| keys["gpus"].as_u64());
        let is_skipped = self.options.is_from_variable(super::table::OWN_OPTION)
            && (gpus.unwrap_or(0) == 0 || self.options.has("no-requeue"));
        if let Some(saves) =
            self.options.read(super::table::OWN_OPTION, saves)?.filter(|_| !is_skipped)
        {
            self.put("checkpoint_on_notice", super::table::OWN_OPTION, saves);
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
            self.put(
                "priority",
                "nice",
                PRIORITY - rowen_state::scheduler::jobs::nice_penalty(nice),
            );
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
        for options in self.request.components {
            options.read("distribution", values::interleaves)?;
            options.read("segment", values::count)?;
            if options
                .text("exclusive")
                .is_some_and(|scope| !["user", "mcs", "topo"].contains(&scope))
            {
                return Err(
                    options.problem("exclusive", "unknown value; use --exclusive without a value")
                );
            }
        }
        if let Some(workers) = self.options.read("segment", values::count)?
            && !self.asked.keys.contains_key("roles")
        {
            self.put(
                "topology.groups",
                "segment",
                json!([{ "workers": workers, "level": "nvlink" }]),
            );
        }
        Ok(())
    }

    fn container(&mut self) -> Result<(), Problem> {
        if self.options.has("container-name") && !self.options.has("container-image") {
            self.note(
                "container-name",
                "ignored: requires --container-image, because a container ends with its job",
            );
        }
        let image = self.options.text("container-image").unwrap_or_default();
        let is_host = image.split(':').next().is_some_and(|name| name.contains('.'))
            && !image.contains(['/', '#'])
            && ![".sqsh", ".sif"].iter().any(|end| image.ends_with(end));
        if is_host && self.options.line("container-image") > 0 {
            self.note(
                "container-image",
                "looks like a registry without an image; # starts a comment, so write \\#",
            );
        }
        self.options.container_options().map(drop)
    }
}
