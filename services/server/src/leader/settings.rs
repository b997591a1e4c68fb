//! Records a digest of each replica's shared settings in the state, and logs the differences that
//! `consensus/shared_settings.rs` finds.

use std::{sync::Arc, time::Duration};

use rowen_state::{command::Command, model::ReplicaId};
use tokio::time::sleep;

use super::market_secret;
use crate::{
    config::Config,
    consensus::{
        log::Log,
        shared_settings::{ALL_DEFAULTS, digests, warnings},
    },
    identity::principal::Principal,
};

const PERIOD: Duration = Duration::from_secs(1);

/// Records the settings of all replicas while this replica leads. Runs as long as the replica does.
pub(crate) async fn run(log: Arc<Log>, config: Arc<Config>) {
    let mut logged = Vec::new();
    loop {
        if log.is_leading() {
            record(&log, &config).await;
            // A cluster that was upgraded with prices has no secret yet.
            if !log.view().commerce().market().prices.is_empty() {
                let _ = market_secret::ensure_secret(&log).await; // The next round tries again.
            }
        }
        let now = warnings(&log.view());
        now.iter().filter(|one| !logged.contains(*one)).for_each(|one| tracing::warn!("{one}"));
        logged = now;
        sleep(PERIOD).await;
    }
}

async fn record(log: &Log, config: &Config) {
    for member in log.replica.members().into_iter().map(|status| status.member) {
        let mut settings = match member.id == log.replica.id() {
            true => digests(config),
            false => match log.peers.about(&member, 0).await {
                Ok(about) => about.settings,
                Err(_) => continue, // Its last report stays.
            },
        };
        if settings.is_empty() {
            settings.insert(ALL_DEFAULTS.to_owned(), 0);
        }
        let id = ReplicaId(member.id.0);
        if log.view().replicas().get(id).is_some_and(|known| *known.settings != settings) {
            let command = Command::SetReplicaSettings { id, settings };
            let _ = log.propose(&Principal::own("leader"), None, command).await; // The next round tries again.
        }
    }
}
