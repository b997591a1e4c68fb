//! Compares the settings of an object before and after a command. The end of each key determines its value's unit.

use serde_json::Value;

use super::words;

/// The keys that change without a command, or that repeat another key.
const NOT_SETTINGS: &str = "billed_micros cells effective_policy extra_gpus forbids_tolerance from_unix_ms is_default \
    is_low is_member jobs_queued jobs_running last_used_unix_ms left_micros may_change_members name over owed_micros \
    settling since_index spent_gpu_ms spent_month_micros spent_today_micros state usage used used_by_model used_gpus \
    users";
/// The keys that only group or wrap other keys.
const GROUPS: [&str; 4] = ["limits", "policy", "token_limits", "value"];
/// A longer list is shown without the items that stay.
const SHORT_LIST: usize = 10;

/// Formats a number.
type Unit = fn(u64) -> String;

const UNITS: [(&str, Unit); 7] = [
    ("unix_ms", words::utc),
    ("ms", rowen_spec::duration_text),
    ("micros", words::money),
    ("mib", words::memory),
    ("watts", words::watts),
    ("percent", |percent| format!("{percent}%")),
    ("basis_points", |points| format!("{}%", points as f64 / 100.0)),
];

/// One line for each setting that differs. `old` is null for a new object.
pub(crate) fn lines(old: &Value, new: &Value) -> Vec<String> {
    let mut all = Vec::new();
    compare("", old, new, &mut |path, before, after| {
        let (label, _) = label_and_unit(path);
        let (before, after) = texts(path, before, after);
        match old {
            _ if before == after => {}
            Value::Null if ["0", "0s", "$0.00", "no"].contains(&after.as_str()) => {}
            Value::Null => all.push(format!("  {label}: {after}")),
            _ => all.push(format!("  {label}: {before} -> {after}")),
        }
    });
    all
}

/// Calls `differs` with the path of each value that differs, such as `budget_amount_micros`.
fn compare(path: &str, old: &Value, new: &Value, differs: &mut dyn FnMut(&str, &Value, &Value)) {
    if old == new {
        return;
    }
    if !old.is_object() && !new.is_object() {
        return differs(path, old, new);
    }
    let keys = [old, new].into_iter().filter_map(Value::as_object).flat_map(|all| all.keys());
    for key in std::collections::BTreeSet::from_iter(keys) {
        // Only a job can be renamed, and a new object's name is in the command's sentence.
        let is_rename = key == "name" && old[key].is_string() && new[key].is_string();
        if is_rename || !NOT_SETTINGS.split(' ').any(|own| own == key) {
            let own = if GROUPS.contains(&key.as_str()) { "" } else { key };
            compare(format!("{path}_{own}").trim_matches('_'), &old[key], &new[key], differs);
        }
    }
}

fn texts(path: &str, old: &Value, new: &Value) -> (String, String) {
    match (old, new) {
        (Value::Array(old), Value::Array(new))
            if old.len().max(new.len()) > SHORT_LIST
                || old.iter().chain(new).any(Value::is_object) =>
        {
            let [old, new] = [old, new].map(|all| {
                std::collections::BTreeSet::from_iter(all.iter().map(|item| text(path, item)))
            });
            let others = old.intersection(&new).next().map(|_| "…");
            let [old, new] = [old.difference(&new), new.difference(&old)].map(|items| {
                list(items.map(String::as_str).chain(others).map(str::to_owned).collect())
            });
            (old, new)
        }
        // A view omits some keys while they are false.
        (Value::Null, Value::Bool(_)) => (text(path, &false.into()), text(path, new)),
        (Value::Bool(_), Value::Null) => (text(path, old), text(path, &false.into())),
        _ => (text(path, old), text(path, new)),
    }
}

fn text(path: &str, value: &Value) -> String {
    match value {
        Value::Bool(is_on) => if *is_on { "yes" } else { "no" }.to_owned(),
        Value::Number(number) => {
            let with_unit = number.as_u64().zip(label_and_unit(path).1);
            with_unit.map_or(number.to_string(), |(number, unit)| unit(number))
        }
        Value::String(budget) if path.ends_with("budget") => budget.replace('/', " GPU-hours/"),
        Value::String(text) => list(text.lines().map(str::to_owned).collect()),
        Value::Array(items) => list(items.iter().map(|item| text(path, item)).collect()),
        Value::Object(fields) => {
            let fields = fields.iter().filter(|(key, value)| *key != "state" && !value.is_null());
            let fields = fields
                .map(|(key, value)| format!("{} {}", label_and_unit(key).0, text(key, value)));
            format!("({})", list(fields.collect()))
        }
        Value::Null => list(Vec::new()),
    }
}

fn list(items: Vec<String>) -> String {
    if items.is_empty() { "not set".to_owned() } else { items.join(", ") }
}

fn label_and_unit(path: &str) -> (String, Option<Unit>) {
    let found = UNITS.into_iter().find_map(|(suffix, unit)| {
        let rest = path.strip_suffix(suffix)?;
        Some((if rest.is_empty() { path } else { rest.strip_suffix('_')? }, unit))
    });
    (found.map_or(path, |(label, _)| label).replace('_', " "), found.map(|(_, unit)| unit))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::*;

    #[test]
    fn changed_settings_are_shown_with_their_units() {
        let old = json!({
            "credit_micros": 10_000_000, "limits": {"budget": null}, "max_term_ms": {"value": 60_000},
            "members": ["ann"], "name": "a", "ratings": [{"host_watts": 1}, {"host_watts": 2_000}],
            "used_gpus": 0, "weight": 1,
        });
        let new = json!({
            "any_site": true, "credit_micros": 20_500_000, "limits": {"budget": "20/quarter"},
            "max_term_ms": {"value": null}, "members": ["ann", "bob"], "name": "b",
            "ratings": [{"host_watts": 1}, {"host_watts": 2_400}], "used_gpus": 8, "weight": 1,
        });
        expect![[r#"
            any site: no -> yes
            credit: $10.00 -> $20.50
            budget: not set -> 20 GPU-hours/quarter
            max term: 1m -> not set
            members: ann -> ann, bob
            name: a -> b
            ratings: (host 2 kW), … -> (host 2.4 kW), …"#]]
        .assert_eq(&Vec::from_iter(lines(&old, &new).iter().map(|line| line.trim())).join("\n"));
    }

    #[test]
    fn a_new_object_shows_only_its_values() {
        let new = json!({"name": "lab", "limit_gpus": 8, "guarantee_gpus": 0, "members": [], "parent": null});
        assert_eq!(lines(&Value::Null, &new), ["  limit gpus: 8"]);
    }
}
