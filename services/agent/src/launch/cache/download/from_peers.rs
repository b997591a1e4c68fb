//! Fills a partial download from peers. The origin can continue it from any position.

use std::sync::Arc;

use super::{Download, Output};
use crate::launch::cache::{
    chunks::CHUNK_BYTES,
    offers::Identity,
    peers::route::{Link, Route},
    store::Claim,
};

/// The origin is used after this many copies from peers have failed the file's own checksum.
const MAX_COPIES: u32 = 3;

impl Download<'_> {
    /// Returns whether the peers supplied the whole file.
    pub(super) async fn run_with_peers(
        &self,
        claim: &Arc<Claim>,
        route: &Route<'_>,
    ) -> anyhow::Result<bool> {
        let mut link = Link::default();
        for copy in 0..MAX_COPIES {
            let Some(output) = self.pull(claim, route, &mut link).await? else { break };
            match self.verify(claim, output.bytes).await {
                Ok(()) => return self.commit(claim, output).await.map(|()| true),
                // The fault may be on this node's disk, or in a peer that has been replaced meanwhile.
                Err(error) if copy == 0 => tracing::warn!(%error, "fetching a file again"),
                Err(error) => route.reject(&mut link, &error).await,
            }
            self.discard(claim).await?;
        }
        Ok(false)
    }

    async fn pull(
        &self,
        claim: &Arc<Claim>,
        route: &Route<'_>,
        link: &mut Link,
    ) -> anyhow::Result<Option<Output>> {
        let (mut offset, known) = self.resumable(claim).await?.unwrap_or_default();
        let mut own =
            Identity { copy: 0, validator: known.validator, size_bytes: known.size_bytes };
        let chunks = self.chunks(claim);
        while let Some(chunk) = route.chunk(link, chunks.name, offset / CHUNK_BYTES).await {
            let size_bytes = chunk.identity.size_bytes;
            if size_bytes.is_some_and(|bytes| self.check_size(bytes).is_err()) {
                break;
            }
            let start = offset - offset % CHUNK_BYTES;
            let is_longer = size_bytes.is_some_and(|bytes| offset > bytes);
            if offset > 0
                && (is_longer || self.checksum.is_none() && !is_same(&own, &chunk.identity))
            {
                offset = 0;
                continue;
            }
            let mut output = self.open(claim, start, size_bytes).await?;
            if own != chunk.identity {
                own = chunk.identity;
                self.set_version(claim, &own.validator, size_bytes, Some(own.copy)).await?;
                chunks.extend(self.data(), start).await?;
            }
            self.write(claim, &mut output, chunk.data).await?;
            chunks.record(start, chunk.hash);
            offset = output.bytes;
            if offset < start + CHUNK_BYTES {
                return Ok(Some(output));
            }
        }
        Ok(None)
    }
}

fn is_same(one: &Identity, other: &Identity) -> bool {
    let has_validator = !one.validator.is_empty() && one.validator == other.validator;
    one.copy == other.copy || has_validator && one.size_bytes == other.size_bytes
}
