//! The requests that report faults in the fabric, and that change failure detection.

use clap::Args;
use rowen_api::v1::{self, GpuPart, Part, RailPart, UplinkPart, part::Kind};
use schemars::JsonSchema;
use serde::Deserialize;

use super::value::Span;
use crate::Problem;

/// Settings of failure detection, and the cluster's defaults. Omitted settings keep their values.
#[derive(Clone, Debug, Args, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[group(required = true, multiple = true)]
pub struct TimingRequest {
    /// Heartbeat timeout: how long tasks may run on a node that is cut off from the leader [new clusters: 10s]
    #[arg(long, value_name = "TIME")]
    node_lease: Option<Span>,
    /// Interval between agent heartbeats; at most a third of --node-lease [new clusters: 1s]
    #[arg(long, value_name = "TIME")]
    heartbeat: Option<Span>,
    /// Maximum time that a process takes to exit after SIGKILL; at least 500ms [new clusters: 2s]
    #[arg(long, value_name = "TIME")]
    kill: Option<Span>,
    /// Maximum clock drift between two machines, in parts per million [new clusters: 1000]
    #[arg(long, value_name = "N")]
    drift_ppm: Option<u64>,
    /// Whether nodes vouch for each other, so that tasks keep running during a control plane outage [new clusters: on]
    #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    witnesses: Option<bool>,
    /// Whether witnesses are in their node's site [new clusters: on]
    ///
    /// If on, a site that is cut off keeps running its jobs, and a dead site does not fail over by itself.
    #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    local_witnesses: Option<bool>,
    /// Whether jobs restart only in the site where they ran, unless they set `any_site` [new clusters: on]
    #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    local_restarts: Option<bool>,
    /// Tolerance of a job on several nodes that sets none; a queue's --max-tolerance caps it [new clusters: 45s]
    ///
    /// Such a job survives a network fault for this much longer, and takes this much longer to restart after a node dies.
    #[arg(long, value_name = "TIME")]
    default_tolerance: Option<Span>,
    /// Grace period after a crash, a hang or the loss of a node, for new jobs that set no grace period [new clusters: 10s]
    #[arg(long, value_name = "TIME")]
    default_failure_notice: Option<Span>,
    /// Whether autoscaled models keep the instances that they no longer need, until other work wants their GPUs [new clusters: on]
    ///
    /// The default does not apply on guest nodes, or to a filler that scales to zero or sets `idle` or `keep_warm`.
    #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    default_keep_warm: Option<bool>,
}

impl TimingRequest {
    /// Converts the request.
    pub fn message(self, request: Option<v1::RequestId>) -> v1::SetTimingRequest {
        let TimingRequest {
            node_lease,
            heartbeat,
            kill,
            drift_ppm,
            witnesses,
            local_witnesses,
            local_restarts,
            default_tolerance,
            default_failure_notice,
            default_keep_warm,
        } = self;
        let [node_lease_ms, heartbeat_ms, kill_ms] =
            [node_lease, heartbeat, kill].map(|span| Some(span?.0));
        v1::SetTimingRequest {
            request,
            change: Some(v1::TimingChange {
                node_lease_ms,
                heartbeat_ms,
                kill_ms,
                drift_ppm,
                witnesses,
                local_witnesses,
                local_restarts,
                default_tolerance_ms: default_tolerance.map(|span| span.0),
                default_failure_notice_ms: default_failure_notice.map(|span| span.0),
                default_keep_warm,
            }),
        }
    }
}

/// A new state of GPUs or links.
#[derive(Clone, Debug, Args, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FaultRequest {
    /// New state: `down`, `up`, or a link's remaining bandwidth, for example 50%.
    #[arg(value_name = "STATE")]
    pub state: String,
    /// GPUs or links to mark: gpu:NODE/3, nvlink:NODE/3, rail:NODE/LEAF or uplink:LEAF/SPINE.
    #[arg(required = true, value_name = "PART")]
    parts: Vec<String>,
    /// Mark the part as repaired and use it immediately.
    ///
    /// By default, a recovered part is used only after it has worked for a while.
    #[arg(long)]
    #[serde(default)]
    mended: bool,
    /// Reason to record with the change.
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    #[serde(default)]
    reason: String,
}

impl FaultRequest {
    /// Converts the request.
    pub fn message(&self, request: Option<v1::RequestId>) -> Result<v1::SetHealthRequest, Problem> {
        let left_milli = left_milli(&self.state)?;
        let report = |text: &String| {
            Ok(v1::PartReport {
                part: Some(part(text)?),
                left_milli,
                mended: self.mended,
                reason: self.reason.clone(),
            })
        };
        Ok(v1::SetHealthRequest {
            request,
            parts: self.parts.iter().map(report).collect::<Result<_, Problem>>()?,
        })
    }
}

fn left_milli(state: &str) -> Result<u32, Problem> {
    let wrong = || {
        Problem::new(
            "",
            format!("{state:?} is not a state; use down, up or a percentage such as 50%"),
        )
    };
    match state {
        "down" => Ok(0),
        "up" => Ok(1_000),
        _ => {
            let percent: u32 =
                state.strip_suffix('%').and_then(|number| number.parse().ok()).ok_or_else(wrong)?;
            (percent <= 100).then_some(percent * 10).ok_or_else(wrong)
        }
    }
}

fn part(text: &str) -> Result<Part, Problem> {
    let wrong = || {
        Problem::new(
            "",
            format!(
                "{text:?} is not a GPU or link; use gpu:NODE/3, nvlink:NODE/3, rail:NODE/LEAF or uplink:LEAF/SPINE"
            ),
        )
    };
    let (kind, names) = text.split_once(':').ok_or_else(wrong)?;
    let (of, to) = names.rsplit_once('/').ok_or_else(wrong)?;
    let (of, to) = (of.to_owned(), to.to_owned());
    let gpu =
        |node: String| Ok::<_, Problem>(GpuPart { node, gpu: to.parse().map_err(|_| wrong())? });
    let kind = match kind {
        "gpu" => Kind::Gpu(gpu(of)?),
        "nvlink" => Kind::Nvlink(gpu(of)?),
        "rail" => Kind::Rail(RailPart { node: of, leaf: to }),
        "uplink" => Kind::Uplink(UplinkPart { leaf: of, spine: to }),
        _ => return Err(wrong()),
    };
    Ok(Part { kind: Some(kind) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_and_states_are_words() {
        let rail = RailPart { node: "n1".into(), leaf: "leaf-2".into() };
        assert_eq!(part("rail:n1/leaf-2").unwrap().kind, Some(Kind::Rail(rail)));
        let gpu = GpuPart { node: "n1".into(), gpu: 3 };
        assert_eq!(part("gpu:n1/3").unwrap().kind, Some(Kind::Gpu(gpu)));
        for wrong in ["gpu:n1", "n1/3", "gpu:n1/x", "leaf:a/b"] {
            assert!(
                part(wrong).unwrap_err().text.contains("is not a GPU or link; use gpu:NODE/3"),
                "{wrong}"
            );
        }
        assert_eq!(left_milli("down").unwrap(), 0);
        assert_eq!(left_milli("50%").unwrap(), 500);
        assert!(left_milli("101%").is_err() && left_milli("slow").is_err());
    }
}
