//! Matches Slurm's GPU types and `--constraint` expressions with GPU models and node labels.

use std::collections::BTreeSet;

use rowen_api::v1::NodeClass;

/// The memory of an imported GPU whose size is not known. A fabric must state a size, and this one matches no constraint.
pub(crate) const UNKNOWN_GPU_MEMORY_MIB: u64 = 1;
const OPERATORS: [char; 7] = ['&', ',', '|', '(', ')', '[', ']'];

/// The nodes that satisfy a job's GPU type and constraint, and the rules that select them.
#[derive(Debug, Default)]
pub(super) struct Selection<'a> {
    pub(super) classes: Vec<&'a NodeClass>,
    /// Empty if any model is accepted.
    pub(super) models: BTreeSet<&'a str>,
    /// Each label key with its accepted values.
    pub(super) labels: Vec<(&'a str, BTreeSet<&'a str>)>,
    /// Whether the rules omit some of the nodes that satisfy the constraint.
    pub(super) is_narrowed: bool,
}

/// The features that a constraint names.
pub(super) fn features(constraint: &str) -> impl Iterator<Item = &str> {
    constraint.split(OPERATORS).map(str::trim).filter(|word| !word.is_empty())
}

pub(super) fn check(constraint: &str) -> Result<(), String> {
    if constraint.contains('*') {
        return Err(
            "node counts such as a*2 are not supported; request one kind of node".to_owned()
        );
    }
    let invalid =
        || format!("{constraint:?} is not a valid constraint; use a value such as a100|h100");
    evaluate(constraint, |_| true).map(drop).ok_or_else(invalid)
}

/// Selects from `all`. The result has no classes if no node matches.
pub(super) fn select<'a>(
    all: &'a [NodeClass],
    model: Option<&str>,
    constraint: &str,
) -> Selection<'a> {
    // If a word is the full name of a model, it does not also select the models that merely contain it.
    let is_model = |word: &str, class: &NodeClass| {
        let is_exact =
            |class: &NodeClass| tokens(word).concat() == tokens(&class.gpu_model).concat();
        class.gpus > 0
            && if all.iter().any(is_exact) { is_exact(class) } else { describes(word, class) }
    };
    let matches = |class: &&NodeClass| {
        let has = |word: &str| {
            has_label(word, class)
                || is_model(word, class)
                || (word.eq_ignore_ascii_case("gpu") && class.gpus > 0)
                || (word.eq_ignore_ascii_case("cpu") && class.gpus == 0)
        };
        model.is_none_or(|model| is_model(model, class)) && evaluate(constraint, has) == Some(true)
    };
    let classes: Vec<&NodeClass> = all.iter().filter(matches).collect();
    let names_model = model.is_some()
        || features(constraint).any(|word| classes.iter().any(|one| is_model(word, one)));
    let whole = rules(classes.clone(), names_model);
    let is_exact =
        |rules: &Selection<'_>| all.iter().all(|class| !rules.admits(class) || matches(&class));
    // In `[a|b]`, all nodes of the job must have the same feature.
    let is_uniform = constraint.contains('[');
    if !is_uniform && is_exact(&whole) {
        return whole;
    }
    let with_models = rules(classes.clone(), true);
    if !is_uniform && is_exact(&with_models) {
        return with_models;
    }
    let Some(largest) = classes.iter().max_by_key(|class| class.nodes) else { return whole };
    let is_alike = |class: &&NodeClass| {
        (&class.gpu_model, &class.labels) == (&largest.gpu_model, &largest.labels)
    };
    let alike: Vec<&NodeClass> = classes.iter().copied().filter(is_alike).collect();
    let is_narrowed = alike.len() < classes.len();
    let narrow = rules(alike, true);
    Selection { is_narrowed: is_narrowed || !is_exact(&narrow), ..narrow }
}

/// The tightest rules that admit all of `classes`.
fn rules(classes: Vec<&NodeClass>, with_models: bool) -> Selection<'_> {
    let keys = classes.first().into_iter().flat_map(|class| class.labels.keys());
    let labels = keys.filter_map(|key| {
        let values = classes.iter().map(|class| class.labels.get(key).map(String::as_str));
        Some((key.as_str(), values.collect::<Option<_>>()?))
    });
    let has_models = with_models && classes.iter().all(|class| !class.gpu_model.is_empty());
    Selection {
        models: classes
            .iter()
            .filter(|_| has_models)
            .map(|class| class.gpu_model.as_str())
            .collect(),
        labels: labels.collect(),
        classes,
        is_narrowed: false,
    }
}

impl Selection<'_> {
    fn admits(&self, class: &NodeClass) -> bool {
        let has = |(key, values): &(&str, BTreeSet<&str>)| {
            class.labels.get(*key).is_some_and(|value| values.contains(value.as_str()))
        };
        (self.models.is_empty() || self.models.contains(class.gpu_model.as_str()))
            && self.labels.iter().all(has)
    }
}

fn has_label(word: &str, class: &NodeClass) -> bool {
    class.labels.iter().any(|(key, value)| {
        value.eq_ignore_ascii_case(word) || (key.eq_ignore_ascii_case(word) && value != "false")
    })
}

/// Whether each part of a word such as `a100_80gb` occurs in the model's name, or is the size of its memory.
fn describes(word: &str, class: &NodeClass) -> bool {
    let (wanted, model) = (tokens(word), tokens(&class.gpu_model));
    let size = class.gpu_memory_mib.div_ceil(1_024).to_string();
    let is_size = |part: &str| {
        let number = part.trim_end_matches('b').trim_end_matches('g');
        (class.gpu_memory_mib > UNKNOWN_GPU_MEMORY_MIB && number == size)
            || model.contains(&format!("{number}gb"))
    };
    let is_pair = |part: &String| model.windows(2).any(|pair| pair.concat() == *part);
    !wanted.is_empty()
        && wanted.iter().all(|part| model.contains(part) || is_pair(part) || is_size(part))
}

fn tokens(name: &str) -> Vec<String> {
    let parts = name.split(|c: char| !c.is_alphanumeric()).filter(|part| !part.is_empty());
    parts.map(str::to_lowercase).collect()
}

/// Evaluates from left to right, as Slurm does. Returns `None` if the syntax is invalid. An empty constraint is true.
fn evaluate(constraint: &str, has: impl Fn(&str) -> bool) -> Option<bool> {
    // The value so far, and whether the pending operator is AND. `None` means that an operand has just ended.
    let (mut value, mut is_and, mut outer) = (true, Some(true), Vec::new());
    let join =
        |left: bool, is_and: bool, right: bool| if is_and { left && right } else { left || right };
    for piece in constraint.split_inclusive(OPERATORS) {
        let word = piece.trim_end_matches(OPERATORS).trim();
        if !word.is_empty() {
            value = join(value, is_and.take()?, has(word));
        }
        match (piece.chars().next_back(), is_and) {
            (Some('(' | '['), Some(pending)) => {
                outer.push((value, pending));
                (value, is_and) = (true, Some(true));
            }
            (Some(')' | ']'), None) => {
                let (left, pending) = outer.pop()?;
                value = join(left, pending, value);
            }
            (Some(operator @ ('&' | ',' | '|')), None) => is_and = Some(operator != '|'),
            (Some(other), _) if OPERATORS.contains(&other) => return None,
            _ => {}
        }
    }
    (outer.is_empty() && (is_and.is_none() || constraint.is_empty())).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(nodes: u32, model: &str, labels: &[(&str, &str)]) -> NodeClass {
        let labels =
            labels.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        NodeClass { nodes, gpu_model: model.into(), gpus: 8, labels, ..NodeClass::default() }
    }

    #[test]
    fn operators_have_equal_precedence() {
        let check = |text, expect| assert_eq!(evaluate(text, |word| word == "y"), expect, "{text}");
        check("y|n&n", Some(false));
        check("y|(n&n)", Some(true));
        check("[n|y],y", Some(true));
        for invalid in ["y|", "|y", "(y", "y)", "y(y)", "()"] {
            check(invalid, None);
        }
    }

    #[test]
    fn words_select_models_and_labels() {
        let all = [
            class(1, "A100", &[]),
            class(2, "A100-SXM4-80GB", &[("ib", "true")]),
            class(4, "GeForce RTX 3090", &[("disk", "NVMe")]),
        ];
        let check = |model, constraint, nodes: u32, is_narrowed| {
            let found = select(&all, model, constraint);
            assert_eq!(
                found.classes.iter().map(|class| class.nodes).sum::<u32>(),
                nodes,
                "{constraint}"
            );
            let admitted = all.iter().filter(|class| found.admits(class)).map(|class| class.nodes);
            assert!(nodes == 0 || admitted.sum::<u32>() == nodes, "{constraint}");
            assert_eq!(found.is_narrowed, is_narrowed, "{constraint}");
        };
        check(Some("a100"), "", 1, false);
        check(Some("a100_80g"), "gpu", 2, false);
        check(None, "a100|rtx3090", 5, false);
        check(None, "IB|nvme", 6, false);
        check(None, "[ib|nvme]", 4, true);
        check(Some("a10"), "", 0, false);
        check(None, "ib&nvme", 0, false);
    }
}
