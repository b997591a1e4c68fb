//! Looks up a file's valid keys in its schema, for error messages about invalid keys.

use std::sync::OnceLock;

use schemars::{JsonSchema, generate::SchemaSettings};
use serde_json::Value;

use super::Kind;

/// The JSON Schema of one kind of file.
pub(super) struct Schema {
    pub(super) kind: Kind,
    pub(super) root: Value,
}

impl Schema {
    /// Derived from the type that reads such files, once: that takes longer than all else in a REST submission.
    pub(super) fn of<T: JsonSchema>(kind: Kind) -> &'static Schema {
        static BY_KIND: [OnceLock<Schema>; 4] = [const { OnceLock::new() }; 4];
        BY_KIND[kind as usize].get_or_init(|| {
            let generator = SchemaSettings::draft2020_12().into_generator();
            Schema { kind, root: generator.into_root_schema_for::<T>().to_value() }
        })
    }

    /// The dotted paths of all keys.
    pub(super) fn known_paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        collect(&self.root, &self.root, "", &mut paths);
        paths
    }

    /// The path of the first list that stands where the schema has a table. serde would take the items of the list for
    /// the fields of the table, in an order that no file should depend on.
    pub(super) fn list_for_table(&self, tree: &Value) -> Option<String> {
        list_for_table(&self.root, &self.root, tree, "")
    }
}

fn collect(root: &Value, at: &Value, prefix: &str, paths: &mut Vec<String>) {
    let at = resolve(root, at);
    let Some(properties) = at.get("properties").and_then(Value::as_object) else { return };
    for (key, value) in properties {
        let path = if prefix.is_empty() { key.clone() } else { format!("{prefix}.{key}") };
        collect(root, value, &path, paths);
        paths.push(path);
    }
}

/// Follows `$ref`, and the first real alternative of an optional value.
fn resolve<'a>(root: &'a Value, at: &'a Value) -> &'a Value {
    let first = at.get("anyOf").and_then(|any| any.get(0)).unwrap_or(at);
    let Some(name) = first.get("$ref").and_then(Value::as_str) else { return first };
    let pointer = name.trim_start_matches('#');
    root.pointer(pointer).unwrap_or(first)
}

fn list_for_table(root: &Value, at: &Value, tree: &Value, path: &str) -> Option<String> {
    let at = resolve(root, at);
    let properties = at.get("properties").and_then(Value::as_object)?;
    if tree.is_array() {
        return Some(path.to_owned());
    }
    let under = |key: &str| if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
    properties
        .iter()
        .find_map(|(key, value)| list_for_table(root, value, tree.get(key)?, &under(key)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FillerFile, JobFile};

    #[test]
    fn paths_reach_into_tables() {
        let paths = Schema::of::<JobFile>(Kind::Job).known_paths();
        assert!(paths.contains(&"resources.gpus".to_owned()), "{paths:?}");
        assert!(paths.contains(&"topology.required".to_owned()));
        let paths = Schema::of::<FillerFile>(Kind::Filler).known_paths();
        assert!(paths.contains(&"readiness.http".to_owned()));
    }
}
