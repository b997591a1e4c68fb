//! Enforces the layers of `state`. A top-level module uses only those before it in [`LAYERS`], so there is no cycle.
//!
//! `Cluster` holds the tables of several layers, and all but `model` work on it. A method of `Cluster` therefore belongs
//! to the module that defines it, and a call counts as an import of that module.

use super::circles::graph::Graph;
use crate::repo::Repo;

/// The top-level modules, from the bottom.
const LAYERS: [&str; 14] = [
    "model",
    "scheduler",
    "access",
    "commerce",
    RECORD,
    "command",
    "messages",
    "snapshot",
    "past",
    "audit",
    "verify",
    "restore",
    "apply",
    "fuzz",
];
/// The module that defines `Cluster`.
const RECORD: &str = "cluster";
/// The scheduler cannot contain these words, even in a comment. The last one is also the field that has their tables.
const SHOP_WORDS: [&str; 4] = ["buyer", "price", "invoice", "commerce"];

pub(crate) fn check(repo: &Repo) -> Vec<String> {
    let files = LAYERS.map(|layer| format!("state/src/{layer}.rs"));
    [super::stale_paths(repo, &files.each_ref().map(String::as_str)), mistakes(repo)].concat()
}

fn mistakes(repo: &Repo) -> Vec<String> {
    let graph = Graph::read(repo, "state");
    let mut found = Vec::new();
    for ((from, to), files) in graph.imports_and_calls() {
        let [from, to] = [&from, &to].map(|path| path.first().map_or("lib.rs", String::as_str));
        if !may_use(from, to) {
            found.extend(files.iter().map(|file| format!("{file}: {from} may not use {to}")));
        }
    }
    let in_commerce = |file: &&str| file.starts_with("state/src/commerce");
    for file in graph.files_that_extend("Cluster").filter(in_commerce) {
        found.push(format!("{file}: add functions to Commerce, and not to Cluster"));
    }
    for file in repo.files.iter().filter(|file| file.path.starts_with("state/src/scheduler")) {
        for (number, line) in (1..).zip(file.text.to_lowercase().lines()) {
            if let Some(word) = SHOP_WORDS.iter().find(|word| line.contains(*word)) {
                found.push(format!(
                    "{}:{number}: names \"{word}\"; use scheduler/claims.rs",
                    file.path
                ));
            }
        }
    }
    found
}

/// A module that [`LAYERS`] does not list can use none, and none can use it.
fn may_use(from: &str, to: &str) -> bool {
    let rank = |name| LAYERS.iter().position(|layer| *layer == name);
    rank(from).zip(rank(to)).is_some_and(|(high, low)| high > low || (to == RECORD && high > 0))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::checks::fixture::repo;

    /// Replaces one file of a small crate that has no mistake.
    #[track_caller]
    fn check_file(path: &str, text: &str, expect: &[&str]) {
        let path = format!("state/src/{path}");
        let mut files = BTreeMap::from([
            ("state/src/lib.rs", "pub use cluster::Cluster;"),
            ("state/src/model.rs", "pub struct Id;"),
            (
                "state/src/scheduler.rs",
                "use crate::{Cluster, model::Id};\nimpl Cluster { fn bind(&self) {} }",
            ),
            (
                "state/src/commerce.rs",
                "use crate::Cluster;\npub struct Commerce;\nfn sell(view: &Cluster) { view.bind() }",
            ),
            ("state/src/cluster.rs", "pub struct Cluster(crate::commerce::Commerce);"),
            (
                "state/src/past.rs",
                "use crate::Cluster;\npub struct Old;\nimpl Cluster { fn roll(&self) {} }",
            ),
        ]);
        files.insert(&path, text);
        assert_eq!(mistakes(&repo(&Vec::from_iter(files))), expect);
    }

    #[test]
    fn imports_and_calls_point_only_downward() {
        check_file(
            "apply.rs",
            "use crate::past::Old;\nfn f(it: crate::Cluster) { it.roll() }",
            &[],
        );
        let expect = "state/src/scheduler/a.rs: scheduler may not use past";
        check_file("scheduler/a.rs", "use crate::past::Old;", &[expect]);
        let expect = "state/src/scheduler/a.rs, which calls roll: scheduler may not use past";
        check_file("scheduler/a.rs", "fn f(it: crate::Cluster) { it.roll() }", &[expect]);
        check_file(
            "scheduler/a.rs",
            "use crate::Cluster;\nconst F: fn() = Cluster::roll;",
            &[expect],
        );
        let expect = "state/src/model/a.rs: model may not use cluster";
        check_file("model/a.rs", "use crate::Cluster;", &[expect]);
        let expect = "state/src/cluster/a.rs: cluster may not use past";
        check_file("cluster/a.rs", "use crate::past::Old;", &[expect]);
        check_file("new.rs", "use crate::model::Id;", &["state/src/new.rs: new may not use model"]);
    }

    #[test]
    fn commerce_cannot_extend_the_cluster() {
        let expect = "state/src/commerce/a.rs: add functions to Commerce, and not to Cluster";
        check_file("commerce/a.rs", "impl crate::Cluster {}", &[expect]);
        check_file(
            "commerce/a.rs",
            "use crate::Cluster;\ntrait Shop {}\nimpl Shop for Cluster {}",
            &[expect],
        );
    }

    #[test]
    fn the_scheduler_cannot_name_the_shop() {
        let expect = "state/src/scheduler/a.rs:2: names \"price\"; use scheduler/claims.rs";
        check_file("scheduler/a.rs", "fn f() {}\n// Prices", &[expect]);
        let expect = "state/src/scheduler/a.rs:1: names \"commerce\"; use scheduler/claims.rs";
        check_file("scheduler/a.rs", "fn f(it: crate::Cluster) { it.commerce; }", &[expect]);
    }
}
