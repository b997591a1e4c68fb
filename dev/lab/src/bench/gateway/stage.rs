//! Sets up the cluster for the gateway benchmarks: a buyer, a priced model and simulated engines. It also collects
//! the results.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use futures::StreamExt as _;
use http::Method;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use rowen_api::v1;
use rowen_experiment::{Check, Figure};
use rowen_local::{Cluster, Gateway, Options, Rpc, Timing, fabric, free_address};
use tokio::time::{sleep, timeout};

use crate::load::{Chat, Client, Tally};

pub(super) const MODEL: &str = "m";
pub(super) const FILLER: &str = "engine";
const TENANT: &str = "bench";
/// A gateway sends an instance up to eight times this many requests, which must exceed the number of open streams.
const CONCURRENCY: u32 = 2_048;
/// How long a process or a setting may take to become ready.
const READY: Duration = Duration::from_secs(60);
/// Gateways report their usage every second, so all of it is billed after this long.
pub(super) const REPORTED: Duration = Duration::from_millis(2_500);

/// A running cluster and the results so far.
pub(super) struct Stage {
    pub(super) cluster: Cluster,
    pub(super) engine_url: String,
    /// The key that the cluster generated for the engine. The other proxies need it to reach the same engine.
    pub(super) engine_key: String,
    pub(super) figures: Vec<Figure>,
    pub(super) checks: Vec<Check>,
    pub(super) rpc: Rpc,
    program: Option<PathBuf>,
}

/// An API key.
pub(super) struct Key {
    pub(super) id: u64,
    pub(super) secret: String,
}

impl Stage {
    pub(super) async fn start(folder: &Path, program: Option<&Path>) -> Result<Stage> {
        Stage::start_with(folder, program, 2, "--token-interval-ms 0", |_| {}).await
    }

    /// Like [`Self::start`], with the node's number of GPUs, the engine's flags and other settings of its filler.
    pub(super) async fn start_with(
        folder: &Path,
        program: Option<&Path>,
        gpus: u16,
        flags: &str,
        configure: impl FnOnce(&mut v1::FillerSpec),
    ) -> Result<Stage> {
        let fabric = Some(fabric::of_size(1, gpus)?);
        // The benchmark saturates the cores, which must not cost the node its engine.
        let timing = Timing { node_lease_ms: 30_000, heartbeat_ms: 1_000, ..Timing::default() };
        let options =
            Options { data: folder.join("cluster"), fabric, listen: free_address()?, timing };
        let cluster = Cluster::start(options).await?;
        let (rpc, file) = (cluster.rpc(), cluster.data().join("engine"));
        rpc.set_buyer(TENANT, 1_000_000_000_000).await?;
        let price = v1::TokenPrice {
            model: MODEL.into(),
            input_micros: 100_000,
            cached_micros: 10_000,
            output_micros: 400_000,
            ..Default::default()
        };
        rpc.set_token_price(price).await?;
        let mut filler = engine(&file, flags)?;
        configure(&mut filler);
        rpc.deploy(filler).await?;
        let (engine_url, engine_key) = until("the simulated engine has not started", async || {
            let text = std::fs::read_to_string(&file)?;
            let (port, key) = text.trim().split_once(' ').context("it has no port or key")?;
            Ok((format!("http://127.0.0.1:{port}"), key.to_owned()))
        })
        .await?;
        answers("the simulated engine", &engine_url, &engine_key).await?;
        let program = program.map(Path::to_owned);
        Ok(Stage {
            cluster,
            engine_url,
            engine_key,
            figures: Vec::new(),
            checks: Vec::new(),
            rpc,
            program,
        })
    }

    /// Starts a gateway and waits until it serves the model. All keys that exist by then work.
    pub(super) async fn gateway(&self, name: &str) -> Result<Gateway> {
        self.gateway_with(name, |gateway| gateway).await
    }

    /// Like [`Self::gateway`], with other settings.
    pub(super) async fn gateway_with(
        &self,
        name: &str,
        configure: impl FnOnce(Gateway) -> Gateway,
    ) -> Result<Gateway> {
        let mut gateway = self.cluster.gateway(name)?;
        if let Some(program) = &self.program {
            gateway = gateway.program(program);
        }
        gateway = configure(gateway);
        // The requests of this key are billed separately from those that are measured.
        let probe = self.key(&format!("probe-{name}"), None).await?;
        gateway.start().await?;
        answers("the gateway", gateway.url(), &probe.secret).await?;
        Ok(gateway)
    }

    pub(super) async fn key(&self, name: &str, tokens_per_minute: Option<u64>) -> Result<Key> {
        let tokens_per_minute = Some(v1::Limit { value: tokens_per_minute });
        let settings = v1::KeySettings { tokens_per_minute, ..Default::default() };
        let created = self.rpc.create_key(TENANT, name, settings).await?;
        Ok(Key { id: created.key.context("the response has no key")?.id, secret: created.secret })
    }

    pub(super) async fn revoke(&self, key: &Key) -> Result<()> {
        let request =
            v1::RevokeKeyRequest { request: Some(self.rpc.request_id()), key: key.selector() };
        self.rpc.models().revoke_key(request).await?;
        Ok(())
    }

    /// Returns the tokens that have been billed to a key.
    pub(super) async fn billed(&self, key: &Key) -> Result<v1::TokenCounts> {
        let key = self.rpc.models().get_key(v1::GetKeyRequest { key: key.selector() }).await?;
        Ok(key.into_inner().used.unwrap_or_default())
    }

    /// Sets the time that the engine takes for each token of later requests.
    pub(super) async fn set_token_interval(&self, interval_ms: u32) -> Result<()> {
        let body = format!(r#"{{"token_interval_ms":{interval_ms}}}"#);
        Client::new(&self.engine_url, &self.engine_key).call(Method::POST, "/sim", body).await?;
        Ok(())
    }

    /// Reads one of the engine's metrics.
    pub(super) async fn engine_metric(&self, name: &str) -> Result<u64> {
        let text = Client::new(&self.engine_url, "none")
            .call(Method::GET, "/metrics", String::new())
            .await?;
        let value = text.lines().find_map(|line| line.strip_prefix("vllm:")?.strip_prefix(name));
        Ok(value.with_context(|| format!("the engine has no metric {name}"))?.trim().parse()?)
    }

    /// Waits up to ten seconds for the engine to have no requests, and returns the number that remain.
    pub(super) async fn drained(&self) -> Result<u64> {
        let deadline = Instant::now() + Duration::from_secs(10);
        loop {
            let running = self.engine_metric("num_requests_running").await?;
            if running == 0 || Instant::now() > deadline {
                return Ok(running);
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    pub(super) fn check(&mut self, name: impl Into<String>, ok: bool, detail: String) {
        self.checks.push(Check { name: name.into(), ok, detail });
    }

    /// Checks that a load had no failed request and no wrong text.
    pub(super) fn check_answers(&mut self, case: &str, tally: &Tally) {
        let Tally { served, failed, wrong_text, first_failure, .. } = tally;
        let first =
            first_failure.as_ref().map(|first| format!("; the first: {first}")).unwrap_or_default();
        let detail =
            format!("{served} served, {failed} failed, {wrong_text} with wrong text{first}");
        let ok = *served > 0 && failed + wrong_text == 0;
        self.check(format!("every answer is complete and correct ({case})"), ok, detail);
    }

    /// Checks that a key was billed for exactly the tokens that its clients sent and received.
    pub(super) async fn check_billing(
        &mut self,
        case: &str,
        key: &Key,
        tally: &Tally,
    ) -> Result<()> {
        sleep(REPORTED).await;
        let billed = self.billed(key).await?;
        let billed =
            [billed.requests, billed.input_tokens + billed.cached_tokens, billed.output_tokens];
        let seen = [tally.served, tally.usage.prompt_tokens, tally.received_tokens];
        let detail = format!(
            "requests, input tokens and output tokens: {billed:?} billed, {seen:?} at the clients"
        );
        self.check(format!("tokens billed equal tokens received ({case})"), billed == seen, detail);
        Ok(())
    }
}

impl Key {
    fn selector(&self) -> Option<v1::KeySelector> {
        Some(v1::KeySelector { id: self.id, ..Default::default() })
    }
}

/// A filler with one simulated engine, which writes its port and key to `file`.
fn engine(file: &Path, flags: &str) -> Result<v1::FillerSpec> {
    let script = format!(
        r#"umask 077; echo "$ROWEN_PORT $ROWEN_API_KEY" > "$1"; exec "$0" sim engine --model {MODEL} {flags}"#
    );
    let exe = std::env::current_exe().context("cannot find the rowen executable")?;
    let (exe, file) = (exe.to_string_lossy(), file.to_string_lossy());
    let serve = v1::Serve {
        model: MODEL.into(),
        engine: "vllm".into(),
        concurrency: CONCURRENCY,
        ..Default::default()
    };
    Ok(v1::FillerSpec {
        name: FILLER.into(),
        tenant: "serving".into(),
        resources: Some(v1::Resources { gpus: 1, ..Default::default() }),
        min_instances: 1,
        max_instances: 1,
        readiness: Some(v1::Probe { http_path: "/health".into(), ..Default::default() }),
        command: ["sh", "-c", &script, &exe, &file].map(String::from).into(),
        serve: Some(serve),
        ..Default::default()
    })
}

/// A chat whose request body has about 1 KB.
pub(super) fn chat(max_tokens: u64, stream: bool) -> Chat {
    Chat { stream, ..Chat::new(MODEL, &"measure this gateway ".repeat(44), max_tokens) }
}

/// Waits until a server answers a chat.
pub(super) async fn answers(name: &str, url: &str, key: &str) -> Result<()> {
    let chat = chat(1, false);
    until(&format!("{name} does not answer"), async || {
        Ok(Client::new(url, key).chat(&chat).await?)
    })
    .await?;
    Ok(())
}

/// Opens up to `count` streams, and reads only the first event of each. They stay open until they are dropped.
pub(super) async fn open_streams(
    url: &str,
    key: &str,
    chat: &Chat,
    count: usize,
) -> Vec<(Client, Incoming)> {
    let open = |_| async {
        let mut client = Client::new(url, key);
        let mut body = client.open(chat).await.ok()?;
        body.frame().await?.ok()?;
        Some((client, body))
    };
    let (mut streams, mut opening) =
        (Vec::new(), futures::stream::iter(0..count).map(open).buffer_unordered(64));
    // A proxy that limits its streams may hold the remaining requests instead of rejecting them.
    let deadline = Instant::now() + READY;
    while Instant::now() < deadline
        && let Ok(Some(stream)) = timeout(Duration::from_secs(10), opening.next()).await
    {
        streams.extend(stream);
    }
    streams
}

pub(super) async fn until<T>(failure: &str, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + READY;
    loop {
        match timeout(READY, attempt()).await.context("the request timed out").flatten() {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() > deadline => {
                bail!("{failure} after {} s: {error:#}", READY.as_secs())
            }
            Err(_) => sleep(Duration::from_millis(50)).await,
        }
    }
}
