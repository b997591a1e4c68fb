//! Parses values in Slurm syntax: times, memory sizes, counts, GPUs and signals.
//!
//! Errors describe only the problem with the value. The caller adds the option and the line number.

use serde_json::Value;

use crate::control;
use crate::values::{Mib, Millis};

/// GPUs as `--gres` and `--gpus` name them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gpus {
    /// `h100` of `gpu:h100:8`.
    pub model: Option<String>,
    /// The number of GPUs.
    pub count: u32,
}

/// The value of `--gres`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gres {
    /// The GPUs on each node.
    pub gpus: Option<Gpus>,
    /// The names of the other resources.
    pub others: Vec<String>,
}

/// The value of `--tres-per-task`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tres {
    /// The CPUs of each task.
    pub cpus: Option<u32>,
    /// The GPUs of each task.
    pub gpus: Option<Gpus>,
}

/// The value of `--signal`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Warning {
    pub(super) number: u32,
    /// How long before the time limit the signal is sent.
    pub(super) seconds: u64,
    /// Whether the script receives the signal, instead of the steps.
    pub(super) to_script: bool,
}

/// What of the caller's environment a script gets, as `--export` says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Export {
    /// All of it.
    pub all: bool,
    /// These, with the value that they have here.
    pub names: Vec<String>,
    /// These, with this value.
    pub values: Vec<(String, Value)>,
}

/// A whole number from 1 up.
pub fn count(text: &str) -> Result<u32, String> {
    let number = text.trim().parse().ok().filter(|count| *count > 0);
    number.ok_or_else(|| wrong(text, "a positive whole number", "8"))
}

/// A number of nodes, or the least and the most: `2-4`.
pub fn nodes(text: &str) -> Result<(u32, u32), String> {
    let (least, most) = text.split_once('-').unwrap_or((text, text));
    match (count(least), count(most)) {
        (Ok(least), Ok(most)) if least <= most => Ok((least, most)),
        _ => Err(wrong(text, "a number of nodes", "4 or 2-4")),
    }
}

/// A time in seconds. `None`: no limit.
pub fn seconds(text: &str) -> Result<Option<u64>, String> {
    if ["infinite", "unlimited", "-1"].contains(&text.to_ascii_lowercase().as_str()) {
        return Ok(None);
    }
    let (days, clock) = match text.split_once('-') {
        Some((days, clock)) => (Some(days), clock),
        None => (None, text),
    };
    let number = |text: &str| {
        let is_number =
            !text.is_empty() && text.len() < 10 && text.bytes().all(|b| b.is_ascii_digit());
        is_number.then(|| text.parse::<u64>().ok()).flatten()
    };
    let parts: Option<Vec<u64>> = clock.split(':').map(number).collect();
    let days = days.map_or(Some(None), |days| number(days).map(Some));
    let seconds = match (days, parts.as_deref()) {
        (Some(Some(days)), Some([hours, rest @ ..])) if rest.len() < 3 => {
            let (minutes, seconds) = (rest.first().unwrap_or(&0), rest.get(1).unwrap_or(&0));
            ((days * 24 + hours) * 60 + minutes) * 60 + seconds
        }
        (Some(None), Some([minutes])) => minutes * 60,
        (Some(None), Some([minutes, seconds])) => minutes * 60 + seconds,
        (Some(None), Some([hours, minutes, seconds])) => (hours * 60 + minutes) * 60 + seconds,
        _ => with_unit(text)
            .ok_or_else(|| wrong(text, "a time", "90 (minutes), 12:00:00 or 2-00:00:00"))?,
    };
    Ok((seconds > 0).then_some(seconds))
}

/// Parses a duration in Rowen's syntax, such as `1.5h`, into seconds.
fn with_unit(text: &str) -> Option<u64> {
    Millis::parse(text).ok().map(|ms| ms.0.div_ceil(1_000))
}

/// Memory in MiB, which Slurm calls MB.
pub fn mib(text: &str) -> Result<u64, String> {
    let lowercase = text.to_ascii_lowercase();
    let plain = lowercase.strip_suffix('b').filter(|rest| rest.ends_with(['k', 'm', 'g', 't']));
    let plain = plain.unwrap_or(&lowercase);
    let mib = match plain.strip_suffix('k') {
        Some(kib) => kib.parse::<u64>().ok().map(|kib| kib.div_ceil(1024)),
        None => Mib::parse(plain).ok().map(|mib| mib.0),
    };
    mib.ok_or_else(|| wrong(text, "an amount of memory", "64G or 4000M"))
}

/// `8` or `h100:8`.
pub fn gpus(text: &str) -> Result<Gpus, String> {
    let (model, number) = match text.rsplit_once(':') {
        None if text.starts_with(|c: char| c.is_ascii_alphabetic()) && text.len() > 1 => {
            (Some(text), "1")
        }
        Some((model, number)) => (Some(model), number),
        None => (None, text),
    };
    let model_is_name = model.is_none_or(|model| !model.is_empty() && !model.contains([',', ':']));
    match number.parse() {
        Ok(count) if model_is_name => Ok(Gpus { model: model.map(str::to_owned), count }),
        _ => Err(wrong(text, "a number of GPUs of one model", "8 or h100:8")),
    }
}

/// Parses `--gres`, such as `gpu:8`, `gpu:h100:8` or `gpu,nvme:100`. The last GPU entry wins.
pub fn gres(text: &str) -> Result<Gres, String> {
    let mut gres = Gres::default();
    let entries = text.split(',').filter(|entry| !["", "none"].contains(&&*entry.to_lowercase()));
    for entry in entries {
        // Socket bindings, as in `gpu:8(S:0-1)`, do not matter here.
        let plain = entry.split('(').next().unwrap_or_default();
        let plain = plain.trim_start_matches("gres/").trim_start_matches("gres:");
        let found = match plain.split_once([':', '=']).unwrap_or((plain, "1")) {
            ("gpu", rest)
                if rest.contains([':', '=']) || rest.parse::<u32>().is_ok() || rest.is_empty() =>
            {
                gpus(&rest.replace('=', ":"))?
            }
            ("gpu", model) => gpus(&format!("{model}:1"))?,
            ("shard" | "mps", _) => {
                return Err(format!(
                    "{text:?} requests a fraction of a GPU; use `rowen submit --gpu-milli 500` for half a GPU"
                ));
            }
            (name, _) => {
                gres.others.push(name.to_owned());
                continue;
            }
        };
        if gres.gpus.replace(found.clone()).is_some_and(|earlier| earlier.model != found.model) {
            return Err(format!(
                "{text:?}: only GPUs of one model are supported; use a value such as gpu:8"
            ));
        }
    }
    Ok(gres)
}

/// Parses `--tres-per-task`, such as `cpu=4,gres/gpu:h100=1`.
pub fn tres(text: &str) -> Result<Tres, String> {
    let mut tres = Tres::default();
    for entry in text.split(',') {
        match entry.strip_prefix("cpu").and_then(|rest| rest.strip_prefix(['=', ':'])) {
            Some(cpus) => tres.cpus = Some(count(cpus)?),
            None => {
                let unsupported = || format!("{entry:?} is not supported; use cpu=N or gres/gpu=N");
                tres.gpus = Some(gres(entry)?.gpus.ok_or_else(unsupported)?);
            }
        }
    }
    Ok(tres)
}

/// Parses `--signal=[B:]SIGNAL[@SECONDS]`.
pub(super) fn signal(text: &str) -> Result<Warning, String> {
    let (flags, plain) = text.rsplit_once(':').unwrap_or(("", text));
    let (name, seconds) = plain.split_once('@').unwrap_or((plain, "60"));
    let seconds = seconds.parse::<u32>().ok().map(u64::from).or_else(|| with_unit(seconds));
    Ok(Warning {
        number: control::signal_number(name)?,
        seconds: seconds.ok_or_else(|| wrong(text, "a signal", "B:USR1@120"))?,
        to_script: flags.contains(['B', 'b']),
    })
}

/// Parses `--open-mode`. Returns true for append.
pub fn appends(text: &str) -> Result<bool, String> {
    match text.chars().next() {
        Some('a' | 'A') => Ok(true),
        Some('t' | 'T') => Ok(false),
        _ => Err(format!("unknown mode {text:?}; use append or truncate")),
    }
}

/// Checks `--distribution`. Returns true unless it keeps consecutive tasks on one node.
pub fn interleaves(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().split([':', ',', '=']).next().unwrap_or_default() {
        "arbitrary" | "hostfile" => Err("arbitrary is not supported; use block".to_owned()),
        method => Ok(["cyclic", "plane"].contains(&method)),
    }
}

/// A host list with single commas as separators. Slurm also accepts spaces, and skips empty names.
pub fn host_list(text: &str) -> String {
    text.split(',').flat_map(str::split_whitespace).collect::<Vec<_>>().join(",")
}

/// Converts a Pyxis image, `[USER@][REGISTRY#]IMAGE[:TAG]`, to a name that podman and Apptainer accept.
pub fn image(text: &str) -> String {
    match text.trim_start_matches("docker://").split_once('#') {
        Some((registry, name)) if !registry.contains('/') => {
            format!("docker://{}/{name}", registry.rsplit('@').next().unwrap_or(registry))
        }
        _ if text.contains(':') && !text.contains("://") && !text.starts_with(['.', '/']) => {
            format!("docker://{text}")
        }
        _ => text.to_owned(),
    }
}

/// `ALL`, `NONE`, or names with and without values. A value with a comma stands in quotes.
pub fn export(text: &str) -> Export {
    let (mut export, mut quote, mut parts) = (Export::default(), None, vec![String::new()]);
    for c in text.chars() {
        match quote {
            Some(open) if c == open => quote = None,
            None if matches!(c, '"' | '\'') => quote = Some(c),
            None if c == ',' => parts.push(String::new()),
            _ => parts.last_mut().into_iter().for_each(|part| part.push(c)),
        }
    }
    for part in parts.into_iter().filter(|part| !part.is_empty()) {
        match (part.to_ascii_uppercase().as_str(), part.split_once('=')) {
            ("ALL", _) => export.all = true,
            ("NONE" | "NIL", _) => {}
            (_, Some((name, value))) => export.values.push((name.to_owned(), Value::from(value))),
            (_, None) => export.names.push(part),
        }
    }
    export
}

/// A value that is no `what`. Many write a variable, which `sbatch` leaves as it stands.
fn wrong(text: &str, what: &str, like: &str) -> String {
    let why = if text.contains('$') { "; variables are not expanded in #SBATCH lines" } else { "" };
    format!("{text:?} is not {what}{why}; use a value such as {like}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_minutes_unless_said() {
        let check = |text: &str, expect: u64| assert_eq!(seconds(text), Ok(Some(expect)), "{text}");
        check("30", 1_800);
        check("30:15", 1_815);
        check("2:00:00", 7_200);
        check("1-0", 86_400);
        check("1-12", 129_600);
        check("1-12:30", 131_400);
        check("1-12:30:05", 131_405);
        check("1.5h", 5_400);
        check("30min", 1_800);
        check("00:90:00", 5_400);
        assert_eq!(seconds("0"), Ok(None));
        assert_eq!(seconds("UNLIMITED"), Ok(None));
        for bad in ["", "1x", "1-", "-", "1:2:3:4", "1-1:2:3:4", "$T", "1.5", "99999999999"] {
            assert!(seconds(bad).is_err(), "{bad}");
        }
        assert!(seconds("$LIMIT").unwrap_err().contains("variables are not expanded"));
    }

    #[test]
    fn memory_is_mib_unless_said() {
        let found = ["4000", "12GB", "64G", "1T", "4000M", "1025K"].map(|text| mib(text).unwrap());
        assert_eq!(found, [4_000, 12_288, 65_536, 1 << 20, 4_000, 2]);
        assert_eq!([mib("1.5T"), mib("64GiB")], [Ok(3 << 19), Ok(65_536)]);
        for bad in ["", "G", "1.5", "64X", "-1", "64b", "99999999999999999T"] {
            assert!(mib(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn gpus_have_a_number_and_perhaps_a_model() {
        let check = |text: &str, model: Option<&str>, count| {
            let expect = Gpus { model: model.map(str::to_owned), count };
            assert_eq!(gres(text).unwrap().gpus, Some(expect), "{text}");
        };
        check("gpu:8", None, 8);
        check("gpu", None, 1);
        check("gpu:h100:8", Some("h100"), 8);
        check("gpu:h100", Some("h100"), 1);
        check("gres/gpu:h100=4(S:0-1)", Some("h100"), 4);
        check("gpu:1,nvme:10,gpu:2", None, 2);
        assert_eq!(gres("nvme:1,none").unwrap().others, ["nvme"]);
        for bad in ["gpu:a100:1,gpu:v100:1", "shard:2", "gpu:"] {
            assert!(gres(bad).is_err(), "{bad}");
        }
        assert!(gpus("a100:1,v100:1").is_err() && gpus("").is_err());
    }

    #[test]
    fn a_signal_goes_to_the_steps_by_default() {
        assert_eq!(signal("B:TERM@120"), Ok(Warning { number: 15, seconds: 120, to_script: true }));
        assert_eq!(signal("SIGUSR2"), Ok(Warning { number: 12, seconds: 60, to_script: false }));
        assert!(signal("B:TERM@soon").is_err());
    }

    #[test]
    fn a_pyxis_registry_becomes_part_of_the_image_name() {
        assert_eq!(
            image("ann@nvcr.io#nvidia/pytorch:24.01"),
            "docker://nvcr.io/nvidia/pytorch:24.01"
        );
        assert_eq!(image("/images/a#1.sqsh"), "/images/a#1.sqsh");
    }

    #[test]
    fn exports_are_told_apart() {
        let check = |text: &str, all, names: &[&str], values: &[(&str, &str)]| {
            let values = values.iter().map(|(name, value)| (name.to_string(), Value::from(*value)));
            let names = names.iter().map(ToString::to_string).collect();
            assert_eq!(export(text), Export { all, names, values: values.collect() }, "{text}");
        };
        check("ALL", true, &[], &[]);
        check("NONE", false, &[], &[]);
        check("ALL,LR=0.1,A", true, &["A"], &[("LR", "0.1")]);
        check("A='1,2',B=", false, &[], &[("A", "1,2"), ("B", "")]);
    }

    #[test]
    fn nodes_may_be_a_range() {
        assert_eq!(nodes("4"), Ok((4, 4)));
        assert_eq!(nodes("2-4"), Ok((2, 4)));
        for bad in ["0", "4-2", "", "4,8", "$N", "-4"] {
            assert!(nodes(bad).is_err(), "{bad}");
        }
    }
}
