//! The pieces of markup that several pages share.

use maud::{Markup, PreEscaped, Render, html};
use rowen_api::v1;
use rowen_views::words;

use crate::visit::url;

/// Messages of the server start in lowercase, and have no final period.
pub fn sentence(text: &str) -> String {
    let is_field =
        text.split(' ').next().is_some_and(|word| !word.chars().all(char::is_alphabetic));
    let mut chars = text.chars();
    let first = chars.next().map(|first| if is_field { first } else { first.to_ascii_uppercase() });
    first.into_iter().chain(chars).chain((!text.ends_with(['.', '?'])).then_some('.')).collect()
}

/// Shows the parts of a message that are in backticks as code.
pub(crate) fn prose(text: &str) -> Markup {
    let is_balanced = text.matches('`').count().is_multiple_of(2);
    let parts = text.split(|c| c == '`' && is_balanced);
    html! { @for (at, part) in parts.enumerate() { @if at % 2 == 1 { code { (part) } } @else { (part) } } }
}

pub(crate) fn figure(value: impl Render) -> Markup {
    html! { span.figure { (value) } }
}

pub(crate) fn link_button(label: &str, segments: &[&str]) -> Markup {
    html! { a.button href=(url(segments, &[])) { (label) } }
}

pub(crate) fn number(value: impl Into<u64>) -> String {
    words::grouped(value.into())
}

/// An amount rounded to cents, or to two digits if it is less than ten cents.
pub fn money(micros: impl Into<i128>) -> String {
    let micros: i128 = micros.into();
    if micros.abs() < 100_000 {
        let step = 10_i128.pow(micros.abs().max(10).ilog10() - 1);
        return words::money((micros + micros.signum() * (step / 2)) / step * step);
    }
    let (sign, cents) =
        (if micros < 0 { "-" } else { "" }, (micros.unsigned_abs() + 5_000) / 10_000);
    format!("{sign}${}.{:02}", number((cents / 100) as u64), cents % 100)
}

/// A duration that changes at most once a minute, so that it does not cause an update every second.
pub(crate) fn coarse(ms: u64) -> String {
    if ms < 60_000 { "under 1m".to_owned() } else { rowen_spec::duration_text(ms - ms % 60_000) }
}

pub(crate) fn now_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// The month of a time and the months before it, as `YYYY-MM` in UTC.
pub(crate) fn months_until(unix_ms: u64) -> impl Iterator<Item = String> {
    let part = |format| words::time(unix_ms).strftime(format).to_string().parse().unwrap_or(1);
    let months: u32 = part("%Y") * 12 + part("%m");
    (0..months).rev().map(|month| format!("{}-{:02}", month / 12, month % 12 + 1))
}

pub(crate) fn queue_name(queue: &str) -> &str {
    if queue == "@leased" { "Leased nodes" } else { queue }
}

/// An event or a reason without its log index or commands, and with durations such as `2m` instead of `120000 ms`.
pub fn event_text(text: &str, parts: &[v1::MessagePart]) -> String {
    let mut text = text.to_owned();
    for part in parts {
        let shown = match part.kind() {
            v1::MessagePartKind::Duration => words::span(part.duration_ms),
            v1::MessagePartKind::LogIndex => String::new(),
            v1::MessagePartKind::ReleaseCommand => "it is released".to_owned(),
            v1::MessagePartKind::StopCause | v1::MessagePartKind::Unspecified => continue,
        };
        // The names of jobs come first, and can resemble a part.
        if let Some(start) = text.rfind(&part.text) {
            text.replace_range(start..start + part.text.len(), &shown);
        }
    }
    text
}

/// The marked parts of a reason's message.
pub(crate) fn parts(why: Option<&v1::Reason>) -> &[v1::MessagePart] {
    why.map_or(&[], |why| &why.parts)
}

/// A time in UTC, which the script converts to the browser's time zone.
pub(crate) fn time(unix_ms: u64) -> Markup {
    html! { time datetime=(words::utc(unix_ms)) { (words::minute(unix_ms)) " UTC" } }
}

/// Like [`time`], with seconds.
pub(crate) fn exact_time(unix_ms: u64) -> Markup {
    html! { time.exact datetime=(words::utc(unix_ms)) { (words::time(unix_ms).strftime("%Y-%m-%d %H:%M:%S UTC")) } }
}

pub(crate) fn badge(state: &str) -> Markup {
    let tone = match state {
        "not tripped" | "current" | "running" | "up" | "ready" | "active" | "in service"
        | "healthy" | "proven" | "open" => "good",
        "tripped" | "critical" | "fault" | "needs operator" | "failed" | "down" | "lost"
        | "unreachable" | "unavailable" | "faulty" | "suspended" | "exceeded" | "rejected" => "bad",
        "completed" | "ended" | "exited" | "cancelled" | "revoked" | "expired" | "idle"
        | "returned" | "guest" | "absent" => "plain",
        _ => "wait",
    };
    html! { span class={ "badge " (tone) } { (state) } }
}

pub(crate) fn hidden(name: &str, value: &str) -> Markup {
    html! { input type="hidden" name=(name) value=(value); }
}

pub(crate) fn input(label: &str, name: &str, value: &str, example: &str) -> Markup {
    html! { label { (label) input name=(name) value=(value) placeholder=(example) autocapitalize="off"; } }
}

/// Filters a list that is too long to show.
pub(crate) fn name_filter(value: &str) -> Markup {
    html! { form.fields role="search" { (input("Name contains", "q", value, "")) button { "Filter" } } }
}

/// `options` are pairs of a value and its label.
pub(crate) fn select(label: &str, name: &str, chosen: &str, options: &[(&str, &str)]) -> Markup {
    html! {
        label {
            (label)
            select name=(name) {
                @for (value, text) in options { option value=(value) selected[*value == chosen] { (text) } }
            }
        }
    }
}

/// A form with one button. With a `question`, the browser asks before it sends the form.
pub(crate) fn action(label: &str, segments: &[&str], question: Option<&str>) -> Markup {
    html! {
        form method="post" action=(url(segments, &[])) {
            button.danger[question.is_some()] data-confirm=[question] { (label) }
        }
    }
}

pub(crate) fn card(id: &str, title: &str, content: Markup) -> Markup {
    html! { section.card id=(id) data-live { h2 { (title) } (content) } }
}

/// A table, or the `empty` text if it has no rows. A heading that starts with `>` is aligned to the right.
pub(crate) fn table(
    label: &str,
    headings: &[&str],
    rows: impl IntoIterator<Item = Markup>,
    empty: impl Render,
) -> Markup {
    let rows: Vec<Markup> = rows.into_iter().collect();
    html! {
        @if rows.is_empty() { p.empty { (empty) } } @else {
            div.scroll tabindex="0" role="group" aria-label=(label) {
                table {
                    thead { tr { @for heading in headings {
                        th.number[heading.starts_with('>')] scope="col" { (heading.trim_start_matches('>')) }
                    } } }
                    tbody { @for row in rows { tr { (labeled(&row, headings)) } } }
                }
            }
        }
    }
}

/// Adds its heading to each cell of a row, because a phone shows the cells below each other.
fn labeled(row: &Markup, headings: &[&str]) -> Markup {
    let cells = row.0.split("<td").skip(1).zip(headings);
    let label = |(cell, heading): (&str, &&str)| {
        format!("<td data-label=\"{}\"{cell}", heading.trim_start_matches('>').render().0)
    };
    PreEscaped(cells.map(label).collect())
}

/// Says that a list was cut to its first `shown` items.
pub(crate) fn more(shown: usize, total: usize, command: &str) -> Markup {
    html! {
        @if total > shown {
            p.muted { "Showing " (shown) " of " (number(total as u64)) ". Run " code { (command) } " to see all." }
        }
    }
}

/// Labeled values. Empty values are omitted.
pub(crate) fn facts(all: &[(&str, Markup)]) -> Markup {
    html! {
        dl.facts { @for (name, value) in all.iter().filter(|(_, value)| !value.0.is_empty()) {
            div { dt { (name) } dd { (value) } }
        } }
    }
}

/// A word in a shell's single quotes.
pub(crate) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// A command with its line breaks.
pub(crate) fn command(all: &[String]) -> Markup {
    const SHOWN_CHARS: usize = 4_000;
    let text = words::command(all);
    let end = text.char_indices().nth(SHOWN_CHARS).map_or(text.len(), |(end, _)| end);
    html! { code.command { (&text[..end]) @if end < text.len() { "…" } } }
}

pub(crate) fn copyable(text: &str) -> Markup {
    html! { div.copy { pre tabindex="0" { code { (text) } } button type="button" data-copy { "Copy" } } }
}

pub(crate) fn node_link(name: &str) -> Markup {
    html! { a href=(url(&["nodes", name], &[])) { (name) } }
}

pub(crate) fn job_link(id: &str, name: &str) -> Markup {
    html! { a href=(url(&["jobs", id], &[])) { (id) " " (name) } }
}

/// The ID that other pages show for a job, such as `12_3` for an array task.
pub(crate) fn job_label(owner: &v1::Owner, fleet: &v1::Fleet) -> String {
    fleet.job_labels.get(&owner.id).cloned().unwrap_or_else(|| owner.id.to_string())
}

pub(crate) fn owner_link(owner: &v1::Owner, fleet: &v1::Fleet) -> Markup {
    match owner.kind() {
        v1::OwnerKind::Job => job_link(&job_label(owner, fleet), &owner.name),
        _ => html! { a href=(url(&["fillers", &owner.name], &[])) { "filler " (owner.name) } },
    }
}
