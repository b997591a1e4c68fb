//! Serves `/v1/files` and `/v1/batches`. Every lookup names the caller's tenant, so other tenants' IDs are not found.

mod errors;
mod upload;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, TryStreamExt as _, future::ready};
use http::request::Parts;
use hyper::body::Incoming;
use rowen_api::v1::{
    Batch, BatchFile, CatalogKey, ListBatchFilesRequest, ListBatchesRequest,
    change_batches_request::{Change, Create},
};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::{
    sync::{Mutex, MutexGuard},
    time::timeout,
};
use xxhash_rust::xxh3::xxh3_64;

use self::{
    errors::{of_leader, of_store, unavailable},
    upload::{Upload, kept_ms},
};
use super::{
    body,
    reply::{Reply, segments},
};
use crate::{
    batches::{identity::identify, input::with_version, objects},
    buffers::Buffers,
    catalog::{is_confined, live::LiveCatalog},
    config::Config,
    control::{link::Link, plane::ControlPlane},
    failure::Failure,
    store::{SEGMENT_BYTES, Store, random},
    sync::lock,
};

/// The most calls to the leader at once. A tenant always uses the same link, so it cannot occupy all of them.
const LINKS: usize = 8;
const LINK_TIMEOUT: Duration = Duration::from_secs(10);
const READ_AHEAD: usize = 4;
const MAX_CREATE_BYTES: usize = 64 << 10;
const PAGE_ENDS: usize = 1_024;

/// The Files and Batches APIs of a gateway that has a store.
pub(crate) struct Api {
    config: Arc<Config>,
    catalog: Arc<LiveCatalog>,
    buffers: Arc<Buffers>,
    store: Store,
    links: [Mutex<Link>; LINKS],
    /// The creation time and the ID of the last file of recent pages. A client may delete it before it asks for the next.
    page_ends: std::sync::Mutex<VecDeque<(u64, String)>>,
}

#[derive(Deserialize)]
struct NewBatch {
    input_file_id: String,
    endpoint: String,
    completion_window: String,
    metadata: Option<BTreeMap<String, String>>,
    output_expires_after: Option<Expiry>,
}

#[derive(Deserialize)]
struct Expiry {
    seconds: u64,
}

impl Api {
    pub(crate) fn new(
        config: Arc<Config>,
        catalog: Arc<LiveCatalog>,
        buffers: Arc<Buffers>,
        plane: &Arc<ControlPlane>,
        store: Store,
    ) -> Api {
        Api {
            config,
            catalog,
            buffers,
            store,
            links: [(); LINKS].map(|()| Link::new(plane).into()),
            page_ends: Default::default(),
        }
    }

    pub(crate) async fn serve(
        &self,
        key: &CatalogKey,
        head: &Parts,
        body: &mut Incoming,
    ) -> Result<Reply, Failure> {
        Ok(Reply::Json(match (head.method.as_str(), &segments(head)[..]) {
            ("POST", ["files" | "batches"]) if self.is_off_for(key) => {
                let message =
                    "batches are turned off for this account; ask the operator to turn them on";
                return Err(Failure::new(403, "batches_disabled", message));
            }
            ("POST", ["files"]) => self.upload(key, head, body).await?,
            ("GET", ["files"]) => self.list_files(key, head).await?,
            ("GET", ["files", id]) => objects::file(&self.file(key, id).await?),
            ("GET", ["files", id, "content"]) => {
                self.require_store(key).await?;
                return self.content(self.file(key, id).await?).await;
            }
            ("DELETE", ["files", id]) => {
                let id = self.file(key, id).await?.id;
                self.change(key, Change::DeleteFile(id.clone())).await?;
                json!({"id": id, "object": "file", "deleted": true})
            }
            ("POST", ["batches"]) => objects::batch(&self.create(key, head, body).await?),
            ("GET", ["batches"]) => self.list_batches(key, head).await?,
            ("GET", ["batches", id]) => objects::batch(&self.batch(key, id).await?),
            ("POST", ["batches", id, "cancel"]) => {
                self.change(key, Change::Cancel(self.batch(key, id).await?.id)).await?;
                objects::batch(&self.batch(key, id).await?)
            }
            _ => return Err(Failure::unknown_url(head)),
        }))
    }

    fn is_off_for(&self, key: &CatalogKey) -> bool {
        let limits = self.catalog.read().tenants.get(&key.tenant).and_then(|it| it.limits);
        limits.is_some_and(|it| it.batches_are_off)
    }

    /// A request can arrive before the first periodic check, or just after the store has returned.
    async fn require_store(&self, key: &CatalogKey) -> Result<(), Failure> {
        if !lock(&self.store.status).is_identified {
            let mut link = self.link(key).await?;
            timeout(LINK_TIMEOUT, Box::pin(identify(&mut link, &self.store)))
                .await
                .map_err(unavailable)?
                .map_err(unavailable)?;
        }
        Ok(())
    }

    async fn upload(
        &self,
        key: &CatalogKey,
        head: &Parts,
        body: &mut Incoming,
    ) -> Result<Value, Failure> {
        self.require_store(key).await?;
        let mut upload = Upload::new(&self.buffers, &self.store, &key.tenant);
        upload.file.key = key.id;
        upload.receive(self.config.client_timeout, &head.headers, body).await?;
        // A call that is interrupted or times out may still be applied.
        upload.is_kept = true;
        let added = self.change(key, Change::AddFile(upload.file.clone())).await;
        added.inspect_err(|failure| upload.is_kept = failure.status >= 500)?;
        Ok(objects::file(&self.file(key, &upload.file.id).await?))
    }

    async fn list_files(&self, key: &CatalogKey, head: &Parts) -> Result<Value, Failure> {
        let (limit, mut files) = (limit(head, 10_000, 10_000)?, self.files(key, "").await?);
        let is_ascending = parameter(head, "order").is_some_and(|order| order == "asc");
        if is_ascending {
            files.reverse();
        }
        if let Some(after) = parameter(head, "after") {
            let listed =
                files.iter().find(|file| file.id == after).map(|file| file.created_unix_ms);
            match listed
                .or_else(|| lock(&self.page_ends).iter().find(|it| it.1 == after).map(|it| it.0))
            {
                Some(ms) => files.retain(|it| {
                    it.id != after
                        && ((Reverse(it.created_unix_ms), &it.id) < (Reverse(ms), &after))
                            == is_ascending
                }),
                // Another gateway has served the previous page. Starting again skips no file.
                None if after.starts_with("file-") => {}
                None => return Err(Failure::invalid("after", "after must be the ID of a file")),
            }
        }
        if let Some(purpose) = parameter(head, "purpose") {
            files.retain(|file| objects::purpose(file) == purpose);
        }
        let page: Vec<_> = files.iter().take(limit as usize).map(objects::file).collect();
        if let Some(last) = files[..page.len()].last() {
            let mut ends = lock(&self.page_ends);
            ends.push_front((last.created_unix_ms, last.id.clone()));
            ends.truncate(PAGE_ENDS);
        }
        Ok(objects::list(&page, files.len() > page.len()))
    }

    async fn content(&self, file: BatchFile) -> Result<Reply, Failure> {
        let (bytes, mut memory) = (file.bytes, self.buffers.reserve(&file.tenant));
        memory.resize((bytes as usize).min(READ_AHEAD * SEGMENT_BYTES))?;
        let mut segments = self.store.read(file, READ_AHEAD);
        let first = segments.try_next().await.map_err(of_store)?;
        let rest = segments.scan(memory, |_, segment| ready(segment.map_err(unavailable).ok()));
        let contents = futures::stream::iter(first).chain(rest).map(Ok).boxed();
        Ok(Reply::Content("application/octet-stream", Some(bytes), contents))
    }

    async fn create(
        &self,
        key: &CatalogKey,
        head: &Parts,
        body: &mut Incoming,
    ) -> Result<Batch, Failure> {
        let (body, _memory) = body::read(&self.config, &self.buffers, &key.tenant, body).await?;
        let new = NewBatch::read(&body)?;
        let given_id = idempotent_id(&key.tenant, head);
        if let Some(id) = given_id
            && let Some(batch) = self.earlier(key, id).await?
        {
            return new.confirm(batch);
        }
        let id =
            format!("batch_{:032x}", given_id.unwrap_or_else(|| u128::from_le_bytes(random())));
        let change = Change::Create(self.prepare(key, &id, &new).await?);
        let created = async {
            self.change(key, change).await?;
            self.batch(key, &id).await
        };
        match created.await {
            Err(failure) if failure.status >= 500 && given_id.is_none() => Err(failure
                .without_retry(format!(
                    "the batch service is unavailable, and {id} may have been created; \
                 look it up before you try again"
                ))),
            // A concurrent request with the same idempotency key may have won.
            Ok(batch) if given_id.is_some() => new.confirm(batch),
            created => created,
        }
    }

    /// The batch that an earlier request with the same idempotency key has created.
    async fn earlier(&self, key: &CatalogKey, id: u128) -> Result<Option<Batch>, Failure> {
        // The result files have the next two IDs, and can outlive the batch's record. A new batch would replace them.
        let mut has_results = false;
        for file in [1, 2].map(|offset| format!("file-{:032x}", id.wrapping_add(offset))) {
            has_results |= found(self.file(key, &file).await)?.is_some();
        }
        match found(self.batch(key, &format!("batch_{id:032x}")).await)? {
            None if has_results => Err(reused_key()),
            batch => Ok(batch),
        }
    }

    async fn prepare(&self, key: &CatalogKey, id: &str, new: &NewBatch) -> Result<Create, Failure> {
        let seconds = new.output_expires_after.as_ref().map(|expiry| expiry.seconds);
        let input = self.file(key, &new.input_file_id).await?.input;
        let input = input.ok_or_else(|| {
            Failure::invalid("input_file_id", "the file's purpose must be \"batch\"")
        })?;
        if input.endpoint != new.endpoint {
            let message = format!("endpoint must be {}, like the url in the file", input.endpoint);
            return Err(Failure::invalid("endpoint", message));
        }
        self.catalog.read().offer(key, &input.model)?;
        Ok(Create {
            id: id.into(),
            key: key.id,
            input_file: new.input_file_id.clone(),
            metadata: new.metadata.clone().unwrap_or_default(),
            secret: random::<32>().into(),
            kept_ms: kept_ms("output_expires_after", seconds)?,
        })
    }

    async fn list_batches(&self, key: &CatalogKey, head: &Parts) -> Result<Value, Failure> {
        let request = ListBatchesRequest {
            tenant: key.tenant.clone(),
            id: String::new(),
            all: true,
            after: parameter(head, "after").unwrap_or_default(),
            limit: limit(head, 20, 100)?,
            key: only_key(key),
        };
        let page = self.link(key).await?.client().read_batches(request).await.map_err(of_leader)?;
        Ok(objects::list(&Vec::from_iter(page.batches.iter().map(objects::batch)), page.has_more))
    }

    async fn batch(&self, key: &CatalogKey, id: &str) -> Result<Batch, Failure> {
        let request = ListBatchesRequest {
            tenant: key.tenant.clone(),
            id: id.into(),
            key: only_key(key),
            ..Default::default()
        };
        let mut found =
            self.link(key).await?.client().read_batches(request).await.map_err(of_leader)?;
        found
            .batches
            .pop()
            .ok_or_else(|| Failure::new(404, "not_found", "the batch does not exist"))
    }

    async fn file(&self, key: &CatalogKey, id: &str) -> Result<BatchFile, Failure> {
        let found = self.files(key, id).await?.pop().filter(|file| file.id == id);
        found.ok_or_else(|| Failure::new(404, "not_found", "the file does not exist"))
    }

    async fn files(&self, key: &CatalogKey, id: &str) -> Result<Vec<BatchFile>, Failure> {
        let request =
            ListBatchFilesRequest { tenant: key.tenant.clone(), id: id.into(), key: only_key(key) };
        Ok(self.link(key).await?.client().read_batch_files(request).await.map_err(of_leader)?.files)
    }

    async fn change(&self, key: &CatalogKey, change: Change) -> Result<(), Failure> {
        self.link(key).await?.change(change).await.map_err(of_leader)?;
        Ok(())
    }

    async fn link(&self, key: &CatalogKey) -> Result<MutexGuard<'_, Link>, Failure> {
        let link = &self.links[xxh3_64(key.tenant.as_bytes()) as usize % LINKS];
        timeout(LINK_TIMEOUT, link.lock())
            .await
            .map_err(|_| unavailable("too many requests are waiting for the leader"))
    }
}

impl NewBatch {
    fn read(body: &[u8]) -> Result<NewBatch, Failure> {
        if body.len() > MAX_CREATE_BYTES {
            let message = "the body is too large; upload the requests to /v1/files";
            return Err(Failure::new(413, "request_too_large", message));
        }
        let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
        let mut new: NewBatch = serde_json::from_slice(body).map_err(|error| {
            Failure::new(400, "invalid_json", format!("the body is invalid: {error}"))
        })?;
        if new.completion_window != "24h" {
            return Err(Failure::invalid("completion_window", "completion_window must be \"24h\""));
        }
        new.endpoint = with_version(new.endpoint);
        Ok(new)
    }

    /// Checks that a batch is the one that this request describes.
    fn confirm(self, batch: Batch) -> Result<Batch, Failure> {
        let is_same = batch.input_file == self.input_file_id
            && batch.endpoint == self.endpoint
            && batch.metadata == self.metadata.unwrap_or_default();
        is_same.then_some(batch).ok_or_else(reused_key)
    }
}

/// Derives a batch's ID from its `Idempotency-Key`. The cluster ignores a second batch with the same ID.
fn idempotent_id(tenant: &str, head: &Parts) -> Option<u128> {
    let key = head.headers.get("idempotency-key").filter(|key| !key.is_empty())?;
    let hash = Sha256::digest([tenant.as_bytes(), key.as_bytes()].join(&0));
    hash.first_chunk().copied().map(u128::from_be_bytes)
}

/// The only key whose files and batches a key may see, or 0 for all keys of its tenant.
fn only_key(key: &CatalogKey) -> u64 {
    if is_confined(key) { key.id } else { 0 }
}

fn reused_key() -> Failure {
    Failure::new(
        400,
        "invalid_value",
        "this Idempotency-Key was used for another batch; use a new key",
    )
}

fn found<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(failure) if failure.status == 404 => Ok(None),
        result => result.map(Some),
    }
}

fn parameter(head: &Parts, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(head.uri.query()?.as_bytes());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

fn limit(head: &Parts, default: u32, most: u32) -> Result<u32, Failure> {
    let limit = parameter(head, "limit").map_or(Some(default), |text| text.parse().ok());
    let invalid = || Failure::invalid("limit", format!("limit must be from 1 to {most}"));
    limit.filter(|limit| (1..=most).contains(limit)).ok_or_else(invalid)
}
