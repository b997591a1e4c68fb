//! Maps a script's options to job file keys. A Slurm node becomes a worker, a partition becomes a queue, and an account
//! becomes a tenant.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::options::{Given, Options, problem};
use super::values::{self, Export, Gpus};
use crate::{Problem, control::slurm_dependency};

/// A worker with so many GPUs has its node for itself, on all usual machines. It needs no rule, which would make it harder to place.
const USUAL_GPUS: u32 = 8;

/// What flags say of a job, where lines of its script depend on it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flags {
    /// Workers.
    pub workers: Option<u32>,
    /// GPUs of each worker; 0: a part of one.
    pub gpus: Option<u32>,
    /// Whether the script runs once, and starts its tasks as steps.
    pub is_batch: bool,
}

/// What the options ask for.
#[derive(Debug, Default)]
pub(super) struct Asked {
    /// As a job file would have it.
    pub(super) keys: Map<String, Value>,
    /// The option behind each key, by its dotted path, and its line.
    pub(super) places: BTreeMap<&'static str, (&'static str, u64)>,
    /// What of the caller's environment goes along.
    pub(super) export: Export,
    /// The line that asks to append to output files, if there is one.
    pub(super) appends: Option<u64>,
    /// What is wrong.
    pub(super) problems: Vec<Problem>,
    /// What the user should know.
    pub(super) notes: Vec<String>,
}

/// Reads the options. What flags say is needed to work out the rest: `--gpus=16` are 4 on each of 4 nodes.
pub(super) fn asked(options: &Options, flags: Flags) -> Asked {
    let mut reader = Reader { given: &options.read, asked: Asked::default() };
    reader.texts();
    let (workers, tasks) = reader.workers(flags);
    let gpus = reader.gpus(flags, workers, tasks);
    if workers > 1 && gpus < USUAL_GPUS {
        // Nodes of Slurm are different machines. Two workers of Rowen may share one.
        reader.put("topology.spread", "nodes", json!([{ "workers": 1, "level": "node" }]));
    }
    reader.cpus_and_memory(gpus, tasks);
    reader.times();
    reader.open_mode();
    reader.rest();
    reader.asked
}

struct Reader<'a> {
    given: &'a BTreeMap<&'static str, Given>,
    asked: Asked,
}

impl Reader<'_> {
    /// The value of an option, if it is given and right.
    fn read<T>(
        &mut self,
        option: &'static str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Option<T> {
        let Given { value, line } = self.given.get(option)?;
        let parsed = parse(value);
        parsed.map_err(|text| self.asked.problems.push(problem(option, *line, text))).ok()
    }

    /// A number of GPUs, of which somebody else says what is wrong with it.
    fn known(&self, option: &str) -> Option<Gpus> {
        values::gpus(&self.given.get(option)?.value).ok()
    }

    fn refuse(&mut self, option: &'static str, text: String) {
        let line = self.given.get(option).map_or(0, |given| given.line);
        self.asked.problems.push(problem(option, line, text));
    }

    /// Sets a key, which may be one of a table: `resources.gpus`.
    fn put(&mut self, path: &'static str, option: &'static str, value: impl Into<Value>) {
        let keys = &mut self.asked.keys;
        match path.split_once('.') {
            Some((table, key)) => {
                keys.entry(table).or_insert_with(|| json!({}))[key] = value.into();
            }
            None => {
                keys.insert(path.to_owned(), value.into());
            }
        }
        if let Some(given) = self.given.get(option) {
            self.asked.places.insert(path, (option, given.line));
        }
    }

    fn texts(&mut self) {
        for (option, path) in [
            ("account", "tenant"),
            ("array", "array"),
            ("begin", "begin"),
            ("exclude", "nodes.exclude"),
            ("nodelist", "nodes.only"),
            ("chdir", "working_dir"),
            ("container-image", "container"),
            ("error", "error"),
            ("job-name", "name"),
            ("output", "output"),
            ("partition", "queue"),
        ] {
            let Some(given) = self.given.get(option) else { continue };
            if given.value.contains('$') {
                let text =
                    "variables are not expanded in #SBATCH lines, so the value is used as written";
                self.asked.notes.push(problem(option, given.line, text).to_string());
            }
            self.put(path, option, given.value.clone());
        }
        let several = |text: &str| match text.contains(',') {
            true => Err("a job can be in only one queue; specify one partition".to_owned()),
            false => Ok(()),
        };
        self.read("partition", several);
    }

    /// How many workers there are, and how many tasks Slurm would start on each.
    fn workers(&mut self, flags: Flags) -> (u32, u32) {
        let nodes = self.read("nodes", values::nodes);
        let total = self.read("ntasks", values::count);
        let each = self.read("ntasks-per-node", values::count);
        let gpus = self.read("gpus", values::gpus).map(|gpus| gpus.count);
        let gpus_each = self.known("gpus-per-node").map(|gpus| gpus.count);
        // Without a number of nodes Slurm takes as many as it needs.
        let needed = |total: Option<u32>, each: Option<u32>| {
            Some(total?.div_ceil(each.filter(|each| *each > 0)?)).filter(|nodes| *nodes > 0)
        };
        let (least, most, option) = match (nodes, needed(total, each), needed(gpus, gpus_each)) {
            (Some((least, most)), ..) => (least, most, "nodes"),
            (None, Some(nodes), _) => (nodes, nodes, "ntasks"),
            (None, None, Some(nodes)) => (nodes, nodes, "gpus"),
            _ => (1, 1, "nodes"),
        };
        if let (None, None, None, Some(total @ 2..)) = (nodes, each, flags.workers, total) {
            let text = format!(
                "--ntasks is set without --nodes, so all {total} tasks are allocated on one node"
            );
            self.asked.notes.push(text);
        }
        let workers = flags.workers.unwrap_or(most);
        if flags.workers.is_none() {
            self.put("workers", option, most);
            if least < most {
                // Slurm decides once, when the job starts.
                self.put("min_workers", option, least);
                self.put("grow_after", option, "0s");
            }
        }
        let tasks = each.or_else(|| needed(total, Some(workers))).unwrap_or(1);
        if flags.is_batch {
            let option = if each.is_some() { "ntasks-per-node" } else { "ntasks" };
            self.put("processes_per_worker", option, tasks);
            if let Some(total) = total.filter(|total| *total != workers.saturating_mul(tasks)) {
                self.asked.notes.push(format!("a step starts {tasks} tasks on each node; use `rowen step --tasks {total}` to start {total} in all"));
            }
        }
        (workers, tasks)
    }

    /// How many GPUs each worker has.
    fn gpus(&mut self, flags: Flags, workers: u32, tasks: u32) -> u32 {
        let mut said = Vec::new();
        said.extend(self.read("gres", values::gres).map(|gpus| ("gres", gpus)));
        said.extend(self.read("gpus-per-node", values::gpus).map(|gpus| ("gpus-per-node", gpus)));
        said.extend(self.read("gpus-per-task", values::gpus).map(|Gpus { model, count }| {
            ("gpus-per-task", Gpus { model, count: count.saturating_mul(tasks) })
        }));
        let of_job = self.known("gpus");
        if let (Some(Gpus { model, count }), None, true) = (&of_job, flags.gpus, said.is_empty()) {
            let count = self.share_of(*count, workers);
            said.push(("gpus", Gpus { model: model.clone(), count }));
        }
        let model = said.iter().find_map(|(option, gpus)| Some((*option, gpus.model.clone()?)));
        let model = model.or_else(|| Some(("gpus", of_job?.model?)));
        if let Some((option, model)) = model {
            self.put("resources.gpu_model", option, model);
        }
        if let Some(gpus) = flags.gpus {
            return gpus;
        }
        let Some((option, count)) = said.first().map(|(option, gpus)| (*option, gpus.count)) else {
            return self.no_gpu();
        };
        if let Some((other, gpus)) = said.iter().find(|(_, gpus)| gpus.count != count) {
            let text =
                format!("requests {} GPUs per node, but --{option} requests {count}", gpus.count);
            self.refuse(other, format!("{text}; remove one of the options"));
        }
        if count == 0 {
            return self.no_gpu();
        }
        self.put("resources.gpus", option, count);
        count
    }

    fn no_gpu(&mut self) -> u32 {
        self.put("resources.gpus", "gres", 0);
        0
    }

    /// What each worker has of the GPUs of a whole job.
    fn share_of(&mut self, count: u32, workers: u32) -> u32 {
        if self.asked.keys.contains_key("min_workers") {
            let text = "cannot be combined with a range of nodes; use --gpus-per-node";
            self.refuse("gpus", text.to_owned());
        } else if !count.is_multiple_of(workers.max(1)) {
            let text = format!(
                "{count} GPUs cannot be divided evenly among {workers} nodes; use --gpus-per-node"
            );
            self.refuse("gpus", text);
        }
        count / workers.max(1)
    }

    /// Of a worker, whose tasks and GPUs have so much each.
    fn cpus_and_memory(&mut self, gpus: u32, tasks: u32) {
        let of_task = self.read("cpus-per-task", values::count);
        let of_gpu = self.read("cpus-per-gpu", values::count);
        let cpus = match (of_task, of_gpu) {
            (Some(cpus), _) => Some(("cpus-per-task", cpus.saturating_mul(tasks))),
            (None, Some(cpus)) => Some(("cpus-per-gpu", cpus.saturating_mul(gpus))),
            _ => None,
        };
        if let Some((option, cpus)) = cpus {
            self.put("resources.cpus", option, cpus);
        }
        let cpus = cpus.map_or(tasks, |(_, cpus)| cpus);
        for (option, times) in [("mem", 1), ("mem-per-cpu", cpus), ("mem-per-gpu", gpus)] {
            let mib = self.read(option, values::mib);
            // --mem=0 is all memory of the node, as without a claim.
            if let Some(mib @ 1..) = mib {
                self.put("resources.memory", option, mib.saturating_mul(times.into()));
            }
        }
    }

    fn times(&mut self) {
        if let Some(Some(seconds)) = self.read("time", values::seconds) {
            self.put("time_limit", "time", format!("{seconds}s"));
        }
        if let Some((key, value)) = self.read("signal", values::signal) {
            self.put(key, "signal", value);
        }
        if let Some(after) = self.read("dependency", slurm_dependency) {
            self.put("after", "dependency", after);
        }
        if self.given.get("kill-on-invalid-dep").is_some_and(|given| given.value == "no") {
            self.put("keep_waiting", "kill-on-invalid-dep", true);
        }
        if self.given.contains_key("hold") {
            self.put("hold", "hold", true);
        }
    }

    /// Whether it can be honoured depends on the names of the files, which flags may still change.
    fn open_mode(&mut self) {
        let appends = |text: &str| match text.chars().next() {
            Some('a' | 'A') => Ok(true),
            Some('t' | 'T') => Ok(false),
            _ => Err(format!("unknown mode {text:?}; use append or truncate")),
        };
        let Some(appends) = self.read("open-mode", appends) else { return };
        let line = self.given["open-mode"].line;
        self.asked.appends = appends.then_some(line);
        let text = "the first attempt of a job truncates its output files, and later attempts append to them";
        self.asked.notes.push(problem("open-mode", line, text).to_string());
    }

    fn rest(&mut self) {
        let alone = |text: &str| match text {
            "" => Ok(()),
            _ => Err(format!("{text:?} is not supported; use --exclusive without a value")),
        };
        if self.read("exclusive", alone).is_some() {
            self.put("nodes.exclusive", "exclusive", true);
        }
        let export = self.given.get("export").map(|given| values::export(&given.value));
        let export = export.unwrap_or(Export { all: true, ..Export::default() });
        if !export.values.is_empty() {
            self.put("env", "export", export.values.iter().cloned().collect::<Map<_, _>>());
        }
        self.asked.export = export;
    }
}

#[cfg(test)]
mod tests {
    use super::super::words::words;
    use super::*;

    fn read(lines: &str, flags: Flags) -> Asked {
        let script: String = lines.split(';').map(|line| format!("#SBATCH {line}\n")).collect();
        asked(&Options::new(words(&script).unwrap()), flags)
    }

    /// What `lines` become, but for keys that are as they would be without a line.
    fn check_with(flags: Flags, lines: &str, expect: Value) {
        let asked = read(lines, flags);
        assert_eq!(asked.problems, [], "{lines}");
        assert_eq!(Value::Object(asked.keys), expect, "{lines}");
    }

    fn check(lines: &str, expect: Value) {
        check_with(Flags::default(), lines, expect);
    }

    #[test]
    fn nodes_are_workers() {
        let gpus =
            |workers: u32, gpus: u32| json!({ "workers": workers, "resources": { "gpus": gpus } });
        check("-N 4 --gres=gpu:8", gpus(4, 8));
        check("-N 4 --gpus-per-node=8 --ntasks-per-node=8", gpus(4, 8));
        check("-N 4 --gpus=32", gpus(4, 8));
        check("--gpus=32 --gpus-per-node=8", gpus(4, 8));
        check("--ntasks=32 --ntasks-per-node=8 --gpus-per-task=1", gpus(4, 8));
        check("-N 2 -n 16 --gpus-per-task=1", gpus(2, 8));
        check("-n 4 --gpus-per-task=1", gpus(1, 4));
        check("-G 2", gpus(1, 2));
        let range = json!({ "workers": 4, "min_workers": 2, "grow_after": "0s", "resources": { "gpus": 8 } });
        check("-N 2-4 --gres=gpu:8", range);
        let apart = json!({ "spread": [{ "workers": 1, "level": "node" }] });
        check(
            "-N 2 --gres=gpu",
            json!({ "workers": 2, "resources": { "gpus": 1 }, "topology": apart }),
        );
    }

    #[test]
    fn cpus_and_memory_are_those_of_a_node() {
        let check = |lines: &str, cpus: Option<u32>, memory: Option<u32>| {
            let asked = read(&format!("-N 2 --gres=gpu:8 {lines}"), Flags::default());
            assert_eq!(asked.problems, [], "{lines}");
            let of = |key: &str| asked.keys["resources"].get(key).and_then(Value::as_u64);
            assert_eq!(
                (of("cpus"), of("memory")),
                (cpus.map(u64::from), memory.map(u64::from)),
                "{lines}"
            );
        };
        check("-c 8 --ntasks-per-node=8 --mem=500G", Some(64), Some(512_000));
        check("-c 8 -n 16 --mem-per-cpu=1G", Some(64), Some(65_536));
        check("--cpus-per-gpu=4 --mem-per-gpu=10G", Some(32), Some(81_920));
        check("--ntasks-per-node=8 --mem-per-cpu=1G", None, Some(8_192));
        check("--mem=0", None, None);
    }

    #[test]
    fn flags_win_and_the_rest_is_worked_out_from_them() {
        let flags = Flags { workers: Some(8), ..Flags::default() };
        check_with(flags, "-N 4 --gpus=64", json!({ "resources": { "gpus": 8 } }));
        let flags = Flags { gpus: Some(2), ..Flags::default() };
        let expect = json!({ "workers": 1, "resources": { "memory": 2048 } });
        check_with(flags, "--gres=gpu:8 --mem-per-gpu=1G", expect);
    }

    #[test]
    fn texts_and_times() {
        let lines = "-J big -p gpu -A lab -D /data -o logs/%j.out -e logs/%j.err;-t 1-0 --signal=B:TERM@300;--exclusive --requeue --gres=gpu:h100:1";
        let expect = json!({
            "name": "big", "queue": "gpu", "tenant": "lab", "working_dir": "/data",
            "output": "logs/%j.out", "error": "logs/%j.err", "time_limit": "86400s", "notice": "300s",
            "nodes": { "exclusive": true }, "workers": 1, "resources": { "gpus": 1, "gpu_model": "h100" },
        });
        check(lines, expect);
        let expect = json!({ "workers": 1, "resources": { "gpus": 1 }, "env": { "LR": "0.1" } });
        check("-G 1 --export=ALL,LR=0.1", expect);
    }

    #[test]
    fn what_cannot_be_is_refused_with_its_line() {
        let check = |lines: &str, expect: &str| {
            let problems = read(lines, Flags::default()).problems;
            let said: Vec<_> = problems.iter().map(ToString::to_string).collect();
            assert!(said.len() == 1 && said[0].contains(expect), "{lines}: {said:?}");
        };
        check("-N 3;-G 8", "line 2: --gpus: 8 GPUs cannot be divided evenly among 3 nodes");
        check(
            "--gres=gpu:8;--gpus-per-node=4",
            "line 2: --gpus-per-node: requests 4 GPUs per node, but --gres requests 8",
        );
        check("-G 1 -p a,b", "--partition: a job can be in only one queue");
        check("-G 1 --signal=USR3@60", "unknown signal");
        check("-G 1 -t 1x", "--time: \"1x\" is not a time");
        check("-N 2-4 -G 4", "--gpus: cannot be combined with a range");
        check("--gpus-per-node=x", "--gpus-per-node: \"x\" is not a number of GPUs");
        check("-G x", "--gpus: \"x\" is not a number of GPUs");
        check("-G 1 --open-mode=keep", "use append or truncate");
        check("-G 1 --exclusive=user", "use --exclusive without a value");
    }

    #[test]
    fn the_user_is_told_what_differs() {
        let notes = |lines: &str| read(lines, Flags::default()).notes;
        assert_eq!(notes("--gres=gpu:1"), [] as [String; 0]);
        assert!(notes("-n 4 --gpus-per-task=1")[0].contains("all 4 tasks"));
        assert_eq!(read("-N 1", Flags::default()).keys["resources"]["gpus"], 0);
        assert!(notes("-G 1 -o $USER.out")[0].contains("used as written"));
    }
}
