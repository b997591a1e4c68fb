//! The name and a one-sentence description of each invariant that [`super`] checks.

/// Invariants, each with its sentence.
macro_rules! checks {
    ($($check:ident $sentence:literal,)*) => {
        /// An invariant of the state.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Check {
            $(#[doc = $sentence] $check,)*
        }

        impl Check {
            /// All invariants.
            pub const ALL: &[Check] = &[$(Check::$check,)*];
        }

        impl std::fmt::Display for Check {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(match self {
                    $(Check::$check => $sentence,)*
                })
            }
        }
    };
}

checks! {
    FaultsInFabric "every faulty part is in the fabric",
    WorstCounts "a part's health is the worst reported value",
    UnfitByFault "a GPU is unhealthy exactly when it has a fault",
    SlotsAgree "GPU slots match allocations",
    OnNodes "allocations are on existing nodes",
    ShareAsAsked "a GPU share matches its request",
    OneOwner "a GPU has one owner, or shares that total at most 1000",
    MeterFollows "usage meters match GPU owners",
    SharesVersioned "GPU shares require cluster version 2",
    LiveTask "a live allocation has a live task",
    EpochsFromLog "epochs are applied log indexes",
    OwnerKnows "an allocation's owner refers to it",
    NothingOnLost "nothing runs on a lost node",
    AttemptAllocated "an attempt has an allocation",
    PortOnce "a node's port belongs to at most one gang",
    RestartsAsked "a job does not exceed its restart limit",
    StoppingReasoned "a stopping job has a reason",
    EndedTimed "an ended job has an end time",
    ExclusiveAlone "an exclusive domain has one gang",
    HoldOfHolding "a pending placement belongs to a job that is waiting for it",
    HoldSchedulable "pending placements are on schedulable nodes",
    OneHold "a GPU has at most one pending placement",
    HoldWaits "a pending placement waits for a stopping allocation",
    HoldsAgree "GPU slots match pending placements",
    SparesAsked "spare nodes belong to a gang that requested them",
    SparesFree "no gang runs on a spare node",
    SparesDerived "the index of spare nodes matches the state",
    InstancesListed "a filler lists its instances",
    WarmAreSurplus "only evictable instances beyond a filler's wanted number are kept warm",
    RemovedGoes "a removed filler is deleted with its last instance",
    QueueUse "a queue's usage is the sum of its gangs",
    UserUse "a user's usage is the sum of the user's gangs",
    UserLimit "a user stays within the per-user limit",
    QueueLimit "a queue stays within its limits",
    QueueNames "queue names are unique",
    QueueTree "the queue hierarchy has no cycles",
    QueuesVersioned "queues require cluster version 2",
    CellEach "each guaranteed shape has a cell",
    CellAsGuaranteed "a cell matches its guaranteed shape",
    OneCell "a node is in at most one cell",
    WindowOfQueue "a reservation's queue exists",
    PromisedOnce "reservations of a node do not overlap",
    ReservationsVersioned "reservations require cluster version 2",
    SoldOnce "leases and reservations of a node do not overlap",
    BuyerAlone "a leased node runs only its buyer's jobs, and those jobs run nowhere else",
    TenuresCounted "a lease's counts match its assigned nodes",
    BreachWritten "a committed node that is out of service is recorded as an SLA violation",
    BilledOnce "each moment of a lease is billed once",
    KeyOfOccupant "a node has its buyer's partition key from before provisioning until after deprovisioning",
    PartitionsDistinct "no partition key has two buyers, no GUID has two nodes, and their indexes match the state",
    MarketDerived "the market indexes match the state",
    KeysUnique "API keys have unique secrets, and unique names within a tenant",
    KeyOfBuyer "an API key belongs to a buyer",
    KeysDerived "the indexes of API keys match the state",
    SumsCurrent "open token sums belong to the current month, and close on time",
    TokensOwed "a buyer's open token sums count against its credit",
    IdsOnce "IDs are never reused",
    TenantJobs "a tenant's job count matches its jobs",
    TextsShared "a shared script or environment is stored once, while jobs need it",
    TextsCounted "a tenant's byte count matches its stored scripts and environments",
    VersionRead "this build supports the cluster version",
    UnsureWait "restored jobs wait for earlier node leases to expire",
    TimingVersioned "stored timing requires cluster version 2",
    TimingKept "the timing is valid",
    TimingFromLog "the timing was set at an applied log index",
    TimeAddsUp "allocated + idle + down = elapsed",
    LoadRecorded "the load history ends with the current gang usage",
    MetersAgree "usage meters match the ledger",
    DigestsFresh "digests match a fresh computation",
    IndexDerived "the capacity index matches the state",
    QueueDerived "the index of queued jobs matches the state",
    TimedDerived "the index of job deadlines matches the state",
    EndedDerived "the index of ended jobs matches the state",
    GrowingDerived "the index of gangs that can grow matches the state",
    LackingDerived "the index of gangs with missing nodes matches the state",
    PowerDerived "the planned power draw matches the state",
    MovableDerived "the index of movable gangs matches the state",
    ExclusiveDerived "the index of exclusive jobs matches the state",
    StoppingDerived "the index of stopping allocations matches the state",
    GangsDerived "the index of the tasks of gangs matches the state",
    InstancesDerived "the index of filler instances matches the state",
    VictimsDerived "the victims that a pending placement counts as gone have ended",
    MixDerived "the index of single-worker requests matches the state",
    NamesDerived "the index of filler and queue names matches the state",
    PlacesDerived "the index of node names and positions matches the state",
    HomesDerived "the index of node ownership over time matches the state",
    ImpairedDerived "the index of nodes with faulty links matches the state",
    RepairOutOfService "a node in repair is out of service, and is empty while its repair command runs",
    BlockedWaits "a blocked job does not run",
    TasksOfArray "an array has one row for each live task, and ends with its last task",
    MembersTogether "the members of a job with roles start and stop with it, and queues count its extra replicas",
    ParentKept "a job is kept until its dependents have started",
    AttemptOwns "an attempt owns its allocation",
    AllOrNothing "a gang has a number of workers that its job allows",
    StoppingNoticed "a stopping gang has a stop request",
    StepInside "a step uses only resources of its job's current allocation that no other step has",
    RunsWhole "a gang is running only when all of its tasks have started",
}
