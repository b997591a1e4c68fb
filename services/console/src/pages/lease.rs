//! One lease, its extension and its SSH keys.

use maud::html;
use rowen_api::v1::{self, guarded_request::Kind};
use rowen_rest::Error;
use rowen_spec::{duration_text, requests::ssh_keys};
use rowen_views::words;

use super::quote::kind;
use crate::{
    form::{Field, Form, confirm, review},
    visit::{Page, Reply, Result, Visit, url},
    widgets::{action, badge, card, facts, link_button, money, more, table, time},
};

const SHOWN: usize = 200;

fn parse(id: &str) -> Result<u64> {
    id.parse().map_err(|_| Error::invalid("lease", "must be a lease's ID"))
}

async fn fetch(visit: &Visit, id: &str) -> Result<v1::Lease> {
    Ok(visit.call.market().get_lease(v1::GetLeaseRequest { id: parse(id)? }).await?.into_inner())
}

pub(super) async fn show(visit: &Visit, id: &str) -> Result<Page> {
    let lease = fetch(visit, id).await?;
    let is_open = ["planned", "preparing", "active"].contains(&lease.state.as_str());
    let nodes = lease.nodes.iter().take(SHOWN).map(|node| html! {
        td { (node.name) }
        td { (badge(&node.state)) }
        td.wrap {
            @if node.ssh_port > 0 && !lease.ssh_key_fingerprints.is_empty() {
                code { (words::command(&["ssh".into(), "-p".into(), node.ssh_port.to_string(), format!("{}@{}", node.ssh_user, node.host)])) }
            }
            (node.ssh_error)
            @if lease.ssh_key_fingerprints.is_empty() && is_open { "To log in, add an SSH key." }
        }
    });
    let about = facts(&[
        ("Buyer", html! { (lease.tenant) }),
        ("Kind", html! { (kind(&lease.kind, lease.notice_ms)) }),
        (
            "GPUs",
            html! { (lease.gpus) @if !lease.gpu_model.is_empty() { " × " (lease.gpu_model) } @if lease.missing_gpus > 0 { ", " (lease.missing_gpus) " out of service and not billed" } },
        ),
        ("Start", time(lease.start_unix_ms)),
        ("End", html! { (time(lease.end_unix_ms)) @if lease.taken_back { ", reclaimed" } }),
        match &*lease.state {
            "ended" => ("Billed", html! { (money(lease.billed_micros)) }),
            _ => ("Price for the whole term", html! { (money(lease.amount_micros)) }),
        },
        (
            "Invoice",
            html! { a href=(url(&["invoice"], &[("buyer", &lease.tenant)])) { "This month" } },
        ),
        ("Network", html! { (words::network(lease.shares_network, lease.partition_key)) }),
        (
            "Jobs",
            html! { @if is_open && !lease.queue.is_empty() && lease.tenant == visit.who.tenant {
                a href=(url(&["submit"], &[("queue", &lease.queue)])) { "Run a job on your nodes" }
            } },
        ),
        ("SSH keys", html! { @for key in words::ssh_keys(&lease) { div { (key) } } }),
        ("SSH host key", html! { (lease.ssh_host_key_fingerprint) }),
        ("Last failure", html! { (lease.last_failure) }),
    ]);
    let body = html! {
        div #state .heading data-live {
            h1 { "Lease " (lease.id) " " (lease.name) " " (badge(&lease.state)) }
            @if visit.may("buy") && is_open {
                div.actions {
                    (link_button("Extend", &["leases", id, "extend"])) (link_button("SSH keys", &["leases", id, "keys"]))
                    (action("End the lease…", &["leases", id, "end"], None))
                }
            }
        }
        (card("about", "Summary", about))
        (card("nodes", "Nodes", html! {
            (table("Nodes", &["Node", "State", "Access"], nodes, "The lease has no nodes."))
            (more(SHOWN, lease.nodes.len(), &format!("rowen lease show {}", lease.id)))
        }))
    };
    Ok(Page::live(format!("Lease {}", lease.id), body))
}

pub(super) async fn end(visit: &Visit, id: &str) -> Result<Reply> {
    let form =
        Form::new(format!("End lease {id}"), &["leases", id], Vec::new()).button("End the lease");
    let apply = async {
        let request = v1::EndLeaseRequest {
            request: visit.call.request.clone(),
            id: parse(id)?,
            waive: false,
        };
        review(visit, Kind::EndLease(request.clone()), Vec::new()).await?;
        visit.call.market().end_lease(request).await?;
        form.done(&[])
    };
    form.run(visit, Box::pin(apply)).await
}

pub(super) async fn extend(visit: &Visit, id: &str) -> Result<Reply> {
    let lease = fetch(visit, id).await?;
    let form = Form::new(
        format!("Extend lease {id}"),
        &["leases", id],
        vec![Field::line("Time to add", "for", "Such as 2h")],
    )
    .button("Show the price");
    form.run(
        visit,
        Box::pin(async {
            let more_ms = visit
                .parsed("for", rowen_spec::duration)?
                .ok_or_else(|| Error::invalid("for", "is required"))?
                .as_millis() as u64;
            let request = v1::ExtendLeaseRequest {
                request: visit.call.request.clone(),
                id: lease.id,
                more_ms,
                max_gpu_hour_micros: 0,
            };
            let change = Some(v1::preview_lease_request::Change::Extend(v1::ExtendLeaseRequest {
                request: None,
                ..request.clone()
            }));
            let after = visit
                .call
                .market()
                .preview_lease(v1::PreviewLeaseRequest { change })
                .await?
                .into_inner();
            let cost = money(i128::from(after.amount_micros) - i128::from(lease.amount_micros));
            confirm(
                visit,
                vec![format!("add {} to the lease for {cost}", duration_text(more_ms))],
            )?;
            form.done(&visit.call.market().extend_lease(request).await?.get_ref().warnings)
        }),
    )
    .await
}

pub(super) async fn change_keys(visit: &Visit, id: &str) -> Result<Reply> {
    let lease = fetch(visit, id).await?;
    let mut fields =
        vec![Field::lines("Public keys to add, one on each line", "add", "ssh-ed25519 AAAA…")];
    let known: Vec<&str> =
        ["None"].into_iter().chain(lease.ssh_key_fingerprints.iter().map(String::as_str)).collect();
    fields.extend((known.len() > 1).then(|| Field::choice("Key to revoke", "revoke", &known)));
    let form = Form::new(format!("SSH keys of lease {id}"), &["leases", id], fields)
        .button("Save")
        .intro("Paste the contents of a file such as `~/.ssh/id_ed25519.pub`.");
    form.run(
        visit,
        Box::pin(async {
            let revoked = Some(visit.field("revoke")).filter(|key| !["", "None"].contains(key));
            let request = v1::ChangeLeaseKeysRequest {
                request: visit.call.request.clone(),
                id: lease.id,
                add: visit.parsed("add", ssh_keys)?.unwrap_or_default(),
                revoke: revoked.into_iter().map(str::to_owned).collect(),
            };
            form.done(&visit.call.market().change_lease_keys(request).await?.get_ref().warnings)
        }),
    )
    .await
}
