//! Runs one workload through admission, routing, lines and billing. There is no leader, so nothing is replaced.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use http::HeaderMap;
use rowen_api::v1;
use serde_json::Value;
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
    time::{sleep, timeout},
};

use super::engine::{ENGINES, Engine, Mode};
use crate::{
    Config,
    batches::{
        line::{Lines, WAITING_LINES},
        results::Outcome,
        slot,
    },
    billing::bill::Bill,
    catalog::Caller,
    dispatch::{
        call::Call,
        forward::{Answer, forward},
    },
    gateway::parts::Parts,
    request::Request,
    route::Route,
    sync::lock,
};

/// The time during which batches have a backlog and requests arrive.
pub(super) const BUSY_MS: u64 = 20_000;
/// The batch that arrives first takes every slot. This buyer's does, so that the compared buyers start on equal terms.
pub(super) const EARLY_BUYER: u64 = 3;
const END: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, Default)]
pub(super) struct Workload {
    pub(super) seed: u64,
    /// The weight of each buyer. Its index is also its name and its key.
    pub(super) weights: Vec<u32>,
    /// The model and the concurrency of each instance.
    pub(super) instances: Vec<(&'static str, u32)>,
    /// When the first instance changes its behavior.
    pub(super) faults: Vec<(u64, Mode)>,
    /// The buyer, the body and the greatest number of lines of each batch.
    pub(super) batches: Vec<(u64, Value, usize)>,
    pub(super) requests: Vec<Client>,
    /// The rate limit of each buyer.
    pub(super) tokens_per_minute: Option<u64>,
}

#[derive(Clone, Debug)]
pub(super) struct Client {
    pub(super) buyer: u64,
    pub(super) at_ms: u64,
    pub(super) body: Value,
    /// The client leaves after this many events.
    pub(super) events: usize,
    /// It leaves if the answer has not begun after this time.
    pub(super) patience_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Results {
    /// Whether each request was answered.
    pub(super) answered: Vec<bool>,
    /// The number of requests that their limits have admitted.
    pub(super) admitted: usize,
    /// Each buyer's tokens in the lines that ended while all batches had a backlog.
    pub(super) tokens: BTreeMap<u64, u64>,
    /// The buyer of each line that has failed.
    pub(super) failed_lines: Vec<u64>,
    pub(super) is_stuck: bool,
    pub(super) bills: BTreeMap<u64, v1::TokenCounts>,
    pub(super) failed_instances: usize,
    pub(super) crashed_instances: usize,
}

impl Workload {
    pub(super) fn run(&self) -> Results {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let results = runtime.unwrap().block_on(self.drive());
        eprintln!("weights {:?}, faults {:?}: {results:?}", self.weights, self.faults);
        results
    }

    async fn drive(&self) -> Results {
        let (parts, mut tasks) = (self.start(), JoinSet::new());
        let results = Arc::new(Mutex::new(Results {
            answered: vec![false; self.requests.len()],
            ..Results::default()
        }));
        for (at_ms, mode) in self.faults.clone() {
            tokio::spawn(async move {
                sleep(Duration::from_millis(at_ms)).await;
                ENGINES.with_borrow(|all| all[0].mode.send_replace(mode));
            });
        }
        for batch in self.batches.clone() {
            let (has_capacity, run) =
                (batch.1["model"] != "empty", run_batch(parts.clone(), batch, results.clone()));
            if has_capacity { _ = tasks.spawn(run) } else { _ = tokio::spawn(run) }
        }
        for (at, client) in self.requests.iter().cloned().enumerate() {
            let (parts, results) = (parts.clone(), results.clone());
            tasks.spawn(async move {
                let is_answered = Box::pin(client.send(parts)).await;
                let results = &mut *lock(&results);
                results.answered[at] = is_answered == Some(true);
                results.admitted += usize::from(is_answered.is_some());
            });
        }
        let is_stuck = timeout(END, tasks.join_all()).await.is_err();
        let bills =
            lock(&parts.ledger).cut(1).iter().map(|it| (it.key, it.counts.unwrap())).collect();
        let failed_instances = parts
            .catalog
            .read()
            .instances
            .all()
            .filter(|it| it.instance.health.has_failed())
            .count();
        let crashed_instances =
            ENGINES.take().iter().filter(|it| *it.mode.borrow() == Mode::Crashed).count();
        Results { is_stuck, bills, failed_instances, crashed_instances, ..lock(&results).clone() }
    }

    fn start(&self) -> Arc<Parts> {
        let mut config = Config::new(String::new(), "/nonexistent".into(), Default::default());
        config.test_timeout = Duration::from_secs(6);
        let parts = Parts::new(config, None, self.seed);
        parts.clock.set(0);
        for instance in parts.catalog.update(vec![self.catalog()], &parts.metrics, drop) {
            instance.model_names.get_or_init(Vec::new);
        }
        let (parts, cache) = (Arc::new(parts), Arc::default());
        ENGINES.set(Vec::from_iter(self.instances.iter().map(|(_, slots)| {
            let slots = Semaphore::new(*slots as usize).into();
            Arc::new(Engine {
                mode: watch::Sender::new(Mode::Works),
                slots,
                cache: Arc::clone(&cache),
            })
        })));
        tokio::spawn(parts.inspector.clone().keep_inspecting());
        let own = parts.clone();
        tokio::spawn(async move {
            tokio::join!(slot::keep_reclaiming(&own.catalog, &own.clock), keep_sweeping(&own))
        });
        parts
    }

    fn catalog(&self) -> v1::CatalogUpdate {
        let mut update = v1::CatalogUpdate { separate_instances: true, ..Default::default() };
        for name in ["main", "other", "empty"] {
            let price = v1::TokenPrice {
                input_micros: 10,
                cached_micros: 1,
                output_micros: 20,
                ..Default::default()
            };
            update.models.push(v1::CatalogModel {
                name: name.into(),
                price: Some(price),
                fillers: vec![Default::default()],
                ..Default::default()
            });
        }
        for (port, &(model, concurrency)) in (0..).zip(&self.instances) {
            let endpoint = Some(v1::Endpoint { host: "engine".into(), port, ..Default::default() });
            let row = v1::CatalogInstance {
                id: port.into(),
                endpoint,
                concurrency,
                engine: "vllm".into(),
                ..Default::default()
            };
            update.instances.push(v1::ServedInstance {
                model: model.into(),
                tenant: String::new(),
                instance: Some(row),
            });
        }
        for (id, &weight) in (0..).zip(&self.weights) {
            let (name, limits) = (
                format!("{id}"),
                Some(v1::TokenLimits {
                    weight,
                    tokens_per_minute: self.tokens_per_minute,
                    ..Default::default()
                }),
            );
            update.keys.push(v1::CatalogKey {
                id,
                sha256: name.clone().into(),
                tenant: name.clone(),
                ..Default::default()
            });
            update.tenants.push(v1::CatalogTenant {
                cache_salt: name.clone(),
                name,
                credit_left_micros: 1 << 40,
                limits,
                ..Default::default()
            });
        }
        update
    }
}

/// The local effects of the exchanges with the leader.
async fn keep_sweeping(parts: &Parts) {
    loop {
        parts.contact.note_leader();
        parts.in_use.sweep();
        parts
            .catalog
            .read()
            .models
            .values()
            .for_each(|it| _ = lock(&it.traffic).turns.sweep(parts.clock.uptime_ms()));
        sleep(parts.config.sync_interval).await;
    }
}

async fn run_batch(
    parts: Arc<Parts>,
    (key, body, count): (u64, Value, usize),
    results: Arc<Mutex<Results>>,
) {
    sleep(Duration::from_millis((key != EARLY_BUYER).into())).await;
    let lines = Arc::new(Lines {
        dispatcher: parts.dispatcher.clone(),
        billing: parts.billing.clone(),
        key,
        model: body["model"].as_str().unwrap().into(),
        route: Route::Completions,
        rates: [1; 3],
        waiting: Semaphore::new(WAITING_LINES).into(),
        answers: parts.buffers.reserve(""),
        lacks_micros: u64::MAX.into(),
        first_skipped: Default::default(),
    });
    let (body, mut running) = (bytes::Bytes::from(body.to_string()), JoinSet::new());
    for _ in (0..count).take_while(|_| parts.clock.uptime_ms() < BUSY_MS) {
        let (turn, lines, body, results) =
            (lines.turn(1).await, lines.clone(), body.clone(), results.clone());
        running.spawn(async move {
            match lines.run(body, "line", turn).await {
                Ok(Some(Outcome::Answered { used, .. }))
                    if lines.dispatcher.clock.uptime_ms() < BUSY_MS =>
                {
                    *lock(&results).tokens.entry(key).or_default() +=
                        used.input_tokens + used.cached_tokens + used.output_tokens;
                }
                Ok(Some(Outcome::Answered { .. })) => {}
                _ => lock(&results).failed_lines.push(key),
            }
        });
    }
    running.join_all().await;
}

impl Client {
    /// Returns whether the request was answered, or `None` if a limit has refused it.
    async fn send(self, parts: Arc<Parts>) -> Option<bool> {
        sleep(Duration::from_millis(self.at_ms)).await;
        let request =
            Request::read(Route::Completions, &self.body.to_string().into(), self.buyer, &[])
                .unwrap();
        let (parties, engine) = {
            let catalog = parts.catalog.read();
            let key = catalog.key(self.buyer).unwrap().clone();
            let caller = Caller { tenant: catalog.tenants[&key.tenant].clone(), key };
            ((caller, catalog.models[&request.model].clone()), catalog.engine_of(&request.model))
        };
        let ((number, id), memory) = (parts.ids.issue(), parts.buffers.reserve(""));
        let bill =
            Bill::open(&parts.billing, parties, engine, (id, &request), &mut HeaderMap::new())
                .await
                .ok()?;
        let call =
            Call::new(parts.dispatcher.clone(), request, (HeaderMap::new(), number), bill, memory);
        let patience = Duration::from_millis(self.patience_ms).min(END);
        let Ok(answer) = timeout(patience, forward(call, &mut HeaderMap::new())).await else {
            return Some(false);
        };
        Some(match answer {
            Ok(Answer::Whole { status, .. }) => status.is_success(),
            Ok(Answer::Stream(mut relay)) => {
                let mut events = Vec::new();
                while events.len() < self.events
                    && let Some(bytes) = relay.next().await
                {
                    events.push(bytes);
                }
                relay.end();
                let text = String::from_utf8(events.concat()).unwrap();
                text.ends_with("[DONE]\n\n")
                    && text.matches("\" a\"").count() == self.body["max_tokens"]
            }
            Err(_) => false,
        })
    }
}
