//! Parses published results for a trace.
//!
//! The format is that of Muri's results: a `policy,metric,TRACE…` header, followed by one line per policy and metric.
//! The metrics are `JCT_s`, `99JCT_s` and `Makespan_s`, in seconds.

use rowen_experiment::ReportMaker;

use super::outcome::figures;
use crate::sim::table::{Table, TableError};

/// Policies that run several gangs on one GPU at once, with which whole GPUs cannot compete.
const SHARE_GPUS: [&str; 3] = ["muri-s", "muri-l", "antman"];
const METRICS: [&str; 3] = ["JCT_s", "99JCT_s", "Makespan_s"];

/// Published results of one policy for one trace.
#[derive(Clone, Debug, PartialEq)]
pub struct Published {
    /// In lower case, with `-` for `_`.
    policy: String,
    /// Mean and 99th percentile of the completion times, and the makespan.
    times_s: [f64; 3],
}

/// What is wrong with published results.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishedError {
    /// The table cannot be read.
    #[error(transparent)]
    Table(#[from] TableError),
    /// The header lacks the trace.
    #[error(
        "the header has no column for the trace {0}; name the trace file after one of the columns"
    )]
    Column(String),
    /// A policy lacks a metric, or it is no number.
    #[error("{policy}: {metric} is missing or not a number; specify it in seconds")]
    Value {
        /// Its name in the file.
        policy: String,
        /// The metric.
        metric: &'static str,
    },
}

/// The results for a trace, in the order of the file.
pub fn read_published(text: &str, trace: &str) -> Result<Vec<Published>, PublishedError> {
    let table = Table::find(text, &["policy", "metric", trace])?;
    table.need(&["policy", "metric"])?;
    if !table.has(trace) {
        return Err(PublishedError::Column(trace.to_owned()));
    }
    let rows = table.read(|row| {
        Ok::<_, TableError>(["policy", "metric", trace].map(|column| row.text(column).to_owned()))
    })?;
    let value = |policy: &str, metric| {
        let row = rows.iter().find(|row| row[..2] == [policy, metric]);
        let value = row.and_then(|row| row[2].parse().ok());
        value.ok_or_else(|| PublishedError::Value { policy: policy.to_owned(), metric })
    };
    let policies = rows.iter().filter(|row| row[1] == METRICS[0]).map(|row| row[0].as_str());
    let published = policies.map(|policy| {
        let [mean, p99, makespan] = METRICS;
        Ok(Published {
            policy: policy.to_lowercase().replace('_', "-"),
            times_s: [value(policy, mean)?, value(policy, p99)?, value(policy, makespan)?],
        })
    });
    published.collect()
}

impl Published {
    pub(super) fn figures(&self, report: ReportMaker) -> ReportMaker {
        let shares =
            if SHARE_GPUS.contains(&self.policy.as_str()) { " shares_gpus=yes" } else { "" };
        figures(report.case(&format!("published={}{shares}", self.policy)), self.times_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "policy,metric,a,b\nMuri_S,JCT_s,1,2.5\nMuri_S,99JCT_s,3,4\n\
                        Muri_S,Makespan_s,5,6\n";

    #[test]
    fn results_are_found_by_trace_policy_and_metric() {
        let published = read_published(TEXT, "b").unwrap();
        assert_eq!(published, [Published { policy: "muri-s".into(), times_s: [2.5, 4.0, 6.0] }]);
    }

    #[test]
    fn what_is_missing_is_named() {
        let error = |text, trace| read_published(text, trace).unwrap_err();
        assert_eq!(error(TEXT, "c"), PublishedError::Column("c".into()));
        assert!(matches!(error("name,value\n", "a"), PublishedError::Table(_)));
        let wanted = PublishedError::Value { policy: "srtf".into(), metric: "99JCT_s" };
        assert_eq!(error("policy,metric,a\nsrtf,JCT_s,1\n", "a"), wanted);
    }
}
