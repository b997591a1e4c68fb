//! Formats a job's resources and placement constraints, other than its required and preferred levels.

use rowen_spec::duration_text;
use rowen_views::{GroupView, LabelView, ResourcesView, ShapeView, SpreadView};

use super::words;

/// The requested resources other than the number of GPUs: `H100`, `64 CPUs`, `512GiB`.
pub(super) fn resource_details(resources: &ResourcesView, each: &str) -> Vec<String> {
    let cpus = (resources.cpus > 0).then(|| words::count(resources.cpus.into(), "CPU") + each);
    let memory = (resources.memory_mib > 0).then(|| words::memory(resources.memory_mib) + each);
    [resources.gpu_model.clone(), cpus, memory].into_iter().flatten().collect()
}

/// `with tier gold or silver`.
fn label_text(label: &LabelView) -> String {
    let LabelView { key, test, values } = label;
    match test.as_str() {
        "in" => format!("with {key} {}", values.join(" or ")),
        "not-in" => format!("without {key} {}", values.join(" or ")),
        "missing" => format!("without a label {key}"),
        _ => format!("with a label {key}"),
    }
}

/// `, in groups of 8 inside one block of 2 inside one nvlink, at most 2 in one node`.
pub(super) fn text(shape: &ShapeView) -> String {
    let mut text = String::new();
    for (at, GroupView { workers, level, preferred }) in shape.groups.iter().enumerate() {
        let of = if at == 0 { ", in groups of" } else { " of" };
        let may = if *preferred { " if possible" } else { "" };
        text += &format!("{of} {workers} inside one {level}{may}");
    }
    if shape.balanced {
        text += ", balanced";
    }
    for SpreadView { workers, level } in &shape.spread {
        text += &format!(", at most {workers} in one {level}");
    }
    if let Some(wait_ms) = shape.locality_wait_ms {
        text += &format!(", waits up to {} for its preferred placement", duration_text(wait_ms));
    }
    if !shape.gpu_models.is_empty() {
        text += &format!(", on {}", shape.gpu_models.join(" or "));
    }
    for label in &shape.labels {
        text += &format!(", {}", label_text(label));
    }
    for label in &shape.preferred_labels {
        text += &format!(", preferably {}", label_text(label));
    }
    match shape.exclusive.as_deref() {
        None => {}
        Some("nvlink") => text += ", with exclusive use of its NVLink domains",
        Some(_) => text += ", with exclusive use of its nodes",
    }
    match (shape.min_workers, shape.grow_after_ms) {
        (Some(least), Some(after_ms)) => {
            text += &format!(
                ", or at least {least} workers, growing after {}",
                duration_text(after_ms)
            );
        }
        (Some(least), None) => text += &format!(", or at least {least} workers"),
        _ => {}
    }
    if let Some(spares) = shape.spare_nodes {
        text += &format!(", with {}", words::count(spares.into(), "spare node"));
    }
    if let Some(after_ms) = shape.move_after_ms {
        text += &format!(", may be moved after {}", duration_text(after_ms));
    }
    text
}
