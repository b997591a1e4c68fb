//! Tests the instances that return errors or fall silent, and takes those that fail out of service.
//!
//! A buyer's request only causes a test. It never decides the result, because the request itself may be at fault.

mod test_request;

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use rowen_api::v1::FailedInstance;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    catalog::{Catalog, Model, listings::Listing, live::LiveCatalog},
    clock::Clock,
    instances::{
        instance::{InUse, Instance},
        tunnel::LINK_TIMEOUT,
    },
    route::Engine,
    sync::lock,
};

/// The number of inspections in one `test_timeout`.
const INSPECTIONS: u32 = 15;
/// An instance is tested after this many inspections without output.
const QUIET_INSPECTIONS: u32 = 3;
/// An instance is replaced after errors in this many tests. An overload that caused them has ended by then.
const ERRORS: u32 = 5;
/// The least time between two tests of a working instance.
const PAUSE: Duration = Duration::from_millis(250);
/// llama.cpp does not notice a closed connection while its slots are read more often than this.
const SLOTS_INTERVAL: Duration = Duration::from_secs(3);
/// The slowest speed that a healthy engine is assumed to have.
const TOKEN_MS: u64 = 100;
/// The output that is assumed for a request of another gateway.
const OTHER_TOKENS: u64 = 256;
/// The most instances with open routes in one exchange. The others follow when these have stopped.
const EXPOSED_REPORTS: usize = 256;

/// Tests instances, and decides which of them stay in service.
pub(crate) struct Inspector {
    pub(crate) clock: Arc<Clock>,
    pub(crate) catalog: Arc<LiveCatalog>,
    pub(crate) in_use: Arc<InUse>,
    /// How long an instance may make no progress during a test request.
    pub(crate) test_timeout: Duration,
}

impl Inspector {
    /// Tests the instances that have requests but generate nothing, and never returns.
    pub(crate) async fn keep_inspecting(self: Arc<Self>) {
        loop {
            sleep(self.test_timeout / INSPECTIONS).await;
            for instance in self.in_use.matching(|it| it.health.sequences.load(Relaxed) > 0) {
                let (outputs, mut quiet) =
                    (instance.health.outputs.load(Relaxed), lock(&instance.health.quiet));
                *quiet = (outputs, if quiet.0 == outputs { quiet.1 + 1 } else { 0 });
                if quiet.1 >= QUIET_INSPECTIONS {
                    quiet.1 = 0;
                    self.suspect(&instance);
                }
            }
        }
    }

    /// Starts a test, unless one is running or has just passed.
    pub(crate) fn suspect(self: &Arc<Self>, instance: &Arc<Instance>) {
        if !instance.health.is_testing.swap(true, Relaxed) {
            self.in_use.add(instance);
            tokio::spawn(Test { inspector: self.clone(), instance: instance.clone() }.run());
        }
    }

    /// Counts a new instance as a replacement. The first of an update is tested at once, before the earlier
    /// instances stop.
    pub(crate) fn welcome(self: &Arc<Self>, instance: &Arc<Instance>) {
        let Some(model) = self.model_of(instance) else { return };
        let (catalog, mut traffic) = (self.catalog.read(), lock(&model.traffic));
        traffic.removals.retain(|tenant, limit| {
            limit.applies(count(&catalog, &model.row.name, tenant).0, self.clock.uptime_ms())
        });
        if *traffic.known_revision.get_or_insert(instance.revision) != instance.revision {
            self.suspect(instance);
        }
    }

    fn model_of(&self, instance: &Instance) -> Option<Arc<Model>> {
        let catalog = self.catalog.read();
        let listing =
            catalog.instances.get(instance.id).filter(|_| !instance.is_gone.load(Relaxed))?;
        catalog.models.get(&listing.model).cloned()
    }
}

/// How many of a model's instances for one tenant, or for all tenants, are in service, and how many are not leaving.
fn count(catalog: &Catalog, model: &str, tenant: &str) -> (u32, u32) {
    let pool =
        || catalog.instances.of_model(model).filter(|it| it.tenant == tenant && !it.row.is_leaving);
    let serves = |it: &&Listing| {
        it.instance.model_names.get().is_some()
            && it.instance.is_reachable()
            && !it.instance.health.is_removed.load(Relaxed)
    };
    (pool().filter(serves).count() as u32, pool().count() as u32)
}

/// The failed instances, for the leader.
pub(crate) fn reports(in_use: &InUse) -> Vec<FailedInstance> {
    let failed = in_use.matching(|it| it.health.has_failed() && !it.is_gone.load(Relaxed));
    let row = |it: Arc<Instance>| {
        let cause = lock(&it.health.report).clone()?;
        Some(FailedInstance {
            instance: it.id,
            cause,
            is_removed: it.health.is_abandoned.load(Relaxed),
            is_exposed: false,
        })
    };
    let exposed = in_use.matching(|it| it.fatal_route().is_some());
    let exposed = exposed.into_iter().take(EXPOSED_REPORTS).filter_map(|it| {
        let cause = format!("it answers {} without its key", it.fatal_route()?);
        Some(FailedInstance { instance: it.id, cause, is_removed: true, is_exposed: true })
    });
    failed.into_iter().filter_map(row).chain(exposed).collect()
}

struct Test {
    inspector: Arc<Inspector>,
    instance: Arc<Instance>,
}

impl Test {
    /// Repeats the test until the instance passes or leaves the catalog.
    async fn run(self) {
        let (health, interval) = (&self.instance.health, self.inspector.test_timeout / INSPECTIONS);
        let (mut errors, mut before) = (0, None);
        while let Some(model) = self.inspector.model_of(&self.instance) {
            let Err(cause) = Box::pin(self.send(&model)).await else {
                self.pass();
                lock(&model.traffic).known_revision = Some(self.instance.revision);
                sleep(PAUSE).await;
                break;
            };
            self.fail(&cause);
            sleep(interval).await;
            // An engine that has run out of memory for new requests keeps generating the others.
            let progress =
                Box::pin(timeout(interval, test_request::progress(&self.instance))).await;
            let now = (health.outputs.load(Relaxed), progress.ok());
            errors += u32::from(before.replace(now).is_none_or(|before| before == now));
            // An engine that is shutting down rejects new requests while it finishes the others.
            let is_staying = self
                .inspector
                .catalog
                .read()
                .instances
                .get(self.instance.id)
                .is_some_and(|it| !it.row.is_leaving);
            if errors >= ERRORS && is_staying {
                self.abandon();
            }
        }
        health.is_testing.store(false, Relaxed);
    }

    /// Waits for the result of one test request. The instance counts as stalled while nothing moves.
    async fn send(&self, model: &Model) -> Result<(), String> {
        let (health, limit) = (&self.instance.health, self.inspector.test_timeout);
        let peer = self.peer(&model.row.name);
        let mut request =
            pin!(test_request::send(&self.instance, &model.row.name, peer.as_deref()));
        let (mut moved, mut outputs, mut progress) =
            (Instant::now(), health.outputs.load(Relaxed), None);
        let interval = match self.instance.engine {
            Engine::LlamaCpp => SLOTS_INTERVAL.max(limit / 3),
            Engine::Vllm | Engine::Sglang => limit / INSPECTIONS,
        };
        while !self.instance.is_gone.load(Relaxed) {
            if let Ok(result) = timeout(interval, &mut request).await {
                return result;
            }
            // llama.cpp reports its slots only between two steps.
            let reported = tokio::select! {
                biased;
                result = &mut request => return result,
                reported = timeout(limit, test_request::progress(&self.instance)) => reported,
            };
            let allowed = if reported == Ok(None) { limit + self.queueing_time() } else { limit };
            // A dead link must end the test before the silence counts against the instance.
            let allowed = allowed + LINK_TIMEOUT * u32::from(self.instance.is_remote());
            let before = (std::mem::replace(&mut outputs, health.outputs.load(Relaxed)), progress);
            progress = reported.unwrap_or(None).or(progress);
            if before.0 != outputs || (before.1.is_some() && before.1 != progress) {
                moved = Instant::now();
                self.pass();
            } else if (moved.elapsed() >= allowed && before.1 == progress)
                || health.is_abandoned.load(Relaxed)
            {
                let cause = format!("it generated nothing for {} s", limit.as_secs());
                self.fail(&cause);
                self.abandon();
            }
        }
        Err("it has stopped".into())
    }

    /// The oldest other instance that works. During an update, it runs the earlier revision.
    fn peer(&self, model: &str) -> Option<Arc<Instance>> {
        let works = |it: &&Listing| {
            it.row.id != self.instance.id && !it.row.is_leaving && !it.instance.health.has_failed()
        };
        self.inspector
            .catalog
            .read()
            .instances
            .of_model(model)
            .find(works)
            .map(|it| it.instance.clone())
    }

    /// How long the test may wait for a slot behind answers that are not streamed.
    fn queueing_time(&self) -> Duration {
        let (catalog, health) = (self.inspector.catalog.read(), &self.instance.health);
        let slots =
            catalog.instances.get(self.instance.id).map_or(1, |it| it.row.concurrency.max(1));
        let others = u64::from(self.instance.other_load.load(Relaxed));
        let is_full = health.sequences.load(Relaxed) + others >= slots.into();
        let tokens = health.silent_tokens.load(Relaxed) + others * OTHER_TOKENS;
        Duration::from_millis(if is_full { tokens * TOKEN_MS / u64::from(slots) } else { 0 })
    }

    fn pass(&self) {
        let health = &self.instance.health;
        health.has_erred.store(false, Relaxed);
        if health.has_failed.swap(false, Relaxed) {
            tracing::info!(instance = self.instance.id, "the instance works again");
            health.is_abandoned.store(false, Relaxed);
            health.is_removed.store(false, Relaxed);
            *lock(&health.report) = None;
            self.inspector.catalog.instances_changed.notify_waiters();
        }
    }

    /// Moves the requests of a removed instance, and asks for its replacement.
    fn abandon(&self) {
        let health = &self.instance.health;
        health.is_abandoned.store(health.is_removed.load(Relaxed), Relaxed);
    }

    /// Removes the instance if the limit allows that, and returns it to service if it has become the last.
    fn fail(&self, cause: &str) {
        let (catalog, health) = (self.inspector.catalog.read(), &self.instance.health);
        let Some(own) = catalog.instances.get(self.instance.id) else { return };
        let Some(model) = catalog.models.get(&own.model) else { return };
        if !health.has_failed.swap(true, Relaxed) && !own.row.is_leaving {
            tracing::warn!(instance = self.instance.id, "the instance has failed a test: {cause}");
        }
        *lock(&health.report) = Some(cause.into());
        // The lock orders concurrent removals.
        let limits = &mut lock(&model.traffic).removals;
        let (serving, all) = count(&catalog, &own.model, &own.tenant);
        let is_removed = match health.is_removed.load(Relaxed) {
            _ if own.row.is_leaving => true,
            true => serving > 0,
            false => limits.entry(own.tenant.clone()).or_default().admit(
                serving,
                all,
                self.inspector.clock.uptime_ms(),
            ),
        };
        health.is_removed.store(is_removed, Relaxed);
    }
}
