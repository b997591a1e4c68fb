//! Lists the keys of user-written files, as reported by `rowen schema`.

use std::collections::BTreeSet;

use serde_json::Value;

/// The keys of one kind of file, with what each may hold.
pub(super) fn lines(kind: &str, schema: &Value) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    describe(schema, schema, kind, &mut Vec::new(), &mut lines);
    lines
}

/// Adds what may stand at `path`: its types, the values to choose from, and all of this for the keys below it.
fn describe<'a>(
    root: &'a Value,
    at: &'a Value,
    path: &str,
    within: &mut Vec<&'a str>,
    lines: &mut BTreeSet<String>,
) {
    if let Some(name) = at["$ref"].as_str() {
        if !within.contains(&name) {
            within.push(name);
            let definition = root.pointer(name.trim_start_matches('#')).unwrap_or(&Value::Null);
            describe(root, definition, path, within, lines);
            within.pop();
        }
        return;
    }
    let all = |key: &str| at[key].as_array().into_iter().flatten();
    for one in all("anyOf").chain(all("oneOf")) {
        describe(root, one, path, within, lines);
    }
    for one in all("enum").chain(at.get("const")) {
        lines.insert(format!("{path} = {one}"));
    }
    for one in all("type").chain(at.get("type")).filter_map(Value::as_str) {
        lines.insert(format!("{path}: {one}"));
    }
    for (key, value) in at["properties"].as_object().into_iter().flatten() {
        describe(root, value, &format!("{path}.{key}"), within, lines);
    }
    for (key, below) in [("items", "[]"), ("additionalProperties", ".*")] {
        if at[key].is_object() {
            describe(root, &at[key], &format!("{path}{below}"), within, lines);
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn keys_types_and_choices_are_lines() {
        let schema = serde_json::json!({
            "type": "object",
            "properties": {
                "groups": { "type": ["array", "null"], "items": { "$ref": "#/$defs/Group" } },
            },
            "$defs": {
                "Group": { "properties": {
                    "level": { "oneOf": [{ "const": "node" }, { "const": "site" }] },
                    "inner": { "$ref": "#/$defs/Group" },
                } },
            },
        });
        let lines: Vec<_> = super::lines("job", &schema).into_iter().collect();
        let expected = [
            "job.groups: array",
            "job.groups: null",
            "job.groups[].level = \"node\"",
            "job.groups[].level = \"site\"",
            "job: object",
        ];
        assert_eq!(lines, expected);
    }
}
