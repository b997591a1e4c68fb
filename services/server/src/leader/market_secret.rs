//! Creates the market's secret, from which `market/keys.rs` derives all keys.

use rowen_state::{Command, Feature, Hosting, Trade};
use tonic::Status;

use crate::{consensus::log::Log, identity::principal::Principal};

/// Gives the market its secret, unless it has one or the cluster version cannot store it.
pub(crate) async fn ensure_secret(log: &Log) -> Result<(), Status> {
    let view = log.view();
    if view.market().secret.is_some() || !view.has(Feature::SaleRules) {
        return Ok(());
    }
    let command = Command::Trade(Box::new(Trade::SetSecret(generate()?)));
    log.propose(&Principal::own("leader"), None, command).await.map(drop)
}

pub(crate) fn generate() -> Result<[u8; 32], Status> {
    let mut secret = [0; 32];
    aws_lc_rs::rand::fill(&mut secret)
        .map_err(|_| Status::internal("cannot generate random bytes"))?;
    Ok(secret)
}

/// Ensures that engine keys and cache salts can be derived before the first served filler or API key exists.
pub(crate) async fn prepare_hosting(log: &Log) -> Result<(), Status> {
    log.require_version(Command::from(Hosting::Scale(Vec::new())).since()).await?;
    ensure_secret(log).await
}
