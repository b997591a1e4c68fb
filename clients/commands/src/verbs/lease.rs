//! The `lease` subcommands: `buy`, `list`, `show`, `extend`, `keys` and `end`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use rowen_api::v1::{
    BuyLeaseRequest, ChangeLeaseKeysRequest, EndLeaseRequest, ExtendLeaseRequest, GetLeaseRequest,
    Lease, ListLeasesRequest, PreviewLeaseRequest, Traded, preview_lease_request::Change,
};
use rowen_client::{CallError, Client};
use rowen_terminal::note;

use super::filters::warn_of_unknown_buyer;
use super::session::{Session, WatchArgs};
use crate::exit::{Outcome, UsageError};
use crate::guard::{confirm, flags::can_ask};
use crate::output::lease as output;

/// The largest file of keys.
const KEYS_BYTES: u64 = 1 << 16;

/// A commitment of this size needs confirmation on a terminal.
const LARGE_MICROS: u64 = 1_000 * 1_000_000;

/// Subcommands of `rowen lease`.
#[derive(Debug, Subcommand)]
pub(crate) enum LeaseVerb {
    /// Buy a lease from a quote printed by `rowen quote`.
    #[command(
        after_help = "Example:\n  rowen lease buy QUOTE --name eval --ssh-key ~/.ssh/id_ed25519.pub"
    )]
    Buy(BuyArgs),
    /// List leases.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen lease list --all")]
    List {
        /// List only this buyer's leases.
        #[arg(long, value_name = "TENANT", value_parser = rowen_spec::one_name)]
        tenant: Option<String>,
        /// Include leases that ended in the last week.
        #[arg(short = 'a', long)]
        all: bool,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Show a lease, its nodes, and how to log in to them.
    #[command(after_help = "Example:\n  rowen lease show 7")]
    Show {
        /// ID of the lease.
        #[arg(value_name = "LEASE")]
        id: u64,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Extend a lease, at the prices announced for the added time.
    #[command(after_help = "Example:\n  rowen lease extend 7 --for 4h")]
    Extend {
        /// ID of the lease.
        #[arg(value_name = "LEASE")]
        id: u64,
        /// Time to add.
        #[arg(long = "for", value_name = "TIME", value_parser = rowen_spec::duration)]
        more: Duration,
        /// Maximum price per GPU-hour that you accept [default: no limit]
        #[arg(long, value_name = "DOLLARS", value_parser = rowen_spec::price)]
        max: Option<u64>,
        #[command(flatten)]
        consent: ConsentArgs,
    },
    /// Add or revoke a lease's SSH keys; revoking ends their sessions.
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true), after_help = "Example:\n  rowen lease keys 7 --add teammate.pub")]
    Keys {
        /// ID of the lease.
        #[arg(value_name = "LEASE")]
        id: u64,
        /// File of public keys to add (repeatable).
        #[arg(long, value_name = "FILE", group = "change")]
        add: Vec<String>,
        /// Key to revoke: a fingerprint from `lease show`, or a file of public keys (repeatable).
        #[arg(long, value_name = "KEY", group = "change")]
        revoke: Vec<String>,
    },
    /// End a lease and return its nodes.
    ///
    /// Your jobs on the nodes receive their grace period first. The remainder of a reserved term is still billed.
    #[command(after_help = "Example:\n  rowen lease end 7")]
    End {
        /// ID of the lease.
        #[arg(value_name = "LEASE")]
        id: u64,
        /// Do not bill the remainder of a reserved term (operators only).
        #[arg(long)]
        waive: bool,
    },
}

/// The flags of commands that spend money.
#[derive(Debug, Args)]
pub(crate) struct ConsentArgs {
    /// Do not ask for confirmation.
    ///
    /// Rowen asks only in a terminal, and only for amounts of $1,000 or more.
    #[arg(short, long)]
    yes: bool,
    /// Print the price without changing anything.
    #[arg(long)]
    dry_run: bool,
}

/// `lease buy`.
#[derive(Debug, Args)]
pub(crate) struct BuyArgs {
    /// Quote string printed by `rowen quote`.
    #[arg(value_name = "QUOTE")]
    quote: String,
    /// Buyer to buy the lease for (operators only).
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,
    /// Name to show in lists and on invoices.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    name: Option<String>,
    /// Tag to show on invoices (repeatable).
    #[arg(long, value_name = "KEY=VALUE", value_parser = tag)]
    tag: Vec<(String, String)>,
    /// File of public keys that may log in to the nodes, such as ~/.ssh/id_ed25519.pub (repeatable).
    #[arg(long, value_name = "FILE")]
    ssh_key: Vec<String>,
    /// Keep a failed node instead of replacing it.
    ///
    /// The downtime is credited either way.
    #[arg(long)]
    credit_only: bool,
    /// When a job preempts this spot lease, give up only the nodes that it needs instead of the whole lease.
    #[arg(long)]
    shrink: bool,
    #[command(flatten)]
    consent: ConsentArgs,
}

/// `lease …`.
pub(super) async fn run(session: &mut Session, verb: LeaseVerb) -> Outcome {
    let (colour, request) = (session.out.colour, session.client.request_id());
    let (id, done) = match verb {
        LeaseVerb::List { tenant, all, watch } => {
            let asked = ListLeasesRequest { tenant: tenant.unwrap_or_default(), all };
            warn_of_unknown_buyer(&mut session.client, &asked.tenant).await;
            let fetch = async |client: &mut Client| client.list_leases(asked.clone()).await;
            return session
                .list(watch.watch, fetch, |listed| output::list(&listed.leases, colour))
                .await;
        }
        LeaseVerb::Show { id, watch } => {
            return session
                .list(
                    watch.watch,
                    async |client| get(client, id).await,
                    |lease| output::show(lease, colour),
                )
                .await;
        }
        LeaseVerb::Buy(args) => {
            let asked = BuyLeaseRequest {
                request,
                quote: args.quote.trim().to_owned(),
                tenant: args.tenant.unwrap_or_default(),
                name: args.name.unwrap_or_default(),
                tags: args.tag.into_iter().collect(),
                ssh_keys: args
                    .ssh_key
                    .iter()
                    .map(|path| keys(path))
                    .collect::<anyhow::Result<Vec<_>>>()?
                    .concat(),
                credit_only: args.credit_only,
                shrink: args.shrink,
            };
            if let Some(previewed) =
                review(session, Change::Buy(asked.clone()), &args.consent).await?
            {
                return Ok(previewed);
            }
            let traded = session.client.buy_lease(asked).await?;
            warn(&traded);
            (traded.lease, "Bought")
        }
        LeaseVerb::Extend { id, more, max, consent } => {
            let asked = ExtendLeaseRequest {
                request,
                id,
                more_ms: more.as_millis() as u64,
                max_gpu_hour_micros: max.unwrap_or(0),
            };
            if let Some(previewed) =
                review(session, Change::Extend(asked.clone()), &consent).await?
            {
                return Ok(previewed);
            }
            warn(&session.client.extend_lease(asked).await?);
            (id, "Extended")
        }
        LeaseVerb::Keys { id, add, revoke } => {
            let named = |text: &String| {
                if text.starts_with("SHA256:") { Ok(vec![text.clone()]) } else { keys(text) }
            };
            let add =
                add.iter().map(|path| keys(path)).collect::<anyhow::Result<Vec<_>>>()?.concat();
            let revoke = revoke.iter().map(named).collect::<anyhow::Result<Vec<_>>>()?.concat();
            session
                .client
                .change_lease_keys(ChangeLeaseKeysRequest { request, id, add, revoke })
                .await?;
            let lease = get(&mut session.client, id).await?;
            let keys = Some(lease.ssh_key_fingerprints.join(", ")).filter(|list| !list.is_empty());
            return session.done(
                &lease,
                &format!("SSH keys of lease {id}: {}.", keys.as_deref().unwrap_or("none")),
            );
        }
        LeaseVerb::End { id, waive } => {
            if !waive && session.guard.asks() {
                let lease = get(&mut session.client, id).await?;
                if lease.kind == "reserved"
                    && lease.state != "ended"
                    && lease.amount_micros >= LARGE_MICROS
                {
                    let price = crate::output::market::money(lease.amount_micros);
                    confirm(&format!(
                        "Lease {id} is reserved. You lose its nodes, and its price of {price} is still due."
                    ))?;
                    session.client.set_reviewer(None);
                }
            }
            session.client.end_lease(EndLeaseRequest { request, id, waive }).await?;
            (id, "Ended")
        }
    };
    let lease = get(&mut session.client, id)
        .await
        .with_context(|| format!("{done} lease {id}, but cannot show it"))?;
    session.done(&lease, &output::changed(done, &lease))
}

/// Previews a purchase or an extension if the user has to see its price first. Returns an exit code after a dry run.
async fn review(
    session: &mut Session,
    change: Change,
    consent: &ConsentArgs,
) -> anyhow::Result<Option<ExitCode>> {
    if !consent.dry_run && (consent.yes || !can_ask()) {
        return Ok(None);
    }
    let before_micros = match &change {
        Change::Extend(extend) => get(&mut session.client, extend.id).await?.amount_micros,
        Change::Buy(_) => 0,
    };
    let lease = session.client.preview_lease(PreviewLeaseRequest { change: Some(change) }).await?;
    let micros = lease.amount_micros.saturating_sub(before_micros);
    match consent.dry_run {
        true => return session.done(&lease, &output::preview(&lease, micros)).map(Some),
        false if micros >= LARGE_MICROS => confirm(&output::preview(&lease, micros))?,
        false => {}
    }
    Ok(None)
}

fn warn(traded: &Traded) {
    traded.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
}

async fn get(client: &mut Client, id: u64) -> Result<Lease, CallError> {
    client.get_lease(GetLeaseRequest { id }).await
}

/// The lines of a file of public keys. A private key must not leave this machine.
fn keys(path: &str) -> anyhow::Result<Vec<String>> {
    let wrong = |why: String| UsageError(format!("key file {path}: {why}"));
    let text = rowen_text::read(path, KEYS_BYTES).map_err(|error| wrong(error.to_string()))?;
    Ok(rowen_spec::requests::ssh_keys(&text).map_err(|why| wrong(why.into()))?)
}

fn tag(text: &str) -> Result<(String, String), String> {
    let (key, value) =
        text.split_once('=').filter(|(key, _)| !key.is_empty()).ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}
