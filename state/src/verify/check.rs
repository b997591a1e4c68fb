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
    FaultsInFabric "faulty parts are in the fabric",
    WorstCounts "what counts of a part is the worst said",
    UnfitByFault "a GPU is unfit where a fault says so",
    SlotsAgree "slots and allocations agree",
    OnNodes "allocations lie on nodes",
    ShareAsAsked "a share is what was asked for",
    OneOwner "one owner a GPU, or sharers of 1000",
    MeterFollows "the meter follows the owners",
    SharesVersioned "shares belong to version 2",
    LiveTask "a live allocation has a live task",
    EpochsFromLog "epochs come from the log",
    OwnerKnows "an allocation's owner knows it",
    NothingOnLost "nothing runs on a lost node",
    AttemptAllocated "an attempt has an allocation",
    PortOnce "a port of a node belongs to one gang",
    RestartsAsked "a job fails no more often than it may",
    StoppingReasoned "stopping has a reason",
    EndedTimed "ended has a time",
    ExclusiveAlone "an exclusive domain has one gang",
    HoldOfHolding "a hold belongs to a holding job",
    HoldSchedulable "holds lie on schedulable nodes",
    OneHold "one hold a GPU",
    HoldWaits "a hold waits for a victim",
    HoldsAgree "slots and holds agree",
    SparesAsked "spares belong to a gang that asked for them",
    SparesFree "no gang is on a spare node",
    SparesDerived "spares are derived",
    InstancesListed "a filler lists its instances",
    RemovedGoes "a removed filler goes with its last instance",
    QueueUse "a queue has what its gangs have",
    UserUse "a user has what his gangs have",
    UserLimit "a user keeps his limit",
    QueueLimit "a queue keeps its limits",
    QueueNames "queues have names of their own",
    QueueTree "queues stand below others, not in rings",
    QueuesVersioned "queues belong to version 2",
    CellEach "a shape has a cell each",
    CellAsGuaranteed "a cell is the shape that is guaranteed",
    OneCell "a node is in one cell",
    WindowOfQueue "a window is for a queue",
    PromisedOnce "a node is promised once at a time",
    ReservationsVersioned "reservations belong to version 2",
    SoldOnce "a node is promised to one lease or reservation at a time",
    BuyerAlone "a leased node has only its buyer's jobs, and these run nowhere else",
    TenuresCounted "a lease counts the nodes that it has",
    BreachWritten "what is promised and not in service is written down as a breach",
    BilledOnce "each moment of a lease is billed once",
    MarketDerived "the lists of the market are derived",
    IdsOnce "ids are given out once",
    TenantJobs "a tenant has the jobs that are counted",
    TextsShared "a text is kept once, for the jobs that need it",
    TextsCounted "a tenant has the texts that are counted",
    VersionRead "the version is one that this build reads",
    UnsureWait "unsure jobs wait for earlier leases",
    TimingVersioned "timing belongs to version 2",
    TimingKept "the timing can be kept",
    TimingFromLog "the timing comes from the log",
    TimeAddsUp "allocated + idle + down = elapsed",
    LoadRecorded "the record ends with what gangs have",
    MetersAgree "meters and ledger agree",
    DigestsFresh "digests are fresh sums",
    IndexDerived "the flat index is derived",
    QueueDerived "the queue is derived",
    TimedDerived "timed jobs are derived",
    EndedDerived "ended jobs are derived",
    GrowingDerived "gangs that grow are derived",
    LackingDerived "gangs that lack nodes are derived",
    MovableDerived "gangs that may be moved are derived",
    ExclusiveDerived "exclusive jobs are derived",
    StoppingDerived "allocations that stop are derived",
    MixDerived "what jobs of one worker take is derived",
    NamesDerived "names of fillers and queues are derived",
    PlacesDerived "names and positions of nodes are derived",
    HomesDerived "whose a node is at what time is derived",
    ImpairedDerived "nodes that faulty links slow down are derived",
    BlockedWaits "a blocked job does not run",
    TasksOfArray "an array has one row for a live task, and ends with its last task",
    ParentKept "a job is kept until its children have started",
    AttemptOwns "an attempt owns its allocation",
    AllOrNothing "all or nothing",
    StoppingNoticed "a stopping gang has its notice",
    RunsWhole "a gang runs when all its tasks came",
}
