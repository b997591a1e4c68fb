//! Elects one of several copies through a Lease.
//!
//! The election only avoids duplicate work. Rowen's log keeps the GPUs safe even if two copies overlap. Clocks are never
//! compared: a Lease has expired when it has not changed for its duration.

use std::time::Duration;

use k8s_openapi::{
    api::coordination::v1::{Lease, LeaseSpec},
    apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta},
    jiff::Timestamp,
};
use kube::{Api, api::PostParams};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};

const NAME: &str = "rowen-kube";
const DURATION: Duration = Duration::from_secs(15);
/// The holder stops this long after its last renewal, which is before another copy can take over.
const HOLD: Duration = Duration::from_secs(10);
const PERIOD: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(super) struct Election {
    api: Api<Lease>,
    identity: String,
}

impl Election {
    pub(super) fn new(client: kube::Client, namespace: Option<String>) -> Self {
        let namespace = namespace.unwrap_or_else(|| client.default_namespace().into());
        let host = std::env::var("HOSTNAME").unwrap_or_else(|_| NAME.into());
        Election {
            api: Api::namespaced(client, &namespace),
            identity: format!("{host}_{}", rowen_client::random_id()),
        }
    }

    /// Returns the time from which this copy holds the Lease.
    pub(super) async fn acquire(&self) -> Instant {
        let mut seen = (None, Instant::now());
        loop {
            let began = Instant::now();
            let has_expired = |lease: &Lease| {
                if seen.0 != lease.metadata.resource_version {
                    seen = (lease.metadata.resource_version.clone(), Instant::now());
                }
                seen.1.elapsed() >= DURATION
            };
            if self.write(Some(&self.identity), has_expired).await {
                return began;
            }
            sleep(PERIOD).await;
        }
    }

    /// Renews the Lease, and returns when it may have been lost.
    pub(super) async fn keep(&self, acquired: Instant) {
        let ((sender, renewed), own) = (watch::channel(acquired), self.clone());
        // A long round must not delay a renewal, so this is a task of its own. It stops when the set is dropped.
        let mut renewals = JoinSet::new();
        renewals.spawn(async move {
            loop {
                sleep(PERIOD).await;
                let began = Instant::now();
                if own.write(Some(&own.identity), |_| false).await {
                    sender.send_replace(began);
                }
            }
        });
        let deadline = || *renewed.borrow() + HOLD;
        while Instant::now() < deadline() {
            sleep_until(deadline()).await;
        }
    }

    /// Lets another copy take over at once.
    pub(super) async fn release(&self) {
        let _ = timeout(PERIOD, self.write(None, |_| false)).await;
    }

    /// Sets the holder, unless another copy holds the Lease. Returns whether it has.
    async fn write(
        &self,
        holder: Option<&String>,
        has_expired: impl FnOnce(&Lease) -> bool,
    ) -> bool {
        let spec = Some(LeaseSpec {
            holder_identity: holder.cloned(),
            lease_duration_seconds: Some(DURATION.as_secs() as i32),
            renew_time: Some(MicroTime(Timestamp::now())),
            ..Default::default()
        });
        let is_free = |lease: &Lease| {
            lease
                .spec
                .iter()
                .flat_map(|spec| &spec.holder_identity)
                .all(|own| *own == self.identity)
        };
        let write = async {
            match self.api.get_opt(NAME).await? {
                None => {
                    let metadata = ObjectMeta { name: Some(NAME.into()), ..Default::default() };
                    self.api.create(&PostParams::default(), &Lease { metadata, spec }).await?
                }
                Some(old) if is_free(&old) || has_expired(&old) => {
                    self.api.replace(NAME, &PostParams::default(), &Lease { spec, ..old }).await?
                }
                Some(_) => return Ok(false),
            };
            anyhow::Ok(true)
        };
        let written = timeout(HOLD / 2, write).await.unwrap_or_else(|late| Err(late.into()));
        written
            .inspect_err(|error| tracing::warn!("cannot update the Lease {NAME}: {error}"))
            .unwrap_or(false)
    }
}
