//! The decisions that a planning cycle proposes. Apply revalidates each decision against the state at the time that the
//! plan is committed.

pub(crate) mod commit;
pub(crate) mod places;
pub(crate) mod shapes;
pub(crate) mod victims;

use rowen_derive::Deserialize;
use serde::Serialize;

pub use self::victims::shares_limit;
use crate::{
    model::{
        AllocationId, FillerId, JobId, NodeId, Place,
        reasons::{Wait, Why},
    },
    scheduler::{fillers::Revision, power::Shedding},
};

/// One decision of a plan. For a job with roles, `places` has the workers of all required members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decision {
    /// Start a gang on free GPUs.
    Start {
        /// The job of the gang.
        job: JobId,
        /// The places of its workers, by rank.
        places: Vec<Place>,
        /// Why these GPUs were chosen.
        why: Why,
    },
    /// Hold GPUs for a gang, and start it when all of them are clear.
    Hold {
        /// The job of the gang.
        job: JobId,
        /// The places of its workers, by rank.
        places: Vec<Place>,
        /// The allocations that must stop first. Each has GPUs, cores or memory that the gang needs on a node of
        /// `places`, or uses a limit that the gang needs. Those that are not stopping yet are preempted.
        victims: Vec<AllocationId>,
        /// Why these GPUs and these victims were chosen.
        why: Why,
    },
    /// Start one instance of a filler on free GPUs.
    StartInstance {
        /// The filler.
        filler: FillerId,
        /// The place of the instance.
        place: Place,
    },
    /// Updates the reason of a waiting gang.
    Wait {
        /// The job of the gang.
        job: JobId,
        /// Why it waits now.
        reason: Wait,
    },
    /// Updates the reason why a filler has fewer instances than requested.
    Unfilled {
        /// The filler.
        filler: FillerId,
        /// The reason, or `None` if it has all that it may have.
        reason: Option<Why>,
    },
    /// Replaces a gang's attempt that has fewer workers than requested with a larger one, from version 2. The next
    /// attempt receives a pending placement, and the current one stops with its grace period.
    Grow {
        /// The job of the gang.
        job: JobId,
        /// The places of the next attempt, by rank. GPUs of the present attempt may be among them.
        places: Vec<Place>,
        /// Instances of fillers, and from version 7 on gangs, that have to leave first.
        victims: Vec<AllocationId>,
        /// Why the gang grows now, and why these GPUs were chosen.
        why: Why,
    },
    /// Complete the places for the next attempt of a gang that has lost some and kept the others. From version 2 on.
    Swap {
        /// The job of the gang.
        job: JobId,
        /// All places of the next attempt, by rank: those that were kept, and new ones.
        places: Vec<Place>,
        /// Instances of fillers, and from version 7 on gangs, that have to leave first.
        victims: Vec<AllocationId>,
        /// Which nodes take the place of which.
        why: Why,
    },
    /// Keep more spare nodes for a gang, in case it loses a node. From version 2 on.
    Spare {
        /// The job of the gang.
        job: JobId,
        /// The nodes that are added to its spare nodes.
        nodes: Vec<NodeId>,
    },
    /// Moves a gang to make room for another, from version 2. The next attempt receives a pending placement of the same
    /// size, and the current one stops with its grace period.
    Move {
        /// The job of the gang.
        job: JobId,
        /// The places of the next attempt, by rank.
        places: Vec<Place>,
        /// Instances of fillers that have to leave first.
        victims: Vec<AllocationId>,
        /// The job for which the gang moves, and why these GPUs were chosen.
        why: Why,
    },
    /// Release the hold of a gang, because the queue of another gang is guaranteed what is held. From version 2 on.
    Yield {
        /// The job whose hold is released.
        job: JobId,
        /// The job that receives these GPUs. Its pending placement is the plan's next decision.
        to: JobId,
        /// Why the hold is released.
        why: Why,
    },
    /// Start one instance of a filler with the last specification that worked. From version 3 on.
    StartFallback {
        /// The filler, whose present specification is on trial.
        filler: FillerId,
        /// The place of the instance.
        place: Place,
    },
    /// Stops instances, so that a filler can use their GPUs. From version 3.
    MakeRoom {
        /// The filler.
        filler: FillerId,
        /// Instances of fillers with a lower value, or instances of this filler that run an earlier spec or yield to
        /// its minimum.
        victims: Vec<AllocationId>,
        /// How many of its instances will have room then.
        starts: u32,
    },
    /// Hold GPUs for a gang of which some are on leased nodes. Their spot leases are taken back, unless the nodes are on
    /// their way back already. From version 3 on.
    Recall {
        /// The job of the gang.
        job: JobId,
        /// Its places, by rank.
        places: Vec<Place>,
        /// Filler instances, and from version 4 on gangs, that have to leave its other nodes.
        victims: Vec<AllocationId>,
    },
    /// A decision about an extra replica, other than starting it.
    Replica(ReplicaDecision),
    /// Start one instance with several workers on free GPUs. From version 5.
    StartWorkers {
        /// The filler.
        filler: FillerId,
        /// The revision that the instance runs.
        revision: Revision,
        /// The places of its workers, by rank.
        places: Vec<Place>,
    },
    /// Stops preemptible work because of a power limit.
    Shed(Shedding),
    /// Drains an instance, so that its successor can start in a site that needs it.
    Relocate(AllocationId),
    /// Turns a job's provisional attempt into an ordinary one, because it delays no earlier job.
    Confirm(JobId),
    /// Preempts a provisional attempt in time for a backfill reservation.
    Interrupt {
        /// The job that runs.
        job: JobId,
        /// The job that has the reservation.
        by: JobId,
    },
}

/// A decision about an extra replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaDecision {
    /// Exchange the standing of two replicas of a role, so that the role regains its minimum without a restart.
    Promote {
        /// The required replica that waits, and becomes an extra one.
        waiting: JobId,
        /// The extra replica that runs, and becomes a required one.
        extra: JobId,
    },
    /// Preempt instances of fillers that have a lower value. Nothing is set aside for the replica in the state.
    MakeRoom {
        /// The extra replica that waits.
        extra: JobId,
        /// The instances.
        victims: Vec<AllocationId>,
    },
    /// Preempt an extra replica, because its queue or its user is above a limit.
    OverLimit {
        /// The replica.
        extra: JobId,
    },
}

/// Everything that one planning cycle proposes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The log index up to which the planner knew the state.
    pub based_on: u64,
    /// The decisions, in the order in which they are carried out. If one does not fit the state, the others may still
    /// be carried out.
    pub decisions: Vec<Decision>,
}
