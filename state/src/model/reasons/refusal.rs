//! The errors for rejected commands. A rejected command has no effect. [`crate::messages::Words`] formats the errors as messages.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{FieldError, FillerId, JobId, KeyId, LeaseId, LeaseKind, NodeId, ReplicaId};

/// Why a command was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The text of a refusal that was stored while the cluster had version 1 or 2. Version 3 only repeats it.
    OldText {
        /// The kind of refusal.
        kind: Code,
        /// The sentence, for operators.
        text: String,
    },

    // Invalid requests.
    /// A value cannot be accepted.
    Field(FieldError),
    /// A value in a new fabric cannot be accepted.
    Fabric(FieldError),
    /// The command names something that does not exist.
    Absent(Absent),
    /// The name of a new token belongs to another one.
    TokenExists(String),
    /// The secret of a new token belongs to another one.
    SecretExists,
    /// The name of a new reservation belongs to another one that is not over.
    ReservationExists(String),

    // A limit is reached.
    /// There are as many things of a kind as there may be.
    TooMany {
        /// The kind of object whose limit was reached.
        what: Counted,
        /// The limit.
        limit: u64,
    },
    /// A tenant has as many live jobs as it may have.
    TenantHasMany {
        /// The tenant.
        tenant: String,
        /// The limit.
        limit: u64,
    },
    /// Too many clients have sent requests recently to remember the response to another.
    ManyClients,
    /// The request is so old that its answer is forgotten.
    Forgotten,

    // These are about jobs and fillers.
    /// There is no such job, or it ended long ago.
    JobGone(JobId),
    /// The job has ended.
    JobEnded(JobId),
    /// The job cannot be stopped, because it does not run yet.
    JobWaits(JobId),
    /// The job is being stopped already.
    JobStops(JobId),
    /// The filler is being removed, so it cannot be deployed again yet.
    FillerLeaves(String),

    // These are about queues.
    /// Another queue is below the one that would be removed.
    QueueHasQueue {
        /// The queue that would be removed.
        queue: String,
        /// The queue below it.
        below: String,
    },
    /// A reservation is for the queue that would be removed.
    QueueHasReservation {
        /// The queue.
        queue: String,
        /// The reservation.
        reservation: String,
    },
    /// A job is in the queue that would be removed, or in one that would belong to another tenant.
    QueueHasJob {
        /// The queue.
        queue: String,
        /// The job.
        job: JobId,
        /// The tenant of the job, if the queue would belong to another one.
        tenant: Option<String>,
    },

    // These are about nodes, given by their names.
    /// The new fabric has no such node, or one with other GPUs, but the old one is in use.
    NodeInUse(String),
    /// In the new fabric, this job would share an NVLink domain that it wants for itself.
    JobNotAlone(JobId),
    /// The agent of the node has sent a newer report.
    OldReport(String),
    /// Another agent runs tasks on the node.
    OtherAgent(String),
    /// The agent of the node has connected again since the leader missed it.
    NodeCameAgain(String),
    /// The node is reachable, so it is not powered off.
    NodeHeard(String),

    // These are about the cluster itself.
    /// Another replica has this address.
    AddressExists {
        /// That replica.
        replica: ReplicaId,
        /// The address.
        addr: String,
    },
    /// A replica had this id before.
    ReplicaIdUsed(ReplicaId),
    /// Without this replica, the cluster would have none.
    LastReplica,
    /// This replica has not confirmed which versions it supports.
    ReplicaNotAsked(ReplicaId),
    /// The cluster's version does not have the command yet.
    OldVersion {
        /// The version of the cluster.
        version: u32,
        /// The first version that has the command.
        needs: u32,
    },
    /// The version of the cluster rises one by one.
    NotNextVersion {
        /// The version of the cluster.
        version: u32,
        /// The requested version.
        to: u32,
    },
    /// The leader has not set the first timing yet.
    NoTiming,
    /// Another timing is in force.
    OtherTiming {
        /// The log index at which the timing was set that is meant.
        since: u64,
    },
    /// The clock of the state would jump.
    ClockJumps {
        /// How far it would jump.
        by_s: u64,
    },

    // These are about changes of jobs.
    /// The change is only for a job that waits.
    JobStarted(JobId),
    /// Only an operator may release the job.
    HeldByOperator(JobId),
    /// The array has no task with this index that waits or runs.
    TaskEnded {
        /// The array.
        array: JobId,
        /// The index.
        index: u32,
    },
    /// With more time the job would run into a reservation.
    TimeReserved {
        /// The job.
        job: JobId,
        /// How much more time it can have.
        more_s: u64,
    },
    /// With more time the job would run past the planned start of a waiting job.
    TimePromised(JobId),

    // Changes of fillers, which are identified by name.
    /// A canary was requested, but no instance is serving, or the spec has not changed.
    NothingToTry(String),
    /// The filler has no canary.
    NoCanary(String),
    /// No earlier specification of the filler has worked.
    NoEarlierFile(String),
    /// The queue's guarantee protects the minimum of a filler.
    QueueHasFiller {
        /// The queue.
        queue: String,
        /// The filler.
        filler: String,
    },
    /// A lease cannot be bought, extended or ended.
    NoSale(NoSale),
    /// The user name is bound to another identity at the login provider.
    UserBound(String),
    /// The tenant has another API key with this name.
    KeyExists(String),
    /// The API key with this name was revoked.
    KeyRevoked(String),
    /// The filler cannot be restarted while it has a canary.
    HasCanary(String),
    /// An interactive job cannot be requeued.
    JobInteractive(JobId),
    /// The step with this number is not running.
    StepNotRunning(u32),
    /// A step would not fit even if its job had no other steps.
    StepTooLarge {
        /// The step's tasks on one worker.
        tasks: u32,
        /// The GPUs of each worker.
        gpus: u32,
        /// The cores of each worker, or 0 if the job requested none.
        cpus: u32,
    },
    /// The join token is invalid, or does not admit this machine.
    WrongJoinToken,
    /// A joining machine asked for a node name that belongs to another key or was revoked.
    NodeNameUsed(String),
    /// The new fabric omits this node.
    NodeOmitted(String),
    /// The change needs an administrator of the buyer.
    NotAdministrator,
    /// Without this member, the buyer would have no administrator.
    LastAdministrator(String),
    /// A removed member with this name has unfinished jobs, which a new member would control.
    MemberHasJobs(String),
    /// The buyer has a different payment or refund with this reference.
    ReferenceUsed {
        /// Its amount.
        micros: i64,
    },
    /// A refund exceeds the rest of its payment.
    RefundTooLarge {
        /// The amount that has not been refunded.
        left_micros: u64,
    },
    /// A payment exceeds the daily cap of the token that records it.
    DailyCap {
        /// The amount that the token can still record today.
        left_micros: u64,
    },
    /// A member may not lift the limit that an administrator has set on the key with this name.
    KeyLimited(String),
    /// An alias would lead to an alias, because this name is one, or is the model of one.
    AliasChain(String),
}

/// Why a lease cannot be bought, extended or ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoSale {
    /// The buyer may not buy leases of this kind.
    Kind(LeaseKind),
    /// The quote is too old, or its start is too near by now.
    Expired,
    /// A node is not free for that time.
    Taken,
    /// As many GPUs are sold as the operator allows.
    SoldOut,
    /// The price book has no price for some of the time, or one below the floor.
    NoPrice,
    /// The price is not the one that the buyer has agreed to.
    OtherPrice,
    /// The price is above what the buyer would pay.
    AboveMax,
    /// A spot lease would be no longer than its notice, in which nothing starts.
    AllNotice,
    /// The nodes cannot be provisioned by the requested start.
    TooSoon {
        /// The seconds that provisioning needs.
        least_s: u64,
    },
    /// The buyer has too little credit.
    Credit {
        /// The buyer's remaining credit.
        left_micros: u64,
        /// The price of the purchase.
        amount_micros: u64,
    },
    /// The buyer has no credit left for jobs.
    CreditUsed,
    /// The lease has ended, or its notice runs.
    Ended,
    /// The sale would leave too few GPUs for the guarantees of the queues.
    Guaranteed {
        /// How many GPUs could still be sold for that time.
        left_gpus: u64,
    },
    /// The sale would leave too few GPUs for the demand forecast.
    Forecast {
        /// How many GPUs could still be sold for that time.
        left_gpus: u64,
    },
    /// The market is closed.
    Closed,
    /// The term is below the operator's minimum.
    TermTooShort {
        /// The minimum.
        least_ms: u64,
    },
    /// The term is above the operator's maximum.
    TermTooLong {
        /// The maximum.
        most_ms: u64,
    },
    /// The start is further ahead than the operator allows.
    StartTooFar {
        /// How far ahead it may be.
        most_ms: u64,
    },
    /// The operator has not approved a purchase of this size.
    NeedsApproval {
        /// Leases that cost more need approval.
        above_micros: u64,
        /// The amount to approve.
        amount_micros: u64,
    },
    /// The operator has corrected the price since the quote.
    Voided,
    /// The windows leave no time to deprovision and provision the nodes between them.
    WindowsTooClose {
        /// The time that is needed.
        gap_ms: u64,
    },
    /// A power limit during the term leaves too few watts for a spot lease.
    PowerLimit {
        /// The start of the limit.
        from_ms: u64,
        /// The end of its ramp, if it ends.
        until_ms: Option<u64>,
    },
    /// An operator has suspended the buyer.
    BuyerSuspended,
    /// An operator has closed the buyer's account.
    BuyerClosed,
    /// Inference requests or other purchases have reserved credit that the purchase needs.
    CreditReserved {
        /// The amount that they have reserved.
        reserved_micros: u64,
    },
}

impl From<NoSale> for Refusal {
    fn from(why: NoSale) -> Self {
        Refusal::NoSale(why)
    }
}

/// Something that a command names, but that does not exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Absent {
    /// A node, given by its id.
    Node(NodeId),
    /// A node, given by its name.
    NodeNamed(String),
    /// A GPU.
    Gpu {
        /// The node's name.
        node: String,
        /// The GPU's number in it.
        gpu: u16,
    },
    /// A leaf switch.
    Leaf(String),
    /// A link.
    Link {
        /// The node or the leaf at its lower end.
        of: String,
        /// The leaf or the spine at its upper end.
        to: String,
    },
    /// A filler.
    Filler(FillerId),
    /// A queue.
    Queue(String),
    /// A reservation.
    Reservation(String),
    /// A token.
    Token(String),
    /// A replica.
    Replica(ReplicaId),
    /// A secret.
    Secret(String),
    /// A buyer.
    Buyer(String),
    /// A lease.
    Lease(LeaseId),
    /// The binding of a user name.
    Binding(String),
    /// An API key.
    Key(KeyId),
    /// A hosted model that has ever had a price.
    PricedModel(String),
    /// A member of a buyer.
    Member(String),
    /// A buyer's payment, given by its reference.
    Payment(String),
    /// An alias of a model.
    Alias(String),
}

/// The kinds of objects whose number is limited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Counted {
    /// Jobs that wait or run.
    Jobs,
    /// Fillers.
    Fillers,
    /// Queues.
    Queues,
    /// Reservations.
    Reservations,
    /// Faulty GPUs and links.
    Faults,
    /// Tokens.
    Tokens,
    /// People, agents and others whose certificates are revoked.
    Revoked,
    /// Replicas.
    Replicas,
    /// Secrets.
    Secrets,
    /// Lines of the price book.
    Prices,
    /// Buyers.
    Buyers,
    /// Leases.
    Leases,
    /// Bindings of user names.
    Bindings,
    /// API keys.
    Keys,
    /// The steps of one job that wait or run.
    Steps,
    /// Node names that are bound to keys.
    Enrollments,
    /// The members of one buyer.
    Members,
    /// Aliases of models.
    Aliases,
}

/// Kinds of refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Code {
    /// A value cannot be accepted.
    Invalid,
    /// There is no such thing.
    NotFound,
    /// The command does not fit the present state.
    Conflict,
    /// A limit is reached.
    Exhausted,
    /// The request is so old that its answer is forgotten. It was not carried out now.
    Expired,
}

impl Refusal {
    pub(crate) fn too_many(what: Counted, limit: usize) -> Refusal {
        Refusal::TooMany { what, limit: limit as u64 }
    }

    /// The kind of refusal.
    pub fn kind(&self) -> Code {
        match self {
            Refusal::OldText { kind, .. } => *kind,
            Refusal::Field(_) | Refusal::Fabric(_) => Code::Invalid,
            Refusal::Absent(_) | Refusal::JobGone(_) => Code::NotFound,
            Refusal::TooMany { .. } | Refusal::TenantHasMany { .. } | Refusal::ManyClients => {
                Code::Exhausted
            }
            Refusal::Forgotten => Code::Expired,
            _ => Code::Conflict,
        }
    }
}

impl std::error::Error for Refusal {}

impl From<FieldError> for Refusal {
    fn from(error: FieldError) -> Self {
        Refusal::Field(error)
    }
}

impl From<Absent> for Refusal {
    fn from(absent: Absent) -> Self {
        Refusal::Absent(absent)
    }
}
