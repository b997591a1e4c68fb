//! The report of a simulation. Its values are not rounded, and the same input produces a byte-identical report.

use crate::{Figure, Plot, Report};

impl Report {
    /// Begins a report whose first figures are of `case`. It is good when nothing failed.
    pub fn begin(
        command: &str,
        case: &str,
        state_hash: u128,
        failures: Vec<String>,
    ) -> ReportMaker {
        let report = Report {
            command: command.to_owned(),
            version: env!("CARGO_PKG_VERSION"),
            seed: 0,
            machine: String::new(),
            figures: Vec::new(),
            checks: Vec::new(),
            state_hash: Some(format!("{state_hash:032x}")),
            ok: failures.is_empty(),
            failures: Some(failures),
            plots: Vec::new(),
            played_ms: 0,
        };
        ReportMaker { report, case: case.to_owned() }
    }
}

/// A report that is being filled. Each figure is of the case that was named last.
#[derive(Debug)]
pub struct ReportMaker {
    report: Report,
    case: String,
}

impl ReportMaker {
    /// Figures from here on are of another case.
    #[must_use]
    pub fn case(mut self, case: &str) -> ReportMaker {
        case.clone_into(&mut self.case);
        self
    }

    /// Adds what went wrong.
    #[must_use]
    pub fn failures(mut self, failures: Vec<String>) -> ReportMaker {
        self.report.ok &= failures.is_empty();
        self.report.failures.get_or_insert_default().extend(failures);
        self
    }

    /// Adds a figure.
    #[must_use]
    pub fn figure(mut self, name: &'static str, value: f64, unit: &'static str) -> ReportMaker {
        let case = self.case.clone();
        let figure = Figure { name, case, value, unit, ok: true, ..Figure::default() };
        self.report.figures.push(figure);
        self
    }

    /// Says of the last figure whether it is within its bar.
    #[must_use]
    pub fn within_bar(mut self, ok: bool) -> ReportMaker {
        self.last().ok = ok;
        self
    }

    /// Compares the last figure with another.
    #[must_use]
    pub fn beside(mut self, peer: &str, value: f64) -> ReportMaker {
        let figure = self.last();
        (figure.peer, figure.peer_value) = (Some(peer.to_owned()), Some(value));
        self
    }

    fn last(&mut self) -> &mut Figure {
        self.report.figures.last_mut().expect("a figure was added first")
    }

    /// What the page shows above the figures.
    #[must_use]
    pub fn plots(mut self, plots: Vec<Plot>) -> ReportMaker {
        self.report.plots = plots;
        self
    }

    /// Adds virtual time that was played.
    #[must_use]
    pub fn played(mut self, ms: u64) -> ReportMaker {
        self.report.played_ms += ms;
        self
    }

    /// The report.
    pub fn finish(self) -> Report {
        self.report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_makes_a_report_bad() {
        let good = Report::begin("sim jobs", "gpus=8", 1, Vec::new()).figure("jobs", 2.0, "jobs");
        let good = good.finish();
        assert_eq!((good.ok, good.value("jobs")), (true, Some(2.0)));
        let wanted = r#","seed":0,"machine":"","figures":[{"name":"jobs","case":"gpus=8","value":2.0,"unit":"jobs","ok":true}],"state_hash":"00000000000000000000000000000001","failures":[],"ok":true}"#;
        assert!(good.json().ends_with(wanted), "{}", good.json());
        assert!(!Report::begin("sim jobs", "", 1, vec!["lost".into()]).finish().ok);
    }
}
