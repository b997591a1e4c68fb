//! The event stream of a tab, which carries new versions of its page and the lines of a job's log.

mod logs;

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use axum::response::{
    IntoResponse, Sse,
    sse::{Event, KeepAlive},
};
use futures::{StreamExt as _, stream};
use rowen_api::Revocation;
use tokio::{
    sync::{Mutex, mpsc, watch},
    time::{Instant, sleep, timeout},
};

use self::logs::event;
use crate::{
    Console, pages,
    visit::{Reply, Result, Visit, own_target},
};

/// The time between two updates of a tab, if the replica has few tabs.
const PERIOD: Duration = Duration::from_secs(1);
/// After each update, the replica pauses this many times as long, so updates take a fortieth of one core at most.
const PAUSE_FACTOR: u32 = 39;
/// An update that waited for the leader used no CPU time in that wait.
const MAX_PAUSE: Duration = Duration::from_secs(2);
const RENDER_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CACHED: usize = 256;

#[derive(Clone, PartialEq)]
enum Update {
    Page(Arc<str>),
    Unavailable,
    /// The page now shows something else, such as an error or the sign-in form.
    Reload,
}

/// The caller's name and token, and the page.
type Key = (String, Option<String>, String);

/// Renders the updates of all tabs, one at a time. More tabs get less frequent updates instead of more CPU time.
#[derive(Default)]
pub(crate) struct Renderer(Arc<Mutex<BTreeMap<Key, (Instant, Update)>>>);

impl Renderer {
    async fn update(&self, visit: &Visit, target: &str) -> Update {
        let asked = Instant::now();
        let key = (visit.who.name.clone(), visit.token().map(str::to_owned), target.to_owned());
        let mut recent = self.0.clone().lock_owned().await;
        if let Some((_, update)) = recent.get(&key).filter(|(made, _)| *made + PERIOD / 2 > asked) {
            return update.clone();
        }
        let began = Instant::now();
        let update = match timeout(RENDER_TIMEOUT, render(visit, target)).await {
            Ok(Ok(update)) => update,
            Ok(Err(error)) if [401, 403, 404].contains(&error.status().as_u16()) => Update::Reload,
            _ => Update::Unavailable,
        };
        if recent.len() >= MAX_CACHED {
            recent.clear();
        }
        recent.insert(key, (Instant::now(), update.clone()));
        let pause = (began.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE);
        tokio::spawn(async move {
            sleep(pause).await;
            drop(recent);
        });
        update
    }
}

async fn render(visit: &Visit, target: &str) -> Result<Update> {
    let visit = visit.revisit(target).await?;
    Ok(match pages::serve(&visit).await? {
        Reply::Page(page) if page.is_live => Update::Page(page.body.into_string().into()),
        _ => Update::Reload,
    })
}

pub(crate) fn events(console: Arc<Console>, visit: &Visit) -> impl IntoResponse + use<> {
    let (sender, receiver) = mpsc::channel(1);
    let (visit, target) = (visit.clone(), own_target(visit.field("page")).to_owned());
    tokio::spawn(async move {
        if !visit.is_signed_in() {
            return drop(sender.send(event("reload", "")).await);
        }
        tokio::select! {
            () = sender.closed() => {}
            () = revoked(&visit) => drop(sender.send(event("reload", "")).await),
            () = Box::pin(send_pages(&console.renderer, &visit, &target, &sender)) => {}
            () = Box::pin(logs::send(&visit, &target, &sender)) => {}
        }
    });
    let events =
        stream::unfold(receiver, async |mut receiver| Some((receiver.recv().await?, receiver)));
    let events = stream::iter([event("ready", "")]).chain(events).map(Ok::<_, Infallible>);
    ([("x-accel-buffering", "no")], Sse::new(events).keep_alive(KeepAlive::default()))
}

/// Completes shortly before the server closes the connection because of a revocation. The tab's next update could come
/// too late to tell it to reload.
async fn revoked(visit: &Visit) {
    let revocation = visit.parts.extensions.get::<watch::Receiver<Revocation>>().cloned();
    let Some(mut revocation) = revocation else { return std::future::pending().await };
    // An error means that the connection is already closed.
    let _ = revocation.changed().await;
}

async fn send_pages(
    renderer: &Renderer,
    visit: &Visit,
    target: &str,
    sender: &mpsc::Sender<Event>,
) {
    let mut last = None;
    loop {
        sleep(PERIOD).await;
        let update = renderer.update(visit, target).await;
        if last.as_ref() != Some(&update) {
            let event = match &update {
                Update::Page(html) => event("page", &**html),
                Update::Unavailable => event("unavailable", ""),
                Update::Reload => event("reload", ""),
            };
            let _ = sender.send(event).await;
        }
        if last.insert(update) == &Update::Reload {
            return;
        }
    }
}
