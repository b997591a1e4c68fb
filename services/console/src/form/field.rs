//! One control of a form.

use maud::{Markup, html};

use crate::{
    visit::Visit,
    widgets::{hidden, input, select},
};

pub(crate) struct Field {
    /// The flag or the argument that the field stands for.
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    control: Control,
    /// The current value of a setting, and the value that an emptied field stands for.
    current: Option<(String, &'static str)>,
}

enum Control {
    /// Each text control has a placeholder.
    Line(&'static str),
    Lines(&'static str),
    Choice(Vec<String>),
    Checkbox,
    /// The heading of the following fields, with its help text.
    Heading(&'static str),
}

impl Field {
    pub(crate) fn line(
        label: &'static str,
        name: &'static str,
        placeholder: &'static str,
    ) -> Field {
        Field { name, label, control: Control::Line(placeholder), current: None }
    }

    pub(crate) fn lines(
        label: &'static str,
        name: &'static str,
        placeholder: &'static str,
    ) -> Field {
        Field { name, label, control: Control::Lines(placeholder), current: None }
    }

    pub(crate) fn choice(label: &'static str, name: &'static str, options: &[&str]) -> Field {
        let options = options.iter().map(|option| (*option).to_owned()).collect();
        Field { name, label, control: Control::Choice(options), current: None }
    }

    /// Edits a setting that is on or off.
    pub(crate) fn switch(label: &'static str, name: &'static str, is_on: bool) -> Field {
        Field::choice(label, name, &["off", "on"])
            .editing(Some(if is_on { "on" } else { "off" }), "")
    }

    pub(crate) fn checkbox(label: &'static str, name: &'static str) -> Field {
        Field { name, label, control: Control::Checkbox, current: None }
    }

    pub(crate) fn heading(label: &'static str, help: &'static str) -> Field {
        Field { name: "", label, control: Control::Heading(help), current: None }
    }

    /// Makes the field edit a setting that is `value` now. Emptying the field sets it to `cleared`.
    pub(crate) fn editing(self, value: Option<impl ToString>, cleared: &'static str) -> Field {
        Field {
            current: Some((value.map(|value| value.to_string()).unwrap_or_default(), cleared)),
            ..self
        }
    }

    fn original_name(&self) -> String {
        format!("was-{}", self.name)
    }

    /// The value that the user has sent, and the value that the form showed when it was opened.
    fn sent(&self, visit: &Visit) -> [String; 2] {
        // Browsers send line breaks as CRLF.
        [self.name, &self.original_name()].map(|name| visit.field(name).replace("\r\n", "\n"))
    }

    pub(super) fn change(&self, visit: &Visit) -> String {
        let [new, old] = self.sent(visit);
        match &self.current {
            Some(_) if new == old => String::new(),
            Some((_, cleared)) if new.is_empty() => (*cleared).to_owned(),
            _ => new,
        }
    }

    /// The current value, if the user's change would replace it without the user having seen it.
    pub(super) fn conflict(&self, visit: &Visit) -> Option<&str> {
        let ([new, old], current) = (self.sent(visit), self.current.as_ref()?.0.trim());
        let is_known = [&new, &old].contains(&&current.replace("\r\n", "\n").replace('\r', "\n"));
        (new != old && !is_known).then_some(current)
    }

    pub(super) fn render(&self, visit: &Visit) -> Markup {
        let (Field { name, label, .. }, original_name) = (self, self.original_name());
        let (value, original) = match &self.current {
            Some((current, _)) if !visit.is_post() => (&**current, &**current),
            _ => (visit.field(name), self.conflict(visit).unwrap_or(visit.field(&original_name))),
        };
        html! {
            @if self.current.is_some() { (hidden(&original_name, original)) }
            @match &self.control {
                Control::Line(placeholder) => (input(label, name, value, placeholder)),
                Control::Lines(placeholder) => label.full {
                    (label) textarea name=(name) rows=(value.lines().count().clamp(3, 20)) placeholder=(placeholder) spellcheck="false" { (value) }
                },
                Control::Choice(options) => {
                    @let options: Vec<_> = options.iter().map(|one| (&**one, if one.is_empty() { "Default" } else { one })).collect();
                    (select(label, name, value, &options))
                },
                Control::Heading(help) => div.full.group { h2 { (label) } span.muted { (help) } },
                Control::Checkbox => label.check.full { input type="checkbox" name=(name) checked[!value.is_empty()]; (label) },
            }
        }
    }
}
