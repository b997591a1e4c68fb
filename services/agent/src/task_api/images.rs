//! `POST …/images/ID`: gives a task's container launcher access to the node's cache of images.

use axum::{
    extract::{Path, State},
    http::StatusCode,
};

use super::auth::{Askers, Refused};
use crate::launch::cache::{Cache, Image};

pub(super) async fn link(
    State((askers, cache)): State<(Askers, Cache)>,
    Path((secret, id)): Path<(String, String)>,
) -> Result<(StatusCode, String), Refused> {
    let (asker, _) = askers.find(&secret)?;
    let _turn = asker.waits.acquire().await;
    Ok(match Box::pin(cache.image(asker.dir.clone(), id)).await {
        Ok(Image::Linked(path)) => (StatusCode::OK, path.display().to_string()),
        Ok(Image::Missing(lock)) => (StatusCode::ACCEPTED, lock.display().to_string()),
        Ok(Image::TooLarge(why)) => (StatusCode::INSUFFICIENT_STORAGE, why),
        Err(error) => (StatusCode::CONFLICT, format!("{error:#}")),
    })
}
