//! A gateway with two engines and a cluster, and a client for it.
//!
//! The first engine is always chosen while it is usable, because the cluster reports other load on the second.

use std::{
    sync::MutexGuard,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::HeaderMap;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rowen_api::v1::*;
use rowen_gateway::{Config, Gateway};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::net::TcpStream;

use super::{
    cluster::{Cluster, State},
    engine::Engine,
};

pub(crate) const CHAT: &str = "/v1/chat/completions";
pub(crate) const KEY: (&str, &str) = ("authorization", "Bearer sk-a");

pub(crate) struct Rig {
    pub(crate) engines: [Engine; 2],
    pub(crate) config: Config,
    pub(crate) gateway: Option<Gateway>,
    cluster: Cluster,
    _dir: tempfile::TempDir,
}

pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
}

impl Rig {
    pub(crate) async fn start() -> Rig {
        Rig::with("vllm", |_| {}).await
    }

    pub(crate) async fn with(engine: &str, configure: impl FnOnce(&mut Config)) -> Rig {
        let (cluster, dir) = (Cluster::default(), tempfile::tempdir().unwrap());
        let engines = [Engine::start().await, Engine::start().await];
        let options =
            rowen_client::Options { addrs: vec![cluster.serve().await], ..Default::default() };
        let mut config = Config::new("127.0.0.1:0".into(), dir.path().into(), options);
        (config.threads, config.report_interval) = (1, Duration::from_millis(100));
        config.sync_interval = Duration::from_millis(50);
        config.metrics_listen = Some("127.0.0.1:0".into());
        configure(&mut config);
        let mut rig = Rig { engines, config, gateway: None, cluster, _dir: dir };
        rig.cluster().catalog = catalog(engine, &rig.engines);
        rig.cluster().response.other_loads = vec![InstanceLoad { instance: 2, requests: 90 }];
        rig.restart().await;
        rig
    }

    /// Starts a gateway that has the cluster's store and stores responses. Tenant `a` gets the key `sk-c`, for inference only.
    pub(crate) async fn with_store(configure: impl FnOnce(&mut Config)) -> Rig {
        let rig = Rig::with("vllm", |config| {
            let (store, marker) = (config.data_dir.join("store"), "c-0000000000000001");
            let markers = store.join("rowen-batches/identity");
            std::fs::create_dir_all(&markers).unwrap();
            std::fs::write(markers.join(marker), "").unwrap();
            config.batch_store = Some(store.to_str().unwrap().into());
            config.keep_responses = Duration::from_secs(3_600);
            configure(config);
        })
        .await;
        rig.change(|catalog| {
            let sha256 = Sha256::digest("sk-c").to_vec();
            catalog.keys.push(CatalogKey {
                id: 3,
                sha256,
                inference_only: true,
                ..catalog.keys[0].clone()
            });
        })
        .await;
        rig.wait_for_store().await;
        rig
    }

    pub(crate) async fn wait_for_store(&self) {
        until(async || self.call("b", "GET /v1/receipts", "").await.status != 503).await;
    }

    /// The files below a directory of the store.
    pub(crate) fn stored(&self, area: &str) -> Vec<Vec<u8>> {
        let (mut paths, mut files) =
            (vec![self.config.data_dir.join("store").join(area)], Vec::new());
        while let Some(path) = paths.pop() {
            paths.extend(
                std::fs::read_dir(&path).into_iter().flatten().flatten().map(|it| it.path()),
            );
            files.extend(std::fs::read(path));
        }
        files
    }

    /// Sends `METHOD PATH` with the key `sk-KEY`.
    pub(crate) async fn call(&self, key: &str, line: &str, body: impl ToString) -> Reply {
        let (method, path) = line.split_once(' ').unwrap();
        collect(self.send(method, path, &[("x-api-key", &format!("sk-{key}"))], body).await).await
    }

    /// Like [`Self::kill_and_start`], and waits until the gateway has reached the cluster.
    pub(crate) async fn restart(&mut self) {
        self.kill_and_start().await;
        self.change(|_| {}).await;
        self.synced().await;
    }

    /// Kills the gateway, if there is one, and starts another with the same directory.
    pub(crate) async fn kill_and_start(&mut self) {
        self.gateway = None;
        let lock = std::fs::File::create(self.config.data_dir.join("lock")).unwrap();
        until(async || lock.try_lock().is_ok()).await;
        // Closing is not enough: a child that another test is starting shares the lock until it calls `exec`.
        lock.unlock().unwrap();
        self.gateway = Some(Gateway::start(self.config.clone()).await.unwrap());
    }

    pub(crate) fn cluster(&self) -> MutexGuard<'_, State> {
        self.cluster.0.lock().unwrap()
    }

    /// Changes the catalog, and waits until the gateway has the change.
    pub(crate) async fn change(&self, change: impl FnOnce(&mut CatalogUpdate)) {
        change(&mut self.cluster().catalog);
        let before = self.cluster().updates;
        let created = async || {
            let reply = self.send("GET", "/v1/models/m", &[("x-api-key", "sk-b")], "").await;
            collect(reply).await.json()["created"].as_u64()
        };
        until(async || created().await > Some(before)).await;
    }

    /// Waits for a whole exchange with the leader that starts after now.
    pub(crate) async fn synced(&self) {
        let before = self.cluster().syncs.len();
        until(async || self.cluster().syncs.len() > before + 1).await;
    }

    pub(crate) async fn connect(&self) -> TcpStream {
        let (_, address) = self.gateway.as_ref().unwrap().url().split_once("://").unwrap();
        TcpStream::connect(address).await.unwrap()
    }

    /// Sends a request on a new connection, which closes when the response is dropped.
    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl ToString,
    ) -> http::Response<Incoming> {
        let socket = TokioIo::new(self.connect().await);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let request = http::Request::builder().method(method).uri(path);
        let request =
            headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        sender
            .send_request(request.body(Full::<Bytes>::from(body.to_string())).unwrap())
            .await
            .unwrap()
    }

    pub(crate) async fn post(&self, path: &str, body: impl ToString) -> Reply {
        collect(self.send("POST", path, &[KEY], body).await).await
    }

    pub(crate) async fn metric(&self, name: &str) -> u64 {
        let address = self.gateway.as_ref().unwrap().metrics_address().unwrap().to_string();
        let get = tokio::task::spawn_blocking(move || crate::rig::http_get(&address, "/metrics"));
        let text = get.await.unwrap().unwrap();
        let prefix = format!("rowen_gateway_{name} ");
        text.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
    }

    /// The reported requests, and input, cached and output tokens.
    pub(crate) fn reported(&self) -> [u64; 4] {
        let cluster = self.cluster();
        let lines = cluster.reports.iter().flat_map(|report| &report.lines);
        lines.filter_map(|line| line.counts).fold([0; 4], |[a, b, c, d], it| {
            [a + it.requests, b + it.input_tokens, c + it.cached_tokens, d + it.output_tokens]
        })
    }

    /// Stops the gateway, and returns everything that it has reported.
    pub(crate) async fn billed(&mut self) -> [u64; 4] {
        self.gateway.take().unwrap().stop().await;
        self.reported()
    }
}

impl Reply {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap()
    }

    pub(crate) fn error(&self) -> (u16, String) {
        (self.status, self.json()["error"]["code"].as_str().unwrap_or_default().to_owned())
    }

    /// The JSON events of a stream. It panics if one is incomplete.
    pub(crate) fn events(&self) -> Vec<Value> {
        let data = self.text.lines().filter_map(|line| line.strip_prefix("data: "));
        data.filter(|data| *data != "[DONE]")
            .map(|data| serde_json::from_str(data).unwrap())
            .collect()
    }

    /// The streamed text, followed by `[DONE]` or the code of the error.
    pub(crate) fn story(&self) -> String {
        let pointers = ["/choices/0/delta/content", "/choices/0/text", "/error/code"];
        let part = |event: &Value| {
            Some(pointers.iter().find_map(|it| event.pointer(it))?.as_str()?.to_owned())
        };
        let text: String = self.events().iter().filter_map(part).collect();
        text + if self.text.contains("[DONE]") { "[DONE]" } else { "" }
    }
}

pub(crate) async fn collect(response: http::Response<Incoming>) -> Reply {
    let (head, body) = response.into_parts();
    let text = String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap();
    Reply { status: head.status.as_u16(), headers: head.headers, text }
}

/// A chat request with more fields.
pub(crate) fn chat(mut fields: Value) -> Value {
    let members = fields.as_object_mut().unwrap();
    members.entry("model").or_insert(json!("m"));
    members.entry("messages").or_insert(json!([{"role": "user", "content": "hi"}]));
    fields
}

pub(crate) fn filler(catalog: &mut CatalogUpdate) -> &mut CatalogFiller {
    &mut catalog.models[0].fillers[0]
}

pub(crate) async fn until(condition: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !condition().await {
        assert!(Instant::now() < deadline, "the condition never became true");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Every token costs one millionth of a dollar.
fn catalog(engine: &str, engines: &[Engine]) -> CatalogUpdate {
    let instances = engines.iter().zip(1..).map(|(it, id)| CatalogInstance {
        id,
        endpoint: Some(Endpoint {
            host: "127.0.0.1".into(),
            port: it.port.into(),
            ..Default::default()
        }),
        engine: engine.into(),
        engine_key: "engine-key".into(),
        concurrency: 100,
        ..Default::default()
    });
    let rate = 1_000_000;
    let model = CatalogModel {
        name: "m".into(),
        price: Some(TokenPrice {
            input_micros: rate,
            cached_micros: rate,
            output_micros: rate,
            ..Default::default()
        }),
        fillers: vec![CatalogFiller { instances: instances.collect(), ..Default::default() }],
        ..Default::default()
    };
    let keys = ["a", "b"].into_iter().zip(1..).map(|(tenant, id)| CatalogKey {
        id,
        sha256: Sha256::digest(format!("sk-{tenant}")).to_vec(),
        tenant: tenant.into(),
        ..Default::default()
    });
    let tenants = ["a", "b"].map(|name| CatalogTenant {
        name: name.into(),
        credit_left_micros: 1_000_000,
        cache_salt: format!("salt-{name}"),
        responses_key: name.repeat(32).into(),
        ..Default::default()
    });
    CatalogUpdate {
        models: vec![model],
        keys: keys.collect(),
        tenants: tenants.into(),
        ..Default::default()
    }
}
