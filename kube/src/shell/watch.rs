//! Keeps the cache of Kubernetes objects current.

use std::{collections::BTreeSet, fmt::Debug, sync::Arc, time::Duration};

use futures::StreamExt as _;
use k8s_openapi::api::core::v1 as core;
use kube::{
    Api, Client, Resource,
    api::{ApiResource, DynamicObject, GroupVersionKind, PartialObjectMeta},
    runtime::watcher::{self, Event},
};
use serde::de::DeserializeOwned;
use tokio::{sync::mpsc, task::JoinSet, time::sleep};

use crate::{
    objects::{CLAIM, Kind, OTHER_OWNERS, Objects, Table, key, summarize_claim},
    pod::PodObject,
};

pub(super) const POD: Kind = Kind("v1", "Pod");
pub(super) const NODE: Kind = Kind("v1", "Node");
const QUEUE: usize = 16_384;
const RETRY: Duration = Duration::from_secs(1);
/// The pause before a kind that is absent or forbidden is listed again.
const RETRY_REFUSED: Duration = Duration::from_secs(5);

/// A change to the objects of one kind. The first one loads the kind.
type Update = (Kind, Box<dyn FnOnce(&mut Objects) + Send>);

pub(super) struct Watches {
    pub(super) objects: Objects,
    client: Client,
    loading: BTreeSet<Kind>,
    updates: (mpsc::Sender<Update>, mpsc::Receiver<Update>),
    tasks: JoinSet<()>,
}

pub(super) fn resource(Kind(api_version, kind): Kind) -> ApiResource {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind))
}

/// The table of a kind, which replaces an earlier error.
fn table_of(objects: &mut Objects, kind: Kind) -> &mut Table<DynamicObject> {
    let table = objects.others.remove(&kind).and_then(Result::ok).unwrap_or_default();
    objects.others.entry(kind).or_insert(Ok(table)).as_mut().expect("it was just inserted")
}

impl Watches {
    pub(super) fn start(client: Client) -> Self {
        let (objects, loading, tasks) = Default::default();
        let mut all = Watches {
            objects,
            client: client.clone(),
            loading,
            updates: mpsc::channel(QUEUE),
            tasks,
        };
        let without_images = |mut node: core::Node| {
            node.status.iter_mut().for_each(|status| status.images = None);
            node
        };
        all.watch(POD, Api::<PodObject>::all(client.clone()), Into::into, |objects, _| {
            &mut objects.pods
        });
        all.watch(NODE, Api::all(client), without_images, |objects, _| &mut objects.nodes);
        all
    }

    /// Waits until every kind that a round has needed is loaded.
    pub(super) async fn load(&mut self) {
        for kind in self.objects.missing.take() {
            let (client, resource) = (self.client.clone(), resource(kind));
            if kind == CLAIM {
                self.watch(kind, Api::all(client), summarize_claim, table_of);
            } else if OTHER_OWNERS.contains(&kind) {
                let convert = |object: PartialObjectMeta| DynamicObject {
                    types: None,
                    metadata: object.metadata,
                    data: Default::default(),
                };
                self.watch(kind, Api::all_with(client, &resource), convert, table_of);
            } else {
                self.watch(
                    kind,
                    Api::all_with(client, &resource),
                    std::convert::identity,
                    table_of,
                );
            }
        }
        while !self.loading.is_empty() {
            self.changed().await;
        }
    }

    /// Waits for one update, and applies it.
    pub(super) async fn changed(&mut self) {
        let update = self.updates.1.recv().await.expect("this struct has a sender");
        self.apply(update);
    }

    pub(super) fn catch_up(&mut self) {
        while let Ok(update) = self.updates.1.try_recv() {
            self.apply(update);
        }
    }

    fn apply(&mut self, (kind, change): Update) {
        self.loading.remove(&kind);
        change(&mut self.objects);
    }

    fn watch<K, T>(
        &mut self,
        kind: Kind,
        api: Api<K>,
        convert: fn(K) -> T,
        table: fn(&mut Objects, Kind) -> &mut Table<T>,
    ) where
        K: Resource + Clone + Debug + DeserializeOwned + Send + 'static,
        T: Send + Sync + 'static,
    {
        self.loading.insert(kind);
        let updates = self.updates.0.clone();
        let entry = move |mut object: K| {
            object.meta_mut().managed_fields = None;
            (key(object.meta()), Arc::new(convert(object)))
        };
        self.tasks.spawn(async move {
            let send = async |change| drop(updates.send((kind, change)).await);
            let (mut events, mut listed, mut is_loaded) =
                (watcher::watcher(api, Default::default()).boxed(), Table::new(), false);
            while let Some(event) = events.next().await {
                match event {
                    Ok(Event::Init) => listed.clear(),
                    Ok(Event::InitApply(object)) => listed.extend([entry(object)]),
                    Ok(Event::InitDone) => {
                        let all = std::mem::take(&mut listed);
                        is_loaded = true;
                        send(Box::new(move |objects| *table(objects, kind) = all)).await;
                    }
                    Ok(Event::Apply(object)) => {
                        let entry = entry(object);
                        send(Box::new(move |objects| table(objects, kind).extend([entry]))).await;
                    }
                    Ok(Event::Delete(object)) => {
                        let key = key(object.meta());
                        send(Box::new(move |objects| drop(table(objects, kind).remove(&key))))
                            .await;
                    }
                    // Only the pods that need this kind have to wait, for example if its CRD or its webhook is missing.
                    Err(watcher::Error::InitialListFailed(kube::Error::Api(status)))
                        if !is_loaded && status.code != 429 && ![POD, NODE].contains(&kind) =>
                    {
                        send(Box::new(move |objects| {
                            drop(objects.others.insert(kind, Err(status.message)))
                        }))
                        .await;
                        sleep(RETRY_REFUSED).await;
                    }
                    Err(error) => {
                        tracing::warn!("cannot watch the objects of kind {}: {error}", kind.1);
                        sleep(RETRY).await;
                    }
                }
            }
        });
    }
}
