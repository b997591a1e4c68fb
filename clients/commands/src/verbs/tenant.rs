//! `tenant` and its subcommands. `tenant export` writes all data of one tenant to a directory, with a manifest.
//!
//! The export uses the ordinary RPCs with the caller's own permissions, so it can never read more than the caller can.

mod batch_files;
mod parts;
mod sink;

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::{Subcommand, builder::NonEmptyStringValueParser};
use rowen_api::v1::{WhoAmIRequest, WhoAmIResponse};
use rowen_atomic::Flush;
use rowen_client::{CallError, Client, now_ms};
use rowen_gateway::batches::store::Store;
use rowen_terminal::{Printable, note};
use rowen_views::{ExportPartView, TenantExportView};
use tonic::{Code, Status};

use self::parts::{Kind, NOT_INCLUDED, PARTS, Part, Reader};
use self::sink::Sink;
use super::session::Session;
use super::share_logs::{self, ShareLogsArgs};
use crate::exit::{Outcome, UsageError};
use crate::output::export as output;

/// Subcommands of `rowen tenant`.
#[derive(Debug, Subcommand)]
pub(crate) enum TenantVerb {
    /// Write all data of one tenant to a directory, with one JSON Lines file for each kind of data.
    ///
    /// The export contains jobs, fillers, leases, API keys, usage, billing records, invoices and more, as far as your
    /// permissions reach. It never contains the value of a secret, key or token. `manifest.json` is written last, and
    /// lists the included and the omitted parts.
    #[command(after_help = "Example:\n  rowen tenant export acme --to acme-export")]
    Export {
        /// Tenant to export [default: your own tenant]
        #[arg(value_name = "TENANT", value_parser = NonEmptyStringValueParser::new())]
        tenant: Option<String>,
        /// Directory to write to; it must be empty or not exist yet.
        #[arg(long, value_name = "DIR")]
        to: PathBuf,
        /// The gateways' batch store, from which an operator exports the tenant's batch files [default: omit the files]
        #[arg(long, value_name = "LOCATION")]
        batch_store: Option<String>,
    },
    /// Let a tenant's users read the logs of all its jobs and fillers.
    #[command(after_help = "Example:\n  rowen tenant share-logs on --tenant lab")]
    ShareLogs {
        #[command(flatten)]
        args: ShareLogsArgs,
        /// Tenant [default: your own tenant]
        #[arg(long, value_name = "TENANT", value_parser = NonEmptyStringValueParser::new())]
        tenant: Option<String>,
    },
}

/// `tenant …`.
pub(super) async fn run(session: &mut Session, verb: TenantVerb) -> Outcome {
    let caller = session.client.who_am_i(WhoAmIRequest {}).await?;
    match verb {
        TenantVerb::Export { tenant, to, batch_store } => {
            let tenant = tenant_of(&caller, tenant, "export")?;
            export_all(session, caller, tenant, to, batch_store).await
        }
        TenantVerb::ShareLogs { args, tenant } => {
            share_logs::run(session, Some(tenant_of(&caller, tenant, "configure")?), args).await
        }
    }
}

async fn export_all(
    session: &mut Session,
    caller: WhoAmIResponse,
    tenant: String,
    to: PathBuf,
    batch_store: Option<String>,
) -> Outcome {
    let store = batch_store.as_deref().map(Store::open).transpose()?;
    create_empty(&to)?;
    let started_unix_ms = now_ms();
    let mut parts = Vec::new();
    for part in &PARTS {
        let exported =
            export(&mut session.client, &caller, &tenant, part, &to, store.as_ref()).await;
        parts.push(exported.with_context(|| {
            format!("cannot export the {}, so {} is incomplete", part.name, to.display())
        })?);
    }
    parts.extend(NOT_INCLUDED.map(|(name, status, note)| omitted(name, status, note)));
    if parts.iter().all(|part| part.records.unwrap_or(0) == 0) {
        note(&format!(
            "warning: found no data of tenant {tenant}; check the name and your permissions"
        ));
    }
    let rowen_version = env!("CARGO_PKG_VERSION").to_owned();
    let view = TenantExportView {
        parts,
        tenant,
        exported_by: caller.name,
        started_unix_ms,
        rowen_version,
    };
    let manifest = format!("{}\n", Printable::document(&serde_json::to_string_pretty(&view)?));
    let path = to.join("manifest.json");
    rowen_atomic::replace(&path, manifest.as_bytes(), 0o666, Flush::Nothing)
        .with_context(|| format!("cannot write {}", path.display()))?;
    session.print(&view, |view| output::show(view, &to, session.out.colour))
}

fn tenant_of(caller: &WhoAmIResponse, named: Option<String>, verb: &str) -> anyhow::Result<String> {
    let denied = |text: String| Err(CallError::from(Status::permission_denied(text)).into());
    match (caller.tenant.as_str(), named) {
        _ if caller.rights.is_empty() => {
            denied("you have no permissions; sign in, or use a valid token or certificate".into())
        }
        ("", None) => {
            Err(UsageError(format!("you do not belong to a tenant; specify the tenant to {verb}"))
                .into())
        }
        ("", Some(named)) => Ok(named),
        (own, Some(named)) if named != own => denied(format!("you can {verb} only tenant {own}")),
        (own, _) => Ok(own.to_owned()),
    }
}

/// Files of an earlier export could belong to another tenant, so they must not be mixed with the new ones.
fn create_empty(dir: &Path) -> anyhow::Result<()> {
    let cannot = || format!("cannot create the directory {}", dir.display());
    DirBuilder::new().recursive(true).mode(0o700).create(dir).with_context(cannot)?;
    if fs::read_dir(dir).with_context(cannot)?.next().is_some() {
        let text = format!("--to: {} is not empty; use a new directory", dir.display());
        return Err(UsageError(text).into());
    }
    Ok(())
}

async fn export(
    client: &mut Client,
    caller: &WhoAmIResponse,
    tenant: &str,
    part: &Part,
    dir: &Path,
    store: Option<&Store>,
) -> anyhow::Result<ExportPartView> {
    // A call that is known to be denied is not made, because the audit log would record it as an attempt.
    if let Some(reason) = part.denial(caller) {
        return Ok(omitted(part.name, "not-permitted", &reason));
    }
    if part.kind == Kind::BatchFiles && store.is_none() {
        return Ok(omitted(
            part.name,
            "not-exported",
            "add --batch-store, or use a gateway's /v1/files",
        ));
    }
    let files = store.map(|store| (store, dir));
    let mut sink = Sink::new(dir)?;
    if let Err(error) = (Reader { client, tenant, sink: &mut sink, files }).read(part.kind).await {
        return match error.downcast_ref() {
            Some(CallError::Refused { status }) if status.code() == Code::PermissionDenied => {
                Ok(omitted(part.name, "not-permitted", status.message()))
            }
            _ => Err(error),
        };
    }
    let file = format!("{}.jsonl", part.name);
    let (records, sha256) = sink.finish(&dir.join(&file))?;
    let (file, records, sha256) = (Some(file), Some(records), Some(sha256));
    Ok(ExportPartView { file, records, sha256, ..omitted(part.name, "included", part.contents) })
}

fn omitted(name: &str, status: &str, note: &str) -> ExportPartView {
    let (name, status, note) = (name.to_owned(), status.to_owned(), note.to_owned());
    ExportPartView { name, status, file: None, records: None, sha256: None, note }
}
