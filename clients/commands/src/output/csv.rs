//! Formats results as CSV for spreadsheets, with one row per item and one column per field. Column names match the JSON
//! keys.

use std::fmt;

use rowen_terminal::Printable;
pub(super) use rowen_text::harmless;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::ser::Serialize;

/// A value of a result. Fields keep the order in which the result has them.
#[derive(Debug)]
enum Value {
    /// A number, a truth value, or nothing.
    Plain(String),
    Text(String),
    List(Vec<Value>),
    Fields(Vec<(String, Value)>),
}

/// What a command prints with `-o csv`.
pub(super) fn csv(view: &impl Serialize) -> anyhow::Result<Printable> {
    let view = serde_json::from_str(&serde_json::to_string(view)?)?;
    let mut columns: Vec<String> = Vec::new();
    let mut rows = Vec::new();
    for thing in things(view) {
        let mut row = Vec::new();
        cells("", thing, &mut row);
        for (name, _) in &row {
            if !columns.contains(name) {
                columns.push(name.clone());
            }
        }
        rows.push(row);
    }
    let line = |row: &Vec<(String, String)>| {
        let cell =
            |column| row.iter().find(|(name, _)| name == column).map(|(_, text)| text.clone());
        columns.iter().map(|column| cell(column).unwrap_or_default()).collect()
    };
    Ok(lines(&columns, rows.iter().map(line)))
}

/// See [`rowen_text::to_csv`].
pub(super) fn lines(header: &[String], rows: impl Iterator<Item = Vec<String>>) -> Printable {
    Printable::lines(rowen_text::to_csv(header, rows).trim_end().lines())
}

/// The things of a list. An answer that is no list is one thing.
fn things(view: Value) -> Vec<Value> {
    match view {
        Value::List(things) => things,
        Value::Fields(mut fields) => {
            let is_list = |(_, value): &(String, Value)| match value {
                Value::List(things) => things.iter().all(|one| matches!(one, Value::Fields(_))),
                _ => false,
            };
            // `{"jobs": […], "index": 7}`
            match fields.iter().position(is_list) {
                Some(0) => things(fields.swap_remove(0).1),
                _ => vec![Value::Fields(fields)],
            }
        }
        plain => vec![plain],
    }
}

/// Adds the columns of a value to a row. A list of things, such as the tasks of a job, has no place in it.
fn cells(name: &str, value: Value, row: &mut Vec<(String, String)>) {
    match value {
        // This key only serves to resubmit JSON, and would move the released columns.
        _ if name == "spec.origin" => {}
        Value::Plain(text) => row.push((name.to_owned(), text)),
        Value::Text(text) => row.push((name.to_owned(), harmless(text))),
        Value::Fields(fields) => {
            let dot = if name.is_empty() { "" } else { "." };
            fields
                .into_iter()
                .for_each(|(key, value)| cells(&format!("{name}{dot}{key}"), value, row));
        }
        Value::List(values) => {
            let text = |value| match value {
                Value::Plain(text) | Value::Text(text) => Some(text),
                Value::List(_) | Value::Fields(_) => None,
            };
            if let Some(words) = values.into_iter().map(text).collect::<Option<Vec<_>>>() {
                row.push((name.to_owned(), harmless(words.join(" "))));
            }
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(AnyValue)
    }
}

struct AnyValue;

impl<'de> Visitor<'de> for AnyValue {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Plain(value.to_string()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Plain(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Plain(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Value::Plain(value.to_string()))
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Plain(String::new()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(Value::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = list.next_element()? {
            values.push(value);
        }
        Ok(Value::List(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut fields = Vec::new();
        while let Some(field) = map.next_entry()? {
            fields.push(field);
        }
        Ok(Value::Fields(fields))
    }
}

#[cfg(test)]
mod tests {
    use serde::Serialize;
    use serde_json::json;

    use super::csv;

    #[derive(Serialize)]
    struct List {
        jobs: Vec<serde_json::Value>,
        index: u64,
    }

    #[test]
    fn a_row_for_each_thing() {
        let one = json!({ "id": 1, "spec": { "name": "=1+1", "command": ["sh", "-c", "a, b"] }, "nodes": [] });
        let two = json!({ "id": -2, "spec": { "name": "two \"lines\"\nhere" }, "tasks": [{ "rank": 0 }] });
        let list = List { jobs: vec![one.clone(), two], index: 7 };
        expect_test::expect![[r#"
            id,nodes,spec.command,spec.name
            1,,"sh -c a, b",'=1+1
            -2,,,"two ""lines""\nhere""#]]
        .assert_eq(&csv(&list).unwrap());
        assert_eq!(&*csv(&one["spec"]).unwrap(), "command,name\n\"sh -c a, b\",'=1+1");
    }
}
