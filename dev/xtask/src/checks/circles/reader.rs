//! Collects the paths that one file names, including those in macros and attributes. It reads no other file.

use std::collections::{BTreeMap, BTreeSet};

use syn::{
    Attribute, Expr, ExprMethodCall, Ident, ImplItem, Item, ItemImpl, ItemMod, ItemUse, LitStr,
    Macro, MetaList, Signature, Token, Type, UseTree, Visibility, braced, bracketed,
    ext::IdentExt as _,
    parenthesized,
    parse::ParseStream,
    token,
    visit::{self, Visit},
};

/// The names that lead from the root of a crate to an item. The root itself has none.
pub(crate) type Path = Vec<String>;

/// The names that one file defines and uses.
#[derive(Default)]
pub(super) struct Reader {
    pub(super) file: String,
    /// The file's module, or an inline module within it.
    inside: Path,
    /// The modules below the file's module.
    descendants: BTreeSet<Path>,
    /// The targets of its private `use` declarations.
    pub(super) imported: BTreeSet<Path>,
    /// The same targets, by the name that they have here.
    pub(super) in_scope: BTreeMap<String, Path>,
    pub(super) private_globs: Vec<Path>,
    /// The names that it re-exports with `pub use`, and their targets.
    pub(super) passed_on: BTreeMap<String, Path>,
    /// The modules that it re-exports with `pub use module::*`.
    pub(super) globs: Vec<Path>,
    pub(super) defined: BTreeSet<String>,
    /// The paths outside `use` declarations. A path starts with `crate` if it can be resolved without the imports.
    pub(super) written: BTreeSet<Path>,
    pub(super) impls: Vec<Impl>,
    /// The names of all its functions and methods, including those that a trait declares.
    pub(super) functions: BTreeSet<String>,
    /// The methods that it calls on a variable.
    pub(super) called: BTreeSet<String>,
    /// The modules that it declares with `#[cfg(test)]`.
    pub(super) test_modules: Vec<Path>,
}

/// The header of an `impl` block. Its paths have the form of [`Reader::written`].
pub(super) struct Impl {
    pub(super) of: Path,
    /// The trait and its arguments.
    pub(super) in_trait: BTreeSet<Path>,
    pub(super) methods: Vec<String>,
}

pub(super) fn is_for_tests(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        attribute.path().is_ident("cfg")
            && attribute.parse_args::<Ident>().is_ok_and(|what| what == "test")
    })
}

impl Reader {
    pub(super) fn new(file: &str, module: &Path, known: &BTreeSet<Path>) -> Reader {
        let descendants = known.iter().filter(|it| it.starts_with(module)).cloned().collect();
        Reader { file: file.to_owned(), inside: module.clone(), descendants, ..Reader::default() }
    }

    /// The path from the root of the crate. `None` if it leads to another crate, or to a name that is not imported yet.
    fn full(&self, path: &[String]) -> Option<Path> {
        let (mut module, rest) = match path.first()?.as_str() {
            "crate" => (Vec::new(), &path[1..]),
            "self" => (self.inside.clone(), &path[1..]),
            "super" => (self.inside.clone(), path),
            _ if self.descendants.contains(&[&self.inside, &path[..1]].concat()) => {
                (self.inside.clone(), path)
            }
            first => (self.in_scope.get(first)?.clone(), &path[1..]),
        };
        for name in rest {
            match name.as_str() {
                "super" => drop(module.pop()),
                _ => module.push(name.clone()),
            }
        }
        Some(module)
    }

    fn anchored(&self, path: Path) -> Path {
        let is_direct = path.len() > 1 && !self.in_scope.contains_key(&path[0]);
        match self.full(&path).filter(|_| is_direct) {
            Some(full) => std::iter::once("crate".to_owned()).chain(full).collect(),
            None => path,
        }
    }

    /// Every name of a `use`, with the name that it has here.
    fn used(&self, before: &[String], tree: &UseTree) -> Vec<(String, Path)> {
        let with = |name: &syn::Ident| -> Path {
            let name = name.to_string();
            before.iter().cloned().chain((name != "self").then_some(name)).collect()
        };
        match tree {
            UseTree::Path(path) => {
                let before = before.iter().cloned().chain([path.ident.to_string()]);
                self.used(&before.collect::<Vec<_>>(), &path.tree)
            }
            UseTree::Name(name) => {
                let path = with(&name.ident);
                let here = path.last().cloned();
                here.zip(self.full(&path)).into_iter().collect()
            }
            UseTree::Rename(name) => {
                let path = self.full(&with(&name.ident));
                path.map(|path| (name.rename.to_string(), path)).into_iter().collect()
            }
            UseTree::Glob(_) => {
                self.full(before).map(|path| ("*".to_owned(), path)).into_iter().collect()
            }
            UseTree::Group(group) => {
                group.items.iter().flat_map(|tree| self.used(before, tree)).collect()
            }
        }
    }

    /// Finds paths in tokens that have no known syntax. Attributes, such as serde's, also have paths in strings.
    fn scan(&mut self, input: ParseStream<'_>, has_quoted_paths: bool) -> syn::Result<()> {
        while !input.is_empty() {
            let inner;
            if input.peek(token::Paren) {
                parenthesized!(inner in input);
            } else if input.peek(token::Brace) {
                braced!(inner in input);
            } else if input.peek(token::Bracket) {
                bracketed!(inner in input);
            } else {
                self.scan_next(input, has_quoted_paths)?;
                continue;
            }
            self.scan(&inner, has_quoted_paths)?;
        }
        Ok(())
    }

    /// Consumes one `use` declaration, path or other token.
    fn scan_next(&mut self, input: ParseStream<'_>, has_quoted_paths: bool) -> syn::Result<()> {
        if input.peek(Token![use]) && input.fork().parse::<ItemUse>().is_ok() {
            self.visit_item_use(&input.parse()?);
        } else if input.peek(Ident::peek_any) {
            let mut path = vec![Ident::parse_any(input)?.to_string()];
            while input.peek(Token![::]) && input.peek3(Ident::peek_any) {
                input.parse::<Token![::]>()?;
                path.push(Ident::parse_any(input)?.to_string());
            }
            // A single word can be a field or a variable, and its import counts in any case.
            if path.len() > 1 {
                self.written.insert(self.anchored(path));
            }
        } else if has_quoted_paths && input.peek(LitStr) {
            let path = input.parse::<LitStr>()?.parse::<syn::Path>();
            path.iter().filter(|it| it.segments.len() > 1).for_each(|it| self.visit_path(it));
        } else {
            input.step(|cursor| {
                cursor.token_tree().ok_or_else(|| cursor.error("no token is left"))
            })?;
        }
        Ok(())
    }
}

impl Visit<'_> for Reader {
    fn visit_item(&mut self, item: &Item) {
        let (attributes, name) = match item {
            Item::Const(item) => (&item.attrs, Some(&item.ident)),
            Item::Enum(item) => (&item.attrs, Some(&item.ident)),
            Item::Fn(item) => (&item.attrs, Some(&item.sig.ident)),
            Item::Static(item) => (&item.attrs, Some(&item.ident)),
            Item::Struct(item) => (&item.attrs, Some(&item.ident)),
            Item::Trait(item) => (&item.attrs, Some(&item.ident)),
            Item::Type(item) => (&item.attrs, Some(&item.ident)),
            Item::Impl(item) => (&item.attrs, None),
            Item::Use(item) => (&item.attrs, None),
            _ => return visit::visit_item(self, item),
        };
        if !is_for_tests(attributes) {
            self.defined.extend(name.map(ToString::to_string));
            visit::visit_item(self, item);
        }
    }

    fn visit_item_mod(&mut self, item: &ItemMod) {
        self.inside.push(item.ident.to_string());
        match is_for_tests(&item.attrs) {
            true => self.test_modules.push(self.inside.clone()),
            false => visit::visit_item_mod(self, item),
        }
        self.inside.pop();
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        let is_private = matches!(item.vis, Visibility::Inherited);
        for (name, path) in self.used(&[], &item.tree) {
            self.imported.extend(is_private.then(|| path.clone()));
            match (is_private, name == "*") {
                (true, true) => self.private_globs.push(path),
                (true, false) => drop(self.in_scope.insert(name, path)),
                (false, true) => self.globs.push(path),
                (false, false) => drop(self.passed_on.insert(name, path)),
            }
        }
    }

    fn visit_item_impl(&mut self, item: &ItemImpl) {
        if let Type::Path(of) = &*item.self_ty {
            let others = std::mem::take(&mut self.written);
            item.trait_.iter().for_each(|(_, path, _)| self.visit_path(path));
            let in_trait = std::mem::replace(&mut self.written, others);
            let methods = item.items.iter().filter_map(|item| match item {
                ImplItem::Fn(method) => Some(method.sig.ident.to_string()),
                _ => None,
            });
            let of = self.anchored(names(&of.path));
            self.impls.push(Impl { of, in_trait, methods: methods.collect() });
        }
        visit::visit_item_impl(self, item);
    }

    fn visit_signature(&mut self, signature: &Signature) {
        self.functions.insert(signature.ident.to_string());
        visit::visit_signature(self, signature);
    }

    fn visit_expr_method_call(&mut self, call: &ExprMethodCall) {
        if let Expr::Path(_) = *call.receiver {
            self.called.insert(call.method.to_string());
        }
        visit::visit_expr_method_call(self, call);
    }

    /// `pub(crate)` and `pub(in path)` import nothing.
    fn visit_visibility(&mut self, _: &Visibility) {}

    fn visit_macro(&mut self, call: &Macro) {
        _ = call.parse_body_with(|input: ParseStream<'_>| self.scan(input, false));
        visit::visit_macro(self, call);
    }

    fn visit_meta_list(&mut self, list: &MetaList) {
        _ = list.parse_args_with(|input: ParseStream<'_>| self.scan(input, true));
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.written.insert(self.anchored(names(path)));
        visit::visit_path(self, path);
    }
}

fn names(path: &syn::Path) -> Path {
    path.segments.iter().map(|segment| segment.ident.to_string()).collect()
}
