//! Tests serving with a filler: secrets and files, a bad deployment, a failing probe and the endpoints reported to
//! routers.

use std::{
    fs,
    io::Write,
    path::Path,
    process::{Command, Stdio},
};

use serde_json::{Value, json};

use crate::rig::{Dev, ROWEN, http_get, shared, text, wait};

/// It is put together here, so that it is in no command line and in no file of a job.
fn secret_value() -> String {
    ["hunter", "2-of-the-test"].concat()
}

fn set_secret(dev: &Dev, name: &str) {
    let mut set = Command::new(ROWEN);
    set.args(["secret", "set", name]).env("ROWEN_ADDR", &dev.addr).stdin(Stdio::piped());
    let mut set = set.stdout(Stdio::null()).spawn().unwrap();
    writeln!(set.stdin.take().unwrap(), "{}", secret_value()).unwrap();
    assert!(set.wait().unwrap().success());
}

/// Deploys the filler `web` with one instance. Its probe fails while the file `hung` exists in `dir`.
fn deploy(dev: &Dev, dir: &Path, command: &str, more: &Value) {
    let mut file = json!({
        "name": "web", "command": command, "resources": {"gpus": 1}, "instances": {"min": 1, "max": 1},
        "value_per_gpu_hour": 1, "warm_up": "0s", "notice": "600ms",
        "readiness": {
            "exec": ["sh", "-c", r#"test -f "$ROWEN_TASK_DIR/up" && test ! -f "$0""#, dir.join("hung")],
            "period": "100ms",
        },
    });
    file.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    fs::write(dir.join("web.json"), file.to_string()).unwrap();
    dev.done(&["filler", "deploy", dir.join("web.json").to_str().unwrap()]);
}

const SERVE: &str = r#"touch "$ROWEN_TASK_DIR/up"; exec sleep 600"#;

/// The endpoints over plain HTTP, as soon as they differ from `last`.
fn endpoints_after(dev: &Dev, last: &Value) -> Value {
    let version = last["version"].as_str().unwrap_or("");
    let path = format!("/v1/fillers/web/endpoints?version={version}&wait_ms=30000");
    http_get(&dev.addr, &path).unwrap().parse().unwrap()
}

fn ready(endpoints: &Value) -> Vec<u64> {
    let all = endpoints["ready"].as_array().unwrap();
    all.iter().map(|one| one["instance"].as_u64().unwrap()).collect()
}

fn first_ready(dev: &Dev) -> Value {
    wait("an instance to be ready", 30, || {
        Some(endpoints_after(dev, &Value::Null)).filter(|all| !ready(all).is_empty())
    })
}

/// Whether the filler's event history has an event with this code, for `instance` if one is given.
fn has_happened(dev: &Dev, code: &str, instance: Option<u64>) -> bool {
    let story = dev.json(&["filler", "story", "web"]);
    let matches = |event: &Value| {
        event["code"] == code && instance.is_none_or(|number| event["instance"] == number)
    };
    story["events"].as_array().unwrap().iter().any(matches)
}

#[test]
fn a_typo_ends_nothing_and_routers_follow_the_probe() {
    let (_slot, dir) = (shared(), tempfile::tempdir().unwrap());
    let (dir, none) = (dir.path(), json!({}));
    let dev = Dev::start(&dir.join("data"), 2);
    deploy(&dev, dir, SERVE, &none);
    let served = first_ready(&dev);

    let (file, reloaded) = (dir.join("upstream.conf"), dir.join("reloaded"));
    let mut watch = Command::new(ROWEN);
    watch.args(["filler", "endpoints", "web", "--watch", "--for", "nginx", "--file"]).arg(&file);
    watch.args(["--exec", r#"cp "$FROM" "$TO""#]).env("FROM", &file).env("TO", &reloaded);
    let mut watch = watch.env("ROWEN_ADDR", &dev.addr).stderr(Stdio::null()).spawn().unwrap();
    let router_has = |part: &str| {
        wait(part, 30, || fs::read_to_string(&reloaded).ok().filter(|has| has.contains(part)))
    };
    let port = format!(":{};", served["ready"][0]["port"]);
    router_has(&port);

    // Three failures would trigger the automatic rollback before the operator's, so only the first instance fails.
    let typo =
        format!("mkdir {}/failed || exec sleep 600; echo no such flag; exit 2", dir.display());
    deploy(&dev, dir, &typo, &none);
    wait("the trial to fail", 30, || has_happened(&dev, "ended", Some(2)).then_some(()));
    assert_eq!(endpoints_after(&dev, &Value::Null), served);
    let log = text(&dev.rowen(&["filler", "logs", "web", "--instance", "2"]).stdout);
    assert!(log.contains("no such flag"), "{log}");
    dev.done(&["filler", "rollback", "web"]);

    fs::write(dir.join("hung"), "").unwrap();
    let hung = endpoints_after(&dev, &served);
    assert_eq!(ready(&hung), [0_u64; 0]);
    router_has("down;");
    fs::remove_file(dir.join("hung")).unwrap();
    assert_eq!(endpoints_after(&dev, &hung), served, "the same instance is back");
    router_has(&port);

    deploy(&dev, dir, &format!("sleep 0.5; {SERVE}"), &none);
    let mut now = served.clone();
    while ready(&now).contains(&ready(&served)[0]) {
        now = endpoints_after(&dev, &now);
        assert!(!ready(&now).is_empty(), "an instance left before its successor was ready: {now}");
    }
    for code in ["rolled_back", "probe_fails", "proven", "told"] {
        assert!(has_happened(&dev, code, None), "no {code} event");
    }
    watch.kill().unwrap();
    watch.wait().unwrap();
    dev.stop();
}

#[test]
fn tasks_get_secrets_and_files_and_no_disk_has_the_secret() {
    let (_slot, dir) = (shared(), tempfile::tempdir().unwrap());
    let (dir, env) = (dir.path(), json!({"TOKEN": {"secret": "hf"}}));
    let dev = Dev::start(&dir.join("data"), 1);
    let (job, says) = (dir.join("job.json"), r#"echo "$TOKEN" | tr a-z A-Z"#);
    let file = json!({"name": "one", "command": says, "resources": {"gpus": 1}, "env": env});
    fs::write(&job, file.to_string()).unwrap();
    let refused = dev.rowen(&["submit", job.to_str().unwrap()]);
    // The error names the variable instead of the secret, whose value a user may have typed by mistake.
    let error = text(&refused.stderr);
    assert!(!refused.status.success() && error.contains("env.TOKEN"), "{error}");
    assert!(!error.split([' ', '`', ';']).any(|word| word == "hf"), "{error}");

    set_secret(&dev, "hf");
    let shouted = secret_value().to_uppercase();
    let ran = dev.rowen(&["submit", "--follow", job.to_str().unwrap()]);
    assert!(text(&ran.stdout).contains(&shouted), "{ran:?}");

    let (model, serve) =
        (dir.join("model.bin"), format!(r#"{says}; cat "$ROWEN_CACHE/model.bin"; {SERVE}"#));
    fs::write(&model, "weights\n").unwrap();
    let more = json!({"env": env, "cache": {"from": model, "size": 8}});
    deploy(&dev, dir, &serve, &more);
    let served = first_ready(&dev);
    // The node must not read the source again while its size and its time stay the same.
    let modified = fs::metadata(&model).unwrap().modified().unwrap();
    fs::write(&model, "garbage\n").unwrap();
    fs::File::open(&model).unwrap().set_modified(modified).unwrap();
    deploy(&dev, dir, &format!("true; {serve}"), &more);
    assert!(ready(&endpoints_after(&dev, &served)).contains(&2), "the node has kept the file");
    let log = text(&dev.rowen(&["filler", "logs", "web", "--instance", "2"]).stdout);
    assert!(log.contains(&shouted) && log.contains("weights"), "{log}");

    dev.done(&["cluster", "backup", dir.join("backup").to_str().unwrap()]);
    for verb in [&["secret", "list"][..], &["filler", "show", "web"], &["job", "show", "1"]] {
        let shown = dev.json(verb).to_string();
        assert!(shown.contains("hf") && !shown.contains(&secret_value()), "{shown}");
    }
    let found = Command::new("grep").args(["-rlF", &secret_value()]).arg(dir).output().unwrap();
    assert_eq!(text(&found.stdout), "", "these files have the secret");
    dev.stop();
}
