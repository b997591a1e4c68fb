//! One section of the emergency guides. The binary contains them, because a cluster may have no internet access.

use maud::{Markup, html};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use tonic::Status;

use crate::visit::{Page, Result, Visit};

const GUIDES: [(&str, &str); 2] = [
    ("emergencies.md", include_str!("../../../../docs/guides/emergencies.md")),
    ("sales-emergencies.md", include_str!("../../../../docs/guides/sales-emergencies.md")),
];

pub(super) async fn show(_: &Visit, name: &str) -> Result<Page> {
    let anchor = |title: &str| {
        title
            .to_lowercase()
            .replace(' ', "-")
            .replace(|c: char| !c.is_alphanumeric() && c != '-', "")
    };
    let mut sections = GUIDES.into_iter().flat_map(|(file, guide)| {
        guide.split("\n## ").filter_map(move |section| Some((file, section.split_once('\n')?)))
    });
    let (file, (title, text)) = sections
        .find(|(_, (title, _))| anchor(title) == name)
        .ok_or_else(|| Status::not_found("there is no such runbook"))?;
    // The console does not contain the rest of the manual, so links become plain text.
    let events = Parser::new_ext(text, Options::ENABLE_TABLES);
    let events = events.filter(|event| {
        !matches!(event, Event::Start(Tag::Link { .. }) | Event::End(TagEnd::Link))
    });
    let mut section = Markup::default();
    pulldown_cmark::html::push_html(&mut section.0, events);
    let body = html! { h1 { (title) } section.card.runbook { (section) p.muted { "From " code { "docs/guides/" (file) } "." } } };
    Ok(Page::new(title, body))
}
