//! Tests a cluster with TLS: who may manage keys and read the catalog, and the gateway's own certificate.

use std::fs;
use std::path::Path;
use std::process::Command;

use rowen_api::v1::WatchCatalogRequest;
use rowen_api::v1::gateway_service_client::GatewayServiceClient;
use rowen_tls::Connector;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tonic::Code;
use tonic::transport::Endpoint;

use super::fixture::{ask, ask_until, connect, deploy, sell_chat, set_price};
use crate::cluster::curl::Curl;
use crate::cluster::group::Group;
use crate::rig::{ROWEN, shared, text, wait};

#[test]
fn with_tls_each_role_has_only_its_own_permissions() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(1);
    let gateway = start_https_gateway(&mut group);
    let acme = connect(&gateway, &sell_chat(&group, &json!({})));
    ask_until(&acme, "chat", 200);

    group.ok(&["buyer", "set", "bolt", "--credit", "10"]);
    let token = group.ok(&["token", "create", "bolt", "--role", "buyer", "--tenant", "bolt"]);
    // A client with a token needs only the CA certificate.
    let trust = group.folder.join("trust");
    fs::create_dir(&trust).unwrap();
    fs::copy(group.folder.join("tls-1/ca.crt"), trust.join("ca.crt")).unwrap();
    let bolt = |args: &[&str]| {
        let mut command = Command::new(ROWEN);
        command.args(args).env("ROWEN_ADDR", &group.addrs[0]).env("ROWEN_TLS", &trust);
        command.env("ROWEN_TOKEN", &token).output().unwrap()
    };
    let as_bolt = |args: &[&str]| -> Value {
        let output = bolt(&[args, &["-o", "json"]].concat());
        assert!(output.status.success(), "{args:?}: {}", text(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let created = as_bolt(&["key", "create", "app"]);
    assert_eq!(created["key"]["tenant"], "bolt");
    let listed = as_bolt(&["key", "list"]);
    assert_eq!(listed["keys"], json!([created["key"]]));
    let other = group.json(&["key", "show", "app", "--tenant", "acme"])["id"].to_string();
    for args in [
        &["key", "show", &other][..],
        &["key", "set", &other, "--rpm", "1"],
        &["key", "revoke", &other],
        &["key", "revoke", "app", "--tenant", "acme"],
        &["key", "create", "stolen", "--tenant", "acme"],
        &["key", "confirm", "--all"],
        &["model", "price", "chat", "--input", "0", "--output", "0"],
        &["model", "ration", "chat", "--rpm", "1"],
    ] {
        let output = bolt(args);
        assert!(!matches!(output.status.code(), Some(0 | 2)), "{args:?}: {output:?}");
    }
    deploy(&group, "own", &json!({"serve": {"model": "own", "engine": "vllm", "tenant": "acme"}}));
    set_price(&group, "own");
    let prices = as_bolt(&["price", "list"]).to_string();
    assert!(prices.contains(r#""chat""#) && !prices.contains(r#""own""#), "{prices}");
    group.ok(&["model", "price", "own", "--input", "1", "--output", "1", "--from", "+7d"]);
    let withdraw = |flags: &[&str]| {
        text(&group.rowen(&[&["model", "price", "own", "--withdraw"], flags].concat()).stderr)
    };
    let warning = withdraw(&[]);
    let from = warning.split("`--from ").nth(1).unwrap().split('`').next().unwrap();
    assert_eq!([withdraw(&["--from", from]), withdraw(&[])], ["", ""]);

    let own = connect(&gateway, created["secret"].as_str().unwrap());
    assert_eq!(ask(&own, "chat").status, 200);
    as_bolt(&["key", "revoke", "app"]);
    ask_until(&own, "chat", 401);
    assert_eq!(ask(&acme, "chat").status, 200);

    let certificate = |name: &str| group.folder.join(name);
    assert_eq!(watch_catalog(&group, &certificate("gateway-g1")), Ok(()));
    group.issue("tenant", "bolt", "bolt");
    for other in ["tls-1/operator", "agent-n1", "bolt"] {
        let outcome = watch_catalog(&group, &certificate(other));
        assert_eq!(outcome, Err(Code::PermissionDenied), "{other}");
    }
    let listed = group.with(certificate("gateway-g1").to_str().unwrap(), &["key", "list"]);
    assert_eq!(listed.status.code(), Some(4), "{listed:?}");
}

/// Returns a client that trusts only the gateway's public certificate.
fn start_https_gateway(group: &mut Group) -> Curl {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let [cert, key] = ["public.crt", "public.key"]
        .map(|name| group.folder.join(name).to_str().unwrap().to_owned());
    fs::write(&cert, issued.cert.pem()).unwrap();
    fs::write(&key, issued.signing_key.serialize_pem()).unwrap();
    let url = group.start_gateway("g1", &["--https-cert", &cert, "--https-key", &key]);
    assert!(url.starts_with("https://"), "{url}");
    Curl::new(url).with(&["--cacert", &cert, "--http1.1"])
}

fn watch_catalog(group: &Group, certificate: &Path) -> Result<(), Code> {
    Runtime::new().unwrap().block_on(async {
        let endpoint = Endpoint::from_shared(format!("http://{}", group.addrs[0])).unwrap();
        let channel = Connector::open(Some(certificate)).unwrap().connect_lazy(&endpoint);
        let request = WatchCatalogRequest {
            gateway: "test".into(),
            separate_instances: true,
            ..Default::default()
        };
        let stream = GatewayServiceClient::new(channel).watch_catalog(request).await;
        stream.map(drop).map_err(|status| status.code())
    })
}

#[test]
fn the_only_instance_is_stopped_if_it_answers_without_its_key() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(1);
    start_https_gateway(&mut group);
    sell_chat(&group, &json!({"command": format!("ROWEN_API_KEY= exec '{ROWEN}' sim engine")}));
    let cause = "answers /v1/chat/completions without its key";
    wait("the stop", 30, || {
        group.json(&["filler", "show", "chat"]).to_string().contains(cause).then_some(())
    });
    assert!(group.json(&["status"])["problems"].to_string().contains(cause));
}
