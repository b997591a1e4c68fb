//! The gateway's Prometheus metrics. No label contains a client's text: model names come from the catalog.

use std::borrow::Cow;

use prometheus_client::{
    encoding::text,
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::{Metric, Registry},
};

type RequestLabels = ([(&'static str, Cow<'static, str>); 2], [(&'static str, u16); 1]);

/// The metrics that are not specific to a model.
#[derive(Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    requests: Family<RequestLabels, Counter>,
    tokens: Family<[(&'static str, String); 2], Counter>,
    pub(crate) response_seconds: Histogram,
    pub(crate) retries: Counter,
    pub(crate) remote_attempts: Counter,
    pub(crate) continuations: Counter,
    pub(crate) interrupted: Counter,
    pub(crate) unmetered: Counter,
    pub(crate) refused_connections: Counter,
    pub(crate) batch_restarts: Counter,
    pub(crate) lost_receipts: Counter,
    pub(crate) unstored_responses: Counter,
    pub(crate) unwritten_receipts: Gauge,
    pub(crate) batches: Gauge,
    pub(crate) connections: Gauge,
    pub(crate) held: Gauge,
    pub(crate) buffered_bytes: Gauge,
    pub(crate) unprotected_instances: Gauge,
    pub(crate) exposed_instances: Gauge,
    pub(crate) spooled_reports: Gauge,
    pub(crate) has_leader: Gauge,
}

impl Metrics {
    pub(crate) fn new() -> Metrics {
        fn add<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
            let metric = M::default();
            registry.register(name, help, metric.clone());
            metric
        }
        let mut registry = Registry::with_prefix("rowen_gateway");
        let response_seconds = Histogram::new(exponential_buckets(0.001, 4.0, 10));
        let help = "Time until the headers of a successful response";
        registry.register("response_seconds", help, response_seconds.clone());
        let it = &mut registry;
        Metrics {
            response_seconds,
            requests: add(it, "requests", "Requests by model, route and status code"),
            tokens: add(it, "tokens", "Billed tokens by model and type"),
            retries: add(it, "retries", "Attempts that failed before the client received anything"),
            remote_attempts: add(it, "remote_attempts", "Attempts on instances in other sites"),
            continuations: add(it, "continuations", "Streams that moved to another instance"),
            interrupted: add(it, "interrupted", "Streams that ended with an error event"),
            unmetered: add(
                it,
                "unmetered",
                "Requests that were billed an upper bound, because no engine reported their tokens",
            ),
            refused_connections: add(it, "refused_connections", "Connections above the limit"),
            batch_restarts: add(
                it,
                "batch_restarts",
                "Attempts of batch lines that yielded or failed",
            ),
            lost_receipts: add(
                it,
                "lost_receipts",
                "Receipts that were dropped because too many were unwritten",
            ),
            unstored_responses: add(
                it,
                "unstored_responses",
                "Responses that a quota or the store's failure kept from being stored",
            ),
            unwritten_receipts: add(
                it,
                "unwritten_receipts",
                "Receipts that are not in the store yet",
            ),
            batches: add(it, "running_batches", "Batches that this gateway runs"),
            connections: add(it, "connections", "Open client connections"),
            held: add(it, "held_requests", "Requests that are waiting for an instance"),
            buffered_bytes: add(it, "buffered_bytes", "Size of the bodies in memory"),
            unprotected_instances: add(
                it,
                "unprotected_instances",
                "Instances that get no traffic because they accept requests without a key",
            ),
            exposed_instances: add(
                it,
                "exposed_instances",
                "Instances that generate text on a route that needs no key",
            ),
            spooled_reports: add(it, "spooled_reports", "Usage reports that are not acknowledged"),
            has_leader: add(it, "has_leader", "Whether the gateway is in contact with the leader"),
            registry,
        }
    }

    pub(crate) fn count_request(&self, model: &str, route: &'static str, status: u16) {
        let labels =
            ([("model", escape(model).into()), ("route", route.into())], [("code", status)]);
        self.requests.get_or_create(&labels).inc();
    }

    /// The counters of a model's input, cached and output tokens.
    pub(crate) fn tokens(&self, model: &str) -> [Counter; 3] {
        ["input", "cached", "output"].map(|kind| {
            self.tokens.get_or_create(&[("model", escape(model)), ("type", kind.into())]).clone()
        })
    }

    /// The metrics in the OpenMetrics format.
    pub(crate) fn text(&self) -> String {
        let mut out = String::new();
        text::encode(&mut out, &self.registry).expect("writing to a string cannot fail");
        out
    }
}

/// The encoder writes label values as they are.
fn escape(value: &str) -> String {
    value.replace(['\\', '"', '\n'], "_")
}
