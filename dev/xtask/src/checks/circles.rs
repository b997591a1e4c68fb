//! Rejects direct and indirect import cycles between a crate's modules, unless ARCHITECTURE.md lists the cycle with a
//! reason. Imports in tests are ignored. A `pub use` re-export counts as an import only if the module also uses the
//! name itself.
//!
//! A layered crate also has no cycle between its top-level modules, where a directory counts as its top-level module.
//! That rule has no exceptions, and it also counts re-exports and `impl` blocks for another module's type.

pub(super) mod graph;
mod reader;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use self::{
    graph::{Graph, Imports},
    reader::Path,
};
use crate::repo::Repo;

/// The directories of the crates that are checked.
const CRATES: &[&str] = &[
    "api",
    "clients/client",
    "clients/commands",
    "clients/terminal",
    "common/convert",
    "common/planted",
    "common/spec",
    "common/tls",
    "common/views",
    "dev/experiment",
    "dev/lab",
    "dev/local",
    "dev/xtask",
    "placement",
    "services/agent",
    "services/feeder",
    "services/gateway",
    "services/rest",
    "services/server",
];
/// The crates whose top-level modules form layers.
const LAYERED: &[&str] = &["services/gateway", "services/server"];
const FILE: &str = "ARCHITECTURE.md";
const BEGIN: &str = "<!-- circles -->";
const END: &str = "<!-- /circles -->";

/// Every circle that is not allowed, and every allowed one that is not there.
pub(crate) fn check(repo: &Repo) -> Vec<String> {
    let mut mistakes = super::stale_paths(repo, CRATES);
    mistakes.extend(super::stale_paths(repo, LAYERED));
    mistakes.extend(check_crates(repo, CRATES));
    mistakes.extend(LAYERED.iter().flat_map(|name| check_layers(repo, name)));
    mistakes
}

fn check_crates(repo: &Repo, crates: &[&str]) -> Vec<String> {
    let mut allowed = allowed(repo.text(FILE));
    let mut mistakes = Vec::new();
    for name in crates {
        for circle in circles(&Graph::read(repo, name).between_files()) {
            let modules: BTreeSet<String> = circle.keys().map(|path| label(name, path)).collect();
            if !allowed.remove(&modules) {
                let arrows = circle.iter().flat_map(|(from, to)| {
                    to.iter().map(|to| format!("{} -> {}", label(name, from), label(name, to)))
                });
                let arrows: Vec<String> = arrows.collect();
                mistakes.push(format!("{name} has a circle: {}", arrows.join(", ")));
            }
        }
    }
    let gone = allowed.iter().map(|modules| {
        let modules: Vec<&str> = modules.iter().map(String::as_str).collect();
        format!("{FILE}: there is no circle of {}; drop its line", modules.join(" and "))
    });
    mistakes.into_iter().chain(gone).collect()
}

/// Reports each cycle between top-level modules, with the imports that close it.
fn check_layers(repo: &Repo, name: &str) -> Vec<String> {
    let examples = Graph::read(repo, name).between_top_modules();
    let mut imports = Imports::new();
    for (from, to) in examples.keys() {
        imports.entry(to.clone()).or_default();
        imports.entry(from.clone()).or_default().insert(to.clone());
    }
    let short = |module: &Path| module.first().map_or("lib.rs", String::as_str).to_owned();
    let describe = |circle: &Imports| {
        let modules: Vec<String> = circle.keys().map(short).collect();
        let closing = closing_imports(circle, |import| examples[import].len());
        let lines = closing.iter().map(|import| {
            let example = examples[import].first().expect("every import has an example");
            format!("\n    {} -> {}, for example in {example}", short(&import.0), short(&import.1))
        });
        format!(
            "{name} has a cycle between the top-level modules {}; these imports close it:{}",
            modules.join(", "),
            lines.collect::<String>()
        )
    };
    circles(&imports).iter().map(describe).collect()
}

/// A set of imports without which the modules form no cycle. It prefers the imports that occur in few files, because
/// they are the most likely to point upward.
fn closing_imports(circle: &Imports, files: impl Fn(&(Path, Path)) -> usize) -> Vec<(Path, Path)> {
    let all = circle.iter().flat_map(|(from, to)| to.iter().map(|to| (from.clone(), to.clone())));
    let mut all: Vec<(Path, Path)> = all.collect();
    all.sort_by_key(|import| Reverse(files(import)));
    let mut kept: Imports = circle.keys().map(|module| (module.clone(), BTreeSet::new())).collect();
    let mut closing = Vec::new();
    for (from, to) in all {
        if reached(&kept, &to).contains(&from) {
            closing.push((from, to));
        } else {
            kept.entry(from).or_default().insert(to);
        }
    }
    closing.sort();
    closing
}

/// One line a circle: its modules in backquotes, `server::auth` say, and why.
fn allowed(text: &str) -> BTreeSet<BTreeSet<String>> {
    let lines = text.split_once(BEGIN).and_then(|(_, rest)| rest.split_once(END));
    let lines = lines.map_or("", |(lines, _)| lines).lines().filter(|line| line.contains('`'));
    let modules = |line: &str| line.split('`').skip(1).step_by(2).map(str::to_owned).collect();
    lines.map(modules).collect()
}

fn label(name: &str, path: &Path) -> String {
    std::iter::once(name).chain(path.iter().map(String::as_str)).collect::<Vec<_>>().join("::")
}

/// Sets of modules each of which leads to all others, with the imports among them.
fn circles(imports: &Imports) -> Vec<Imports> {
    let reached: BTreeMap<&Path, BTreeSet<&Path>> =
        imports.keys().map(|from| (from, reached(imports, from))).collect();
    let mut circles = Vec::new();
    let mut seen: BTreeSet<&Path> = BTreeSet::new();
    for (from, to) in &reached {
        let members: BTreeSet<&Path> =
            to.iter().copied().filter(|other| reached[*other].contains(*from)).collect();
        if members.contains(*from) && seen.insert(*from) {
            seen.extend(&members);
            let among = |one: &Path| {
                imports[one].iter().filter(|other| members.contains(other)).cloned().collect()
            };
            circles.push(members.iter().map(|one| ((*one).clone(), among(one))).collect());
        }
    }
    circles
}

fn reached<'i>(imports: &'i Imports, from: &Path) -> BTreeSet<&'i Path> {
    let mut reached = BTreeSet::new();
    let mut next: Vec<&Path> = imports[from].iter().collect();
    while let Some(path) = next.pop() {
        if reached.insert(path) {
            next.extend(&imports[path]);
        }
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::fixture::repo;

    const ALL: &[&str] = &["cli", "server"];

    #[test]
    fn a_circle_is_found_with_its_imports() {
        let files = [
            ("cli/src/main.rs", "mod a;\nmod b;\nfn main() { a::run() }"),
            (
                "cli/src/a.rs",
                "use crate::b::{self, c::Deep};\n#[cfg(test)]\nmod tests { use crate::main; }",
            ),
            ("cli/src/b.rs", "pub mod c;\npub fn low() {}"),
            ("cli/src/b/c.rs", "use std::fmt;\npub struct Deep;"),
        ];
        assert_eq!(check_crates(&repo(&files), ALL), Vec::<String>::new());

        let mut back = files;
        back[3].1 = "pub struct Deep;\nfn up() { crate::a::run() }";
        let found = "cli has a circle: cli::a -> cli::b::c, cli::b::c -> cli::a";
        assert_eq!(check_crates(&repo(&back), ALL), [found]);

        let listed =
            "<!-- circles -->\n- `cli::a` and `cli::b::c`: for a reason.\n<!-- /circles -->\n";
        let with = |files: [(&'static str, &'static str); 4]| {
            repo(&files.into_iter().chain([(FILE, listed)]).collect::<Vec<_>>())
        };
        assert_eq!(check_crates(&with(back), ALL), Vec::<String>::new());
        let gone = "ARCHITECTURE.md: there is no circle of cli::a and cli::b::c; drop its line";
        assert_eq!(check_crates(&with(files), ALL), [gone]);
    }

    #[test]
    fn a_name_that_is_passed_on_is_its_owners() {
        let files = [
            ("server/src/lib.rs", "mod a;\nmod b;\npub use a::{A, B as C};"),
            ("server/src/a.rs", "pub struct A;\npub struct B;"),
            ("server/src/b.rs", "use crate::C;"),
        ];
        assert_eq!(check_crates(&repo(&files), ALL), Vec::<String>::new());
        let mut back = files;
        back[1].1 = "use crate::b;\npub struct A;\npub struct B;";
        let found = "server has a circle: server::a -> server::b, server::b -> server::a";
        assert_eq!(check_crates(&repo(&back), ALL), [found]);

        let mut own = files;
        own[0].1 = "mod a;\nmod b;\npub use a::{A, B as C};\npub struct Item(A);";
        assert_eq!(check_crates(&repo(&own), ALL), Vec::<String>::new());
        own[1].1 = "pub struct A(crate::Item);\npub struct B;";
        let found = "server has a circle: server -> server::a, server::a -> server";
        assert_eq!(check_crates(&repo(&own), ALL), [found]);
    }

    #[test]
    fn a_circle_is_found_through_glob_exports() {
        let files = [
            ("server/src/lib.rs", "mod a;\nmod b;\npub use a::*;\npub use b::*;"),
            ("server/src/a.rs", "pub struct A(crate::B);"),
            ("server/src/b.rs", "use crate::A;\npub struct B;"),
        ];
        let found = "server has a circle: server::a -> server::b, server::b -> server::a";
        assert_eq!(check_crates(&repo(&files), ALL), [found]);
    }

    #[test]
    fn the_parent_is_found_by_super() {
        let files = [
            ("server/src/lib.rs", "mod a;\npub struct Item;"),
            ("server/src/a.rs", "mod b;\npub struct A(b::B);"),
            ("server/src/a/b.rs", "use super::A;\npub struct B(Box<A>, super::super::Item);"),
        ];
        let found = "server has a circle: server::a -> server::a::b, server::a::b -> server::a";
        assert_eq!(check_crates(&repo(&files), ALL), [found]);
    }

    /// Adds files to a crate in which `high` imports `low`, and expects the one import that closes a cycle.
    #[track_caller]
    fn check_top(changes: &[(&str, &str)], expect: Option<&str>) {
        let mut files = BTreeMap::from([
            ("lib.rs", "mod high;\nmod low;\npub use high::*;"),
            ("high.rs", "mod a;\nmod b;\npub use b::High;"),
            ("high/a.rs", "use crate::low::Low;"),
            ("high/b.rs", "pub struct High;"),
            ("high/c.rs", "use crate::low::Low;"),
            ("low.rs", "mod inner;\npub struct Low;"),
        ]);
        files.extend(changes.iter().copied());
        let paths: Vec<String> = files.keys().map(|path| format!("s/src/{path}")).collect();
        let files: Vec<_> = paths.iter().map(String::as_str).zip(files.into_values()).collect();
        let found = check_layers(&repo(&files), "s");
        let closing: Vec<&str> =
            found.iter().flat_map(|text| text.split("\n    ").skip(1)).collect();
        assert_eq!(closing, Vec::from_iter(expect), "{changes:?}");
    }

    #[test]
    fn a_cycle_between_directories_is_reported_with_an_example() {
        let files = [
            ("server/src/lib.rs", "mod a;\nmod b;"),
            ("server/src/a/one.rs", "use crate::b::one::B;"),
            ("server/src/a/two.rs", "pub struct A;"),
            ("server/src/b/one.rs", "pub struct B;"),
            ("server/src/b/two.rs", "use crate::a::two::A;"),
        ];
        assert_eq!(check_crates(&repo(&files), ALL), Vec::<String>::new());
        let found = "server has a cycle between the top-level modules a, b; these imports close it:\n    \
                     b -> a, for example in server/src/b/two.rs";
        assert_eq!(check_layers(&repo(&files), "server"), [found]);
    }

    #[test]
    fn every_form_of_an_upward_import_is_found() {
        check_top(&[], None);
        for text in [
            "use crate::high::b::High;",
            "use super::super::high::High;",
            "use self::super::super::high::High;",
            "mod deep { use super::super::super::high::High; }",
            "pub use crate::high::High;",
            "pub(crate) use crate::high::b::*;",
            "use crate::High;",
            "use crate::*;\nfn f(_: High) {}",
            "use crate::*;\nfn f() { high::run() }",
            "use crate as root;\nfn f() { root::high::run() }",
            "fn f() { format!(\"{}\", crate::high::NAME); }",
            "fn f() { tokio::select! { x = g(super::super::high::run()) => {} } }",
            "macro_rules! m { () => { $crate::high::run() } }",
            "macro_rules! m { () => { use crate::{high::High, low::Low}; } }",
            "struct S { #[serde(with = \"crate::high::b\")] field: u8 }",
            "#[cfg(not(test))]\nuse crate::high::High;",
        ] {
            let expect = "low -> high, for example in s/src/low/inner.rs";
            check_top(&[("low/inner.rs", text)], Some(expect));
        }
    }

    #[test]
    fn tests_and_text_are_not_imports() {
        for text in [
            "#[cfg(test)]\nuse crate::high::High;",
            "#[cfg(test)]\nmod tests { use crate::high::High; }",
            "/// See [`crate::high`].\nfn f() { format!(\"crate::high::High\"); }",
            "fn f() { m!(other::high::run(), high) }",
        ] {
            check_top(&[("low/inner.rs", text)], None);
        }
        let declaration = ("low/inner.rs", "#[cfg(test)]\nmod sim;");
        check_top(&[declaration, ("low/inner/sim/world.rs", "use crate::high::High;")], None);
    }

    #[test]
    fn the_items_of_the_root_are_a_module() {
        let user = ("low/inner.rs", "use crate::Item;");
        check_top(&[user, ("lib.rs", "pub use high::High;\npub struct Item;")], None);
        let root = ("lib.rs", "pub use high::High;\npub fn f() { High::new() }\npub struct Item;");
        check_top(&[user, root], Some("low -> lib.rs, for example in s/src/low/inner.rs"));

        let user = ("low/inner.rs", "use crate::facade::High;");
        let root = ("lib.rs", "mod facade { pub use crate::high::High; }");
        check_top(&[user, root], Some("low -> facade, for example in s/src/low/inner.rs"));
    }

    #[test]
    fn an_impl_block_makes_a_type_depend_on_its_module() {
        let expect = "low -> high, for example in s/src/high/d.rs, which has an impl block for Low";
        for (text, is_cycle) in [
            ("use crate::low::Low;\nimpl Low {}", true),
            ("use crate::low::{self};\nimpl low::Low {}", true),
            ("use crate::low::*;\nimpl Low {}", true),
            ("impl crate::low::Low {}", true),
            ("use crate::low::Low;\nimpl From<std::io::Error> for Low {}", true),
            ("use crate::low::Low;\nimpl From<super::High> for Low {}", false),
            ("use crate::low::Low;\ntrait Own {}\nimpl Own for Low {}", false),
            ("use crate::low::*;\nimpl super::High {}\nstruct Own;\nimpl Own {}", false),
        ] {
            check_top(&[("high/d.rs", text)], is_cycle.then_some(expect));
        }
    }
}
