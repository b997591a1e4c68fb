//! Preserves `env` values exactly as written. Otherwise, YAML and TOML parsers would turn `True` into `true` and
//! `0o755` into 493.

use std::{collections::BTreeSet, fmt};

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::Value;
use toml::de::{DeTable, DeValue};

use super::{Format, Problem};

/// Reads the texts of `env` in a YAML file, of those variables that are in `wanted`.
#[derive(Clone, Copy)]
struct Texts<'a> {
    wanted: &'a BTreeSet<String>,
    is_in_env: bool,
}

impl<'de> DeserializeSeed<'de> for Texts<'_> {
    type Value = Vec<(String, String)>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Texts<'_> {
    type Value = Vec<(String, String)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut texts = Vec::new();
        while let Some(key) = map.next_key::<String>()? {
            if self.is_in_env && self.wanted.contains(&key) {
                texts.push((key, map.next_value()?));
            } else if !self.is_in_env && key == "env" {
                texts = map.next_value_seed(Texts { is_in_env: true, ..self })?;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(texts)
    }
}

/// Puts the text of each value of `env` in the place of what the parser made of it.
pub(super) fn restore(text: &str, format: Format, tree: &mut Value) -> Result<(), Problem> {
    let Some(env) = tree.get_mut("env").and_then(Value::as_object_mut) else { return Ok(()) };
    let is_word = |value: &Value| value.is_number() || value.is_boolean();
    let wanted: BTreeSet<String> =
        env.iter().filter(|(_, value)| is_word(value)).map(|(key, _)| key.clone()).collect();
    if wanted.is_empty() {
        return Ok(());
    }
    let typed = match format {
        Format::Toml => of_toml(text),
        // JSON is YAML, too.
        Format::Yaml | Format::Json => of_yaml(text, &wanted)?,
    };
    for (key, value) in typed {
        if let Some(place) = env.get_mut(&key).filter(|_| wanted.contains(&key)) {
            *place = Value::String(value);
        }
    }
    Ok(())
}

fn of_yaml(text: &str, wanted: &BTreeSet<String>) -> Result<Vec<(String, String)>, Problem> {
    serde_saphyr::with_deserializer_from_str(text, |file| {
        Texts { wanted, is_in_env: false }.deserialize(file)
    })
    .map_err(|_| Problem::new("env", "a value is not a string; put it in quotes"))
}

fn of_toml(text: &str) -> Vec<(String, String)> {
    let Ok(file) = DeTable::parse(text) else { return Vec::new() };
    let env = file.get_ref().iter().find(|(key, _)| key.get_ref() == "env");
    let Some(DeValue::Table(env)) = env.map(|(_, value)| value.get_ref()) else {
        return Vec::new();
    };
    let values = env.iter().filter(|(_, value)| !matches!(value.get_ref(), DeValue::String(_)));
    let typed = values.filter_map(|(key, value)| {
        Some((key.get_ref().to_string(), text.get(value.span())?.to_owned()))
    });
    typed.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_arrive_as_they_were_typed() {
        let words =
            ["NO", "y", "on", "True", "1_000", "0o755", "0xff", "+5", "0.10", "1e-3", "007"];
        let yaml: String =
            words.iter().enumerate().map(|(at, word)| format!("  V{at}: {word}\n")).collect();
        let text = format!("name: a\nenv:\n{yaml}  Q: \"0.10\"\n  S: {{secret: hf}}\n");
        let mut tree = serde_saphyr::from_str::<Value>(&text).unwrap();
        restore(&text, Format::Yaml, &mut tree).unwrap();
        for (at, word) in words.iter().enumerate() {
            assert_eq!(tree["env"][format!("V{at}")], *word);
        }
        let text = "name = 'a'\n[env]\nA = 0x1F\nB = 1_000\nC = 0.10\nD = true\nE = 'x y'\n";
        let mut tree = toml::from_str::<Value>(text).unwrap();
        restore(text, Format::Toml, &mut tree).unwrap();
        let wanted =
            serde_json::json!({ "A": "0x1F", "B": "1_000", "C": "0.10", "D": "true", "E": "x y" });
        assert_eq!(tree["env"], wanted);
        let text = r#"{ "env": { "LR": 1e-3, "N": null } }"#;
        let mut tree = serde_json::from_str(text).unwrap();
        restore(text, Format::Json, &mut tree).unwrap();
        assert_eq!(tree["env"], serde_json::json!({ "LR": "1e-3", "N": null }));
    }
}
