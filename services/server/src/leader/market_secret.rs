//! Creates the market's secret, from which `market/keys.rs` derives all keys.

use rowen_state::{command::Command, commerce::market::Trade};
use tonic::Status;

use crate::{consensus::log::Log, identity::principal::Principal};

/// Gives the market its secret, unless it has one.
pub(crate) async fn ensure_secret(log: &Log) -> Result<(), Status> {
    if log.view().commerce().market().secret.is_some() {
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
