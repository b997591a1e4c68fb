//! Decrypts a tenant's batch files from the gateways' store into an export.

use std::io::Write as _;
use std::path::Path;

use anyhow::Result;
use futures::TryStreamExt as _;
use rowen_api::v1::ListBatchFilesRequest;
use rowen_atomic::{Draft, Flush};
use rowen_client::Client;
use rowen_gateway::batches::store::Store;
use serde_json::json;

use super::sink::Sink;

/// Writes each file to `dir`, and lists it in `index`.
pub(super) async fn export(
    client: &mut Client,
    tenant: &str,
    (store, dir): (&Store, &Path),
    index: &mut Sink,
) -> Result<()> {
    let request = ListBatchFilesRequest { tenant: tenant.to_owned(), ..Default::default() };
    for file in client.export_batch_files(request).await?.files {
        let name = format!("{}.jsonl", file.id.replace('/', "_"));
        index.records([json!({
            "id": file.id, "filename": file.name, "bytes": file.bytes, "path": name,
            "created_unix_ms": file.created_unix_ms,
        })])?;
        let (mut copy, mut segments) = (Draft::new(dir, 0o600)?, store.read(file, 8));
        while let Some(segment) = segments.try_next().await? {
            copy.write_all(&segment)?;
        }
        copy.commit(&dir.join(name), Flush::Nothing)?;
    }
    Ok(())
}
