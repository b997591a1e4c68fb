//! Finds access rules that protect less than their operator expects.

use rowen_api::v1::{ClusterStatus, Queue};

use super::finding::{Check, Finding};

const KUBERNETES: Check = Check("kubernetes");
const ACCOUNTS: Check = Check("accounts");

/// Warns if pods can bypass Rowen to reach GPUs.
pub(crate) fn of_pods(status: &ClusterStatus) -> Vec<Finding> {
    Vec::from_iter(status.has_gpu_policy.map(|is_enforced| match is_enforced {
        true => KUBERNETES.ok("privileged pods and NVIDIA's runtime are kept away from Rowen's nodes"),
        false => KUBERNETES.warning(
            "a privileged pod, or one with NVIDIA's runtime, can use every GPU of its node",
            "Set `gpuAccessPolicy.enabled=true` in the Helm chart, and list the namespaces of your node plugins in `gpuAccessPolicy.exemptNamespaces`.",
        ),
    }))
}

/// Warns of each queue that has stored `all` as the name of a denied account.
pub(crate) fn of_queues(queues: &[Queue]) -> Vec<Finding> {
    let specs = queues.iter().filter_map(|queue| queue.spec.as_ref());
    let denies_all = |name: &String| name.eq_ignore_ascii_case("all");
    specs
        .filter(|spec| spec.policy.iter().flat_map(|own| &own.deny_accounts).any(denies_all))
        .map(|spec| {
            let name = &spec.name;
            ACCOUNTS.warning(
                format!("queue {name} denies only an account that is named `all`, and not every account"),
                format!("Run `rowen queue set {name} --deny-accounts none`, and set `--allow-accounts` to the accounts that may use it, or to `none`."),
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use rowen_api::v1::{QueuePolicy, QueueSpec};

    use super::*;
    use crate::doctor::finding::Status;

    #[test]
    fn only_a_cluster_with_pods_needs_the_policy() {
        let statuses = [None, Some(false), Some(true)].map(|has_gpu_policy| {
            of_pods(&ClusterStatus { has_gpu_policy, ..Default::default() })
                .pop()
                .map(|one| one.status)
        });
        assert_eq!(statuses, [None, Some(Status::Warning), Some(Status::Ok)]);
    }

    #[test]
    fn a_stored_denial_of_all_accounts_is_reported() {
        let queue = |name: &str| {
            let policy =
                Some(QueuePolicy { deny_accounts: vec![name.into()], ..Default::default() });
            let spec = Some(QueueSpec { name: format!("no-{name}"), policy, ..Default::default() });
            Queue { spec, ..Default::default() }
        };
        let findings = of_queues(&[queue("lab"), queue("all")]);
        assert!(matches!(&findings[..], [one] if one.message.starts_with("queue no-all ")));
    }
}
