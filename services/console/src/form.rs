//! Pages that consist of one form. The same handler shows the form, previews its effects and applies it.

use axum::http::StatusCode;
use futures::future::BoxFuture;
use maud::{Markup, html};
use rowen_api::v1::{self, guarded_request::Kind};
use rowen_rest::Error;
use rowen_spec::Problem;
use sha2::{Digest as _, Sha256};
use tonic::Status;

use crate::{
    visit::{Page, Reply, Result, Visit, url},
    widgets::{hidden, prose, sentence},
};

mod field;

pub(crate) use self::field::Field;

const SHOWN_EFFECTS: usize = 100;

pub(crate) struct Form {
    title: String,
    /// The page to return to.
    back: String,
    fields: Vec<Field>,
    intro: String,
    button: &'static str,
    has_preview: bool,
}

/// Why a form is shown again instead of being applied.
pub(crate) enum Stop {
    Failed(Error),
    Preview(Preview),
}

pub(crate) struct Preview {
    /// Phrases that continue "This would".
    effects: Vec<String>,
    warnings: Vec<String>,
    /// The number of affected jobs, their users and their lost work.
    impact: Option<String>,
    /// The value with which the form confirms these effects.
    fingerprint: String,
}

impl<E: Into<Error>> From<E> for Stop {
    fn from(error: E) -> Stop {
        Stop::Failed(error.into())
    }
}

type Step<T> = std::result::Result<T, Stop>;

impl Form {
    /// A form whose handler calls [`review`] or [`confirm`].
    pub(crate) fn new(title: impl Into<String>, back: &[&str], fields: Vec<Field>) -> Form {
        Form {
            title: title.into(),
            back: url(back, &[]),
            fields,
            intro: String::new(),
            button: "Save",
            has_preview: true,
        }
    }

    /// Replaces the buttons that preview and save with one button.
    pub(crate) fn button(self, button: &'static str) -> Form {
        Form { button, has_preview: false, ..self }
    }

    pub(crate) fn intro(self, intro: impl Into<String>) -> Form {
        Form { intro: intro.into(), ..self }
    }

    /// The new value of a field. It is empty if the user has not changed it, so that concurrent edits are kept.
    pub(crate) fn change(&self, visit: &Visit, name: &str) -> String {
        self.fields
            .iter()
            .find(|field| field.name == name)
            .map(|field| field.change(visit))
            .unwrap_or_default()
    }

    /// Parses the changes as the flags of a command.
    pub(crate) fn request<T: clap::Args>(&self, visit: &Visit) -> Result<T> {
        Ok(rowen_spec::requests::from_form(&|name| self.change(visit, name))?)
    }

    /// Returns to the previous page, or first shows warnings that no preview had.
    pub(crate) fn done(&self, warnings: &[String]) -> Step<Reply> {
        let body = html! {
            h1 { "Saved" }
            (notices(warnings))
            a.button.primary href=(self.back) { "Continue" }
        };
        Ok(if warnings.is_empty() {
            Reply::redirect(&self.back)
        } else {
            Page::new("Saved", body).into()
        })
    }

    /// Shows the form, or awaits `apply` if the form was sent.
    pub(crate) async fn run(
        &self,
        visit: &Visit,
        apply: BoxFuture<'_, Step<Reply>>,
    ) -> Result<Reply> {
        if !visit.is_post() {
            return self.show(visit, None, None);
        }
        if let Some(error) = self.conflicts(visit) {
            return self.show(visit, Some(&error), None);
        }
        match apply.await {
            Ok(reply) => Ok(reply),
            Err(Stop::Failed(error)) if error.code() == "idempotency_key_reused" => {
                let message =
                    "this form has already been sent, and its result cannot be shown again";
                self.show(visit, Some(&Error::new(error.status(), error.code(), message)), None)
            }
            Err(Stop::Failed(error)) => self.show(visit, Some(&error), None),
            Err(Stop::Preview(preview)) => self.show(visit, None, Some(&preview)),
        }
    }

    /// An error that lists the changed fields whose settings someone else has also changed.
    fn conflicts(&self, visit: &Visit) -> Option<Error> {
        let describe = |field: &Field| {
            let value = match field.conflict(visit)? {
                "" => "was cleared".to_owned(),
                value => format!("was changed to \"{value}\""),
            };
            Some(format!("{}: {value} after you opened this form\n", field.label))
        };
        let lines: String = self.fields.iter().filter_map(describe).collect();
        let message = format!("{lines}nothing was saved; to overwrite the change, save again");
        (!lines.is_empty()).then(|| Error::new(StatusCode::CONFLICT, "changed", message))
    }

    fn show(
        &self,
        visit: &Visit,
        error: Option<&Error>,
        preview: Option<&Preview>,
    ) -> Result<Reply> {
        // After an unknown outcome, the same request must be repeated exactly.
        let is_retry = error.is_some_and(|error| error.status().is_server_error());
        let confirmed = preview
            .map(|one| one.fingerprint.clone())
            .or(is_retry.then(|| visit.field("confirmed").to_owned()));
        let body = html! {
            h1 { (self.title) }
            @if let Some(error) = error {
                div.notice.bad role="alert" { @for problem in error.problems() { p { (prose(&self.labeled(problem))) } } }
            }
            form.card.stack method="post" action=(url(&visit.segments(), &[])) autocomplete="off" {
                (hidden("once", &visit.next_once(error)?))
                (hidden("confirmed", &confirmed.unwrap_or_default()))
                @if let Some(preview) = preview { (list(&preview.effects, preview.impact.as_deref())) (notices(&preview.warnings)) }
                @if !self.intro.is_empty() { p.muted { (prose(&self.intro)) } }
                @if !self.fields.is_empty() { div.grid { @for field in &self.fields { (field.render(visit)) } } }
                div.actions {
                    button.primary { @if preview.is_some() { "Confirm" } @else { (self.button) } }
                    @if self.has_preview { button name="preview" value="on" { "Preview" } }
                    a.button href=(self.back) { "Back" }
                }
            }
        };
        let page = Page::new(&self.title, body);
        Ok(Page { status: error.map_or(page.status, Error::status), ..page }.into())
    }

    /// A sentence that names the field of a problem by its label. A line of a file keeps the file's own key.
    fn labeled(&self, mut problem: Problem) -> String {
        let name = problem.field.replace('_', "-");
        let field = self.fields.iter().find(|field| field.name.replace('_', "-") == name);
        if let Some(field) = field.filter(|_| !name.is_empty() && problem.line.is_none()) {
            problem.field = field.label.into();
        }
        sentence(&problem.to_string())
    }
}

fn notices(warnings: &[String]) -> Markup {
    html! { @for warning in warnings.iter().take(SHOWN_EFFECTS) { p.notice.warning { (prose(&sentence(warning))) } } }
}

pub(crate) fn list(effects: &[String], impact: Option<&str>) -> Markup {
    html! {
        div #preview .notice role="status" {
            @if let Some(impact) = impact { p { strong { (impact) } } }
            @if effects.is_empty() { "Nothing has changed yet. This would not stop or discard anything now." } @else {
                "Nothing has changed yet. This would:"
                ul {
                    @for effect in effects.iter().take(SHOWN_EFFECTS) { li { (prose(effect)) } }
                    @if effects.len() > SHOWN_EFFECTS { li { "and at least " (effects.len() - SHOWN_EFFECTS) " more" } }
                }
            }
        }
    }
}

/// Stops at a preview if the user has asked for one, or has not yet seen exactly these effects.
pub(crate) fn confirm(visit: &Visit, effects: Vec<String>) -> Step<()> {
    let fingerprint = fingerprint(&effects.join("\n"));
    ask(visit, Preview { effects, warnings: Vec::new(), impact: None, fingerprint })
}

/// Like [`confirm`], but adds the effects and the warnings that a dry run of `request` finds.
pub(crate) async fn review(visit: &Visit, request: Kind, effects: Vec<String>) -> Step<()> {
    review_with(visit, request, effects, Vec::new()).await
}

/// `warnings` are about how the values were typed.
pub(crate) async fn review_with(
    visit: &Visit,
    request: Kind,
    mut effects: Vec<String>,
    mut warnings: Vec<String>,
) -> Step<()> {
    let result = dry_run(visit, request).await?;
    if let Some(rejection) = result.rejections.first() {
        let status = Status::new(rejection.code.into(), &rejection.message);
        return Err(rejection.parts.clone().unwrap_or_default().attach(status).into());
    }
    let impact = rowen_views::impact(&result);
    warnings.extend(result.warnings);
    // The numbers in a warning can change with time.
    let words = warnings.join("\n").replace(|c: char| c.is_ascii_digit(), "");
    let mut identity = format!("{words}\n{}", effects.join("\n"));
    for v1::DryRunEffect { kind, name, message, .. } in result.effects {
        // The amounts in these messages change with time, so a confirmation of them would never be current.
        let has_amount = ["billing", "buyer"].contains(&&*kind);
        identity += &format!("\n{kind} {}", if has_amount { &name } else { &message });
        effects.push(message);
    }
    ask(visit, Preview { effects, warnings, impact, fingerprint: fingerprint(&identity) })
}

pub(crate) async fn dry_run(visit: &Visit, request: Kind) -> Result<v1::DryRunResponse> {
    let request = v1::DryRunRequest { requests: vec![v1::GuardedRequest { kind: Some(request) }] };
    Ok(visit.call.dry_runs().dry_run(request).await?.into_inner())
}

pub(crate) fn fingerprint(effects: &str) -> String {
    hex::encode(&Sha256::digest(effects)[..8])
}

/// Whether a form with these effects may be applied.
pub(crate) fn is_confirmed(visit: &Visit, has_effects: bool, fingerprint: &str) -> bool {
    visit.field("preview").is_empty() && (!has_effects || visit.field("confirmed") == fingerprint)
}

fn ask(visit: &Visit, preview: Preview) -> Step<()> {
    let has_effects = !(preview.effects.is_empty() && preview.warnings.is_empty());
    if is_confirmed(visit, has_effects, &preview.fingerprint) {
        Ok(())
    } else {
        Err(Stop::Preview(preview))
    }
}
