//! Tests that a route calls every public RPC. A handler that has no route is dead code, which the compiler rejects.

use std::{collections::BTreeSet, fs, path::Path};

use prost::Message as _;

/// The services that only Rowen's own processes call.
const INTERNAL: [&str; 5] =
    ["AgentService", "BatchService", "GatewayService", "PodService", "ReplicaService"];

#[rustfmt::skip]
const EXCEPTIONS: [&str; 24] = [
    // Machines call these to join the cluster.
    "AdmitReplica", "GetAuthority", "IntroduceUser", "JoinGateway", "JoinLoginNode", "JoinNode", "JoinReplica", "RenewCertificate", "ReportFeeder",
    // These precede authentication, which every route requires.
    "GetInvitation", "GetLogin", "Login", "RedeemLink",
    // Only the console's sign-in needs a session.
    "OpenSession",
    // These are the layouts of console pages.
    "GetFleet", "GetOverview", "GetTraffic", "ListActivity",
    // A session streams in both directions.
    "Enter",
    // The server itself has the route `/v1/fillers/{name}/endpoints`.
    "GetEndpoints",
    // This only pipelines `SubmitJob`.
    "SubmitJobs",
    // The keys are useless without the batch store. Gateways serve the files.
    "ExportBatchFiles",
    // These belong to the setup of the nodes' user database, like the flags of agents.
    "GetAccounts", "SetAccounts",
];

#[test]
fn every_public_rpc_has_a_route() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let files = [source.join("routes"), source.join("returned"), source]
        .into_iter()
        .flat_map(|dir| fs::read_dir(dir).unwrap());
    let code: String =
        files.filter_map(|file| fs::read_to_string(file.unwrap().path()).ok()).collect();
    let code = code.replace([' ', '\n', '_'], "");
    let protocol = prost_types::FileDescriptorSet::decode(rowen_api::DESCRIPTORS).unwrap();
    let services = protocol.file.iter().flat_map(|file| &file.service);
    let public = services
        .filter(|service| !INTERNAL.contains(&service.name()))
        .flat_map(|service| &service.method);
    let uncalled = public
        .map(|rpc| rpc.name())
        .filter(|rpc| !code.contains(&format!("().{}(", rpc.to_lowercase())));
    assert_eq!(uncalled.collect::<BTreeSet<_>>(), EXCEPTIONS.into());
}
