//! Formats contexts. Their view is not in `rowen_views`, because no API returns it.

use rowen_client::{Context, Contexts};
use rowen_terminal::Printable;
use serde::Serialize;

use super::table::{columns, word};

/// A context in `rowen context list`.
#[derive(Serialize)]
pub(crate) struct ContextView<'a> {
    name: &'a String,
    current: bool,
    #[serde(flatten)]
    context: &'a Context,
}

pub(crate) fn views(all: &Contexts) -> Vec<ContextView<'_>> {
    let current = all.current.as_ref();
    let view = |(name, context)| ContextView { name, current: current == Some(name), context };
    all.contexts.iter().map(view).collect()
}

pub(crate) fn list(views: &[ContextView<'_>], colour: bool) -> Printable {
    let row = |view: &ContextView<'_>| {
        let [tls, token] = [&view.context.tls, &view.context.token_file]
            .map(|path| path.as_ref().map_or(word("-"), |path| word(path.display())));
        let mark = word(if view.current { "*" } else { "-" });
        vec![word(view.name), mark, word(view.context.addrs.join(",")), tls, token]
    };
    let header = ["NAME", "CURRENT", "ADDRESSES", "TLS", "TOKEN FILE"];
    columns(&header, views.iter().map(row).collect(), colour)
}
