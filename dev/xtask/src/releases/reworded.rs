//! The messages that the end-to-end tests of each release expect, and their current wording.
//!
//! Message text is not part of the stable interface. These tables may change only such text: a test that needs a
//! different code, key or exit code has found an incompatibility.

/// Pairs of an old and a new string literal, without the quotes. Only whole literals are replaced, and each old literal
/// must occur in the release's tests.
pub(crate) type Reworded = &'static [(&'static str, &'static str)];

/// For the tests of 0.1.0.
pub(crate) const V0_1_0: Reworded = &[
    ("nowhere, which is not there", "unknown node nowhere"),
    ("the gang runs on without a control plane", "the gang keeps running without a control plane"),
    (
        "no acknowledged job is lost, none is there twice",
        "no acknowledged job is lost or duplicated",
    ),
    ("the gang goes on, or requeues whole", "the gang continues or is requeued as a whole"),
    (" on node1 ended with 3 ", " on node1 exited with code 3 "),
    ("there is no node, rack or domain rack-99", "node, rack or domain rack-99 not found"),
    ("the last ", "last saved "),
    ("ROWEN_NOTICE_URL: is not set", "ROWEN_NOTICE_URL is not set"),
    ("longest-lease: is 7200000 ms", "longest-lease: 7200000 ms exceeds"),
    ("the backup is damaged at byte", "the backup is corrupt at byte"),
    (
        "worker 0 on n1 was lost: it could not be launched: task folder",
        "worker 0 on n1 was lost: it could not be launched: cannot create the task directory",
    ),
    ("replica 9 has no vote", "to: replica 9 is not a voter"),
    ("must stay", "there would be no quorum"),
    ("not to 1000000", "index 1000000 is required"),
    ("ask another replica", "use another replica"),
    ("does not take this certificate", "rejected this certificate"),
    (
        "the certificate is agent/n1's; issue one for agent/n2",
        "belongs to agent/n1; issue a certificate for agent/n2",
    ),
    ("lab is not tenant fab's", "lab does not belong to tenant fab"),
    ("submits for fab alone", "can submit only for tenant fab"),
    ("tenant: fab has no queue", "tenant fab has no queue"),
    ("does not follow the one before it", "the hash chain is broken"),
    ("keeps 1 of 2 places", "keeps 1 of 2 worker slots"),
    ("job 2 has ended", "job 2 has already ended"),
    ("next plan", "next scheduling cycle"),
    (
        "timing.kill_ms: is 100; choose 500 to",
        "timing.kill_ms: 100 is out of range; use a value from 500 to",
    ),
    (
        "timing.heartbeat_ms: is 2000; choose 1 to a third",
        "timing.heartbeat_ms: 2000 is out of range",
    ),
];

/// For the tests of 0.2.0.
pub(crate) const V0_2_0: Reworded = &[
    ("nowhere, which is not there", "unknown node nowhere"),
    ("the gang runs on without a control plane", "the gang keeps running without a control plane"),
    (
        "no acknowledged job is lost, none is there twice",
        "no acknowledged job is lost or duplicated",
    ),
    ("the gang goes on, or requeues whole", "the gang continues or is requeued as a whole"),
    (" on node1 ended with 3 ", " on node1 exited with code 3 "),
    ("there is no node, rack or domain rack-99", "node, rack or domain rack-99 not found"),
    ("the last ", "last saved "),
    ("ROWEN_NOTICE_URL: is not set", "ROWEN_NOTICE_URL is not set"),
    ("while a job waits or runs", "while a job is waiting or running"),
    (
        "rowen: {gone} lines of stdout are gone here",
        "rowen: {gone} lines of stdout were truncated here",
    ),
    ("ended with 2", "exited with code 2"),
    ("its probe fails", "readiness probe failed"),
    ("the new file serves", "the new revision is serving"),
    ("told to end", "stopping: "),
    ("longest-lease: is 7200000 ms", "longest-lease: 7200000 ms exceeds"),
    ("the backup is damaged at byte", "the backup is corrupt at byte"),
    (
        "worker 0 on n1 was lost: it could not be launched: task folder",
        "worker 0 on n1 was lost: it could not be launched: cannot create the task directory",
    ),
    ("no buyer", "is not a buyer"),
    ("is not your tenant's", "does not belong to your tenant"),
    ("not free", "not available for that period"),
    ("replica 9 has no vote", "to: replica 9 is not a voter"),
    ("must stay", "there would be no quorum"),
    ("replica {id} was taken out of the cluster", "replica {id} was removed from the cluster"),
    ("not to 1000000", "index 1000000 is required"),
    ("ask another replica", "use another replica"),
    ("does not take this certificate", "rejected this certificate"),
    (
        "the certificate is agent/n1's; issue one for agent/n2",
        "belongs to agent/n1; issue a certificate for agent/n2",
    ),
    ("lab is not tenant fab's", "lab does not belong to tenant fab"),
    ("submits for fab alone", "can submit only for tenant fab"),
    ("tenant: fab has no queue", "tenant fab has no queue"),
    ("does not follow the one before it", "the hash chain is broken"),
    ("keeps 1 of 2 places", "keeps 1 of 2 worker slots"),
    ("job 2 has ended", "job 2 has already ended"),
    ("next plan", "next scheduling cycle"),
    ("job {id} is ann's", "job {id} belongs to ann"),
    ("if you mean ann's, write its number, {id}", "to select ann's job, use its ID, {id}"),
    ("queue default allows 100 at most", "maximum of 100 for queue default"),
    ("one user may have 4 GPUs of queue default", "queue default is limited to 4 GPUs per user"),
    (
        "timing.kill_ms: is 100; choose 500 to",
        "timing.kill_ms: 100 is out of range; use a value from 500 to",
    ),
    (
        "timing.heartbeat_ms: is 2000; choose 1 to a third",
        "timing.heartbeat_ms: 2000 is out of range",
    ),
];
