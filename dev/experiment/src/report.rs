//! The final report of an experiment: measurements with their baselines, and checks that must pass.
//!
//! A report is printed as a table for people, or as one JSON object on the last line for programs. This module does not
//! measure anything.

use std::cmp::Ordering;
use std::io::{Write, stdout};
use std::process::ExitCode;

use comfy_table::{Table, presets};
use procfs::{CpuInfo, Current};
use serde::Serialize;

use crate::plot::Plot;

/// One number, and what it is of.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Figure {
    /// What was measured.
    pub name: &'static str,
    /// Under which conditions, as `key=value` words.
    pub case: String,
    /// The number.
    pub value: f64,
    /// Its unit.
    pub unit: &'static str,
    /// What it is compared with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// The number of that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_value: Option<f64>,
    /// `value` by `peer_value`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ratio: Option<f64>,
    /// What the value, or the ratio, should reach or not exceed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bar: Option<f64>,
    /// False: the bar was missed.
    pub ok: bool,
}

impl Figure {
    /// A measured value, rounded to four digits.
    pub fn new(
        name: &'static str,
        case: impl Into<String>,
        value: f64,
        unit: &'static str,
    ) -> Figure {
        Figure {
            name,
            case: case.into(),
            value: rounded(value),
            unit,
            ok: true,
            ..Default::default()
        }
    }

    /// Compares it with something that does the same work, or that bounds it.
    #[must_use]
    pub fn beside(mut self, peer: impl Into<String>, value: f64) -> Figure {
        self.peer = Some(peer.into());
        self.peer_value = Some(rounded(value));
        // A ratio to nothing is no number, and JSON has no infinity.
        self.ratio = (value != 0.0).then(|| rounded(self.value / value));
        self
    }

    /// The value should not exceed this.
    #[must_use]
    pub fn at_most(mut self, bar: f64) -> Figure {
        self.bar = Some(bar);
        self.ok = self.value <= bar;
        self
    }

    /// The value should reach this.
    #[must_use]
    pub fn at_least(mut self, bar: f64) -> Figure {
        self.bar = Some(bar);
        self.ok = self.value >= bar;
        self
    }

    /// The value should be this many times the one that it is compared with.
    #[must_use]
    pub fn ratio_at_least(mut self, bar: f64) -> Figure {
        self.bar = Some(bar);
        self.ok = self.ratio.is_some_and(|ratio| ratio >= bar);
        self
    }
}

/// Something that must hold.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Check {
    /// What must hold, as a sentence.
    pub name: String,
    /// Whether it did.
    pub ok: bool,
    /// What was seen.
    pub detail: String,
}

/// All that an experiment has to say.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Report {
    /// The words after `rowen`.
    pub command: String,
    /// The version of Rowen.
    pub version: &'static str,
    /// 0 where nothing is drawn.
    pub seed: u64,
    /// Processor and cores; empty in a simulation, whose result does not depend on them.
    pub machine: String,
    /// The numbers.
    pub figures: Vec<Figure>,
    /// What had to hold.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<Check>,
    /// Hash of the cluster's last state, in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state_hash: Option<String>,
    /// What went wrong in a simulation, which has this in the place of `checks`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failures: Option<Vec<String>>,
    /// Every check held, and nothing went wrong. A missed bar does not count.
    pub ok: bool,
    /// Only for the page that `rowen sim --html` writes.
    #[serde(skip)]
    pub plots: Vec<Plot>,
    /// How much virtual time a simulation played.
    #[serde(skip)]
    pub played_ms: u64,
}

impl Report {
    /// The report of something that was measured on this machine.
    pub fn new(command: &str, seed: u64, figures: Vec<Figure>, checks: Vec<Check>) -> Report {
        Report {
            command: command.to_string(),
            version: env!("CARGO_PKG_VERSION"),
            seed,
            machine: machine(),
            figures,
            ok: checks.iter().all(|check| check.ok),
            checks,
            state_hash: None,
            failures: None,
            plots: Vec::new(),
            played_ms: 0,
        }
    }

    /// One JSON object on one line.
    pub fn json(&self) -> String {
        serde_json::to_string(self).expect("numbers and strings are serializable")
    }

    /// The figure of that name.
    pub fn value(&self, name: &str) -> Option<f64> {
        self.figures.iter().find(|figure| figure.name == name).map(|figure| figure.value)
    }

    /// Prints the report and says how the command should end. A failed check always fails it, a missed bar only with
    /// `enforce`.
    pub fn finish(&self, json: bool, enforce: bool) -> ExitCode {
        let text = if json { self.json() } else { self.table() };
        // The reader may have gone (`| head`); the exit code still tells how it went.
        let _ = writeln!(stdout(), "{text}");
        if self.ok && !(enforce && self.figures.iter().any(|figure| !figure.ok)) {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        }
    }

    /// Like [`Report::finish`], without the figures.
    pub fn finish_briefly(&self) -> ExitCode {
        let _ = writeln!(stdout(), "{}", self.verdict().trim_start());
        if self.ok { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    fn table(&self) -> String {
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        table.set_header(["FIGURE", "CASE", "VALUE", "UNIT", "BESIDE", "BAR"]);
        for figure in &self.figures {
            let beside = match (&figure.peer, figure.peer_value) {
                (Some(peer), Some(value)) => format!("{peer}: {value}"),
                _ => String::new(),
            };
            let missed = if figure.ok { "" } else { " missed" };
            let bar = figure.bar.map(|bar| format!("{bar}{missed}")).unwrap_or_default();
            let (value, unit) = (figure.value.to_string(), figure.unit.to_string());
            table.add_row([figure.name.to_string(), figure.case.clone(), value, unit, beside, bar]);
        }
        format!("{table}\n{}", self.verdict())
    }

    fn verdict(&self) -> String {
        let mut text = String::new();
        // Checks that held were printed when they did.
        for check in self.checks.iter().filter(|check| !check.ok) {
            text.push_str(&format!("\nFAILED {}: {}", check.name, check.detail));
        }
        let held = self.checks.iter().filter(|check| check.ok).count();
        if !self.checks.is_empty() {
            text.push_str(&format!("\n{held} of {} checks passed", self.checks.len()));
        }
        if let Some(hash) = &self.state_hash {
            text.push_str(&format!("\nstate hash {hash}"));
        }
        text.push_str(&format!("\n{}, rowen {}", self.machine, self.version));
        text
    }
}

/// A number of which many were taken.
pub trait Sample: Copy {
    /// The percentile where there is no sample.
    const NONE: Self;

    /// Which of two is larger.
    fn order(&self, other: &Self) -> Ordering;
}

impl Sample for u64 {
    const NONE: u64 = 0;

    fn order(&self, other: &u64) -> Ordering {
        self.cmp(other)
    }
}

impl Sample for f64 {
    const NONE: f64 = f64::NAN;

    fn order(&self, other: &f64) -> Ordering {
        self.total_cmp(other)
    }
}

/// The sample at or below which `percent` of all samples lie (nearest rank).
pub fn percentile<S: Sample>(samples: &[S], percent: usize) -> S {
    let mut sorted = samples.to_vec();
    sorted.sort_unstable_by(S::order);
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.max(1) - 1).copied().unwrap_or(S::NONE)
}

/// Four digits: a measurement has no more that mean something.
fn rounded(value: f64) -> f64 {
    if value == 0.0 || !value.is_finite() {
        return value;
    }
    let digits = (3.0 - value.abs().log10().floor()).max(0.0);
    let scale = 10f64.powf(digits);
    (value * scale).round() / scale
}

fn machine() -> String {
    let cpus = CpuInfo::current().ok();
    let model = cpus.as_ref().and_then(|cpus| cpus.model_name(0)).unwrap_or("unknown");
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let build = if cfg!(debug_assertions) { ", debug build" } else { "" };
    format!("{cores} × {model}{build}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_samples() {
        let samples: Vec<u64> = (1..=200).rev().collect();
        assert_eq!((percentile(&samples, 50), percentile(&samples, 99)), (100, 198));
        assert_eq!((percentile(&[7u64], 99), percentile::<u64>(&[], 99)), (7, 0));
        assert_eq!((percentile(&[2.5, 0.5], 50), percentile(&[2.5, 0.5], 100)), (0.5, 2.5));
        assert!(percentile::<f64>(&[], 50).is_nan());
    }

    #[test]
    fn a_report_has_the_agreed_form() {
        let figure = Figure::new("delay", "gpus=64", 1234.567, "ms").beside("notice", 2000.0);
        let check = Check { name: "it holds".into(), ok: true, detail: "seen".into() };
        let report = Report::new("demo", 3, vec![figure.at_most(1000.0)], vec![check]);
        let json: serde_json::Value =
            serde_json::from_str(&serde_json::to_string(&report).unwrap()).unwrap();
        assert_eq!(json["figures"][0]["value"], 1235.0);
        assert_eq!(json["figures"][0]["ratio"], 0.6175);
        assert_eq!(json["figures"][0]["ok"], false);
        assert_eq!(json["ok"], true, "a missed bar is no failed check");
        assert_eq!(json["seed"], 3);
        assert!(json.get("state_hash").is_none() && json.get("failures").is_none());
        assert!(report.table().contains("1000 missed"));
    }
}
