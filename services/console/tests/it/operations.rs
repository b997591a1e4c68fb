//! Compares the console with the protocol, so that it cannot fall behind the command line unnoticed.

#![expect(clippy::unwrap_used, reason = "test helpers fail the test by panicking")]

use std::{collections::BTreeSet, fs, path::Path};

/// The RPCs whose names start like this change nothing.
const READS: [&str; 11] = [
    "Get", "List", "Read", "Watch", "Describe", "Plan", "Preview", "WhatIf", "Why", "WhoAmI",
    "Await",
];

/// The RPCs that the console calls through a function of the REST API.
const THROUGH_REST: [(&str, &str); 5] = [
    ("AddJoinToken", "issue_join_token"),
    ("AddToken", "issue_token"),
    ("InviteMember", "invite_by_name"),
    ("RecordPayment", "pay"),
    ("RotateToken", "rotate"),
];

/// The other RPCs, by the reason why the console does not offer them.
const NOT_OFFERED: [(&str, &str); 8] = [
    (
        "Only Rowen's own programs call them.",
        "Attach SendLog Bridge Standby Quarantine Witness SyncGateway ReportTokens PollBatches ChangeBatches ChangePods \
         ReportFeeder AdmitReplica JoinNode JoinReplica JoinLoginNode JoinGateway RenewCertificate IntroduceUser CreateLink",
    ),
    ("The console uses ChangeJobs and SubmitJob instead.", "CancelJob SubmitJobs"),
    ("Their input is a file that belongs in version control.", "SetFabric DeployFiller"),
    (
        "They download files that are too large for a page.",
        "Backup CollectDiagnostics ExportBatchFiles",
    ),
    (
        "They belong to runbooks that also need a shell on the machines.",
        "RemoveReplica TransferLeadership SetClock ConfirmRestore ForgetNode RepairNode SetHealth RevokeCertificates \
         ReplaceMarketSecret RevokeJoinToken ReleaseUser",
    ),
    (
        "They are set once for a cluster or a contract, and the console shows their result.",
        "SetTiming SetAccounts SetLogSharing DeclarePower RationModel ReserveThroughput",
    ),
    (
        "They undo or complete what only a file or a program can create.",
        "DrainFiller RemoveFiller SignalStep DeleteStoredFile SetPowerLimit",
    ),
    ("A browser could keep the secret's value.", "SetSecret RemoveSecret"),
];

/// The RPCs with a dry run that the console calls without one.
const UNREVIEWED: [(&str, &str); 1] = [("RequeueJob", "It is called only for finished jobs.")];

fn text_below(dir: &Path) -> String {
    let read = |path: &Path| {
        if path.is_dir() { text_below(path) } else { fs::read_to_string(path).unwrap() }
    };
    fs::read_dir(dir).unwrap().map(|entry| read(&entry.unwrap().path())).collect()
}

fn text_of(dir: &str) -> String {
    text_below(&Path::new(env!("CARGO_MANIFEST_DIR")).join(dir))
}

fn calls(source: &str, rpc: &str) -> bool {
    let method = rpc.chars().fold(String::new(), |name, c| {
        name + if c.is_uppercase() { "_" } else { "" } + &c.to_lowercase().to_string()
    });
    let helper = THROUGH_REST.iter().find(|(own, _)| *own == rpc);
    source.contains(
        &helper.map_or(format!(".{}(", &method[1..]), |(_, name)| format!("rowen_rest::{name}(")),
    )
}

#[test]
fn every_change_is_offered_or_has_a_reason() {
    let (protocol, source) = (text_of("../../api/proto/rowen/v1"), text_of("src"));
    // This method of an error has the name of an RPC.
    let source = source.replace(".attach(status)", "");
    let rpcs =
        protocol.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
    let changes = rpcs.filter(|rpc| !READS.iter().any(|start| rpc.starts_with(start)));
    let missing = BTreeSet::from_iter(changes.filter(|rpc| !calls(&source, rpc)));
    let listed = BTreeSet::from_iter(NOT_OFFERED.iter().flat_map(|(_, rpcs)| rpcs.split(' ')));
    let wrong = Vec::from_iter(missing.symmetric_difference(&listed));
    assert!(wrong.is_empty(), "offer these in the console, or correct NOT_OFFERED: {wrong:?}");
}

#[test]
fn every_change_that_can_stop_work_is_reviewed() {
    let source = text_of("src");
    let guarded = rowen_api::GUARDED_RPCS.iter().map(|(rpc, _)| *rpc);
    let unreviewed =
        guarded.filter(|rpc| calls(&source, rpc) && !source.contains(&format!("Kind::{rpc}(")));
    assert_eq!(Vec::from_iter(unreviewed), UNREVIEWED.map(|(rpc, _)| rpc));
}
