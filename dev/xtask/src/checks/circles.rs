//! Rejects direct and indirect import cycles between a crate's modules, unless ARCHITECTURE.md lists the cycle with a
//! reason. Imports in tests are ignored. A `pub use` re-export counts as an import only if the module also uses the
//! name itself.

use std::collections::{BTreeMap, BTreeSet};

use syn::{
    Item, ItemMod, ItemUse, UseTree, Visibility,
    visit::{self, Visit},
};

use crate::repo::Repo;

/// The directories of the crates that are checked.
const CRATES: &[&str] = &[
    "api",
    "clients/client",
    "clients/commands",
    "clients/terminal",
    "common/convert",
    "common/spec",
    "common/tls",
    "common/views",
    "dev/experiment",
    "dev/lab",
    "dev/local",
    "dev/planted",
    "dev/xtask",
    "placement",
    "services/agent",
    "services/gateway",
    "services/rest",
    "services/server",
];
const FILE: &str = "ARCHITECTURE.md";
const BEGIN: &str = "<!-- circles -->";
const END: &str = "<!-- /circles -->";

/// Names from the root of a crate on, which has none itself.
type Path = Vec<String>;
/// What each module imports.
type Imports = BTreeMap<Path, BTreeSet<Path>>;

/// Every circle that is not allowed, and every allowed one that is not there.
pub(crate) fn check(repo: &Repo) -> Vec<String> {
    let mut mistakes = super::stale_paths(repo, CRATES);
    mistakes.extend(check_crates(repo, CRATES));
    mistakes
}

fn check_crates(repo: &Repo, crates: &[&str]) -> Vec<String> {
    let mut allowed = allowed(repo.text(FILE));
    let mut mistakes = Vec::new();
    for name in crates {
        for circle in circles(&imports(repo, name)) {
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

fn imports(repo: &Repo, name: &str) -> Imports {
    let sources = format!("{name}/src/");
    let files = repo.files.iter().filter_map(|file| {
        let module = module(file.path.strip_prefix(&sources)?)?;
        // What does not parse the compiler reports better.
        Some((module, syn::parse_file(&file.text).ok()?))
    });
    let files: BTreeMap<Path, syn::File> = files.collect();
    let known: BTreeSet<&Path> = files.keys().collect();
    let named = files.iter().map(|(path, file)| {
        let mut reader = Reader {
            known: &known,
            inside: path.clone(),
            names: BTreeSet::new(),
            passed_on: BTreeMap::new(),
            globs: Vec::new(),
            defined: BTreeSet::new(),
            bare: BTreeSet::new(),
        };
        reader.visit_file(file);
        let own = reader.passed_on.iter().filter(|(name, _)| reader.bare.contains(*name));
        reader.names.extend(own.map(|(_, path)| path.clone()));
        (path, reader)
    });
    let named: BTreeMap<&Path, Reader<'_>> = named.collect();
    let imports = named.iter().map(|(path, reader)| {
        let modules = reader.names.iter().map(|name| source(&named, name));
        ((*path).clone(), modules.filter(|module| module != *path).collect())
    });
    imports.collect()
}

/// The module of a file; `None`: it is no module.
fn module(file: &str) -> Option<Path> {
    let mut names: Path = file.strip_suffix(".rs")?.split('/').map(str::to_owned).collect();
    if matches!(names.last()?.as_str(), "mod" | "lib" | "main") {
        names.pop();
    }
    Some(names)
}

/// The module in which a name is defined, past those that only pass it on.
fn source(files: &BTreeMap<&Path, Reader<'_>>, name: &Path) -> Path {
    let mut name = name.clone();
    for _ in 0..8 {
        let modules = (0..=name.len()).rev().map(|length| name[..length].to_vec());
        let module =
            modules.into_iter().find(|module| files.contains_key(module)).unwrap_or_default();
        let rest = &name[module.len()..];
        let passed = rest.first().and_then(|item| {
            let reader = files.get(&module)?;
            let by_glob = || {
                let defines =
                    |from: &&Path| files.get(*from).is_some_and(|file| file.defined.contains(item));
                let mut path = reader.globs.iter().find(defines)?.clone();
                path.push(item.clone());
                Some(path)
            };
            reader.passed_on.get(item).cloned().or_else(by_glob)
        });
        match passed {
            Some(from) => name = from.iter().chain(&rest[1..]).cloned().collect(),
            None => return module,
        }
    }
    name
}

/// What one file names of its own crate.
struct Reader<'r> {
    known: &'r BTreeSet<&'r Path>,
    /// The file's module, or one written out within it.
    inside: Path,
    names: BTreeSet<Path>,
    /// Names that it gives to others with `pub use`, and whose they are.
    passed_on: BTreeMap<String, Path>,
    /// Modules that it re-exports with `pub use module::*`.
    globs: Vec<Path>,
    /// The items that it defines.
    defined: BTreeSet<String>,
    /// Names that it uses without a path. Some may be of those that it passes on.
    bare: BTreeSet<String>,
}

impl Reader<'_> {
    /// A path from the root of the crate on; `None`: it leads to another crate, or is in scope already.
    fn full(&self, path: &[String]) -> Option<Path> {
        let (module, rest) = match path.first()?.as_str() {
            "crate" => (Vec::new(), &path[1..]),
            "self" => (self.inside.clone(), &path[1..]),
            "super" => {
                let up = path.iter().take_while(|name| *name == "super").count();
                (self.inside[..self.inside.len().saturating_sub(up)].to_vec(), &path[up..])
            }
            child => {
                let module: Path = self.inside.iter().cloned().chain([child.to_owned()]).collect();
                self.known.contains(&module).then(|| (self.inside.clone(), path))?
            }
        };
        Some(module.into_iter().chain(rest.iter().cloned()).collect())
    }

    /// Every name of a `use`, with the name that it has here.
    fn used(&self, before: &[String], tree: &UseTree) -> Vec<(String, Path)> {
        let with = |name: &syn::Ident| -> Path {
            let name = name.to_string();
            before.iter().cloned().chain((name != "self").then_some(name)).collect()
        };
        let one =
            |name: &syn::Ident, path: Path| self.full(&path).map(|path| (name.to_string(), path));
        match tree {
            UseTree::Path(path) => {
                let before = before.iter().cloned().chain([path.ident.to_string()]);
                self.used(&before.collect::<Vec<_>>(), &path.tree)
            }
            UseTree::Name(name) => one(&name.ident, with(&name.ident)).into_iter().collect(),
            UseTree::Rename(name) => one(&name.rename, with(&name.ident)).into_iter().collect(),
            UseTree::Glob(_) => {
                self.full(before).map(|path| ("*".to_owned(), path)).into_iter().collect()
            }
            UseTree::Group(group) => {
                group.items.iter().flat_map(|tree| self.used(before, tree)).collect()
            }
        }
    }
}

impl Visit<'_> for Reader<'_> {
    fn visit_item_mod(&mut self, item: &ItemMod) {
        let for_tests = item.attrs.iter().any(|attribute| {
            attribute.path().is_ident("cfg")
                && attribute.parse_args::<syn::Ident>().is_ok_and(|what| what == "test")
        });
        if !for_tests && item.content.is_some() {
            self.inside.push(item.ident.to_string());
            visit::visit_item_mod(self, item);
            self.inside.pop();
        }
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        let used = self.used(&[], &item.tree);
        match item.vis {
            Visibility::Inherited => self.names.extend(used.into_iter().map(|(_, path)| path)),
            _ => {
                let globs = used.iter().filter(|(name, _)| name == "*");
                self.globs.extend(globs.map(|(_, path)| path.clone()));
                self.passed_on.extend(used);
            }
        }
    }

    fn visit_item(&mut self, item: &Item) {
        let name = match item {
            Item::Const(item) => Some(&item.ident),
            Item::Enum(item) => Some(&item.ident),
            Item::Fn(item) => Some(&item.sig.ident),
            Item::Static(item) => Some(&item.ident),
            Item::Struct(item) => Some(&item.ident),
            Item::Trait(item) => Some(&item.ident),
            Item::Type(item) => Some(&item.ident),
            _ => None,
        };
        self.defined.extend(name.map(ToString::to_string));
        visit::visit_item(self, item);
    }

    fn visit_path(&mut self, path: &syn::Path) {
        let names: Vec<String> = path.segments.iter().map(|one| one.ident.to_string()).collect();
        match &names[..] {
            [bare] => drop(self.bare.insert(bare.clone())),
            _ => self.names.extend(self.full(&names)),
        }
        visit::visit_path(self, path);
    }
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
}
