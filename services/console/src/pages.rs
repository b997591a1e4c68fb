//! Maps paths to pages and actions.

mod activity;
mod aliases;
mod batches;
mod bulk;
mod buyers;
mod checks;
mod earnings;
mod filler;
mod fleet;
mod goodput;
mod gpus;
mod health;
mod invoice;
mod job;
mod job_forms;
mod jobs;
mod keys;
mod lease;
mod ledger;
mod limits;
pub(crate) mod logs;
mod market;
mod members;
mod model;
mod models;
mod node;
mod overview;
mod playground;
mod power;
mod prices;
mod queue_form;
mod queues;
mod quote;
mod receipts;
mod replicas;
mod reservations;
mod runbook;
mod submit;
mod team_form;
mod teams;
mod timeline;
mod tokens;
mod usage;

use axum::http::StatusCode;
use futures::{FutureExt as _, future::BoxFuture};
use rowen_rest::Error;

use crate::visit::{Page, Reply, Result, Visit, url};

/// An entry of the navigation.
pub(crate) struct Section {
    pub(crate) name: &'static str,
    /// The first segments of its pages' paths. The navigation links to the first.
    pub(crate) paths: &'static [&'static str],
    /// Any of these permissions opens the section.
    rights: &'static [&'static str],
}

pub(crate) const SECTIONS: [Section; 14] = [
    Section { name: "Overview", paths: &["", "runbooks"], rights: &["read-usage"] },
    Section { name: "Fleet", paths: &["fleet", "nodes"], rights: &["read-cluster"] },
    Section {
        name: "Health",
        paths: &["health", "checks", "new-check"],
        rights: &["read-cluster"],
    },
    Section { name: "Jobs", paths: &["jobs", "submit", "idle"], rights: &["read-jobs"] },
    Section { name: "Queues", paths: &["queues", "new-queue"], rights: &["read-usage"] },
    Section { name: "Teams", paths: &["teams", "new-team"], rights: &["read-usage"] },
    Section {
        name: "Timeline",
        paths: &["timeline", "reservations", "new-reservation"],
        rights: &["read-usage", "read-jobs"],
    },
    Section { name: "Usage", paths: &["usage"], rights: &["read-usage", "read-jobs"] },
    Section {
        name: "Models",
        paths: &[
            "models",
            "model",
            "fillers",
            "keys",
            "new-key",
            "playground",
            "batches",
            "requests",
        ],
        rights: &["read-market", "read-cluster"],
    },
    Section {
        name: "Market",
        paths: &["market", "quote", "leases", "invoice", "prices", "buyers", "new-buyer"],
        rights: &["read-market"],
    },
    Section { name: "Members", paths: &["members"], rights: &["read-market"] },
    Section { name: "Earnings", paths: &["earnings"], rights: &["read-market"] },
    Section { name: "Activity", paths: &["activity"], rights: &["read-audit"] },
    Section {
        name: "Access",
        paths: &["tokens", "new-token", "new-join-token"],
        rights: &["operate"],
    },
];

impl Section {
    pub(crate) fn is_open_to(&self, visit: &Visit) -> bool {
        self.rights.iter().any(|right| visit.may(right))
            && (!["Earnings", "Teams"].contains(&self.name) || visit.who.tenant.is_empty())
    }

    /// The seller reaches the members from its buyer's page.
    pub(crate) fn is_listed_for(&self, visit: &Visit) -> bool {
        self.is_open_to(visit) && (self.name != "Members" || !visit.who.tenant.is_empty())
    }
}

fn not_found() -> Error {
    Error::new(StatusCode::NOT_FOUND, "no_such_path", "the console has no such page")
}

pub(crate) async fn serve(visit: &Visit) -> Result<Reply> {
    let segments = visit.segments();
    let first = segments.first().copied().unwrap_or_default();
    let section =
        SECTIONS.iter().find(|section| section.paths.contains(&first)).ok_or_else(not_found)?;
    if !section.is_open_to(visit) {
        let home = SECTIONS
            .iter()
            .rev()
            .filter(|one| !["Teams", "Timeline", "Usage", "Members"].contains(&one.name))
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
    // The RPCs check each permission again. This check keeps callers from filling in forms that they cannot send.
    let handler = form(visit, &segments).or_else(|| {
        if visit.is_post() { action(visit, &segments) } else { page(visit, &segments) }
    });
    match handler.ok_or_else(not_found)? {
        (right, reply) if right.is_empty() || visit.may(right) || visit.may("operate") => {
            reply.await
        }
        (right, _) => {
            let message =
                format!("this requires the {right} permission; ask an operator for access");
            Err(Error::new(StatusCode::FORBIDDEN, "permission_denied", message))
        }
    }
}

/// The permission that a handler needs in addition to that of its section, and the handler.
type Handler<'a> = Option<(&'static str, BoxFuture<'a, Result<Reply>>)>;

fn page<'a>(visit: &'a Visit, segments: &[&'a str]) -> Handler<'a> {
    let (right, page): (_, BoxFuture<'a, Result<Page>>) = match *segments {
        ["jobs"] if jobs::is_task_id(visit.field("q")) => {
            return Some(("", jobs::open_task(visit).boxed()));
        }
        ["jobs", id, "log"] => return Some(("", logs::whole(visit, id).boxed())),
        ["members"] => return Some(("", members::own(visit).boxed())),
        ["invoice", "file"] => return Some(("", invoice::download(visit).boxed())),
        ["usage", "file"] => return Some(("", usage::download(visit).boxed())),
        ["nodes"] => return Some(("", node::open(visit).boxed())),
        ["usage"] => ("", usage::show(visit).boxed()),
        ["activity"] => ("", activity::show(visit).boxed()),
        [] => ("", overview::show(visit).boxed()),
        ["runbooks", name] => ("", runbook::show(visit, name).boxed()),
        ["fleet"] => ("", fleet::show(visit).boxed()),
        ["health"] => ("", health::show(visit).boxed()),
        ["nodes", name] => ("", node::show(visit, name).boxed()),
        ["nodes", name, "drain"] => ("", node::preview_drain(visit, name).boxed()),
        ["jobs"] => ("", jobs::show(visit).boxed()),
        ["jobs", id] => ("", job::show(visit, id).boxed()),
        ["jobs", id, "search"] => ("", logs::search(visit, id).boxed()),
        ["jobs", id, "terminal"] => ("submit-jobs", job::terminal(visit, id).boxed()),
        ["idle"] => ("", gpus::idle_jobs(visit).boxed()),
        ["submit"] => ("submit-jobs", submit::show(visit).boxed()),
        ["queues"] => ("", queues::show(visit).boxed()),
        ["teams"] => ("", teams::list(visit).boxed()),
        ["teams", name] => ("", teams::show(visit, name).boxed()),
        ["timeline"] => ("", timeline::show(visit).boxed()),
        ["reservations"] => ("", reservations::list(visit).boxed()),
        ["models"] => ("", models::show(visit).boxed()),
        ["model"] => ("", model::show(visit).boxed()),
        ["fillers", name] => ("", filler::show(visit, name).boxed()),
        ["keys", id] => ("", keys::show(visit, id).boxed()),
        ["playground"] => ("buy", playground::show(visit).boxed()),
        ["batches"] => ("", batches::list(visit).boxed()),
        ["market"] => ("", market::show(visit).boxed()),
        ["quote"] => ("buy", quote::show(visit).boxed()),
        ["leases", id] => ("", lease::show(visit, id).boxed()),
        ["invoice"] => ("", invoice::show(visit).boxed()),
        ["prices"] => ("", prices::list(visit).boxed()),
        ["buyers", name] => ("", buyers::show(visit, name).boxed()),
        ["members", tenant] => ("", members::show(visit, tenant).boxed()),
        ["earnings"] => ("", earnings::show(visit).boxed()),
        ["tokens"] => ("", tokens::list(visit).boxed()),
        _ => return None,
    };
    Some((right, page.map(|page| page.map(Reply::from)).boxed()))
}

/// The paths that show a form and receive it.
fn form<'a>(visit: &'a Visit, segments: &[&'a str]) -> Handler<'a> {
    Some(match *segments {
        ["jobs", id, "edit"] => ("submit-jobs", job_forms::edit(visit, id).boxed()),
        ["jobs", id, "copy"] => ("submit-jobs", job_forms::copy(visit, id).boxed()),
        ["new-join-token"] => ("operate", tokens::create_for_nodes(visit).boxed()),
        ["new-queue"] => ("operate", queue_form::create(visit).boxed()),
        ["queues", name, "edit"] => ("operate", queue_form::edit(visit, name).boxed()),
        ["queues", name, "remove"] => ("operate", queue_form::remove(visit, name).boxed()),
        ["new-team"] => ("operate", team_form::create(visit).boxed()),
        ["teams", name, "edit"] => ("operate", team_form::edit(visit, name).boxed()),
        ["teams", name, "remove"] => ("operate", team_form::remove(visit, name).boxed()),
        ["teams", name, "members"] => ("submit-jobs", team_form::members(visit, name).boxed()),
        ["new-reservation"] => ("operate", reservations::create(visit).boxed()),
        ["reservations", name, "cancel"] => ("operate", reservations::cancel(visit, name).boxed()),
        ["new-check"] => ("operate", checks::create(visit).boxed()),
        ["checks", name, "edit"] => ("operate", checks::edit(visit, name).boxed()),
        ["checks", name, "remove"] => ("operate", checks::remove(visit, name).boxed()),
        ["health", "rules"] => ("operate", checks::rules(visit).boxed()),
        ["health", "reset"] => ("operate", health::reset(visit).boxed()),
        ["market", "open"] => ("operate", market::open(visit).boxed()),
        ["prices", "gpu"] => ("operate", prices::of_gpus(visit).boxed()),
        ["prices", "model"] => ("operate", prices::of_model(visit).boxed()),
        ["models", "alias"] => ("operate", aliases::set(visit).boxed()),
        ["buyers", name, "status"] => ("operate", buyers::set_status(visit, name).boxed()),
        ["new-buyer"] => ("operate", buyers::create(visit).boxed()),
        ["buyers", name, "edit"] => ("operate", buyers::edit(visit, name).boxed()),
        ["buyers", name, "adjust"] => ("operate", buyers::adjust(visit, name).boxed()),
        ["members", tenant, "invite"] => ("manage-members", members::invite(visit, tenant).boxed()),
        ["members", tenant, "privacy"] => ("buy", members::privacy(visit, tenant).boxed()),
        ["members", tenant, name, "rotate"] => {
            ("buy", members::rotate(visit, tenant, name).boxed())
        }
        ["members", tenant, name, "role"] => {
            ("manage-members", members::role(visit, tenant, name).boxed())
        }
        ["members", tenant, name, "remove"] => {
            ("manage-members", members::remove(visit, tenant, name).boxed())
        }
        ["new-token"] => ("operate", tokens::create(visit).boxed()),
        ["tokens", name, "revoke"] => ("operate", tokens::revoke(visit, name).boxed()),
        ["fillers", name, "scale"] => ("operate", filler::scale(visit, name).boxed()),
        ["requests"] => ("buy", receipts::show(visit).boxed()),
        ["new-key"] => ("buy", keys::create(visit).boxed()),
        ["keys", id, "edit"] => ("buy", keys::edit(visit, id).boxed()),
        ["keys", id, "revoke"] => ("buy", keys::revoke(visit, id).boxed()),
        ["leases", id, "end"] => ("buy", lease::end(visit, id).boxed()),
        ["leases", id, "extend"] => ("buy", lease::extend(visit, id).boxed()),
        ["leases", id, "keys"] => ("buy", lease::change_keys(visit, id).boxed()),
        _ => return None,
    })
}

fn action<'a>(visit: &'a Visit, segments: &[&'a str]) -> Handler<'a> {
    Some(match *segments {
        ["jobs"] => ("submit-jobs", bulk::change(visit).boxed()),
        ["jobs", id, "again"] => ("submit-jobs", job::run_again(visit, id).boxed()),
        ["submit"] => ("submit-jobs", submit::send(visit).boxed()),
        ["teams", name, "use"] => ("submit-jobs", team_form::choose(visit, name).boxed()),
        ["nodes", name, duty] => ("operate", node::change(visit, name, duty).boxed()),
        ["buyers", name, "invite"] => ("operate", buyers::invite(visit, name).boxed()),
        ["keys"] => ("buy", keys::create(visit).boxed()),
        ["keys", id, "confirm"] => ("", keys::reactivate(visit, id).boxed()),
        ["playground"] => ("buy", playground::send(visit).boxed()),
        ["playground", "key"] => ("buy", playground::create_trial_key(visit).boxed()),
        ["batches"] => ("buy", batches::create(visit).boxed()),
        ["batches", "file"] => ("buy", batches::download(visit).boxed()),
        ["batches", id, "cancel"] => ("buy", batches::cancel(visit, id).boxed()),
        ["leases"] => ("", quote::buy(visit).boxed()),
        _ => return None,
    })
}
