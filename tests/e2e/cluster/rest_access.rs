//! Tests who may use the REST API of a follower with TLS: roles, tenants, the audit log and the public certificate.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::curl::Curl;
use super::group::Group;
use super::rest::pages;
use crate::rig::{shared, wait};

/// The roles that may use each operation, written independently of the server's table. Operators may use all of them.
/// `buyer` stands for an `account` token from an operator, for a `member` and for an `admin`.
const POLICY: &[(&str, &str)] = &[
    ("viewer submitter auditor billing buyer payments", "get_identity create_console_link log_out"),
    ("viewer submitter auditor billing buyer", "get_report get_ledger"),
    ("auditor billing buyer", "list_members"),
    ("viewer submitter auditor buyer", "get_log_sharing"),
    ("", "replace_market_secret"),
    ("admin", "set_log_sharing invite_member set_member rotate_member_token remove_member"),
    ("account admin", "set_privacy"),
    ("viewer submitter auditor billing", "list_teams get_team"),
    ("submitter", "change_team_members use_team"),
    ("", "set_team remove_team"),
    ("payments", "record_payment"),
    ("viewer submitter auditor buyer", "get_job_gpus list_idle_jobs"),
    ("submitter buyer", "list_secrets set_secret remove_secret signal_step dry_run"),
    ("viewer submitter auditor billing", "get_cluster"),
    ("viewer submitter auditor billing buyer", "list_limits"),
    ("viewer submitter auditor", "get_fabric diff_fabric stream_occupancy list_faults what_if"),
    ("auditor billing buyer", "list_buyers download_invoice export_usage get_earnings"),
    ("submitter buyer", "cancel_batch delete_batch_file"),
    ("auditor", "export_audit_log"),
    (
        "",
        "list_tokens create_token remove_token list_join_tokens create_join_token revoke_join_token list_users release_user \
         revoke_certificates set_price get_market_rules set_market_rules set_buyer set_buyer_status record_correction \
         invite_buyer set_fabric report_faults get_health_policy set_health_policy reset_breaker forget_node remove_replica \
         transfer_leadership set_timing set_clock confirm_restore download_backup stream_diagnostics",
    ),
    (
        "viewer submitter auditor buyer",
        "list_jobs list_finished_jobs get_job explain_job watch_job stream_job_logs stream_job_events stream_filler_logs",
    ),
    (
        "submitter buyer",
        "submit_job plan_job change_job change_jobs cancel_job requeue_job hold_job release_job signal_job",
    ),
    (
        "viewer submitter auditor billing",
        "get_status list_queues get_queue list_reservations get_inventory get_power",
    ),
    ("viewer submitter auditor", "get_node_history get_checks"),
    ("viewer submitter auditor", "list_nodes get_node list_fillers get_filler get_filler_events"),
    ("auditor billing buyer", "list_offers list_prices list_leases get_lease get_invoice"),
    ("buyer", "get_quote buy_lease preview_lease extend_lease change_lease_keys end_lease"),
    (
        "submitter auditor billing buyer",
        "list_models list_keys get_key get_key_usage list_batches list_batch_files",
    ),
    ("submitter buyer", "create_key set_key revoke_key"),
    (
        "",
        "price_model withdraw_model alias_model ration_model reserve_throughput confirm_key restart_filler",
    ),
    (
        "",
        "repair_node test_node trust_node get_guests set_power_limit declare_power \
         cordon_node drain_node undrain_node set_queue remove_queue reserve_nodes cancel_reservation deploy_filler \
         scale_filler promote_filler roll_back_filler drain_filler remove_filler",
    ),
];

/// A body that passes validation, so that the request reaches authorization.
fn body(operation: &str) -> Value {
    match operation {
        "submit_job" | "plan_job" => json!({"name": "x", "hold": true, "command": "true"}),
        "deploy_filler" => {
            json!({"name": "f", "model": "m", "instances": {"max": 1}, "value_per_gpu_hour": 1, "command": "true", "resources": {"gpus": 1}})
        }
        "change_job" => json!({"priority": 1}),
        "change_jobs" => json!({"jobs": [999], "action": "cancel"}),
        "signal_job" => json!({"signal": "USR1"}),
        "scale_filler" => json!({"max_instances": 1}),
        "reserve_nodes" => json!({"name": "r", "nodes": "none", "duration": "1h"}),
        "set_power_limit" => json!({"domain": "site=none", "limit": "1MW"}),
        "declare_power" => json!({"gpu_model": "none", "host": "1kW"}),
        "get_quote" => json!({"gpus": 8, "duration": "1h"}),
        "buy_lease" | "preview_lease" => json!({"quote": "none"}),
        "extend_lease" => json!({"duration": "1h"}),
        "reserve_throughput" => json!({"tenant": "acme", "tokens_per_minute": 1, "hour_micros": 1}),
        "create_key" => json!({"name": "k"}),
        "price_model" => json!({"input_micros": 1, "output_micros": 1}),
        "create_token" => json!({"name": "t", "role": "viewer"}),
        "set_secret" => json!({"value": "v"}),
        "revoke_certificates" => json!({"identity": "agent/gone"}),
        "signal_step" => json!({"step": 0, "signal": "TERM"}),
        "dry_run" => json!({"method": "POST", "path": "/v1/jobs/999/cancel"}),
        "what_if" => json!({"drain": ["none"]}),
        "set_price" => json!({"gpu_model": "H100", "kind": "spot", "gpu_hour_micros": 1}),
        "record_payment" => json!({"amount_micros": 1, "reference": "r"}),
        "invite_member" => json!({"name": "new"}),
        "set_member" => json!({"admin": true}),
        "set_buyer_status" => json!({"status": "active"}),
        "set_log_sharing" => json!({"tenant": "acme", "shared": false}),
        "set_privacy" => json!({"store_responses": true}),
        "record_correction" => json!({"amount_micros": 1, "reason": "r"}),
        "report_faults" => json!({"state": "down", "parts": ["gpu:none/0"]}),
        "set_health_policy" => json!({"checks": []}),
        "forget_node" => json!({"checked": false}),
        "transfer_leadership" => json!({"to": 999}),
        "confirm_restore" => json!({"i_checked": true}),
        "set_clock" => json!({"unix_ms": 1}),
        "download_backup" => json!({"passphrase": "short"}),
        _ => json!({}),
    }
}

#[test]
fn a_follower_serves_each_caller_with_its_own_permissions() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 3);
    group.agent_flags.push("--allow-root-buyers");
    let anonymous = follower_with_public_certificate(&mut group);
    group.start_agents(1);
    group.ok(&["price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", "2"]);
    group.ok(&["buyer", "set", "acme", "--credit", "100"]);
    let token = |role: &str| {
        let create =
            |flags: &[&str]| group.ok(&[&["token", "create", role, "--role"], flags].concat());
        let member = |flags: &[&str]| {
            group.ok(&[&["member", "invite", role, "--tenant", "acme"], flags].concat());
            group.ok(&["member", "rotate", role, "--tenant", "acme"])
        };
        let token = match role {
            "account" => create(&["buyer", "--tenant", "acme"]),
            "submitter" => create(&[role, "--user", "ann"]),
            "payments" => create(&[role, "--daily-cap", "1"]),
            "member" => member(&[]),
            "admin" => member(&["--admin"]),
            _ => create(&[role]),
        };
        let curl = anonymous.header(&format!("Authorization: Bearer {token}"));
        wait("the token to reach the follower", 10, || {
            (curl.get("/v1/whoami").status == 200).then_some(())
        });
        (role.to_owned(), curl)
    };
    let roles = [
        "account",
        "viewer",
        "submitter",
        "auditor",
        "billing",
        "operator",
        "payments",
        "member",
        "admin",
    ]
    .map(token);

    a_buyer_leases_a_node(&roles[0].1);
    a_buyer_manages_a_key(&roles[0].1);
    certificates_identify_forwarded_requests(&group, &anonymous, &roles[2].1, &roles[5].1);
    the_role_matrix_holds(&anonymous, &roles);
}

/// Returns a client that trusts only the public certificate.
fn follower_with_public_certificate(group: &mut Group) -> Curl {
    let number = group.leader() % 3 + 1;
    let directory = group.folder.join("public");
    let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("tls.crt"), issued.cert.pem()).unwrap();
    fs::write(directory.join("tls.key"), issued.signing_key.serialize_pem()).unwrap();
    let config = fs::read_to_string(group.config(number)).unwrap();
    fs::write(group.config(number), format!("public_tls = {directory:?}\n{config}")).unwrap();
    group.end(number, Signal::SIGTERM);
    group.serve(number);
    // The command line still receives the cluster's certificate.
    wait("the restart", 30, || group.at(number, &["job", "list"]).status.success().then_some(()));
    assert_ne!(group.leader(), number);
    let (host, port) = group.addrs[number - 1].split_once(':').unwrap();
    let (trusted, route) = (directory.join("tls.crt"), format!("localhost:{port}:{host}"));
    Curl::new(format!("https://localhost:{port}")).with(&[
        "--cacert",
        trusted.to_str().unwrap(),
        "--resolve",
        &route,
    ])
}

fn a_buyer_leases_a_node(buyer: &Curl) {
    assert_eq!(buyer.get("/v1/offers").json()["offers"][0]["gpu_model"], "H100");
    let quoted = buyer.post("/v1/quotes", &json!({"gpus": 8, "duration": "1h"})).json();
    let keyed = buyer.header("Idempotency-Key: order");
    for _ in 0..2 {
        let bought = keyed.post("/v1/leases", &quoted["quote"]["body"]);
        assert_eq!(bought.json()["tenant"], "acme");
    }
    let leases = buyer.get("/v1/leases").json();
    assert_eq!(leases["leases"].as_array().unwrap().len(), 1);
    let path = format!("/v1/leases/{}", leases["leases"][0]["id"]);
    wait("the lease to start", 30, || (buyer.get(&path).json()["state"] == "active").then_some(()));
    buyer.post(&format!("{path}/extend"), &json!({"duration": "1h"})).json();
    buyer.post(&format!("{path}/end"), &json!({})).json();
    wait("the lease to end", 30, || (buyer.get(&path).json()["state"] == "ended").then_some(()));
    assert!(buyer.get("/v1/invoices/current").json()["total_micros"].as_i64().unwrap() > 0);
}

fn a_buyer_manages_a_key(buyer: &Curl) {
    // A retry must return the same secret, although the cluster does not store it.
    let keyed = buyer.header("Idempotency-Key: app");
    let body = json!({"name": "app", "tokens_per_minute": 1000});
    let [created, retried] = [(); 2].map(|()| keyed.post("/v1/keys", &body).json());
    assert!(created["secret"].as_str().unwrap().starts_with("sk-rowen-"));
    assert_eq!(created, retried);
    assert_eq!(buyer.get("/v1/keys").json()["keys"], json!([created["key"]]));
    let change = json!({"requests_per_minute": 5, "tokens_per_minute": null});
    let limits = buyer.send("PATCH", "/v1/keys/app", &change).json()["limits"].clone();
    assert_eq!(limits["requests_per_minute"], 5);
    assert_eq!(limits["tokens_per_minute"], Value::Null);
    assert_eq!(buyer.post("/v1/keys/app/revoke", &json!({})).json()["state"], "revoked");
}

fn certificates_identify_forwarded_requests(
    group: &Group,
    anonymous: &Curl,
    user: &Curl,
    operator: &Curl,
) {
    let tls = group.issue("tenant", "lab", "lab");
    let lab =
        anonymous.with(&["--cert", &format!("{tls}/tls.crt"), "--key", &format!("{tls}/tls.key")]);
    // Callers do not share idempotency keys, and a tenant has its own job numbers.
    let submit = |curl: &Curl, key: &str| {
        let curl = curl.header(&format!("Idempotency-Key: {key}"));
        curl.post("/v1/jobs", &body("submit_job")).json()["id"].clone()
    };
    let ids = [submit(user, "a"), submit(operator, "a"), submit(&lab, "a"), submit(&lab, "b")];
    assert_eq!(json!(ids), json!([1, 2, 1, 2]));
    assert_eq!(pages(&lab, "/v1/jobs?limit=1", "/jobs", "id"), json!([[1], [2]]));
    assert_eq!(lab.get("/v1/jobs/3").error(), "404 not_found");
    assert_eq!(user.post("/v1/jobs/2/cancel", &json!({})).error(), "403 permission_denied");

    let forged = lab.header("rowen-forwarded: 127.0.0.1:1 4000000000 5000000000 operator/first");
    assert_eq!(forged.post("/v1/nodes/n1/cordon", &json!({})).error(), "403 permission_denied");
    wait("the audit log to name the tenant", 10, || {
        let audit = group.ok(&["audit", "export"]);
        let has = |what: &str| {
            audit.lines().any(|line| line.contains("tenant/lab") && line.contains(what))
        };
        (has("submit") && has("CordonNode")).then_some(())
    });
}

fn the_role_matrix_holds(anonymous: &Curl, roles: &[(String, Curl)]) {
    let description = anonymous.get("/openapi.json").json();
    let (mut requests, mut rules) = (Vec::new(), Vec::new());
    let fabric = roles[5].1.get("/v1/fabric").json();
    let mut paths: Vec<_> = description["paths"].as_object().unwrap().iter().collect();
    paths.sort_by_key(|(path, _)| *path == "/v1/logout");
    for (path, methods) in paths {
        let path = path
            .replace("/buyers/{name}", "/buyers/acme")
            .replace("/teams/{name}/use", "/teams/absent/use");
        let path = ["{job}", "{name}", "{lease}", "{key}", "{model}", "{batch}", "{replica}"]
            .iter()
            .fold(path.clone(), |path, name| path.replace(name, "999"));
        let path = path.replace("{month}", "current");
        for (method, operation) in methods.as_object().unwrap() {
            let operation = operation["operationId"].as_str().unwrap();
            let rule = POLICY
                .iter()
                .find(|(_, names)| names.split_whitespace().any(|name| name == operation));
            let (allowed, _) = rule.unwrap_or_else(|| panic!("add {operation} to the policy"));
            let is_upload = ["set_fabric", "diff_fabric"].contains(&operation);
            requests.push((
                method.to_uppercase(),
                path.clone(),
                if is_upload { fabric.clone() } else { body(operation) },
            ));
            rules.push((operation, allowed));
        }
    }
    for (reply, (operation, _)) in anonymous.send_all(&requests).iter().zip(&rules) {
        assert_eq!(reply.error(), "401 unauthenticated", "{operation}");
    }
    for (role, curl) in roles {
        for (reply, (operation, allowed)) in curl.send_all(&requests).iter().zip(&rules) {
            let is_buyer = ["account", "member", "admin"].contains(&&**role);
            let names_role = |name| name == role || (name == "buyer" && is_buyer);
            let is_allowed = role == "operator" || allowed.split(' ').any(names_role);
            assert_eq!(reply.status != 403, is_allowed, "{role} {operation}: {reply:?}");
            assert!(reply.status < 500, "{role} {operation}: {reply:?}");
        }
    }
    assert_eq!(
        rules.len(),
        POLICY.iter().map(|(_, names)| names.split_whitespace().count()).sum::<usize>()
    );
}
