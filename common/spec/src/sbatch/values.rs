//! Parses values in Slurm syntax: times, memory sizes, counts, GPUs and signals.
//!
//! Errors describe only the problem with the value. The caller adds the option and the line number.

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::control;
use crate::values::{Mib, Millis};

/// GPUs as `--gres` and `--gpus` name them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Gpus {
    /// `h100` of `gpu:h100:8`.
    pub(super) model: Option<String>,
    pub(super) count: u32,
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
pub(super) fn count(text: &str) -> Result<u32, String> {
    let number = text.parse().ok().filter(|count| *count > 0);
    number.ok_or_else(|| wrong(text, "a positive whole number", "8"))
}

/// A number of nodes, or the least and the most: `2-4`.
pub(super) fn nodes(text: &str) -> Result<(u32, u32), String> {
    let (least, most) = text.split_once('-').unwrap_or((text, text));
    match (count(least), count(most)) {
        (Ok(least), Ok(most)) if least <= most => Ok((least, most)),
        _ => Err(wrong(text, "a number of nodes", "4 or 2-4")),
    }
}

/// A time in seconds. `None`: no limit.
pub(super) fn seconds(text: &str) -> Result<Option<u64>, String> {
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
pub(super) fn mib(text: &str) -> Result<u64, String> {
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
pub(super) fn gpus(text: &str) -> Result<Gpus, String> {
    let (model, number) = match text.rsplit_once(':') {
        Some((model, number)) => (Some(model), number),
        None => (None, text),
    };
    let model_is_name = model.is_none_or(|model| !model.is_empty() && !model.contains([',', ':']));
    match number.parse() {
        Ok(count) if model_is_name => Ok(Gpus { model: model.map(str::to_owned), count }),
        _ => Err(wrong(text, "a number of GPUs of one model", "8 or h100:8")),
    }
}

/// `gpu:8`, `gpu:h100:8`, or `gpu` alone for one. Sockets, `gpu:8(S:0-1)`, do not matter here.
pub(super) fn gres(text: &str) -> Result<Gpus, String> {
    let plain = text.split('(').next().unwrap_or_default().trim_start_matches("gres/");
    match plain.strip_prefix("gpu") {
        Some("") => Ok(Gpus { model: None, count: 1 }),
        Some(rest) if rest.len() > 1 && rest.starts_with([':', '=']) && !rest.contains(',') => {
            let rest = &rest[1..];
            match rest.contains(':') || rest.parse::<u32>().is_ok() {
                true => gpus(rest),
                false => Ok(Gpus { model: Some(rest.to_owned()), count: 1 }),
            }
        }
        _ if plain.starts_with("shard") || plain.starts_with("mps") => Err(format!(
            "{text:?} requests a fraction of a GPU; use `rowen submit --gpu-milli 500` for half a GPU"
        )),
        _ => Err(format!(
            "{text:?}: only GPUs of one model are supported; use a value such as gpu:8"
        )),
    }
}

/// The key of a job file that `--signal` becomes, and its value. Without `B:` Slurm signals the steps and not the script.
pub(super) fn signal(text: &str) -> Result<(&'static str, String), String> {
    let (flags, plain) = text.rsplit_once(':').unwrap_or(("", text));
    let (name, seconds) = plain.split_once('@').unwrap_or((plain, "60"));
    let seconds = seconds.parse::<u32>().ok().map(u64::from).or_else(|| with_unit(seconds));
    let seconds = seconds.ok_or_else(|| wrong(text, "a signal", "B:USR1@120"))?;
    let reach = if flags.contains('B') { "" } else { "children:" };
    Ok(match control::signal_number(name)? == Signal::SIGTERM as u32 {
        true => ("notice", format!("{seconds}s")),
        false => ("signal", format!("{reach}{name}@{seconds}s")),
    })
}

/// `ALL`, `NONE`, or names with and without values. A value with a comma stands in quotes.
pub(super) fn export(text: &str) -> Export {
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
        let some = |model: &str, count| Ok(Gpus { model: Some(model.to_owned()), count });
        let any = |count| Ok(Gpus { model: None, count });
        assert_eq!(gres("gpu:8"), any(8));
        assert_eq!(gres("gpu"), any(1));
        assert_eq!(gres("gpu:h100:8"), some("h100", 8));
        assert_eq!(gres("gpu:h100"), some("h100", 1));
        assert_eq!(gres("gres/gpu:4(S:0-1)"), any(4));
        assert_eq!(gpus("a100:4"), some("a100", 4));
        for bad in ["gpu:a100:1,gpu:v100:1", "nvme:1", "shard:2", "gpu:", "gpus:8"] {
            assert!(gres(bad).is_err(), "{bad}");
        }
        assert!(gpus("a100:1,v100:1").is_err() && gpus("").is_err());
    }

    #[test]
    fn sigterm_becomes_the_notice_and_other_signals_a_warning() {
        assert_eq!(signal("B:TERM@120"), Ok(("notice", "120s".into())));
        assert_eq!(signal("SIGTERM"), Ok(("notice", "60s".into())));
        assert_eq!(signal("15@30"), Ok(("notice", "30s".into())));
        assert_eq!(signal("B:USR1@30"), Ok(("signal", "USR1@30s".into())));
        assert_eq!(signal("USR2@90"), Ok(("signal", "children:USR2@90s".into())));
        assert!(signal("B:TERM@soon").is_err());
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
