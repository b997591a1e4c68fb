//! One section of the emergency guide. The binary contains the guide, because a cluster may have no internet access.

use maud::{Markup, html};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use tonic::Status;

use crate::visit::{Page, Result, Visit};

const GUIDE: &str = include_str!("../../../../docs/guides/emergencies.md");

pub(super) async fn show(_: &Visit, name: &str) -> Result<Page> {
    let anchor = |title: &str| {
        title
            .to_lowercase()
            .replace(' ', "-")
            .replace(|c: char| !c.is_alphanumeric() && c != '-', "")
    };
    let mut sections = GUIDE.split("\n## ").filter_map(|section| section.split_once('\n'));
    let (title, text) = sections
        .find(|(title, _)| anchor(title) == name)
        .ok_or_else(|| Status::not_found("there is no such runbook"))?;
    // The console does not contain the rest of the manual, so links become plain text.
    let events = Parser::new_ext(text, Options::ENABLE_TABLES);
    let events = events.filter(|event| {
        !matches!(event, Event::Start(Tag::Link { .. }) | Event::End(TagEnd::Link))
    });
    let mut section = Markup::default();
    pulldown_cmark::html::push_html(&mut section.0, events);
    let body = html! { h1 { (title) } section.card.runbook { (section) p.muted { "From " code { "docs/guides/emergencies.md" } "." } } };
    Ok(Page::new(title, body))
}
