//! `kube/` must compile the dependencies that it shares with the main workspace in the same way, so that Cargo reuses them.
//! The main workspace must compile no Kubernetes crate.

use std::collections::BTreeSet;

use crate::repo::{Compiled, Repo};

/// `rowen-kube` links its own builds of these crates, because the Kubernetes client needs more features of them or of their
/// dependencies. Enabling those for `rowen` would add code to it: the `log` feature of `tracing` enlarges every log statement.
const REBUILT: [&str; 9] = [
    "axum",
    "hyper-rustls",
    "hyper-util",
    "regex",
    "tokio-util",
    "tonic",
    "tower",
    "tracing",
    "tracing-subscriber",
];

const CONFIG: &str = "kube/.cargo/config.toml";
const SETTINGS: [&str; 2] = [r#"include = ["../../Cargo.toml"]"#, r#"target-dir = "../target""#];

/// Reports each setting and package that keeps `kube/` from reusing the output of `cargo test --workspace`.
pub(crate) fn check(repo: &Repo) -> Vec<String> {
    let mut found: BTreeSet<_> =
        repo.kube.iter().flat_map(|kube| differences(kube, &repo.test)).collect();
    let missing =
        SETTINGS.iter().filter(|line| !repo.text(CONFIG).lines().any(|own| own == **line));
    found.extend(missing.map(|line| format!("{CONFIG}: add `{line}`")));
    if repo.text("kube/Cargo.toml").contains("\n[profile") {
        found.insert("kube/Cargo.toml: define profiles only in the main Cargo.toml".into());
    }
    if repo.test.all.iter().any(|(package, _)| name(package) == "k8s-openapi") {
        found.insert("k8s-openapi: only kube/ may depend on it".into());
    }
    found.into_iter().collect()
}

fn differences(kube: &Compiled, main: &Compiled) -> Vec<String> {
    let lines = kube.all.iter().filter_map(|own @ (package, features)| {
        let is_linked = kube.linked.contains(own);
        let candidates = main.all.iter().filter(|(other, _)| series(other) == series(package));
        let closest @ (other, enabled) = candidates.min_by_key(|one| (main.linked.contains(one) != is_linked, (&one.1 ^ features).len()))?;
        let fix = if other != package {
            format!("the main workspace has {other}; run `cargo update --precise` in kube/")
        } else if is_linked && REBUILT.contains(&name(package)) {
            return None;
        } else if enabled != features {
            let table = if is_linked { "dependencies" } else { "build-dependencies" };
            let (in_kube, in_main) = (enabled - features, features - enabled);
            format!("in [{table}], enable {in_kube:?} in kube/Cargo.toml and {in_main:?} in clients/cli/Cargo.toml")
        } else if main.linked.contains(closest) != is_linked {
            // Cargo passes other LTO flags to a package that only macros and build scripts use.
            let manifest = if is_linked { "clients/cli" } else { "kube" };
            format!("only one workspace links it; add it to [dependencies] in {manifest}/Cargo.toml")
        } else {
            return None;
        };
        Some(format!("{package}: {fix}"))
    });
    lines.collect()
}

fn name(package: &str) -> &str {
    package.split_once(' ').map_or(package, |(name, _)| name)
}

/// The name with the part of the version that compatible releases share, such as `tokio v1` or `tonic v0.14`.
fn series(package: &str) -> &str {
    let end = package.match_indices('.').nth(package.contains(" v0.").into());
    end.map_or(package, |(at, _)| &package[..at])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{checks::fixture::repo, repo::parse_features};

    fn compiled(linked: &str, macros: &str) -> Compiled {
        Compiled {
            all: parse_features(&format!("{linked}\n{macros}")),
            linked: parse_features(linked),
        }
    }

    #[test]
    fn a_package_that_would_be_compiled_again_is_found() {
        let main = compiled("tokio v1.2.0|net\ntracing v0.1.0|\nnix v0.3.0|", "syn v3.0.0|full");
        let found = |linked, macros| differences(&compiled(linked, macros), &main).join("\n");
        assert_eq!(
            found(
                "tokio v1.2.0|net\ntracing v0.1.0|log\nnix v0.4.0|\nkube v5.0.0|",
                "syn v3.0.0|full"
            ),
            ""
        );
        assert!(found("tokio v1.3.0|net", "").contains("has tokio v1.2.0"));
        assert!(found("tokio v1.2.0|", "").contains(r#"{"net"} in kube/"#));
        assert!(found("", "syn v3.0.0|full,visit").contains(r#"{"visit"} in clients/"#));
        assert!(found("", "nix v0.3.0|").contains("to [dependencies] in kube/"));
    }

    #[test]
    fn separate_settings_and_a_kubernetes_crate_in_the_main_build_are_found() {
        assert_eq!(check(&repo(&[(CONFIG, &SETTINGS.join("\n"))])), [""; 0]);
        let separate = repo(&[("kube/Cargo.toml", "\n[profile.dev]")]);
        assert_eq!(check(&Repo { test: compiled("k8s-openapi v0.1.0|", ""), ..separate }).len(), 4);
    }
}
