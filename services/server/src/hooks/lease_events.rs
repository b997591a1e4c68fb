//! Runs the operator's `on_lease_event` command for each lease event, in order. Only the leader runs the command.
//!
//! The events are billing records, and the state stores the number of the last delivered record. A new leader resumes
//! from that number, so an event can be delivered twice.

use std::{sync::Arc, time::Duration};

use rowen_state::{
    command::Command,
    commerce::market::{BillingRecord, Trade},
};
use tokio::time::sleep;

use crate::{
    hooks::{self, Hooks},
    identity::principal::Principal,
};

/// How long the leader waits after a failed proposal.
const PAUSE: Duration = Duration::from_secs(1);
/// How often the leader looks for new records.
const POLL: Duration = Duration::from_millis(250);

/// Runs as long as the replica does.
pub(crate) async fn run(hooks: Arc<Hooks>) {
    let Some(program) = &hooks.config.on_lease_event else { return };
    loop {
        let view = hooks.log.view();
        let (delivered, last) = (*view.meta().events_delivered, view.meta().last_billing);
        if delivered >= last || hooks.leader.leading().is_none() {
            drop(view);
            sleep(POLL).await;
            continue;
        }
        let is_due = |one: &&BillingRecord| {
            one.fact.is_lease_event() && one.at_ms + hooks::OLDEST_EVENT_MS > view.now_ms()
        };
        let next = view.commerce().billing(None, delivered).find(is_due).cloned();
        if let Some(record) = &next {
            let tenant =
                view.commerce().buyers().get(record.buyer).map_or("", |buyer| &buyer.spec.tenant);
            let (event, input) = (format!("record {}", record.number), record.event(tenant) + "\n");
            hooks::notify(program, &input, &hooks.lease_events, |attempt, error| {
                let of = hooks::HOOK_TRIES;
                tracing::warn!(event, attempt, of, "on_lease_event failed: {error:#}");
            })
            .await;
        }
        let command =
            Command::Trade(Box::new(Trade::EventsDelivered(next.map_or(last, |one| one.number))));
        match hooks.log.propose(&Principal::own("leader"), None, command).await {
            Ok(done) => drop(hooks.log.caught_up(done.index).await),
            Err(_) => sleep(PAUSE).await,
        }
    }
}
