//! `console`: prints a link that signs a browser in to the web console.

use rowen_api::v1::{CreateLinkRequest, Link};
use rowen_terminal::note;
use rowen_views::ConsoleLinkView;

use super::session::Session;
use crate::exit::Outcome;

pub(super) async fn link(session: &mut Session) -> Outcome {
    let Link { code, leader_addr } = session.client.create_link(CreateLinkRequest {}).await?;
    let mut url = match session.client.uses_login_node() {
        true => format!("https://{leader_addr}/console/"),
        false => format!("{}/console/", session.client.url()),
    };
    if !code.is_empty() {
        url += &format!("sign-in?code={code}");
        note(
            "Open this link within five minutes. It works once, and signs the browser in with your permissions.",
        );
    }
    session.done(&ConsoleLinkView { url: url.clone() }, &url)
}
