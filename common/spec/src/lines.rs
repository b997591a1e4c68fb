//! Finds a field's line number for error messages about its value. This requires parsing the file a second time, so it
//! is done only when there is a message to report.

use std::fmt;

use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;
use toml::de::{DeTable, DeValue};

use super::Format;

/// The line of the field at `path`, which looks like `topology.groups[1].workers`. If the field is missing, the line
/// of the table that should have it; `None`: that is the whole file.
pub(super) fn line_of(text: &str, format: Format, path: &str) -> Option<u64> {
    let steps: Vec<&str> = path.split(['.', '[', ']']).filter(|step| !step.is_empty()).collect();
    match format {
        Format::Toml => in_toml(text, &steps),
        // JSON is YAML, too.
        Format::Yaml | Format::Json => {
            let tree: Tree = serde_saphyr::from_str(text).ok()?;
            in_yaml(&tree, &steps)
        }
    }
}

fn in_toml(text: &str, steps: &[&str]) -> Option<u64> {
    let table = DeTable::parse(text).ok()?;
    let (first, rest) = steps.split_first()?;
    let (key, mut value) = table.get_ref().iter().find(|(key, _)| key.get_ref() == first)?;
    let mut start = key.span().start;
    for step in rest {
        let (span, next) = match value.get_ref() {
            DeValue::Table(table) => {
                let Some((key, next)) = table.iter().find(|(key, _)| key.get_ref() == step) else {
                    break;
                };
                (key.span(), next)
            }
            DeValue::Array(list) => {
                let Some(next) = step.parse().ok().and_then(|at: usize| list.get(at)) else {
                    break;
                };
                (next.span(), next)
            }
            _ => break,
        };
        (start, value) = (span.start, next);
    }
    Some(text.get(..start)?.matches('\n').count() as u64 + 1)
}

/// A document of which only keys and lines are kept.
enum Tree {
    Table(Vec<(String, Spanned<Tree>)>),
    List(Vec<Spanned<Tree>>),
    Value,
}

fn in_yaml(tree: &Tree, steps: &[&str]) -> Option<u64> {
    let (mut at, mut line) = (tree, None);
    for step in steps {
        let next = match at {
            Tree::Table(rows) => rows.iter().find(|(key, _)| key == step).map(|(_, value)| value),
            Tree::List(items) => step.parse().ok().and_then(|at: usize| items.get(at)),
            Tree::Value => None,
        };
        let Some(next) = next else { break };
        (at, line) = (&next.value, Some(next.referenced.line()).filter(|line| *line > 0));
    }
    line
}

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Tree, D::Error> {
        deserializer.deserialize_any(TreeVisitor)
    }
}

struct TreeVisitor;

impl<'de> Visitor<'de> for TreeVisitor {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_bool<E>(self, _: bool) -> Result<Tree, E> {
        Ok(Tree::Value)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Tree, E> {
        Ok(Tree::Value)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Tree, E> {
        Ok(Tree::Value)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Tree, E> {
        Ok(Tree::Value)
    }

    fn visit_str<E>(self, _: &str) -> Result<Tree, E> {
        Ok(Tree::Value)
    }

    fn visit_unit<E>(self) -> Result<Tree, E> {
        Ok(Tree::Value)
    }

    fn visit_none<E>(self) -> Result<Tree, E> {
        Ok(Tree::Value)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Tree, D::Error> {
        IgnoredAny::deserialize(deserializer).map(|_| Tree::Value)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Tree, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Tree::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Tree, A::Error> {
        let mut table = Vec::new();
        while let Some(entry) = entries.next_entry()? {
            table.push(entry);
        }
        Ok(Tree::Table(table))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_found_in_each_format() {
        let yaml = "name: a\ntopology:\n  groups:\n    - workers: 4\n      level: block\n    - workers: 3\n";
        let toml = "name = 'a'\n[topology]\nspread = []\n[[topology.groups]]\nworkers = 4\n[[topology.groups]]\nworkers = 3\n";
        let json = "{\n  \"name\": \"a\",\n  \"topology\": {\n    \"groups\": [\n      {},\n      { \"workers\": 3 }\n    ]\n  }\n}";
        let check = |path: &str, lines: [Option<u64>; 3]| {
            let found = [(yaml, Format::Yaml), (toml, Format::Toml), (json, Format::Json)]
                .map(|(text, format)| line_of(text, format, path));
            assert_eq!(found, lines, "{path}");
        };
        check("name", [Some(1), Some(1), Some(2)]);
        check("topology.groups[1].workers", [Some(6), Some(7), Some(6)]);
        check("workers", [None; 3]);
        assert_eq!(line_of(yaml, Format::Yaml, "topology.groups[0].colour"), Some(4));
        assert_eq!(line_of("name: [", Format::Yaml, "name"), None);
    }
}
