//! The demo's steps, in execution order.

mod batch;
pub(super) mod books;
mod control_plane_dies;
mod fill;
mod hello;
mod node_dies;
mod pretrain;
mod sell;
mod tokens;
mod too_large;

use anyhow::Result;

use super::stage::Demo;

/// Plays one after the other. The first error ends the demo.
pub(super) async fn all(demo: &mut Demo<'_>) -> Result<()> {
    hello::play(demo).await?;
    fill::play(demo).await?;
    let mut traffic = tokens::start(demo).await?;
    pretrain::play(demo).await?;
    fill::again(demo, "fillers return to the idle GPUs").await?;
    let gangs = too_large::play(demo).await?;
    if demo.crash {
        traffic.during_outage(Box::pin(control_plane_dies::play(demo, &gangs))).await?;
    }
    node_dies::play(demo, &gangs).await?;
    fill::again(demo, "fillers return to the idle GPUs again").await?;
    let batch = batch::submit(demo, traffic.gateway.url()).await?;
    sell::play(demo).await?;
    batch.finish(demo).await?;
    tokens::finish(demo, traffic).await
}
