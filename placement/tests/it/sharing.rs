//! The rule for who may share a GPU, as the manual states it. It shares no code with apply or the planner.

use rowen_state::{
    Cluster,
    model::{AllocationId, Feature},
    scheduler::{jobs::FillerSpec, nodes::GpuSlot},
};

#[derive(Clone, Debug)]
pub(crate) struct Who {
    tenant: String,
    kind: Kind,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Job,
    HostedModel,
    OtherFiller,
}

impl Who {
    pub(crate) fn job(tenant: &str) -> Who {
        Who { tenant: tenant.into(), kind: Kind::Job }
    }

    pub(crate) fn filler(spec: &FillerSpec) -> Who {
        let kind = if spec.serving.serve.is_some() { Kind::HostedModel } else { Kind::OtherFiller };
        Who { tenant: spec.tenant.clone(), kind }
    }

    pub(crate) fn may_meet(&self, cluster: &Cluster, other: &Who) -> bool {
        let kinds = (self.kind, other.kind);
        let clash =
            matches!(kinds, (Kind::Job, Kind::HostedModel) | (Kind::HostedModel, Kind::Job));
        !cluster.has(Feature::SeparateShares) || (self.tenant == other.tenant && !clash)
    }

    /// Whether it may meet all sharers of a GPU except `victims`.
    pub(crate) fn may_join(
        &self,
        cluster: &Cluster,
        slot: &GpuSlot,
        victims: &[AllocationId],
    ) -> bool {
        slot.sharers.iter().filter(|share| !victims.contains(&share.allocation)).all(|share| {
            let one = cluster.allocations().get(share.allocation).unwrap();
            let other = match cluster.instance_with_filler(one.id) {
                Some((_, filler)) => Who::filler(filler.spec_of(one)),
                None => Who::job(&one.tenant),
            };
            self.may_meet(cluster, &other)
        })
    }
}
