//! Keeps encrypted responses in the store, within their lifetime and their tenant's quota.
//!
//! A response has two objects below its tenant's directory: the response itself, and the whole conversation before it.
//! Continuing a conversation therefore takes two reads at any length, and no response depends on an older one.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use rowen_api::v1::{CatalogTenant, ListBatchFilesRequest};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    catalog::{Caller, is_confined, live::LiveCatalog},
    clock::Clock,
    config::Config,
    contact::Contact,
    control::link::Link,
    failure::Failure,
    metrics::Metrics,
    request_id::RequestId,
    store::{RESPONSES, Store, StoreError},
    sync::lock,
    trouble::Trouble,
};

/// The quota of a buyer for which the operator has set none.
const DEFAULT_QUOTA_MIB: u64 = 100 << 10;
const TIMEOUT: Duration = Duration::from_secs(10);
/// The number of report intervals between two sweeps.
const SWEEP_INTERVALS: u32 = 60;

/// The stored responses of all gateways.
pub(crate) struct Storage {
    pub(super) config: Arc<Config>,
    metrics: Arc<Metrics>,
    clock: Arc<Clock>,
    contact: Arc<Contact>,
    catalog: Arc<LiveCatalog>,
    store: Store,
    used: Mutex<BTreeMap<String, Used>>,
}

/// One of the two objects of a response. Each starts with the ID of the API key that created it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Input,
    Response,
}

/// The bytes that count against a tenant's quota.
#[derive(Clone, Copy, Default)]
struct Used {
    /// The responses and the batch files at the last sweep.
    responses: u64,
    files: u64,
    /// The responses that this gateway has stored since then.
    added: u64,
}

impl Storage {
    /// Returns `None` unless the operator has turned stored responses on.
    pub(crate) fn open(
        config: &Arc<Config>,
        metrics: &Arc<Metrics>,
        clock: &Arc<Clock>,
        contact: &Arc<Contact>,
        catalog: &Arc<LiveCatalog>,
        store: &Store,
    ) -> Option<Arc<Storage>> {
        let storage = || Storage {
            config: config.clone(),
            metrics: metrics.clone(),
            clock: clock.clone(),
            contact: contact.clone(),
            catalog: catalog.clone(),
            store: store.area(RESPONSES),
            used: Mutex::default(),
        };
        (!config.keep_responses.is_zero()).then(storage).map(Arc::new)
    }

    pub(crate) fn is_on_for(tenant: &CatalogTenant) -> bool {
        !tenant.stores_no_responses && tenant.responses_key.len() == 32
    }

    /// Returns `None` unless the object exists and the caller may read it.
    pub(crate) async fn load(
        &self,
        caller: &Caller,
        id: RequestId,
        part: Part,
    ) -> Result<Option<Bytes>, Failure> {
        let Caller { key, tenant } = caller;
        if !Storage::is_on_for(tenant) || self.has_expired(id, self.clock.unix_ms()) {
            return Ok(None);
        }
        let fetch = async {
            self.store.require().await?;
            let fetch =
                |key: &Vec<u8>| self.store.clone().fetch(path(tenant, id, part), key.clone());
            let mut fetched = fetch(&tenant.responses_key).await;
            for key in &tenant.former_responses_keys {
                if matches!(fetched, Err(StoreError::Lost(_))) {
                    fetched = fetch(key).await;
                }
            }
            fetched
        };
        let bytes = match timeout(TIMEOUT, fetch).await.map_err(Failure::store_unavailable)? {
            Err(StoreError::Lost(_)) => return Ok(None),
            fetched => fetched.map_err(Failure::store_unavailable)?,
        };
        let is_allowed =
            |creator: &&[u8; 8]| !is_confined(key) || **creator == key.id.to_be_bytes();
        Ok(bytes.first_chunk().filter(is_allowed).map(|creator| bytes.slice(creator.len()..)))
    }

    /// Returns whether the response is stored.
    pub(super) async fn save(
        &self,
        caller: &Caller,
        id: RequestId,
        input: String,
        response: String,
    ) -> bool {
        // The tenant may have changed its settings during the answer.
        let tenant = self.catalog.read().tenants.get(&caller.key.tenant).cloned();
        let Some(tenant) = tenant.filter(|it| Storage::is_on_for(it)) else { return false };
        let write = async |part, text: String| {
            let text = [&caller.key.id.to_be_bytes(), text.as_bytes()].concat();
            self.store.write(&path(&tenant, id, part), &tenant.responses_key, text).await
        };
        let is_stored = self.reserve(&tenant, (input.len() + response.len()) as u64) && {
            let writes = async {
                self.store.require().await?;
                tokio::try_join!(write(Part::Input, input), write(Part::Response, response))
            };
            matches!(timeout(TIMEOUT, writes).await, Ok(Ok(_)))
        };
        self.metrics.unstored_responses.inc_by((!is_stored).into());
        is_stored
    }

    pub(crate) async fn delete(&self, caller: &Caller, id: RequestId) -> Result<(), Failure> {
        // The response goes last, so that a request that fails can be repeated.
        for part in [Part::Input, Part::Response] {
            self.remove(vec![path(&caller.tenant, id, part)])
                .await
                .map_err(Failure::store_unavailable)?;
        }
        Ok(())
    }

    /// Deletes expired and unwanted responses, and measures the rest. Never returns.
    pub(crate) async fn keep_sweeping(self: Arc<Self>, mut link: Link) {
        let mut trouble = Trouble::default();
        let interval = self.config.report_interval;
        loop {
            self.store.wait_until_known(&self.contact, self.config.report_interval).await;
            let started = Instant::now();
            match self.sweep(&mut link).await {
                Ok(()) => trouble.clear(),
                Err(error) => trouble.warn("delete expired responses", error),
            }
            // A large store is swept less often, so that sweeping takes a small part of the time.
            sleep((interval * SWEEP_INTERVALS).max(started.elapsed() * 10)).await;
        }
    }

    async fn sweep(&self, link: &mut Link) -> Result<(), StoreError> {
        let mut tenants = lock(&self.used).clone();
        self.store
            .directories(&Path::default())
            .await?
            .into_iter()
            .for_each(|it| _ = tenants.entry(it).or_default());
        for (tenant, before) in tenants {
            let responses = self.sweep_tenant(&tenant).await?;
            let request = ListBatchFilesRequest { tenant: tenant.clone(), ..Default::default() };
            let files = link.client().read_batch_files(request).await;
            let files =
                files.map_or(before.files, |it| it.files.iter().map(|file| file.bytes).sum());
            let mut all = lock(&self.used);
            let used = all.entry(tenant).or_default();
            *used = Used { responses, files, added: used.added - before.added };
        }
        Ok(())
    }

    /// Returns the size of the remaining objects.
    async fn sweep_tenant(&self, tenant: &str) -> Result<u64, StoreError> {
        let is_unwanted =
            self.catalog.read().tenants.get(tenant).is_some_and(|it| it.stores_no_responses);
        let (now_ms, mut bytes) = (self.clock.expiry_ms(), 0);
        let mut pages = self.store.list(&Path::from_iter([tenant])).try_chunks(1_000);
        while let Some(objects) = pages.try_next().await.map_err(|error| error.1)? {
            let (dead, kept): (Vec<_>, Vec<_>) = objects.into_iter().partition(|object| {
                let id =
                    object.location.filename().and_then(|it| RequestId::parse(it.get(..32)?, ""));
                id.is_some_and(|id| is_unwanted || self.has_expired(id, now_ms))
            });
            bytes += kept.iter().map(|object| object.size).sum::<u64>();
            self.remove(dead.into_iter().map(|object| object.location).collect()).await?;
        }
        Ok(bytes)
    }

    async fn remove(&self, paths: Vec<Path>) -> Result<(), StoreError> {
        self.store.delete_all(stream::iter(paths).map(Ok).boxed()).await
    }

    fn has_expired(&self, id: RequestId, now_ms: u64) -> bool {
        u128::from(now_ms.saturating_sub(id.unix_ms())) >= self.config.keep_responses.as_millis()
    }

    /// Counts `bytes` against a tenant's quota, if they fit.
    fn reserve(&self, tenant: &CatalogTenant, bytes: u64) -> bool {
        let quota_mib = tenant.limits.and_then(|it| it.storage_mib).unwrap_or(DEFAULT_QUOTA_MIB);
        let mut all = lock(&self.used);
        let used = all.entry(tenant.name.clone()).or_default();
        let fits =
            (used.responses + used.files + used.added + bytes).div_ceil(1 << 20) <= quota_mib;
        used.added += if fits { bytes } else { 0 };
        fits
    }
}

fn path(tenant: &CatalogTenant, id: RequestId, part: Part) -> Path {
    let suffix = if part == Part::Input { "-input" } else { "" };
    Path::from_iter([&*tenant.name, &format!("{id}{suffix}")])
}
