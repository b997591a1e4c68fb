//! The members of a buyer, and the forms that change them and the buyer's privacy.

use maud::{Markup, html};
use rowen_api::v1::{self, guarded_request::Kind};
use tonic::Status;

use crate::{
    form::{Field, Form, review},
    layout, sign_in,
    visit::{Page, Reply, Result, Visit, url},
    widgets::{badge, card, copyable, link_button, table, time},
};

fn is_admin(visit: &Visit) -> bool {
    visit.may("manage-members") || visit.may("operate")
}

async fn members(visit: &Visit, tenant: &str) -> Result<Vec<v1::Member>> {
    let request = v1::ListMembersRequest { tenant: tenant.to_owned() };
    Ok(visit.call.members().list_members(request).await?.into_inner().members)
}

pub(super) async fn own(visit: &Visit) -> Result<Reply> {
    Ok(Reply::redirect(&match &*visit.who.tenant {
        "" => url(&["market"], &[]),
        tenant => url(&["members", tenant], &[]),
    }))
}

pub(super) async fn show(visit: &Visit, tenant: &str) -> Result<Page> {
    let (members, buyer) =
        (members(visit, tenant).await?, super::buyers::fetch(visit, tenant).await?);
    let row = |member: &v1::Member| {
        let button = |label, form| link_button(label, &["members", tenant, &member.name, form]);
        let is_own = visit.may("buy") && member.name == visit.who.user;
        html! {
            td { (member.name) } td { @if member.is_admin { "Administrator" } @else { "Member" } } td { (badge(&member.state)) }
            td { @if member.invited_by.is_empty() { "The seller" } (member.invited_by) }
            td { (member.expires_unix_ms.map(time).unwrap_or_default()) }
            td { div.actions {
                @if is_admin(visit) || is_own { (button("Replace the token…", "rotate")) }
                @if is_admin(visit) { (button("Role…", "role")) (button("Remove…", "remove")) }
            } }
        }
    };
    let headings = ["Name", "Role", "State", "Invited by", "Expires", "Action"];
    let body = html! {
        div.heading { h1 { "Members of " (tenant) } @if is_admin(visit) { (link_button("Invite a member", &["members", tenant, "invite"])) } }
        (card("members", "Members", html! {
            (table("Members", &headings, members.iter().map(row), "There are no members. Ask the seller to invite an administrator."))
            p.muted { "Members share the credit and the limits of " (tenant) "." }
        }))
        (card("privacy", "Privacy", html! {
            p {
                @if buyer.stores_no_responses { "Responses are not stored." }
                @else { "If the seller has enabled it, Responses are stored encrypted for a limited time, so that conversations can refer to them." }
            }
            @if visit.may("buy") { (link_button("Change…", &["members", tenant, "privacy"])) }
        }))
    };
    Ok(Page::live(format!("Members of {tenant}"), body))
}

/// A page that shows a secret once.
fn secret_page(title: &str, notice: &str, secret: &str, tenant: &str) -> Page {
    let body: Markup = html! {
        h1 { (title) }
        section.card { p.notice { (notice) } (copyable(secret)) (link_button("Back", &["members", tenant])) }
    };
    Page::new(title, body)
}

pub(super) async fn invite(visit: &Visit, tenant: &str) -> Result<Reply> {
    let fields = vec![
        Field::line("Name", "name", "Such as ann or ann.lee"),
        Field::checkbox("Administrator: can manage members and all API keys", "admin"),
    ];
    let form = Form::new("Invite a member", &["members", tenant], fields)
        .button("Create the invitation")
        .intro("To replace a lost token, invite the member again.");
    let apply = async {
        let invited = rowen_rest::invite_by_name(&visit.call, tenant, form.request(visit)?).await?;
        let notice = "Send this link privately. It works once, for a week, and is not shown again.";
        let (title, link) = (
            format!("Invitation for {}", invited.member),
            format!("{}{}", visit.origin(), invited.url),
        );
        Ok(secret_page(&title, notice, &link, tenant).into())
    };
    form.run(visit, Box::pin(apply)).await
}

pub(super) async fn rotate(visit: &Visit, tenant: &str, name: &str) -> Result<Reply> {
    if !is_admin(visit) && name != visit.who.user {
        return Err(Status::permission_denied(
            "only an administrator can replace another member's token",
        )
        .into());
    }
    let form = Form::new(format!("Replace the token of {name}"), &["members", tenant], Vec::new())
        .button("Replace the token")
        .intro("The old token and its browser sessions end at once. API keys keep working.");
    let apply = async {
        let token = rowen_rest::rotate(&visit.call, tenant, name).await?.token;
        let notice = "Copy the token now. It is valid for 90 days, and is not shown again.";
        let page = secret_page(&format!("New token of {name}"), notice, &token, tenant);
        // This browser's session has ended with the old token.
        let is_own = (&*visit.who.tenant, &*visit.who.user) == (tenant, name);
        if is_own && let Ok((holder, session)) = sign_in::open_session(visit, &token).await {
            return Ok(sign_in::with_cookie(visit, layout::page(Some(&holder), &page), &session));
        }
        Ok(page.into())
    };
    form.run(visit, Box::pin(apply)).await
}

pub(super) async fn role(visit: &Visit, tenant: &str, name: &str) -> Result<Reply> {
    let is_admin =
        members(visit, tenant).await?.iter().any(|member| member.name == name && member.is_admin);
    let field = Field::switch("Administrator", "admin", is_admin);
    let form =
        Form::new(format!("Role of {name}"), &["members", tenant], vec![field]).button("Save");
    let apply = async {
        let (request, is_admin) = (visit.call.request.clone(), visit.field("admin") == "on");
        let request =
            v1::SetMemberRequest { request, tenant: tenant.into(), member: name.into(), is_admin };
        visit.call.members().set_member(request).await?;
        form.done(&[])
    };
    form.run(visit, Box::pin(apply)).await
}

pub(super) async fn remove(visit: &Visit, tenant: &str, name: &str) -> Result<Reply> {
    let form =
        Form::new(format!("Remove {name}"), &["members", tenant], Vec::new()).button("Remove");
    let apply = async {
        let request = v1::RemoveMemberRequest {
            request: visit.call.request.clone(),
            tenant: tenant.into(),
            member: name.into(),
        };
        review(visit, Kind::RemoveMember(request.clone()), Vec::new()).await?;
        form.done(&visit.call.members().remove_member(request).await?.get_ref().warnings)
    };
    form.run(visit, Box::pin(apply)).await
}

pub(super) async fn privacy(visit: &Visit, tenant: &str) -> Result<Reply> {
    let is_off = super::buyers::fetch(visit, tenant).await?.stores_no_responses;
    let field = Field::switch("Store Responses", "store-responses", !is_off);
    let form = Form::new("Privacy", &["members", tenant], vec![field]).button("Save").intro(
        "Without stored Responses, clients must send the whole conversation with each request.",
    );
    let apply = async {
        let (request, stores_responses) =
            (visit.call.request.clone(), visit.field("store-responses") == "on");
        let request = v1::SetPrivacyRequest { request, tenant: tenant.into(), stores_responses };
        visit.call.members().set_privacy(request).await?;
        form.done(&[])
    };
    form.run(visit, Box::pin(apply)).await
}
