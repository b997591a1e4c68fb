//! Explains what happens to the jobs of a site that is cut off or dead.

use rowen_api::v1::ClusterStatus;

use super::finding::{Check, Finding};

const CHECK: Check = Check("sites");

/// Warns of each setting that an upgraded cluster with several sites has not chosen.
pub(crate) fn findings(status: &ClusterStatus) -> Vec<Finding> {
    let Some(sites) = status.sites.filter(|sites| sites.count > 1) else { return Vec::new() };
    let explain = |flag: &str, value: Option<bool>, on: &str, off: &str| match value {
        Some(is_on) => CHECK.ok(if is_on { on } else { off }),
        None => CHECK.warning(
            off,
            format!("Run `rowen cluster set-timing --{flag} off` to keep this. With `on`, {on}."),
        ),
    };
    vec![
        explain(
            "local-witnesses",
            sites.local_witnesses.map(|is_on| is_on && status.witnesses),
            "a site that is cut off keeps running its jobs, and the jobs of a dead site wait for an operator",
            "a site that is cut off stops its jobs, and the jobs of a dead site are requeued automatically",
        ),
        explain(
            "local-restarts",
            sites.local_restarts,
            "a job restarts in the site where it ran, unless it sets `any_site`",
            "a job can restart in any site, even one that lacks its checkpoint",
        ),
    ]
}

#[cfg(test)]
mod tests {
    use rowen_api::v1::SiteSettings;

    use super::*;

    #[test]
    fn only_an_open_choice_between_several_sites_has_advice() {
        let text = |count| {
            let sites =
                Some(SiteSettings { count, local_witnesses: None, local_restarts: Some(false) });
            format!(
                "{:?}",
                findings(&ClusterStatus { sites, witnesses: true, ..Default::default() })
            )
        };
        assert_eq!(text(1), "[]");
        assert!(text(2).contains("--local-witnesses off") && !text(2).contains("--local-restarts"));
    }
}
