//! Formats a job's placement constraints other than its level, as text and JSON. This module only displays them.

use rowen_api::v1::{JobSpec, LabelRule};
use serde::Serialize;

use super::words;
use crate::files::duration_text;

/// What a job asks of the fabric; left out where it asks nothing.
#[derive(Debug, Serialize)]
pub(crate) struct ShapeView {
    /// Outer to inner.
    groups: Vec<GroupView>,
    balanced: bool,
    spread: Vec<SpreadView>,
    locality_wait_ms: Option<u64>,
    gpu_models: Vec<String>,
    labels: Vec<LabelView>,
    preferred_labels: Vec<LabelView>,
    /// node or nvlink.
    exclusive: Option<String>,
    min_workers: Option<u32>,
    grow_after_ms: Option<u64>,
    /// Kept from other gangs beside its own.
    pub(crate) spare_nodes: Option<u32>,
    move_after_ms: Option<u64>,
}

#[derive(Debug, Serialize)]
struct GroupView {
    workers: u32,
    level: String,
    preferred: bool,
}

#[derive(Debug, Serialize)]
struct SpreadView {
    workers: u32,
    level: String,
}

#[derive(Debug, Serialize)]
struct LabelView {
    key: String,
    test: String,
    values: Vec<String>,
}

impl LabelView {
    /// `with tier gold or silver`.
    fn words(&self) -> String {
        let LabelView { key, test, values } = self;
        match test.as_str() {
            "in" => format!("with {key} {}", values.join(" or ")),
            "not-in" => format!("without {key} {}", values.join(" or ")),
            "missing" => format!("without a label {key}"),
            _ => format!("with a label {key}"),
        }
    }
}

impl ShapeView {
    pub(crate) fn new(spec: &JobSpec) -> Option<ShapeView> {
        let plain = JobSpec {
            groups: Vec::new(),
            balanced: false,
            spread: Vec::new(),
            locality_wait_ms: 0,
            gpu_models: Vec::new(),
            node_labels: Vec::new(),
            preferred_labels: Vec::new(),
            exclusive: String::new(),
            min_workers: 0,
            grow_after_ms: 0,
            spare_nodes: 0,
            move_after_ms: 0,
            ..spec.clone()
        };
        if plain == *spec {
            return None;
        }
        let group = |group: &rowen_api::v1::Group| GroupView {
            workers: group.workers,
            level: group.level.clone(),
            preferred: group.preferred,
        };
        let spread = |spread: &rowen_api::v1::Spread| SpreadView {
            workers: spread.workers,
            level: spread.level.clone(),
        };
        let label = |rule: &LabelRule| LabelView {
            key: rule.key.clone(),
            test: rule.test.clone(),
            values: rule.values.clone(),
        };
        Some(ShapeView {
            groups: spec.groups.iter().map(group).collect(),
            balanced: spec.balanced,
            spread: spec.spread.iter().map(spread).collect(),
            locality_wait_ms: words::some(spec.locality_wait_ms),
            gpu_models: spec.gpu_models.clone(),
            labels: spec.node_labels.iter().map(label).collect(),
            preferred_labels: spec.preferred_labels.iter().map(label).collect(),
            exclusive: words::some_text(&spec.exclusive),
            min_workers: (spec.min_workers > 0).then_some(spec.min_workers),
            grow_after_ms: words::some(spec.grow_after_ms),
            spare_nodes: (spec.spare_nodes > 0).then_some(spec.spare_nodes),
            move_after_ms: words::some(spec.move_after_ms),
        })
    }

    /// `, in groups of 8 inside one block of 2 inside one nvlink, at most 2 in one node`.
    pub(crate) fn words(&self) -> String {
        let mut text = String::new();
        for (at, GroupView { workers, level, preferred }) in self.groups.iter().enumerate() {
            let of = if at == 0 { ", in groups of" } else { " of" };
            let may = if *preferred { " if possible" } else { "" };
            text += &format!("{of} {workers} inside one {level}{may}");
        }
        if self.balanced {
            text += ", balanced";
        }
        for SpreadView { workers, level } in &self.spread {
            text += &format!(", at most {workers} in one {level}");
        }
        if let Some(wait_ms) = self.locality_wait_ms {
            text += &format!(", waits {} for what it prefers", duration_text(wait_ms));
        }
        if !self.gpu_models.is_empty() {
            text += &format!(", on {}", self.gpu_models.join(" or "));
        }
        for label in &self.labels {
            text += &format!(", {}", label.words());
        }
        for label in &self.preferred_labels {
            text += &format!(", preferably {}", label.words());
        }
        match self.exclusive.as_deref() {
            None => {}
            Some("nvlink") => text += ", alone in its NVLink domains",
            Some(_) => text += ", alone on its nodes",
        }
        match (self.min_workers, self.grow_after_ms) {
            (Some(least), Some(after_ms)) => {
                text += &format!(
                    ", or {least} workers at least, grows after {}",
                    duration_text(after_ms)
                );
            }
            (Some(least), None) => text += &format!(", or {least} workers at least"),
            _ => {}
        }
        if let Some(spares) = self.spare_nodes {
            text += &format!(", with {}", words::count(spares.into(), "spare node"));
        }
        if let Some(after_ms) = self.move_after_ms {
            text += &format!(", may be moved after {}", duration_text(after_ms));
        }
        text
    }
}
