//! Converts a site's names to names that Rowen accepts.

use rowen_state::scheduler::claims::LEASED_QUEUE;

const MAX_NAME_CHARS: usize = 63;

/// The name of the queue, tenant or reservation that stands for a Slurm name. For example, `abc@H100` becomes `abc-h100`.
pub fn site_name(name: &str) -> String {
    match name {
        LEASED_QUEUE => name.to_owned(),
        _ => replace_others(&name.to_ascii_lowercase(), "._-"),
    }
}

/// The name of a job in Rowen. Slurm's commands show the original name.
pub fn job_name(name: &str) -> String {
    match replace_others(name, "._-:+=@") {
        name if name.is_empty() => "job".to_owned(),
        name if name.bytes().all(|byte| byte.is_ascii_digit()) => format!("job-{name:.59}"),
        name => name,
    }
}

fn replace_others(name: &str, punctuation: &str) -> String {
    let is_other = |c: char| !c.is_ascii_alphanumeric();
    let kept = |c: char| if !is_other(c) || punctuation.contains(c) { c } else { '-' };
    let name: String =
        name.trim_start_matches(is_other).chars().map(kept).take(MAX_NAME_CHARS).collect();
    name.trim_end_matches(is_other).to_owned()
}
