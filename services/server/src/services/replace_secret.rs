//! Replaces the market's secret, and restarts the hosted models, because an engine reads its key only when it starts.

use rowen_api::v1;
use rowen_state::{
    command::Command,
    commerce::market::Trade,
    model::RequestId,
    scheduler::fillers::{Filler, FillerEdit, FillerState},
};
use tonic::Status;

use crate::{consensus::log::Log, identity::principal::Principal, leader::market_secret};

pub(super) async fn run(
    log: &Log,
    principal: &Principal,
    id: Option<RequestId>,
) -> Result<v1::MarketSecretReplaced, Status> {
    let command = Command::Trade(Box::new(Trade::ReplaceSecret(market_secret::generate()?)));
    let index = log.propose(principal, id, command).await?.index;
    let view = log.read().await?;
    let market = view.commerce().market();
    let has_former_key = |filler: &&Filler| {
        filler.state != FillerState::Removing
            && view.instances_of(filler).any(|one| {
                filler.spec_of(one).serving.serve.is_some()
                    && market.secret_number_of(one.id) < market.secret_number()
            })
    };
    let fillers: Vec<&Filler> = view.fillers().values().filter(has_former_key).collect();
    let mut replaced = v1::MarketSecretReplaced { index, ..Default::default() };
    for filler in fillers {
        let restart = Command::ChangeFiller { filler: filler.id, edit: FillerEdit::Restart };
        let name = &filler.spec.name;
        match log.propose(principal, None, restart).await {
            Ok(_) => replaced.restarted_fillers.push(name.clone()),
            Err(status) => replaced.warnings.push(format!(
                "the engines of {name} keep their keys until you run `rowen filler restart {name}`: {}",
                status.message()
            )),
        }
    }
    // For 0.6.0: its agents cannot install a new internal key.
    let waiting = view
        .commerce()
        .leases()
        .values()
        .filter(|lease| lease.phase.serves() && lease.secrets.is_peer_due);
    replaced.warnings.extend(waiting.map(|lease| {
        format!(
            "lease {} keeps its internal SSH key until the agents of its nodes are upgraded",
            lease.id
        )
    }));
    Ok(replaced)
}
