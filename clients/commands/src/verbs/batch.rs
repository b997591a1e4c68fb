//! `model batch`: manages the batches and files that buyers have submitted to gateways.

use clap::Subcommand;
use rowen_api::v1::{
    CancelBatchRequest, DeleteStoredFileRequest, ListBatchesRequest, ListBatchesResponse,
    ListStoredFilesRequest, ListStoredFilesResponse,
};
use rowen_client::{CallError, Client};

use super::filters::warn_of_unknown_buyer;
use super::session::{Session, WatchArgs};
use crate::exit::Outcome;
use crate::output::model as output;

/// Subcommands of `rowen model batch`.
#[derive(Debug, Subcommand)]
pub(crate) enum BatchVerb {
    /// List batches with their progress, cost and expected completion time.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen model batch list --all")]
    List {
        /// List only this buyer's batches [default: all that you can view]
        #[arg(long, value_name = "TENANT", value_parser = rowen_spec::one_name)]
        tenant: Option<String>,
        /// Include the batches that have ended.
        #[arg(long, short)]
        all: bool,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Cancel a batch. Its finished requests are returned and billed.
    #[command(
        after_help = "Example:\n  rowen model batch cancel batch_5f0c1e7a9b3d4c268e41a7d09c6b2f13"
    )]
    Cancel {
        /// ID of the batch.
        #[arg(value_name = "BATCH")]
        id: String,
    },
    /// List the files in the batch store, and each buyer's total.
    #[command(after_help = "Example:\n  rowen model batch files --tenant acme")]
    Files {
        /// List only this buyer's files [default: all that you can view]
        #[arg(long, value_name = "TENANT", value_parser = rowen_spec::one_name)]
        tenant: Option<String>,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Delete a file permanently. A batch that reads the file continues.
    #[command(
        after_help = "Example:\n  rowen model batch delete-file file-5f0c1e7a9b3d4c268e41a7d09c6b2f14"
    )]
    DeleteFile {
        /// ID of the file.
        #[arg(value_name = "ID")]
        id: String,
    },
}

/// `model batch …`.
pub(super) async fn run(session: &mut Session, verb: BatchVerb) -> Outcome {
    match verb {
        BatchVerb::List { tenant, all, watch } => {
            let (tenant, colour) = (tenant.unwrap_or_default(), session.out.colour);
            warn_of_unknown_buyer(&mut session.client, &tenant).await;
            let fetch = async |client: &mut Client| list(client, &tenant, all).await;
            session.list(watch.watch, fetch, |all| output::batches(&all.batches, colour)).await
        }
        BatchVerb::Files { tenant, watch } => {
            let (tenant, colour) = (tenant.unwrap_or_default(), session.out.colour);
            warn_of_unknown_buyer(&mut session.client, &tenant).await;
            let fetch = async |client: &mut Client| files(client, &tenant).await;
            session.list(watch.watch, fetch, |all| output::files(&all.files, colour)).await
        }
        BatchVerb::DeleteFile { id } => {
            let file = session
                .client
                .delete_stored_file(DeleteStoredFileRequest { request: None, id })
                .await?;
            session.done(&file, &format!("Deleted {} of {}.", file.id, file.tenant))
        }
        BatchVerb::Cancel { id } => {
            let batch =
                session.client.cancel_batch(CancelBatchRequest { request: None, id }).await?;
            session.done(&batch, &format!("The status of {} is {}.", batch.id, batch.status))
        }
    }
}

/// Reads all pages.
pub(super) async fn list(
    client: &mut Client,
    tenant: &str,
    all: bool,
) -> Result<ListBatchesResponse, CallError> {
    let mut listed = ListBatchesResponse { batches: Vec::new(), has_more: true };
    while listed.has_more {
        let after = listed.batches.last().map(|batch| batch.id.clone()).unwrap_or_default();
        let request =
            ListBatchesRequest { tenant: tenant.into(), all, after, ..Default::default() };
        let page = client.list_batches(request).await?;
        listed.batches.extend(page.batches);
        listed.has_more = page.has_more;
    }
    Ok(listed)
}

/// Reads all pages, and sorts the files by tenant and age.
async fn files(client: &mut Client, tenant: &str) -> Result<ListStoredFilesResponse, CallError> {
    let mut listed = ListStoredFilesResponse { files: Vec::new(), has_more: true };
    while listed.has_more {
        let after = listed.files.last().map(|file| file.id.clone()).unwrap_or_default();
        let page = client
            .list_stored_files(ListStoredFilesRequest { tenant: tenant.into(), after, limit: 0 })
            .await?;
        listed.files.extend(page.files);
        listed.has_more = page.has_more;
    }
    listed.files.sort_by_cached_key(|file| (file.tenant.clone(), file.created_unix_ms));
    Ok(listed)
}
