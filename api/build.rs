//! Compiles the protobuf files with protox: no system protoc is needed.

mod codegen;

use std::collections::{BTreeMap, BTreeSet};
use std::{env, error::Error, fs, path::PathBuf};

const FILES: &[&str] = &[
    "rowen/v1/access.proto",
    "rowen/v1/agent.proto",
    "rowen/v1/calendar.proto",
    "rowen/v1/cluster.proto",
    "rowen/v1/common.proto",
    "rowen/v1/console.proto",
    "rowen/v1/dry_run.proto",
    "rowen/v1/filler.proto",
    "rowen/v1/gateway.proto",
    "rowen/v1/health.proto",
    "rowen/v1/goodput.proto",
    "rowen/v1/guest.proto",
    "rowen/v1/job.proto",
    "rowen/v1/job_steps.proto",
    "rowen/v1/join.proto",
    "rowen/v1/ledger.proto",
    "rowen/v1/market.proto",
    "rowen/v1/member.proto",
    "rowen/v1/model.proto",
    "rowen/v1/pod.proto",
    "rowen/v1/power.proto",
    "rowen/v1/queue.proto",
    "rowen/v1/queue_description.proto",
    "rowen/v1/session.proto",
    "rowen/v1/team.proto",
];

/// The interfaces of the kubelet and the container runtime. Each is a package of its own.
const KUBERNETES: &[&str] =
    &["kubernetes/cri.proto", "kubernetes/dra.proto", "kubernetes/registration.proto"];

/// The messages that users see as JSON. They and the messages that they contain derive `JsonSchema`, so their comments
/// become API documentation.
const PUBLIC: &[&str] = &[
    "Accounts",
    "CachedFile",
    "ClusterDefaults",
    "CreatedKey",
    "Diagnostics",
    "DryRunResponse",
    "Earnings",
    "Endpoints",
    "FillerStory",
    "GetQuoteResponse",
    "Guests",
    "HealthChanged",
    "HealthStatus",
    "IdleJobs",
    "Invoice",
    "JobGpus",
    "KeyUsage",
    "LabelRule",
    "Lease",
    "LeaseChange",
    "LedgerReport",
    "ListBatchesResponse",
    "ListStoredFilesResponse",
    "ListBuyersResponse",
    "ListJoinTokensResponse",
    "ListKeysResponse",
    "ListLeasesResponse",
    "ListModelsResponse",
    "ListMembersResponse",
    "ListOffersResponse",
    "ListPricesResponse",
    "ListSecretsResponse",
    "ListTokensResponse",
    "ListUsersResponse",
    "LogSharing",
    "LoginResponse",
    "LogoutResponse",
    "MarketRules",
    "MarketSecretReplaced",
    "MemberChanged",
    "PowerChanged",
    "PowerStatus",
    "Privacy",
    "Replica",
    "ReplicaOf",
    "Sale",
    "Serve",
    "SiteSettings",
    "Timing",
    "Traded",
    "WhoAmIResponse",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    for file in KUBERNETES {
        generator().compile_fds(protox::compile([file], ["proto"])?)?;
    }
    let descriptors = protox::compile(FILES, ["proto"])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    // Reflection and the test that enumerates every RPC read this file.
    fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;
    let mut builder = generator();
    // Every agent has a queue of messages, whose entries are as large as the largest message.
    builder.boxed(".rowen.v1.ReadLog.repository").boxed(".rowen.v1.AgentMessage.kind.hello");
    builder.boxed(".rowen.v1.LogChunk.version");
    // An empty column would move the released columns of token prices in `price list -o csv`.
    builder.field_attribute(
        ".rowen.v1.Price.site",
        "#[serde(skip_serializing_if = \"String::is_empty\")]",
    );
    builder.field_attribute(".rowen.v1.LedgerRow.sums", "#[serde(flatten)]");
    // These fields only take a message apart for display, and are not a part of the JSON interface.
    for field in ["DryRunRejection.parts", "Reason.parts", "Replica.reason_parts"] {
        builder.field_attribute(format!(".rowen.v1.{field}"), "#[serde(skip)]");
    }
    builder
        .type_attribute(".", "#[derive(serde::Serialize)] #[serde(rename_all = \"snake_case\")]");

    let messages = descriptors.file.iter().flat_map(|file| &file.message_type);
    let messages: BTreeMap<_, _> =
        messages.map(|message| (format!(".rowen.v1.{}", message.name()), message)).collect();
    let guarded = messages[".rowen.v1.GuardedRequest"].field.iter().map(|field| {
        (
            field.type_name().trim_start_matches(".rowen.v1.").trim_end_matches("Request"),
            field.number(),
        )
    });
    let guarded: Vec<_> = guarded.collect();
    fs::write(out.join("guarded.rs"), format!("&{guarded:?}"))?;
    fs::write(out.join("guarded_request.rs"), codegen::guarded_request(&guarded))?;
    let mut pending: Vec<_> = PUBLIC.iter().map(|name| format!(".rowen.v1.{name}")).collect();
    let mut seen = BTreeSet::new();
    while let Some(path) = pending.pop() {
        // Scalars, enums and map entries are not top-level messages.
        if let Some(message) = messages.get(&path)
            && seen.insert(path.clone())
        {
            pending.extend(message.field.iter().map(|field| field.type_name().to_owned()));
            builder.type_attribute(path, "#[derive(schemars::JsonSchema)]");
        }
    }
    builder.compile_fds(descriptors)?;
    Ok(())
}

fn generator() -> prost_build::Config {
    let mut config = prost_build::Config::new();
    config.service_generator(Box::new(codegen::Generator::default())).btree_map(["."]);
    config
}
