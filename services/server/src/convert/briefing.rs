//! Builds the briefing that lets an agent run its tasks without a leader: its witnesses and its tasks' deadlines.

use rowen_api::v1;
use rowen_state::{
    Cluster,
    model::NodeId,
    scheduler::nodes::{Node, Owner, Witness, WitnessSet},
};

/// The briefing with a node's newest set.
pub(crate) fn briefing(
    view: &Cluster,
    set: &WitnessSet,
    deadlines: Vec<v1::Deadline>,
) -> v1::Briefing {
    let address =
        |one: &Witness| v1::WitnessAddress { key: one.key.to_vec(), addr: one.addr.clone() };
    let witnesses = witness_set_id(view, set).map(|id| v1::WitnessSet {
        id: Some(id),
        timeout_ms: set.timeout_ms.unwrap_or(0),
        witnesses: set.witnesses.iter().map(address).collect(),
    });
    v1::Briefing { witnesses, deadlines }
}

/// `None` for the default set, which was never assigned.
pub(crate) fn witness_set_id(view: &Cluster, set: &WitnessSet) -> Option<v1::Epoch> {
    (set.index > 0).then(|| v1::Epoch { incarnation: view.meta().incarnation, index: set.index })
}

/// `None` if the agent does not support witnesses.
pub(super) fn witness(node: NodeId, hello: &v1::Hello) -> Option<Witness> {
    let key = hello.witness_key.as_slice().try_into().ok()?;
    let (host, port) = (&hello.addr, u16::try_from(hello.witness_port).ok()?);
    let is_ipv6 = host.contains(':') && !host.starts_with('[');
    let addr = if is_ipv6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    Some(Witness { node, key, addr })
}

/// The time limits and lease ends of the tasks on a node.
pub(crate) fn deadlines(view: &Cluster, node: &Node) -> Vec<v1::Deadline> {
    const LEASE_ENDS: (v1::StopKind, &str) =
        (v1::StopKind::Preemption, "the lease of the node ends");
    let lease = view.commerce().lease_on(node).filter(|lease| lease.phase.serves());
    let mut all = Vec::new();
    let mut add = |allocation: u64, cluster_ms: u64, (kind, reason): (v1::StopKind, &str)| {
        all.push(v1::Deadline { allocation, cluster_ms, reason: reason.into(), kind: kind.into() });
    };
    for allocation in node.owners().into_iter().filter_map(|id| view.allocations().get(id)) {
        let Owner::Gang { job, .. } = allocation.owner else { continue };
        let Some(job) = view.jobs().get(job) else { continue };
        if let Some(limit_ms) = job.attempt_limit_ms(view) {
            // A gang that is still starting may not hear from a leader again.
            let at_ms = job
                .limit_ms()
                .or_else(|| {
                    view.jobs().get(job.whole())?.limit_ms().filter(|_| job.spec.is_replica())
                })
                .unwrap_or(allocation.bound_ms + limit_ms);
            add(
                allocation.id.0,
                at_ms,
                (v1::StopKind::TimeLimit, "the job reached its time limit"),
            );
        }
        if let Some(lease) = lease {
            add(allocation.id.0, lease.end_ms().saturating_sub(lease.notice_ms), LEASE_ENDS);
        }
    }
    if let Some((lease, ssh)) = lease.zip(node.sold.as_ref().and_then(|tenure| tenure.live_ssh())) {
        add(ssh.allocation.0, lease.end_ms(), LEASE_ENDS);
    }
    all
}
