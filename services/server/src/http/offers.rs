//! `GET /offers` lists the capacity for sale over plain HTTP. Any replica can respond.

use std::{sync::Arc, time::Duration};

use axum::{
    Json,
    extract::State,
    http::{StatusCode, header::CACHE_CONTROL},
    response::{IntoResponse, Response},
};
use rowen_api::v1;
use rowen_raft::task;
use tokio::{sync::Mutex, time::Instant};

use crate::{convert, server::Server};

/// The path.
pub(crate) const PATH: &str = "/offers";
/// An answer is given again for so long. So callers without a login cannot keep the planner busy.
const KEPT: Duration = Duration::from_secs(1);

/// The last answer, and when it was made.
pub(crate) type Last = Arc<Mutex<Option<(Instant, v1::ListOffersResponse)>>>;

pub(crate) async fn get(State((server, last)): State<(Arc<Server>, Last)>) -> Response {
    if let Some(why) = server.unready.borrow().as_ref() {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response();
    }
    // The lock stays with the work when the caller has gone.
    let mut last = last.lock_owned().await;
    let made = task::blocking(move || {
        last.take_if(|(made, _)| made.elapsed() >= KEPT);
        let make = || {
            let offers = convert::offers_to_proto(&server.view());
            (Instant::now(), offers)
        };
        last.get_or_insert_with(make).1.clone()
    });
    match made.await {
        Ok(offers) => ([(CACHE_CONTROL, "no-store")], Json(offers)).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}
