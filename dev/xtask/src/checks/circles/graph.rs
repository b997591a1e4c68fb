//! Resolves the paths in a crate's files to the modules that define them. It does not look for cycles.

use std::collections::{BTreeMap, BTreeSet};

use syn::{Item, visit::Visit as _};

use super::reader::{Impl, Path, Reader, is_for_tests};
use crate::repo::Repo;

/// Limits how many re-exports are followed, because globs can form a loop.
const MAX_REEXPORTS: usize = 8;

/// The modules that each module imports.
pub(super) type Imports = BTreeMap<Path, BTreeSet<Path>>;

/// The pairs of top-level modules of which the first uses the second, each with a description of every file that does.
type Uses = BTreeMap<(Path, Path), BTreeSet<String>>;

/// The modules of one crate, without those that only tests use.
pub(crate) struct Graph {
    modules: BTreeMap<Path, Reader>,
}

impl Graph {
    /// Reads the crate in the directory `name`.
    pub(crate) fn read(repo: &Repo, name: &str) -> Graph {
        let sources = format!("{name}/src/");
        let mut files: BTreeMap<Path, (&str, Vec<Item>)> = BTreeMap::new();
        for file in &repo.files {
            let Some(path) = file.path.strip_prefix(&sources).and_then(module) else { continue };
            // The compiler reports syntax errors.
            let Ok(parsed) = syn::parse_file(&file.text) else { continue };
            let mut items = parsed.items;
            // A module that is written out in lib.rs is a top-level module too.
            items.retain_mut(|item| match item {
                Item::Mod(inner) if path.is_empty() && !is_for_tests(&inner.attrs) => {
                    let Some((_, content)) = inner.content.take() else { return true };
                    files.insert(vec![inner.ident.to_string()], (&file.path, content));
                    false
                }
                _ => true,
            });
            files.insert(path, (&file.path, items));
        }
        // A directory is a module even if its own file is missing.
        let ancestors =
            |path: &Path| Vec::from_iter((0..=path.len()).map(|end| path[..end].to_vec()));
        let known: BTreeSet<Path> = files.keys().flat_map(ancestors).collect();
        let read = |(path, (file, items)): (Path, (&str, Vec<Item>))| {
            let mut reader = Reader::new(file, &path, &known);
            items.iter().for_each(|item| reader.visit_item(item));
            (path, reader)
        };
        let mut modules: BTreeMap<Path, Reader> = files.into_iter().map(read).collect();
        let tests: Vec<Path> = modules.values().flat_map(|it| it.test_modules.clone()).collect();
        modules.retain(|path, _| !tests.iter().any(|test| path.starts_with(test)));
        Graph { modules }
    }

    /// The imports of each file. An import leads to the file that defines the name. A path that starts with an imported
    /// module counts only for that module.
    pub(super) fn between_files(&self) -> Imports {
        let imports = self.modules.iter().map(|(path, reader)| {
            let is_direct = |written: &&Path| !reader.in_scope.contains_key(&written[0]);
            let names = self.used(reader, reader.written.iter().filter(is_direct));
            let sources = names.iter().filter_map(|name| self.trail(name).pop());
            (path.clone(), sources.filter(|module| module != path).collect())
        });
        imports.collect()
    }

    /// The imports between top-level modules. A type also depends on each module that has an `impl` block for it.
    pub(super) fn between_top_modules(&self) -> Uses {
        let mut uses = self.imports_of_top_modules();
        for (path, reader) in &self.modules {
            for block in &reader.impls {
                if let Some(owner) = self.extended_module(path, block) {
                    let name = block.of.last().map_or("", String::as_str);
                    let example = format!("{}, which has an impl block for {name}", reader.file);
                    add(&mut uses, &owner, path, example);
                }
            }
        }
        uses
    }

    /// The imports between top-level modules, and the calls of methods that one of them adds to another's type. A call
    /// is found by the method's name, unless another top-level module has a function of that name too.
    pub(crate) fn imports_and_calls(&self) -> Uses {
        let mut homes: BTreeMap<&String, BTreeSet<Path>> = BTreeMap::new();
        let mut added = BTreeSet::new();
        for (path, reader) in &self.modules {
            for name in &reader.functions {
                homes.entry(name).or_default().insert(top(path));
            }
            let is_foreign = |block: &&Impl| {
                self.extended_module(path, block).is_some_and(|owner| top(&owner) != top(path))
            };
            let inherent = reader.impls.iter().filter(|block| block.in_trait.is_empty());
            added.extend(inherent.filter(is_foreign).flat_map(|block| &block.methods));
        }
        let mut uses = self.imports_of_top_modules();
        for (path, reader) in &self.modules {
            let by_path =
                reader.written.iter().filter(|it| it.len() > 1).filter_map(|it| it.last());
            for name in reader.called.iter().chain(by_path).filter(|name| added.contains(name)) {
                if let [home] = Vec::from_iter(&homes[name])[..] {
                    add(&mut uses, path, home, format!("{}, which calls {name}", reader.file));
                }
            }
        }
        uses
    }

    /// The files that have an `impl` block for a type of this name.
    pub(crate) fn files_that_extend(&self, name: &str) -> impl Iterator<Item = &str> {
        let is_for_type = move |block: &Impl| block.of.last().is_some_and(|of| of == name);
        let all = self.modules.values().filter(move |it| it.impls.iter().any(is_for_type));
        all.map(|reader| reader.file.as_str())
    }

    fn imports_of_top_modules(&self) -> Uses {
        let mut uses = Uses::new();
        for (path, reader) in &self.modules {
            let mut names = self.used(reader, reader.written.iter());
            // The re-exports of lib.rs are the crate's interface, and say nothing about its layers.
            if !path.is_empty() {
                names.extend(reader.passed_on.values().chain(&reader.globs).cloned());
            }
            for name in names {
                let trail = self.trail(&name);
                // A re-export in any other module is that module's own import.
                let target = trail.iter().find(|module| !module.is_empty()).or(trail.last());
                target.into_iter().for_each(|to| add(&mut uses, path, to, reader.file.clone()));
            }
        }
        uses
    }

    /// The module of the type that an `impl` block extends. Any user of the type can call the block's methods without an
    /// import, unless the block implements a trait that names an item of its own top-level module.
    fn extended_module(&self, module: &Path, block: &Impl) -> Option<Path> {
        let reader = &self.modules[module];
        let source = |written: &Path| match reader.defined.contains(written.first()?) {
            true => Some(module.clone()),
            false => self.trail(&self.resolve(reader, written)?).pop(),
        };
        let is_own = block.in_trait.iter().filter_map(source).any(|it| top(&it) == top(module));
        source(&block.of).filter(|_| !is_own)
    }

    /// The items of its own crate that a file imports, or names with one of the paths in `written`.
    fn used<'r>(&self, reader: &Reader, written: impl Iterator<Item = &'r Path>) -> BTreeSet<Path> {
        let resolved = written.filter_map(|path| self.resolve(reader, path));
        resolved.chain(reader.imported.iter().cloned()).collect()
    }

    /// The path from the root for a path as it is written. `None` for a local name or an item of another crate.
    fn resolve(&self, reader: &Reader, written: &Path) -> Option<Path> {
        let (first, rest) = written.split_first()?;
        if first == "crate" {
            return Some(rest.to_vec());
        }
        if let Some(path) = reader.in_scope.get(first).or(reader.passed_on.get(first)) {
            // A module is never used on its own, so such a name is a variable.
            return Some([path, rest].concat()).filter(|it| !self.modules.contains_key(it));
        }
        let mut globs = reader.private_globs.iter().chain(&reader.globs);
        let has_name = |glob: &&Path| {
            self.provides(glob, first, MAX_REEXPORTS)
                || (!rest.is_empty() && self.modules.contains_key(&child(glob, first)))
        };
        let glob = globs.find(has_name).filter(|_| !reader.defined.contains(first))?;
        Some([&glob[..], written].concat())
    }

    /// Whether a module defines or re-exports an item.
    fn provides(&self, module: &Path, item: &str, depth: usize) -> bool {
        self.modules.get(module).is_some_and(|reader| {
            reader.defined.contains(item)
                || reader.passed_on.contains_key(item)
                || (depth > 0 && reader.globs.iter().any(|it| self.provides(it, item, depth - 1)))
        })
    }

    /// The modules that re-export a name, followed by the module that defines it.
    fn trail(&self, name: &Path) -> Vec<Path> {
        let (mut name, mut trail) = (name.clone(), Vec::new());
        while trail.len() <= MAX_REEXPORTS {
            let mut ancestors = (0..=name.len()).rev().map(|length| &name[..length]);
            let found = ancestors.find_map(|module| self.modules.get_key_value(module));
            let Some((module, reader)) = found else { break };
            trail.push(module.clone());
            let Some((item, rest)) = name[module.len()..].split_first() else { break };
            let by_glob = || {
                let glob = reader.globs.iter().find(|it| self.provides(it, item, MAX_REEXPORTS))?;
                (!reader.defined.contains(item)).then(|| child(glob, item))
            };
            let Some(from) = reader.passed_on.get(item).cloned().or_else(by_glob) else { break };
            name = [&from, rest].concat();
        }
        trail
    }
}

fn add(uses: &mut Uses, from: &Path, to: &Path, example: String) {
    if top(from) != top(to) {
        uses.entry((top(from), top(to))).or_default().insert(example);
    }
}

fn top(module: &Path) -> Path {
    module.iter().take(1).cloned().collect()
}

fn child(module: &Path, name: &str) -> Path {
    module.iter().cloned().chain([name.to_owned()]).collect()
}

/// The module of a file; `None`: it is no module.
fn module(file: &str) -> Option<Path> {
    let mut names: Path = file.strip_suffix(".rs")?.split('/').map(str::to_owned).collect();
    if matches!(names.last()?.as_str(), "mod" | "lib" | "main") {
        names.pop();
    }
    Some(names)
}
