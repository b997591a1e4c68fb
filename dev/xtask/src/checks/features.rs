//! `cargo build` and `cargo test --workspace` must compile every dependency in the same way. Otherwise, the second
//! command recompiles that dependency and everything that depends on it.

use std::collections::BTreeSet;

use crate::repo::{Packages, Repo};

/// Reports each package of `cargo build` that the test build cannot reuse.
pub(crate) fn check(repo: &Repo) -> Vec<String> {
    let (build, test) = (&repo.build, &repo.test);
    let mut found = other_features(&build.all, &test.all);
    found.extend(other_features(&build.linked, &test.linked));
    // Cargo passes other LTO flags to a package that macros or build scripts use as soon as something also links it.
    let newly_linked = &(&build.all - &build.linked) & &test.linked;
    found.extend(newly_linked.iter().map(|(package, _)| {
        format!("{package}: only `cargo test --workspace` links it; add it to the dependencies of clients/cli/Cargo.toml")
    }));
    found.into_iter().collect()
}

fn other_features(build: &Packages, test: &Packages) -> BTreeSet<String> {
    let lines = build.difference(test).map(|(package, features)| {
        let tested = test.iter().filter(|(other, _)| other == package);
        let differences = tested.map(|(_, other)| other ^ features);
        let names = Vec::from_iter(differences.min_by_key(BTreeSet::len).unwrap_or_default());
        format!(
            "{package}: only `cargo test --workspace` enables {}; enable the same features for the `rowen` binary",
            names.join(", ")
        )
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repo::{Compiled, parse_features};

    /// Each argument has the linked packages, and those of macros.
    fn differences(build: [&str; 2], test: [&str; 2]) -> Vec<String> {
        let compiled = |trees: [&str; 2]| Compiled {
            all: parse_features(&trees.join("\n")),
            linked: parse_features(trees[0]),
        };
        check(&Repo { build: compiled(build), test: compiled(test), ..Repo::default() })
    }

    const BUILD: [&str; 2] = ["tokio v1|net,rt", "syn v2|"];

    #[test]
    fn tests_may_add_packages() {
        let test = ["tokio v1|net,rt (*)\n\nproptest v1|std\nsyn v2|full", "syn v2|"];
        assert_eq!(differences(BUILD, test), [""; 0]);
    }

    #[test]
    fn a_feature_that_only_tests_enable_is_found() {
        let found = differences(BUILD, ["tokio v1|net,rt,test-util", "syn v2|full"]);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].starts_with("syn v2:") && found[0].contains(" full;"), "{found:?}");
        assert!(found[1].starts_with("tokio v1:") && found[1].contains(" test-util;"), "{found:?}");
    }

    #[test]
    fn a_package_of_macros_that_only_tests_link_is_found() {
        let found = differences(BUILD, ["tokio v1|net,rt\nsyn v2|", "syn v2|"]);
        assert!(found.len() == 1 && found[0].starts_with("syn v2:"), "{found:?}");
    }
}
