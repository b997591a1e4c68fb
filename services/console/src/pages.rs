//! Maps paths to pages and actions.

mod fleet;
mod goodput;
mod health;
mod job;
mod jobs;
mod lease;
mod market;
mod models;
mod node;
mod overview;
mod queues;
mod submit;
mod timeline;

use axum::http::StatusCode;
use futures::FutureExt as _;
use rowen_rest::Error;

use crate::visit::{Reply, Result, Visit, url};

/// An entry of the navigation.
pub(crate) struct Section {
    pub(crate) name: &'static str,
    /// The first segments of its pages' paths. The navigation links to the first.
    pub(crate) paths: &'static [&'static str],
    /// Any of these permissions opens the section.
    rights: &'static [&'static str],
}

pub(crate) const SECTIONS: [Section; 8] = [
    Section { name: "Overview", paths: &[""], rights: &["read-usage"] },
    Section { name: "Fleet", paths: &["fleet", "nodes"], rights: &["read-cluster"] },
    Section { name: "Health", paths: &["health"], rights: &["read-cluster"] },
    Section { name: "Jobs", paths: &["jobs", "submit"], rights: &["read-jobs"] },
    Section { name: "Queues", paths: &["queues"], rights: &["read-usage"] },
    Section { name: "Timeline", paths: &["timeline"], rights: &["read-usage", "read-jobs"] },
    Section {
        name: "Models",
        paths: &["models", "keys"],
        rights: &["read-market", "read-cluster"],
    },
    Section {
        name: "Market",
        paths: &["market", "quote", "leases", "invoice"],
        rights: &["read-market"],
    },
];

impl Section {
    pub(crate) fn is_open_to(&self, visit: &Visit) -> bool {
        self.rights.iter().any(|right| visit.may(right))
    }
}

fn not_found() -> Error {
    Error::new(StatusCode::NOT_FOUND, "no_such_path", "the console has no such page")
}

pub(crate) async fn show(visit: &Visit) -> Result<Reply> {
    let segments = visit.segments();
    let first = segments.first().copied().unwrap_or_default();
    let section =
        SECTIONS.iter().find(|section| section.paths.contains(&first)).ok_or_else(not_found)?;
    if !section.is_open_to(visit) {
        let home = SECTIONS
            .iter()
            .rev()
            .filter(|one| one.name != "Timeline")
            .find(|one| one.is_open_to(visit));
        let message = format!(
            "your role does not include the {} page; ask an operator for access",
            section.name
        );
        let home = home.filter(|_| segments.is_empty());
        let home =
            home.ok_or_else(|| Error::new(StatusCode::FORBIDDEN, "permission_denied", message))?;
        return Ok(Reply::redirect(&url(&home.paths[..1], &[])));
    }
    let page = match segments[..] {
        [] => overview::show(visit).boxed(),
        ["fleet"] => fleet::show(visit).boxed(),
        ["health"] => health::show(visit).boxed(),
        ["nodes", name] => node::show(visit, name).boxed(),
        ["nodes", name, "drain"] => node::preview_drain(visit, name).boxed(),
        ["jobs"] if jobs::is_task_id(visit.field("q")) => {
            return Ok(Reply::redirect(&url(&["jobs", visit.field("q")], &[])));
        }
        ["jobs"] => jobs::show(visit).boxed(),
        ["jobs", id] => job::show(visit, id).boxed(),
        ["jobs", id, "log"] => return job::whole_log(visit, id).await,
        ["submit"] => return Ok(submit::form(visit, None).into()),
        ["queues"] => queues::show(visit).boxed(),
        ["timeline"] => timeline::show(visit).boxed(),
        ["models"] => models::show(visit).boxed(),
        ["market"] => market::show(visit).boxed(),
        ["quote"] if visit.may("buy") => market::quote(visit).boxed(),
        ["invoice"] => lease::invoice(visit).boxed(),
        ["leases", id] => lease::show(visit, id).boxed(),
        _ => return Err(not_found()),
    };
    Ok(page.await?.into())
}

pub(crate) async fn act(visit: &Visit) -> Result<Reply> {
    let action = match visit.segments()[..] {
        ["jobs"] => jobs::change(visit).boxed(),
        ["submit"] => submit::send(visit).boxed(),
        ["nodes", name, duty] => node::change(visit, name, duty).boxed(),
        ["health", "reset"] => health::reset(visit).boxed(),
        ["keys"] => models::create_key(visit).boxed(),
        ["keys", id, "confirm"] => models::confirm_key(visit, id).boxed(),
        ["keys", id, "revoke"] => models::revoke_key(visit, id).boxed(),
        ["leases"] => market::buy(visit).boxed(),
        ["leases", id, "end"] => lease::end(visit, id).boxed(),
        _ => return Err(not_found()),
    };
    action.await
}
