//! Parses the dependency and signal syntax used in job files, command-line options and `#SBATCH` lines.

use nix::sys::signal::Signal;
use rowen_api::v1;
use rowen_convert::{SINGLETON, condition_from_proto};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{TaskRange, values::Millis};

/// A signal comes so long before the time limit unless a time is given, as in Slurm.
const BEFORE_MS: u64 = 60_000;
/// Bounds the expansion of ranges. The cluster's own limit is lower.
const MAX_DEPENDENCIES: usize = 65_536;

/// The action to take when a job reaches its time limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum OnTimeLimit {
    /// Fail the job.
    #[default]
    Fail,
    /// Requeue the job.
    Requeue,
}

/// A comma-separated string, a list, or a single number.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "expected a quoted string or a list of strings")]
pub(super) enum Commas {
    Text(String),
    Number(u64),
    List(#[schemars(with = "Vec<Item>")] Vec<Commas>),
}

/// A string or a number.
// OpenAPI client generators reject the recursive schema that `Commas` would otherwise have.
#[derive(JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
#[expect(dead_code, reason = "only its schema is used")]
enum Item {
    Text(String),
    Number(u64),
}

impl Commas {
    pub(super) fn text(&self) -> String {
        match self {
            Commas::Text(text) => text.clone(),
            Commas::Number(number) => number.to_string(),
            Commas::List(parts) => parts.iter().map(Commas::text).collect::<Vec<_>>().join(","),
        }
    }
}

/// Reads `ok:12,any:13:14_[1,3]`. A job without a condition has the condition `usual`.
pub(super) fn dependencies(text: &str, usual: &str) -> Result<Vec<v1::Dependency>, String> {
    let separator = if text.contains('?') { '?' } else { ',' };
    let mut all = Vec::new();
    for part in split_outside_brackets(text, separator).map(str::trim) {
        if part == SINGLETON {
            all.push(v1::Dependency {
                condition: SINGLETON.to_owned(),
                job: String::new(),
                satisfied: false,
            });
            continue;
        }
        if part.contains(',') && !part.contains('[') {
            return Err("dependencies cannot mix , and ?; use one of the separators".to_owned());
        }
        let (word, jobs) =
            part.split_once(':').filter(|(word, _)| !word.contains('[')).unwrap_or((usual, part));
        let condition = condition_from_proto(word)
            .map_err(|error| format!("{}; {}", error.wrong.problem(), error.wrong.fix()))?;
        let marks = if jobs.contains("_[") { "_:+[,-]" } else { "_:+" };
        let are_ids = jobs.chars().all(|c| c.is_ascii_digit() || marks.contains(c));
        let has_delay = |job: &str| job.contains('+') && !is_own_component(job);
        if are_ids && condition.as_str() == "started" && jobs.split(':').any(has_delay) {
            return Err(format!("the delay in {part} is not supported; remove it, or use --begin"));
        }
        // A name may have colons itself.
        let jobs = if are_ids { split_outside_brackets(jobs, ':').collect() } else { vec![jobs] };
        for job in jobs.into_iter().map(str::trim) {
            // A component, such as `12+1`, has no result of its own.
            let job = job.split_once('+').filter(|_| are_ids).map_or(job, |(whole, _)| whole);
            if job.is_empty() {
                return Err(format!(
                    "{part:?} does not specify a job; use a dependency such as ok:12"
                ));
            }
            let names = if are_ids && job.contains("_[") {
                TaskRange::parse(job).map(|range| range.tasks("")).ok_or_else(|| {
                    format!(
                        "{job:?} is not a valid list of array tasks; use a list such as 12_[1,3-5]"
                    )
                })?
            } else {
                vec![job.to_owned()]
            };
            if all.len() + names.len() > MAX_DEPENDENCIES {
                return Err("too many dependencies; depend on a whole array instead".to_owned());
            }
            all.extend(names.into_iter().map(|job| v1::Dependency {
                condition: condition.as_str().to_owned(),
                job,
                satisfied: false,
            }));
        }
    }
    Ok(all)
}

fn split_outside_brackets(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut in_brackets = false;
    text.split(move |c: char| {
        in_brackets = c == '[' || (in_brackets && c != ']');
        c == separator && !in_brackets
    })
}

/// Whether `12+1` is a component of the job that runs this command. After `after:`, it could also be a delay.
fn is_own_component(id: &str) -> bool {
    let own = |(_, group)| std::env::var(format!("SLURM_JOB_ID_HET_GROUP_{group}")).ok();
    id.split_once('+').and_then(own).is_some_and(|own| own == id)
}

/// What Slurm's `--dependency` is in a job file. Without a type Slurm waits for any end.
pub fn slurm_dependency(text: &str) -> Result<String, String> {
    let all = dependencies(text, "any")?.into_iter();
    let parts = all.map(|one| match one.job.is_empty() {
        true => one.condition,
        false => format!("{}:{}", one.condition, one.job),
    });
    Ok(parts.collect::<Vec<_>>().join(if text.contains('?') { "?" } else { "," }))
}

/// Parses the `Dependency=` of `scontrol update`. An empty value or 0 removes all dependencies.
pub fn new_dependencies(text: &str) -> Result<v1::NewDependencies, String> {
    let all = if ["", "0"].contains(&text) { Vec::new() } else { dependencies(text, "any")? };
    Ok(v1::NewDependencies { all, any: text.contains('?') })
}

/// The number of `USR1`, `SIGUSR1` or `10`.
pub fn signal_number(name: &str) -> Result<u32, String> {
    let signal = match name.parse::<i32>() {
        Ok(number) => Signal::try_from(number),
        Err(_) => format!("SIG{}", name.to_ascii_uppercase().trim_start_matches("SIG")).parse(),
    };
    signal
        .map(|signal| signal as u32)
        .map_err(|_| format!("unknown signal {name:?}; use a name such as USR1"))
}

/// Reads `USR1@120s` or `children:USR1@2m`: a signal, and how long before the time limit it comes.
pub(super) fn warning(text: &str) -> Result<(v1::Signal, u64), String> {
    let rest = text.strip_prefix("children:");
    let plain = rest.unwrap_or(text.trim_start_matches("B:"));
    let (name, before_ms) = match plain.split_once('@') {
        None => (plain, BEFORE_MS),
        Some((name, time)) => match time.parse::<u32>() {
            Ok(seconds) => (name, u64::from(seconds) * 1_000),
            Err(_) => (name, Millis::parse(time)?.0),
        },
    };
    Ok((v1::Signal { number: signal_number(name)?, to_children: rest.is_some() }, before_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_are_read_as_slurm_has_them_too() {
        let read = dependencies("7, afterok:1+1:2_3,not-ok:eval:v2", "any").unwrap();
        let read: Vec<_> = read.iter().map(|one| (&*one.condition, &*one.job)).collect();
        assert_eq!(read, [("any", "7"), ("ok", "1"), ("ok", "2_3"), ("not-ok", "eval:v2")]);
        for wrong in ["", "ok:", "okay:1", "ok:1?ok:2,ok:3", "after:1+5"] {
            assert!(dependencies(wrong, "ok").is_err(), "{wrong}");
        }
    }

    #[test]
    fn tasks_in_brackets_are_one_dependency_each() {
        let read = slurm_dependency("ok:4_[1,3-4]:5,6").unwrap();
        assert_eq!(read, "ok:4_1,ok:4_3,ok:4_4,ok:5,any:6");
        let read = slurm_dependency("4_[1-3:2],ok:5_[0-2:2]:6").unwrap();
        assert_eq!(read, "any:4_1,any:4_3,ok:5_0,ok:5_2,ok:6");
        assert!(dependencies("ok:4_[1,3", "ok").is_err());
    }

    #[test]
    fn a_signal_has_a_time() {
        let read = |text| warning(text).map(|(signal, ms)| (signal.number, signal.to_children, ms));
        assert_eq!(read("USR1@2m"), Ok((10, false, 120_000)));
        assert_eq!(read("children:sigusr2@90"), Ok((12, true, 90_000)));
        assert_eq!(read("B:2"), Ok((2, false, 60_000)));
        assert!(read("USR3").is_err() && read("USR1@soon").is_err());
    }
}
