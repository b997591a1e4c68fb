//! Finds the string literals in a program's source, and tells a message from a pattern that is searched for.
//!
//! It reads tokens instead of a syntax tree, so that it also sees the arguments of macros. Unit tests are left out.

use std::path::Path;

use proc_macro2::{Delimiter, Group, Literal, TokenStream, TokenTree};

use crate::repo::File;

/// The methods of `str` whose first argument is a pattern.
const SEARCHES: &str = "contains ends_with find matches replace replacen rfind rsplit rsplit_once split split_inclusive \
    split_once split_terminator starts_with strip_prefix strip_suffix trim_end_matches trim_start_matches";

/// How the code uses a string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    /// The string is searched for or compared. These are the names in the expression that is examined, last first.
    Pattern(Vec<String>),
    /// The string is the value of the constant with this name, or a part of that value.
    Constant(String),
    Other,
}

/// A string literal, or the name of a constant.
pub(crate) enum Text {
    Literal(String),
    Name(String),
}

/// The source files of the programs that users run, without tests and tools.
pub(crate) fn programs(files: &[File]) -> Vec<&File> {
    let test_modules = files.iter().flat_map(|file| {
        let parent = ["/lib.rs", "/main.rs", "/mod.rs", ".rs"]
            .iter()
            .find_map(|end| file.path.strip_suffix(end));
        let items =
            file.text.split("#[cfg(test)]\n").skip(1).filter_map(|rest| rest.lines().next());
        let names = items.filter_map(|item| item.split_once("mod ")?.1.strip_suffix(';'));
        names.filter_map(move |name| Some(format!("{}/{name}", parent?)))
    });
    let test_modules: Vec<String> = test_modules.collect();
    let is_program = |file: &&File| {
        let Some(module) = file.path.strip_suffix(".rs").map(Path::new) else { return false };
        file.path.contains("/src/")
            && !["chaos", "common/derive", "common/planted", "dev", "tests"]
                .iter()
                .any(|tool| module.starts_with(tool))
            && !test_modules.iter().any(|test| module.starts_with(test))
    };
    files.iter().filter(is_program).collect()
}

/// Whether a file's text never changes: that of released versions, the audit log, and the labels of derived keys.
pub(crate) fn is_frozen(path: &str) -> bool {
    path.ends_with("/released.rs")
        || [
            "state/src/past/",
            "state/src/audit",
            "state/src/messages/stored.rs",
            "state/src/model/audit_chain.rs",
            "state/src/model/reasons/old_causes.rs",
            "services/server/src/market/keys.rs",
        ]
        .iter()
        .any(|dir| path.starts_with(dir))
}

/// Calls `visit` for each string. If that returns a text for a literal, the result has that text in its place.
pub(crate) fn map(
    tokens: TokenStream,
    visit: &mut dyn FnMut(&Text, &Use) -> Option<String>,
) -> TokenStream {
    map_inside(tokens, &Use::Other, visit)
}

/// `outer` is the use of the strings in these tokens, as far as the surrounding code determines it.
fn map_inside(
    tokens: TokenStream,
    outer: &Use,
    visit: &mut dyn FnMut(&Text, &Use) -> Option<String>,
) -> TokenStream {
    let mut all: Vec<TokenTree> = tokens.into_iter().collect();
    let mut current = outer.clone();
    let mut is_in_test = false;
    for at in 0..all.len() {
        let (before, token) = (&all[..at], &all[at]);
        if is_in_test {
            is_in_test = !is_punct(token, ';') && !is_group(token, Delimiter::Brace);
            continue;
        }
        let used = || compared_names(before).map_or_else(|| current.clone(), Use::Pattern);
        let mut new = None;
        match token {
            TokenTree::Group(group) if is_attribute(before, token) => {
                let text = group.stream().to_string();
                is_in_test = text.replace(' ', "") == "cfg(test)";
                new = text.starts_with("error").then(|| map_group(group, &Use::Other, visit));
            }
            TokenTree::Group(group) => {
                let inner = searched_names(before).map_or_else(|| current.clone(), Use::Pattern);
                new = Some(map_group(group, &inner, visit));
            }
            TokenTree::Literal(literal) => {
                if let syn::Lit::Str(text) = syn::Lit::new(literal.clone()) {
                    let text = visit(&Text::Literal(text.value()), &used());
                    new = text.map(|text| Literal::string(&text).into());
                }
            }
            TokenTree::Ident(name) if !name.to_string().contains(char::is_lowercase) => {
                if begins_constant(before) {
                    current = Use::Constant(name.to_string());
                } else {
                    visit(&Text::Name(name.to_string()), &used());
                }
            }
            // Only the first argument of a search is its pattern.
            _ if is_punct(token, ',') && matches!(current, Use::Pattern(_)) => current = Use::Other,
            _ if is_punct(token, ';') => current = outer.clone(),
            _ => {}
        }
        if let Some(new) = new {
            all[at] = new;
        }
    }
    all.into_iter().collect()
}

fn map_group(
    group: &Group,
    outer: &Use,
    visit: &mut dyn FnMut(&Text, &Use) -> Option<String>,
) -> TokenTree {
    Group::new(group.delimiter(), map_inside(group.stream(), outer, visit)).into()
}

/// If the tokens end with `==` or `!=`, the names of its left side.
fn compared_names(before: &[TokenTree]) -> Option<Vec<String>> {
    let [left @ .., first, second] = before else { return None };
    let is_comparison = (is_punct(first, '=') || is_punct(first, '!')) && is_punct(second, '=');
    is_comparison.then(|| names_at_end(left))
}

/// If the tokens end with a search such as `job.reason.contains`, the names of its receiver.
fn searched_names(before: &[TokenTree]) -> Option<Vec<String>> {
    let [receiver @ .., dot, TokenTree::Ident(method)] = before else { return None };
    let is_search = is_punct(dot, '.') && SEARCHES.split(' ').any(|one| method == one);
    is_search.then(|| names_at_end(receiver))
}

/// The names in the chain of fields and calls at the end of the tokens.
fn names_at_end(tokens: &[TokenTree]) -> Vec<String> {
    let is_link = |token: &&TokenTree| {
        matches!(token, TokenTree::Ident(_))
            || is_group(token, Delimiter::Parenthesis)
            || is_punct(token, '.')
            || is_punct(token, '?')
    };
    let chain = tokens.iter().rev().take_while(is_link);
    chain.filter(|token| matches!(token, TokenTree::Ident(_))).map(ToString::to_string).collect()
}

/// Whether the tokens end with the `const` of an item, and not of a generic parameter or a pointer.
fn begins_constant(before: &[TokenTree]) -> bool {
    let [earlier @ .., TokenTree::Ident(keyword)] = before else { return false };
    let is_in_type = |token| ['<', ',', '*'].into_iter().any(|mark| is_punct(token, mark));
    keyword == "const" && !earlier.last().is_some_and(is_in_type)
}

fn is_attribute(before: &[TokenTree], token: &TokenTree) -> bool {
    let mut marks = before.iter().rev().skip_while(|token| is_punct(token, '!'));
    is_group(token, Delimiter::Bracket) && marks.next().is_some_and(|mark| is_punct(mark, '#'))
}

fn is_punct(token: &TokenTree, wanted: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == wanted)
}

fn is_group(token: &TokenTree, wanted: Delimiter) -> bool {
    matches!(token, TokenTree::Group(group) if group.delimiter() == wanted)
}
