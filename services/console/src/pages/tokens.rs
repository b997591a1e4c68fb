//! The access tokens and open invitations.

use maud::html;
use rowen_api::v1::{self, guarded_request::Kind};

use crate::{
    form::{Field, Form, review},
    visit::{Page, Reply, Result, Visit},
    widgets::{action, card, copyable, link_button, more, name_filter, quoted, table, time},
};

const SHOWN: usize = 100;

pub(super) async fn list(visit: &Visit) -> Result<Page> {
    let list = visit.call.access().list_tokens(v1::ListTokensRequest {}).await?.into_inner();
    let shown: Vec<_> = list
        .tokens
        .iter()
        .filter(|token| {
            token.expires_unix_ms > list.unix_ms && token.name.contains(visit.field("q"))
        })
        .collect();
    let rows = shown.iter().take(SHOWN).map(|token| html! {
        td { (token.name) } td { (token.role) } td { (token.tenant) } td { (token.user) } td { (time(token.expires_unix_ms)) }
        td { (action("Revoke…", &["tokens", &token.name, "revoke"], None)) }
    });
    let body = html! {
        div.heading { h1 { "Access" } div.actions { (link_button("Add nodes", &["new-join-token"])) (link_button("New token", &["new-token"])) } }
        @if list.tokens.len() > SHOWN { (name_filter(visit.field("q"))) }
        (card("tokens", "Tokens and invitations", html! {
            (table("Tokens", &["Name", "Role", "Tenant", "User", "Expires", "Action"], rows, "There are no tokens."))
            (more(SHOWN, shown.len(), "rowen token list"))
        }))
    };
    Ok(Page::live("Access", body))
}

pub(super) async fn create(visit: &Visit) -> Result<Reply> {
    let fields = vec![
        Field::line("Name", "name", ""),
        Field::choice(
            "Role",
            "role",
            &["viewer", "submitter", "buyer", "billing", "auditor", "operator", "payments"],
        ),
        Field::line("Tenant", "tenant", "All tenants"),
        Field::line("User", "user", "None, for a program"),
        Field::line("Valid for", "for", "30d"),
        Field::line("Daily cap, in dollars", "daily-cap", "Only for the role payments"),
    ];
    let form = Form::new("New token", &["tokens"], fields)
        .button("Create the token")
        .intro("A token without a user can cancel all jobs that its role and tenant allow.");
    form.run(visit, Box::pin(async {
        let created = rowen_rest::issue_token(&visit.call, form.request(visit)?).await?;
        let body = html! {
            h1 { "Token " (visit.field("name")) }
            section.card {
                p.notice { "Copy the token now. It is not shown again, and expires on " (time(created.expires_unix_ms)) "." }
                (copyable(&created.token)) (link_button("Back", &["tokens"]))
            }
        };
        Ok(Page::new("New token", body).into())
    })).await
}

pub(super) async fn create_for_nodes(visit: &Visit) -> Result<Reply> {
    let fields =
        vec![Field::line("Name", "name", "Random"), Field::line("Valid for", "for", "24h")];
    let form = Form::new("Add nodes", &["fleet"], fields)
        .button("Create a join token")
        .intro("Until it expires, a join token admits any number of machines as nodes.");
    let apply = async {
        let created = rowen_rest::issue_join_token(&visit.call, form.request(visit)?).await?;
        let body = html! {
            h1 { "Join token " (created.name) }
            section.card {
                p.notice { "Run this command on each machine. The token is not shown again, and expires on " (time(created.expires_unix_ms)) "." }
                (copyable(&format!("ROWEN_JOIN_TOKEN={} rowen agent", quoted(&created.token)))) (link_button("Show the nodes", &["fleet"]))
            }
        };
        Ok(Page::new("Add nodes", body).into())
    };
    form.run(visit, Box::pin(apply)).await
}

pub(super) async fn revoke(visit: &Visit, name: &str) -> Result<Reply> {
    let form = Form::new(format!("Revoke token {name}"), &["tokens"], Vec::new()).button("Revoke");
    form.run(
        visit,
        Box::pin(async {
            let request = v1::RemoveTokenRequest {
                request: visit.call.request.clone(),
                name: name.to_owned(),
            };
            review(visit, Kind::RemoveToken(request.clone()), Vec::new()).await?;
            visit.call.access().remove_token(request).await?;
            form.done(&[])
        }),
    )
    .await
}
