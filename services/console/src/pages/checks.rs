//! The forms of the health policy. Each edits the policy as a file, so that the file's parser validates it.

use rowen_api::v1::{self, guarded_request::Kind};
use rowen_rest::Error;
use rowen_spec::{Format, HealthFile, Source};
use serde_json::{Value, json};
use tonic::Status;

use crate::{
    form::Stop,
    form::{Field, Form, review},
    visit::{Reply, Result, Visit},
    widgets::quoted,
};

/// The value of an emptied field.
const REMOVED: &str = "\0";

/// The label, the key and the placeholder of a text field. A key with a dot is in a section.
type Setting = (&'static str, &'static str, &'static str);

const CHECK: [Setting; 7] = [
    ("When", "when", "Such as periodic, prolog"),
    ("Interval", "interval", "5m if periodic"),
    ("Timeout", "timeout", "1m"),
    ("Retries", "retries", "0"),
    ("Only on GPU model", "gpu_model", "Any"),
    ("Only on nodes with labels", "labels", "Any, or such as site=fra"),
    ("Lowest NCCL bandwidth, in GB/s", "min_bandwidth", "None"),
];
const RULES: [Setting; 9] = [
    ("Circuit breaker limit", "max_drained", "10%"),
    ("Nodes in idle checks at once", "max_idle_nodes", "5%"),
    ("Probation", "probation", "1d"),
    ("GPUs of a large gang", "large_gang_gpus", "64"),
    ("Faults that large gangs avoid", "repeat_faults", "1"),
    ("Repair timeout", "repair.timeout", "30m"),
    ("Repair attempts", "repair.attempts", "3"),
    ("Nodes in repair at once", "repair.max_nodes", "8"),
    ("Repair a node that is down for", "repair.down_after", "Never"),
];

async fn policy(visit: &Visit) -> Result<Value> {
    let policy =
        visit.call.nodes().get_health_policy(v1::GetHealthPolicyRequest {}).await?.into_inner();
    serde_json::to_value(HealthFile::new(policy)).map_err(Error::internal)
}

fn checks(policy: &mut Value) -> &mut Vec<Value> {
    policy["checks"].as_array_mut().expect("a policy has a list of checks")
}

fn position(policy: &mut Value, name: &str) -> Result<usize> {
    let found = checks(policy).iter().position(|check| check["name"] == name);
    Ok(found.ok_or_else(|| Status::not_found(format!("there is no check {name}")))?)
}

fn text(value: &Value) -> Option<String> {
    Some(match value {
        Value::Null => return None,
        Value::String(text) => text.clone(),
        Value::Array(all) => all.iter().filter_map(text).collect::<Vec<_>>().join(", "),
        Value::Object(all) => all
            .iter()
            .filter_map(|(key, value)| Some(format!("{key}={}", text(value)?)))
            .collect::<Vec<_>>()
            .join(", "),
        other => other.to_string(),
    })
}

fn script(command: &Value) -> Option<String> {
    let Ok(all) = serde_json::from_value::<Vec<String>>(command.clone()) else {
        return text(command);
    };
    Some(match &all[..] {
        [shell, flag, script] if shell == "sh" && flag == "-c" => script.clone(),
        _ => all.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" "),
    })
}

fn fields(settings: &[Setting], object: &Value) -> Vec<Field> {
    let current = |key: &str| text(key.split('.').fold(object, |section, part| &section[part]));
    settings
        .iter()
        .map(|(label, key, placeholder)| {
            Field::line(label, key, placeholder).editing(current(key), REMOVED)
        })
        .collect()
}

fn apply(object: &mut Value, key: &str, change: &str) {
    let items = || change.split(',').map(str::trim);
    let (section, key) = match key.split_once('.') {
        Some((section, key)) => (&mut object[section], key),
        None => (object, key),
    };
    section[key] = match (key, change) {
        (_, "") => return,
        (_, REMOVED) => return drop(section.as_object_mut().and_then(|all| all.remove(key))),
        ("when", _) => items().collect(),
        ("labels", _) => items().map(|item| item.split_once('=').unwrap_or((item, ""))).collect(),
        ("name" | "command" | "gpu_model", _) => change.into(),
        _ => change.parse().map_or(change.into(), Value::Number),
    };
}

fn parse(policy: &Value) -> Result<v1::HealthPolicy> {
    let source = Source::from_bytes("policy", policy.to_string().as_bytes(), Format::Json);
    source.and_then(|source| HealthFile::policy(&source)).map_err(|mut error| {
        for problem in &mut error.problems {
            (problem.line, problem.field) =
                (None, problem.field.rsplit("].").next().unwrap_or_default().to_owned());
        }
        error.into()
    })
}

async fn save(
    visit: &Visit,
    form: &Form,
    policy: &Value,
    effects: Vec<String>,
) -> std::result::Result<Reply, Stop> {
    let request = v1::SetHealthPolicyRequest {
        request: visit.call.request.clone(),
        policy: Some(parse(policy)?),
    };
    review(visit, Kind::SetHealthPolicy(request.clone()), effects).await?;
    visit.call.nodes().set_health_policy(request).await?;
    form.done(&[])
}

pub(super) async fn create(visit: &Visit) -> Result<Reply> {
    let mut policy = policy(visit).await?;
    let at = checks(&mut policy).len();
    checks(&mut policy).push(json!({}));
    edit_at(visit, "New check".into(), policy, at).await
}

pub(super) async fn edit(visit: &Visit, name: &str) -> Result<Reply> {
    let mut policy = policy(visit).await?;
    let at = position(&mut policy, name)?;
    edit_at(visit, format!("Check {name}"), policy, at).await
}

async fn edit_at(visit: &Visit, title: String, mut policy: Value, at: usize) -> Result<Reply> {
    let check = &mut policy["checks"][at];
    let mut all = vec![
        Field::line("Name", "name", "").editing(text(&check["name"]), REMOVED),
        Field::choice("On failure", "on_failure", &["", "warn", "cordon", "drain"])
            .editing(text(&check["on_failure"]), REMOVED),
        Field::choice("Format", "format", &["", "nagios", "exit-code", "dcgm", "nccl"])
            .editing(text(&check["format"]), REMOVED),
    ];
    all.extend(fields(&CHECK, check));
    all.push(
        Field::lines("Command", "command", "dcgmi diag -r 1 -j")
            .editing(script(&check["command"]), REMOVED),
    );
    let form = Form::new(title, &["health"], all).intro("A check runs at one or more of `start`, `periodic`, `prolog`, `epilog`, `after-failure`, `idle` and `after-repair`.");
    for key in CHECK.map(|setting| setting.1).into_iter().chain([
        "name",
        "on_failure",
        "format",
        "command",
    ]) {
        apply(check, key, &form.change(visit, key));
    }
    let consequence = match check["on_failure"].as_str() {
        Some("warn") => "mark each node that fails it as suspect",
        Some("cordon") => "cordon each node that fails it",
        _ => "take each node that fails it out of service, which can stop running jobs",
    };
    let effects = vec![format!(
        "run the command as the agent's user on every matching node, and {consequence}"
    )];
    form.run(visit, Box::pin(save(visit, &form, &policy, effects))).await
}

pub(super) async fn remove(visit: &Visit, name: &str) -> Result<Reply> {
    let mut policy = policy(visit).await?;
    let at = position(&mut policy, name)?;
    checks(&mut policy).remove(at);
    let form = Form::new(format!("Remove check {name}"), &["health"], Vec::new()).button("Remove");
    form.run(visit, Box::pin(save(visit, &form, &policy, vec![format!("remove check {name}")])))
        .await
}

pub(super) async fn rules(visit: &Visit) -> Result<Reply> {
    let mut policy = policy(visit).await?;
    let form = Form::new("Repair rules", &["health"], fields(&RULES, &policy));
    RULES.iter().for_each(|(_, key, _)| apply(&mut policy, key, &form.change(visit, key)));
    form.run(visit, Box::pin(save(visit, &form, &policy, Vec::new()))).await
}
