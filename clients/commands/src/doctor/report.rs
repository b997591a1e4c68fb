//! The report of an acceptance test, which operators attach to bug reports.
//!
//! It must contain no secrets. Commands, the output of jobs, error messages, labels and addresses can all contain some,
//! so the report has none of them, and refers to jobs by their IDs.

use rowen_api::v1::Node;
use rowen_views::{VersionView, some_text, words::host_list};
use serde::Serialize;

use super::{
    finding::{Check, Finding},
    search::{Diagnosis, Group, Limits, Measurements},
};

pub(crate) const ALL_REDUCE: Check = Check("all-reduce");

/// The output of `rowen doctor --cluster`.
#[derive(Debug, Serialize)]
pub(crate) struct ClusterReport {
    pub(crate) findings: Vec<Finding>,
    pub(crate) passed: bool,
    slow_nodes: Group,
    /// The nodes at both ends of each slow link.
    slow_links: Vec<(Group, Group)>,
    pub(crate) runs: Vec<Run>,
    nodes: Vec<TestedNode>,
    tolerance_percent: f64,
    min_bandwidth_gbs: Option<f64>,
    started_unix_ms: u64,
    client: VersionView,
}

/// One all-reduce job.
#[derive(Debug, Serialize)]
pub(crate) struct Run {
    pub(crate) job: u64,
    pub(crate) nodes: Group,
    pub(crate) bandwidth_gbs: Option<f64>,
    /// Why there is no bandwidth, such as an exit code.
    pub(crate) failure: Option<String>,
}

#[derive(Debug, Serialize)]
struct TestedNode {
    name: String,
    block: String,
    gpu_model: String,
    gpus: usize,
    simulated: bool,
    agent_version: Option<String>,
}

impl ClusterReport {
    pub(crate) fn new(nodes: &[Node], limits: Limits, started_unix_ms: u64) -> ClusterReport {
        let tested = |node: &Node| TestedNode {
            name: node.name.clone(),
            block: node.block.clone(),
            gpu_model: node.gpu_model.clone(),
            gpus: node.gpus.len(),
            simulated: node.simulated,
            agent_version: some_text(&node.agent_version),
        };
        ClusterReport {
            findings: Vec::new(),
            passed: false,
            slow_nodes: Group::new(),
            slow_links: Vec::new(),
            runs: Vec::new(),
            nodes: nodes.iter().map(tested).collect(),
            tolerance_percent: (limits.tolerance * 100.0).round(),
            min_bandwidth_gbs: (limits.min_gbs > 0.0).then_some(limits.min_gbs),
            started_unix_ms,
            client: VersionView::current(),
        }
    }

    pub(crate) fn measurements(&self) -> Measurements {
        let mut all = Measurements::new();
        for run in &self.runs {
            all.entry(run.nodes.clone()).or_default().push(run.bandwidth_gbs);
        }
        all
    }

    /// Adds the findings of a complete search.
    pub(crate) fn conclude(&mut self, found: Diagnosis) {
        let mut problems = Vec::new();
        for node in &found.slow_nodes {
            problems.push(ALL_REDUCE.failed(
                format!(
                    "{node} is slow or fails with healthy partners{}",
                    self.evidence(|nodes| nodes.contains(node))
                ),
                format!("Run `rowen node drain {node}`, and then `rowen doctor` on that node."),
            ));
        }
        for (one, other) in &found.slow_links {
            let (both, one, other) = (one | other, host_list(one), host_list(other));
            problems.push(ALL_REDUCE.failed(
                format!("the link between {one} and {other} is slow{}", self.evidence(|nodes| *nodes == both)),
                format!("Check the cables and switches between {one} and {other}, with `ibdiagnet`, or with `nvidia-smi nvlink --status` inside an NVLink domain."),
            ));
        }
        if !found.unresolved.is_empty() {
            let evidence = self.evidence(|nodes| nodes.is_subset(&found.unresolved));
            problems.push(ALL_REDUCE.failed(
                format!("no pair of {} passes{evidence}", host_list(&found.unresolved)),
                "Read that job's output with `rowen logs`. Check --command and --min-bandwidth, and run `rowen doctor` on a node. If the nodes are one rack, check its switches.",
            ));
        }
        // The search forgives one failure, but wrong values or a crash deserve attention even if they do not recur.
        let measurements = self.measurements();
        for run in &self.runs {
            if let Some(failure) = &run.failure
                && measurements[&run.nodes].iter().any(Option::is_some)
            {
                problems.push(ALL_REDUCE.warning(
                    format!("one of two runs on {} failed: {failure}", host_list(&run.nodes)),
                    format!("Read its output with `rowen logs {}`.", run.job),
                ));
            }
        }
        let speeds = self.runs.iter().filter_map(|run| run.bandwidth_gbs);
        if let Some((least, most)) = speeds.clone().reduce(f64::min).zip(speeds.reduce(f64::max)) {
            problems = ALL_REDUCE
                .or_ok(problems, format!("no node or link is slow: {least} to {most} GB/s"));
        }
        self.findings.extend(problems);
        if !found.unpaired.is_empty() {
            self.findings.push(ALL_REDUCE.warning(
                format!(
                    "not tested (no other node has the same GPUs): {}",
                    host_list(&found.unpaired)
                ),
                "Test at least two nodes with the same GPUs together.",
            ));
        }
        if !found.nvlink_only.is_empty() {
            let nodes = host_list(&found.nvlink_only);
            self.findings.push(ALL_REDUCE.skipped(format!("the network adapters of {nodes} are not tested, because NVLink connects these nodes")));
        }
        (self.slow_nodes, self.slow_links) =
            (found.slow_nodes, found.slow_links.into_iter().collect());
    }

    /// A finding if the shell has not found the command in any run so far. Further runs would be pointless.
    pub(crate) fn missing_command(&self) -> Option<Finding> {
        let is_missing = |run: &Run| run.failure.as_deref() == Some("exit code 127");
        (!self.runs.is_empty() && self.runs.iter().all(is_missing)).then(|| {
            ALL_REDUCE.failed(
                format!("the command was not found{}", self.evidence(|_| true)),
                "Install nccl-tests in the agent's PATH on every node, or use --command with a full path. The jobs do not inherit your environment.",
            )
        })
    }

    /// Describes the last run whose nodes match, in parentheses.
    fn evidence(&self, matches: impl Fn(&Group) -> bool) -> String {
        let run = self.runs.iter().rfind(|run| matches(&run.nodes));
        run.map(|run| format!(" (job {}: {})", run.job, run.result())).unwrap_or_default()
    }
}

impl Run {
    pub(crate) fn result(&self) -> String {
        self.bandwidth_gbs
            .map(|gbs| format!("{gbs} GB/s"))
            .or_else(|| self.failure.clone())
            .unwrap_or_default()
    }
}
