//! The stored representation of fillers, which are preemptible inference deployments.

use std::sync::Arc;

use imbl::OrdSet;
use rowen_planted::{Bug, planted};
use serde::{Deserialize, Deserializer, Serialize};

use crate::{
    model::{AllocationId, FillerId, NodeId, Since, reasons::Why},
    scheduler::{
        fillers::{Autoscaled, Backoff, CachedFile, Revision, Rollout, warm::WarmInstances},
        jobs::FillerSpec,
        nodes::{Allocation, Owner, Stop, TaskPhase},
        sites::SiteTargets,
    },
};

const HOUR_MS: u64 = 3_600_000;

/// A filler's desired state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FillerState {
    /// Instances are started on idle GPUs.
    Active,
    /// Its instances are ended, and none is started.
    Draining,
    /// Its instances are ended, and it is removed with the last one.
    Removing,
}

/// A filler deployment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filler {
    /// Its id.
    pub id: FillerId,
    /// The spec of the latest deployment.
    pub spec: Arc<FillerSpec>,
    /// The desired state.
    pub state: FillerState,
    /// Live instances, oldest first.
    #[serde(deserialize_with = "read_instances")]
    pub instances: OrdSet<AllocationId>,
    /// Number of the newest instance.
    pub last_number: u64,
    /// GPU-microseconds of instances that have ended.
    pub gpu_us: u128,
    /// How many instances were evicted for gangs.
    pub evictions: u64,
    /// How many instances in a row have ended by themselves. One that ran for a minute or longer begins a new count.
    pub failures: u32,
    /// No instance of the present specification starts before this time, on any node.
    pub backoff_until_ms: u64,
    /// Why it has fewer instances than requested. `None` if it has all that it may have, or has not been planned yet.
    pub reason: Option<Why>,
    /// Each eviction moves this time on by an hour divided by `evictions_per_h`. If it is almost an hour ahead, there
    /// were too many evictions: see [`Filler::is_worn`].
    pub calm_ms: u64,
    /// Earlier specifications that some instances still run, oldest first.
    pub former: Vec<Former>,
    /// The last instance that ended by itself since it was deployed.
    pub failure: Option<Failure>,
    /// The progress of its revisions, from version 3.
    pub rollout: Box<Rollout>,
    /// The logged decisions of autoscaling.
    pub autoscaled: Since<4, Autoscaled>,
    /// Where autoscaling last needed the instances. See [`Filler::site_targets`].
    pub(crate) sites: Since<6, SiteTargets>,
    /// See [`Filler::warm_instances`].
    pub(crate) warm: Since<7, WarmInstances>,
}

/// Unlike the set's own reader, that of a `Vec` does not trust the stored length when it reserves memory.
pub(super) fn read_instances<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<OrdSet<AllocationId>, D::Error> {
    Vec::<AllocationId>::deserialize(from).map(OrdSet::from_iter)
}

/// A change of a filler that exists. From version 3 on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FillerEdit {
    /// Deploys a specification of which one instance runs until it is promoted.
    Canary(Box<FillerSpec>),
    /// Lets the specification of a canary replace all instances.
    Promote,
    /// Deploys the last specification that worked, with the present numbers of instances.
    Rollback,
    /// Changes the numbers of instances.
    Scale {
        /// The new maximum.
        max: u32,
        /// The new minimum. If absent, the current one is kept, as far as the maximum allows.
        min: Option<u32>,
    },
    /// Replaces every instance with a rolling update. From version 4 on.
    Restart,
    /// Like `Restart`, with new versions of the filler's files.
    RestartWith(Vec<CachedFile>),
}

/// An instance that ended by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The number of the instance among those of its filler, from 1.
    pub number: u64,
    /// The node on which it ran. Its log is still there.
    pub node: NodeId,
    /// The exit code that its agent reported. It is 128 + signal if the instance was killed.
    pub exit_code: i32,
    /// The agent's message about its exit.
    pub message: String,
    /// When it ended.
    pub at_ms: u64,
}

/// An earlier specification of a filler that was deployed again since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Former {
    /// The spec of that deployment.
    pub spec: Arc<FillerSpec>,
    /// The number of the last instance that was started with it. The first one follows the last of the specification
    /// before.
    pub last_number: u64,
}

impl Filler {
    pub(crate) fn new(id: FillerId, spec: FillerSpec) -> Self {
        Filler {
            id,
            spec: Arc::new(spec),
            state: FillerState::Active,
            instances: OrdSet::new(),
            last_number: 0,
            gpu_us: 0,
            evictions: 0,
            failures: 0,
            backoff_until_ms: 0,
            reason: None,
            calm_ms: 0,
            former: Vec::new(),
            failure: None,
            rollout: Box::default(),
            autoscaled: Since::default(),
            sites: Since::default(),
            warm: Since::default(),
        }
    }

    /// Records that the newest instances, which `former` does not cover yet, run `spec`.
    pub(crate) fn close_range(&mut self, spec: Arc<FillerSpec>) {
        let last_number = self.last_number;
        match self.former.last_mut() {
            _ if self.instances.is_empty() => {}
            Some(last) if last.last_number == last_number => {}
            Some(last) if last.spec == spec => last.last_number = last_number,
            _ => self.former.push(Former { spec, last_number }),
        }
    }

    /// Where a specification has failed, and until when none of its instances starts.
    pub(crate) fn backoff_mut(
        &mut self,
        revision: Option<Revision>,
    ) -> Option<(&mut Backoff, &mut u64)> {
        match revision? {
            Revision::Present => Some((&mut self.rollout.backoff, &mut self.backoff_until_ms)),
            Revision::Fallback => self
                .rollout
                .worked
                .as_mut()
                .map(|worked| (&mut worked.backoff, &mut worked.until_ms)),
        }
    }

    /// Whether it earns more with a GPU than another filler.
    pub fn outbids(&self, other: &Filler) -> bool {
        match planted(Bug::CheapOutbids) {
            false => self.value_micros() > other.value_micros(),
            true => self.value_micros() < other.value_micros(),
        }
    }

    /// How long an instance on a drained node waits for its successor at most.
    pub fn drain_limit_ms(&self) -> u64 {
        (3 * self.warm_up_ms()).max(600_000)
    }

    /// When an instance is replaced if its probe keeps failing. `None` if the probe passes.
    pub fn gives_up_at_ms(&self, instance: &Allocation) -> Option<u64> {
        let (failing, task) = (instance.service.failing.as_ref()?, &instance.tasks[0]);
        let patience = self.spec.serving.patience;
        Some(match task.phase {
            TaskPhase::Ready => failing.since_ms + patience.hung_after_ms(),
            _ => task.since_ms + patience.never_ready_after_ms(self.spec_of(instance).warm_up_ms),
        })
    }

    /// Counts an eviction for a gang toward the limit of evictions per hour.
    pub(crate) fn wear(&mut self, now_ms: u64) {
        if let Some(per_h) = self.spec.evictions_per_h {
            self.calm_ms = self.calm_after(1, per_h, now_ms);
        }
    }

    /// The value of [`Filler::calm_ms`] after this many more evictions.
    fn calm_after(&self, evictions: u64, per_h: u32, now_ms: u64) -> u64 {
        let each_ms = HOUR_MS / u64::from(per_h);
        (self.calm_ms.max(now_ms) + evictions * each_ms).min(now_ms + HOUR_MS)
    }

    /// Whether the filler has reached its limit of evictions per hour, so that it receives only its minimum. The limit
    /// is a leaky bucket (ITU-T I.371, GCRA).
    pub fn is_worn(&self, now_ms: u64) -> bool {
        self.is_worn_after(0, now_ms)
    }

    /// Whether the filler would be [worn](Filler::is_worn) after this many more evictions.
    pub fn is_worn_after(&self, evictions: u64, now_ms: u64) -> bool {
        self.spec.evictions_per_h.is_some_and(|per_h| {
            let each_ms = HOUR_MS / u64::from(per_h);
            self.calm_after(evictions, per_h, now_ms) > now_ms + HOUR_MS - each_ms
        })
    }

    /// Where its instances are needed, if it is autoscaled and its demand depends on the site.
    pub fn site_targets(&self) -> Option<&SiteTargets> {
        Some(&*self.sites)
            .filter(|sites| !sites.all.is_empty() && self.wanted_instances().is_some())
    }

    /// How many instances it may have now.
    pub fn may_have(&self, now_ms: u64) -> u32 {
        if self.is_worn(now_ms) { self.min_instances() } else { self.max_instances() }
    }

    /// The earlier spec with which an instance was started, or `None` for the current spec.
    fn former_of(&self, instance: &Allocation) -> Option<&Former> {
        let Owner::Instance { number, .. } = instance.owner else { return None };
        self.former.iter().find(|former| number <= former.last_number)
    }

    /// Whether an instance runs another spec than the current one. An older instance is current if its spec was
    /// deployed again.
    pub fn is_former(&self, instance: &Allocation) -> bool {
        self.former_of(instance).is_some_and(|former| former.spec.runs_differently(&self.spec))
    }

    /// The specification with which an instance was started.
    pub fn spec_of(&self, instance: &Allocation) -> &FillerSpec {
        self.former_of(instance).map_or(&self.spec, |former| &former.spec)
    }

    /// Whether an instance of it is up, and passes its probe where it has one.
    pub fn is_ready(&self, instance: &Allocation) -> bool {
        match instance.tasks[0].phase {
            _ if !instance.are_peers_up() => false,
            TaskPhase::Running => self.spec_of(instance).readiness.is_none(),
            phase => phase == TaskPhase::Ready && instance.service.failing.is_none(),
        }
    }

    /// Whether clients may call an instance. It must be ready. A stopping instance stays listed until its withdrawal
    /// begins.
    pub fn lists(&self, instance: &Allocation, now_ms: u64) -> bool {
        let withdraw_ms = self.spec_of(instance).withdraw_ms;
        let left = |stop: Stop| stop.since_ms + stop.withdraw_ms <= now_ms + withdraw_ms;
        self.is_ready(instance) && !instance.stop.is_some_and(left)
    }

    /// How long a stopping instance can keep serving, in milliseconds: half of its grace period, excluding the
    /// withdrawal. It is 0 if the instance is not ready, or no replacement could warm up in time.
    pub(crate) fn serves_on_ms(&self, instance: &Allocation) -> u64 {
        let half_ms = instance.notice_ms.saturating_sub(self.spec_of(instance).withdraw_ms) / 2;
        let pays = self.is_ready(instance) && self.warm_up_ms() < half_ms;
        if pays { half_ms } else { 0 }
    }
}
