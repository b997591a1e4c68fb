//! Converts a batch script, and the options of `sbatch`, `srun` or `salloc`, to a job.
//!
//! Slurm's manual pages and source code define the expected behavior. Where Rowen behaves differently, the conversion
//! produces notes for the user. A job is converted once without knowledge of the cluster, and again with it.

mod allocation;
mod attributes;
mod calls;
mod components;
mod features;
mod job;
mod mail;
mod moment;
mod names;
mod options;
mod policy;
mod pyxis;
mod size;
mod table;
#[cfg(test)]
mod tests;
pub mod values;
mod variables;
mod words;

use std::path::Path;

use rowen_api::v1::{DescribeQueuesRequest, DescribeQueuesResponse, JobSpec, Signal};
use rowen_text::{TextError, is_fence};
use serde_json::{Map, Value};

pub use self::allocation::Flags;
pub(crate) use self::features::UNKNOWN_GPU_MEMORY_MIB;
use self::{allocation::Request, job::Asked, values::Export};
pub use self::{
    moment::moment,
    names::{job_name, site_name},
    options::{Component, Options, command_line},
    table::Program,
};
use super::{Problem, syntax::FENCE};
pub use mail::{is_slurm_job, request_mail};

/// The largest script.
const MAX_BYTES: u64 = 1 << 20;

/// A batch script, and the job that it requests.
#[derive(Debug)]
pub struct Script {
    /// The text that the job runs.
    pub text: String,
    /// The options of each component.
    components: Vec<Options>,
    /// The warnings about options in later components.
    component_notes: Vec<Problem>,
    flags: Flags,
    is_batch: bool,
    /// Whether the script looks like one for Slurm, which runs it once, but would run on every node.
    is_ambiguous: bool,
    /// Whether one of Slurm's commands submits the job.
    is_from_slurm: bool,
    asked: Asked,
    /// When the job's reservation starts.
    not_before_ms: u64,
}

impl Script {
    /// Parses a script. `arguments` has the options of a Slurm command for each component, which take precedence.
    pub(super) fn parse(
        text: String,
        flags: Flags,
        arguments: Option<Vec<Options>>,
    ) -> Result<Script, Vec<Problem>> {
        let words = words::words(&text).map_err(|(line, text)| vec![at_line(line, text)])?;
        let has_directives = !words.is_empty();
        check(&text, has_directives).map_err(|problem| vec![problem])?;
        let mut components = options::directives(words)?;
        let is_from_slurm = arguments.is_some();
        let arguments = arguments.unwrap_or_default();
        components.resize_with(components.len().max(arguments.len()), Options::default);
        for (at, own) in components.iter_mut().enumerate() {
            // As in Slurm, the last component of the command line also applies to the script's further components.
            let stronger = arguments.get(at).or(arguments.last()).cloned().unwrap_or_default();
            *own = std::mem::take(own).overlay(stronger);
            let is_directive =
                |option: &&str| own.line(option) > 0 && !(is_from_slurm && *option == "test-only");
            if let Some(option) = ["wrap", "test-only", "nodefile"].into_iter().find(is_directive) {
                return Err(vec![
                    own.problem(option, "not supported in a script; pass it to sbatch"),
                ]);
            }
        }
        let component_notes =
            components::complete(&mut components).map_err(|problem| vec![problem])?;
        let needs_steps = || components.len() > 1 || calls::calls_srun(&text);
        let is_batch = is_from_slurm || flags.is_batch.unwrap_or_else(needs_steps);
        let is_ambiguous = has_directives && !is_batch && flags.is_batch.is_none();
        let asked = Asked::default();
        Ok(Script {
            text,
            components,
            component_notes,
            flags,
            is_batch,
            is_ambiguous,
            is_from_slurm,
            asked,
            not_before_ms: 0,
        })
    }

    fn request(&self) -> Request<'_> {
        Request {
            components: &self.components,
            flags: &self.flags,
            is_batch: self.is_batch,
            must_fit: self.is_from_slurm,
        }
    }

    /// Returns the keys of the equivalent job file. `name` is the path of the script.
    pub(super) fn resolve(
        &mut self,
        name: &str,
        cluster: Option<&DescribeQueuesResponse>,
    ) -> Result<Map<String, Value>, Vec<Problem>> {
        self.asked = job::asked(&self.request(), cluster)?;
        self.not_before_ms = cluster.map_or(0, |cluster| cluster.reserved_from_ms);
        let mut keys = std::mem::take(&mut self.asked.keys);
        let nodes = keys.get("workers").and_then(Value::as_u64);
        if let Some(nodes) = nodes.filter(|nodes| self.is_ambiguous && *nodes > 1) {
            let text = format!(
                "the script requests {nodes} nodes but does not call srun; add --batch to run it once, as Slurm does, \
                 or --no-batch to run it on every node (in the API, batch=true or batch=false)"
            );
            // Without a cluster, the number of nodes can be a guess, and a validation has no flags.
            if cluster.is_some() {
                return Err(vec![Problem::new("", text)]);
            }
            self.asked.notes.push(Problem::new("", text));
        }
        keys.entry("name").or_insert_with(|| Value::from(label(name)));
        keys.insert("kind".to_owned(), Value::from(if self.is_batch { "batch" } else { "gang" }));
        keys.insert("command".to_owned(), Value::Array(Vec::new())); // the script's arguments
        Ok(keys)
    }

    /// The options of the job, from all sources.
    pub fn options(&self) -> &Options {
        &self.components[0]
    }

    /// Which of the caller's variables the job receives.
    pub fn export(&self) -> &Export {
        &self.asked.export
    }

    /// The request whose response [`crate::Source::fit`] needs.
    pub fn question(&self) -> DescribeQueuesRequest {
        self.request().question()
    }

    /// The warnings for the user, one line each.
    pub(super) fn notes(&self) -> Vec<Problem> {
        let mut notes: Vec<Problem> =
            self.component_notes.iter().chain(&self.asked.notes).cloned().collect();
        let unread = words::unread(&self.text).into_iter();
        notes.extend(
            unread.map(|(line, why)| Problem { line: Some(line), ..Problem::new("", why) }),
        );
        let unused: &[&str] = match (self.is_from_slurm, self.is_batch) {
            (true, _) => &[],
            (false, true) => &["parsable", "propagate", "wait"],
            (false, false) => &["nice", "parsable", "propagate", "wait"],
        };
        notes.extend(self.components.iter().filter_map(|options| options.ignored(unused)));
        notes.dedup();
        notes
    }

    /// Adds the settings that job files do not have. `is_overridden` tells whether a flag has replaced a key.
    pub(super) fn complete(
        &self,
        spec: &mut JobSpec,
        cwd: &Path,
        is_overridden: impl Fn(&str) -> bool,
    ) {
        spec.script.clone_from(&self.text);
        spec.no_requeue = self.options().has("no-requeue");
        spec.begin_ms = spec.begin_ms.max(self.not_before_ms);
        // The time limit can come from a flag, so it is known only now.
        if let Some(term) =
            self.asked.term.filter(|_| spec.time_limit_ms > 0 && spec.signal.is_none())
        {
            spec.signal = Some(Signal { number: term.number, to_children: !term.to_script });
            let before_ms = Some(term.seconds * 1_000).filter(|ms| *ms < spec.time_limit_ms);
            spec.signal_before_ms = before_ms.unwrap_or(spec.time_limit_ms / 2);
        }
        spec.slurm.clone_from(&self.asked.attributes);
        spec.slurm.insert("SLURM_SUBMIT_DIR".into(), cwd.to_string_lossy().into_owned());
        let derived = [
            ("name", "SLURM_JOB_NAME"),
            ("tenant", "SLURM_JOB_ACCOUNT"),
            ("resources.cpus", "SLURM_CPUS_"),
            ("resources.gpus", "SLURM_GPUS"),
            ("resources.memory", "SLURM_MEM_"),
        ];
        for (_, prefix) in derived.into_iter().filter(|(key, _)| is_overridden(key)) {
            spec.slurm.retain(|name, _| !name.starts_with(prefix));
        }
        if is_overridden("processes_per_worker") {
            spec.slurm.remove("SLURM_NTASKS");
            spec.slurm
                .insert("SLURM_NTASKS_PER_NODE".into(), spec.processes_per_worker.to_string());
        }
    }

    /// Names the line and the option behind a key that has a problem.
    pub(super) fn locate(&self, problem: &mut Problem) {
        let key = problem.field.split('[').next().unwrap_or_default();
        if let Some(option) = self.asked.places.get(key) {
            *problem = self.options().problem(option, std::mem::take(&mut problem.text));
        }
    }
}

/// Reads a script from a file, or from standard input for `-`.
pub fn text_of(path: &str) -> Result<String, Problem> {
    let text = rowen_text::read(path, MAX_BYTES).map_err(|error| match error {
        TextError::Io(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let hint = rowen_text::lookalike(path).map(|hint| format!("; {hint}"));
            let fix = "to run a command, put -- before it: rowen submit -- COMMAND";
            format!("no such file{}", hint.unwrap_or_else(|| format!("; {fix}")))
        }
        TextError::TooLarge { .. } => {
            "larger than 1 MiB; move data to separate files, or run the script as a command after --"
                .to_owned()
        }
        TextError::Encoding { .. } | TextError::NoText if is_program(path) => {
            "this is a binary program, not a script; put -- before it".to_owned()
        }
        error => error.to_string(),
    });
    text.map_err(|text| Problem::new("", text))
}

fn is_program(path: &str) -> bool {
    let mut begin = [0; 4];
    let read = std::fs::File::open(path)
        .and_then(|mut file| std::io::Read::read_exact(&mut file, &mut begin));
    read.is_ok() && begin == *b"\x7fELF"
}

fn at_line(line: u64, text: impl Into<String>) -> Problem {
    Problem { line: Some(line), ..Problem::new("", text) }
}

/// Whether it is a script at all.
fn check(text: &str, has_options: bool) -> Result<(), Problem> {
    if text.trim().is_empty() {
        return Err(Problem::new("", "the file is empty"));
    }
    if let Some(at) = text.find('\0') {
        let line = text[..at].matches('\n').count() as u64 + 1;
        return Err(at_line(line, "the script contains a NUL byte; save it as plain text"));
    }
    if text.starts_with("#!") {
        return Ok(());
    }
    if let Some((line, _)) = (1..).zip(text.lines()).find(|(_, text)| is_fence(text)) {
        return Err(at_line(line, FENCE));
    }
    if has_options {
        let text = "missing shebang line; start the script with #!/bin/bash";
        return Err(at_line(1, text));
    }
    let text = "neither a script (starting with #!) nor a job file (.yaml, .toml or .json); add #!/bin/bash or --format";
    Err(Problem::new("", text))
}

/// A job without a name is called like its program, as far as names of jobs can be so.
pub fn label(program: &str) -> String {
    let name = Path::new(program).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let plain: String =
        name.chars().filter(|&c| c.is_ascii_alphanumeric() || "._-".contains(c)).take(63).collect();
    let name = plain.trim_matches(|c: char| !c.is_ascii_alphanumeric());
    if name.is_empty() { "job".to_owned() } else { name.to_owned() }
}
