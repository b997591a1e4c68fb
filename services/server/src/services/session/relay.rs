//! Serves one call of a client: reports the progress of its step, and routes its frames to the workers.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::future::join_all;
use rowen_api::v1::{self, Frame, enter_request, enter_response, frame::Body};
use rowen_state::{
    command::Command,
    scheduler::steps::{JobStep, StepCommand},
};
use tokio::time::sleep;
use tonic::{Status, Streaming};

use super::{
    entry::Entry,
    worker::{Responses, Worker},
};
use crate::identity::principal::Proof;

/// How often the caller's credentials are checked.
const CHECK_PERIOD: Duration = Duration::from_secs(1);
const SIGKILL: u32 = 9;

type Workers = OnceLock<BTreeMap<u32, Worker>>;

/// Runs until the client disconnects or this replica stops leading. The session itself continues.
pub(super) async fn run(
    entry: Arc<Entry>,
    mut requests: Streaming<v1::EnterRequest>,
    responses: Responses,
) {
    let (server, workers) = (&entry.server, Workers::new());
    let mut leadership = server.log.replica.leadership();
    let term = leadership.borrow().term;
    let is_allowed = || entry.principal.proof.holds(&server.log.view());
    let revoked = async {
        while is_allowed() {
            sleep(CHECK_PERIOD).await;
        }
    };
    let Some(leading) = server.leader.leading() else { return };
    let failure = tokio::select! {
        Err(status) = serve(&entry, &workers, &responses) => Some(status),
        () = route(&entry, &mut requests, &workers) => None,
        () = responses.closed() => None,
        () = revoked => Some(Status::unauthenticated("the certificate or token has expired or was revoked")),
        _ = leading.bridges.register(entry.session) => None,
        _ = leadership.wait_for(|now| !now.ready || now.term != term) => None,
    };
    leading.bridges.unregister(entry.session);
    // A step's client may be a batch script, whose credentials are those of its node.
    let is_node = matches!(&entry.principal.proof, Proof::Certificate(identity, _) if identity.starts_with("agent/"));
    if !(is_allowed() || (is_node && entry.step.is_some())) {
        let gone = || Frame {
            body: Some(Body::Gone("the client's access was revoked".into())),
            ..Frame::default()
        };
        let hang_ups =
            workers.get().into_iter().flat_map(BTreeMap::values).map(|worker| worker.send(gone()));
        let _ = tokio::time::timeout(CHECK_PERIOD, join_all(hang_ups)).await;
    }
    drop(workers);
    if let Some(status) = failure {
        let _ = responses.send(Err(status)).await;
    }
}

/// Waits until the session has workers, and then connects to them.
async fn serve(entry: &Entry, workers: &Workers, responses: &Responses) -> Result<(), Status> {
    let mut opened = report(entry, responses).await?;
    if opened.step.as_ref().is_some_and(|step| step.started_ms == 0 && step.ended_ms == 0) {
        until(entry, |step| step.started_ms.is_some()).await;
        opened = report(entry, responses).await?;
    }
    let workers = workers.get_or_init(|| {
        opened.workers.iter().map(|worker| (worker.rank, Worker::default())).collect()
    });
    let connected =
        join_all(workers.iter().map(|(rank, worker)| worker.run(entry, *rank, responses)));
    let ended = async {
        if opened.step.as_ref().is_some_and(|step| step.ended_ms == 0) {
            until(entry, |_| false).await;
            report(entry, responses).await?;
        }
        Ok(())
    };
    tokio::try_join!(async { Ok(connected.await) }, ended).map(drop)
}

async fn report(entry: &Entry, responses: &Responses) -> Result<v1::SessionOpened, Status> {
    let opened = entry.describe(&entry.server.log.view())?;
    let _ = responses
        .send(Ok(v1::EnterResponse { kind: Some(enter_response::Kind::Opened(opened.clone())) }))
        .await;
    Ok(opened)
}

/// Waits until the session's step satisfies `is_reached` or has ended.
///
/// Steps can run for weeks, and thousands of them must not wake up for every log entry. The longer the wait, the less
/// often the state is checked.
async fn until(entry: &Entry, is_reached: impl Fn(&JobStep) -> bool) {
    let (mut views, begun) = (entry.server.log.feed.views.clone(), tokio::time::Instant::now());
    while entry
        .step
        .is_some_and(|id| views.borrow_and_update().step(id).is_some_and(|step| !is_reached(step)))
    {
        let pause = sleep((begun.elapsed() / 50).min(CHECK_PERIOD));
        if tokio::join!(views.changed(), pause).0.is_err() {
            return;
        }
    }
}

async fn route(entry: &Entry, requests: &mut Streaming<v1::EnterRequest>, workers: &Workers) {
    while let Ok(Some(request)) = requests.message().await {
        match (request.kind, entry.step) {
            (Some(enter_request::Kind::Frame(frame)), _) => {
                if let Some(worker) = workers.get().and_then(|workers| workers.get(&frame.rank)) {
                    worker.send(frame).await;
                }
            }
            (Some(enter_request::Kind::Cancel(_)), Some(id))
                if entry
                    .server
                    .log
                    .view()
                    .step(id)
                    .is_some_and(|step| step.spec.session == entry.session) =>
            {
                let _ = entry
                    .server
                    .log
                    .propose(
                        &entry.principal,
                        None,
                        Command::Step(StepCommand::Signal(id, SIGKILL)),
                    )
                    .await;
            }
            _ => {}
        }
    }
}
