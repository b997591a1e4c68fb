//! `lease buy`, `list`, `show`, `extend` and `end`.

use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use rowen_api::v1::{
    BuyLeaseRequest, EndLeaseRequest, ExtendLeaseRequest, GetLeaseRequest, Lease,
    ListLeasesRequest, Traded,
};
use rowen_client::{CallError, Client, market, note};

use super::session::{Session, WatchArgs};
use crate::exit::{Outcome, UsageError};
use crate::files;
use crate::output::lease as output;

/// The largest file of keys.
const KEYS_BYTES: u64 = 1 << 16;

/// Verbs of leases.
#[derive(Debug, Subcommand)]
pub(crate) enum LeaseVerb {
    /// Buy what `rowen quote` has quoted.
    Buy(BuyArgs),
    /// List leases.
    #[command(visible_alias = "ls")]
    List {
        /// Only those of this buyer.
        #[arg(long, value_name = "TENANT")]
        tenant: Option<String>,
        /// Also those that have ended in the last week.
        #[arg(short = 'a', long)]
        all: bool,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Show a lease, its nodes, and how to log in to them.
    Show {
        /// The number of the lease.
        #[arg(value_name = "LEASE")]
        id: u64,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Make a lease longer, at the prices announced for the added time.
    Extend {
        /// The number of the lease.
        #[arg(value_name = "LEASE")]
        id: u64,
        /// By how much.
        #[arg(long = "for", value_name = "TIME", value_parser = files::duration)]
        more: Duration,
        /// The most that you would pay for a GPU-hour.
        #[arg(long, value_name = "DOLLARS", value_parser = files::price)]
        max: Option<u64>,
    },
    /// Give the nodes back, after the notice of your jobs on them. The rest of a reserved term is billed all the same.
    End {
        /// The number of the lease.
        #[arg(value_name = "LEASE")]
        id: u64,
        /// For operators: do not bill the rest of a reserved term.
        #[arg(long)]
        waive: bool,
    },
}

/// `lease buy`.
#[derive(Debug, Args)]
pub(crate) struct BuyArgs {
    /// The text that `rowen quote` has printed.
    #[arg(value_name = "QUOTE")]
    quote: String,
    /// For operators: the buyer.
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,
    /// A name for lists and invoices.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    name: Option<String>,
    /// A tag for invoices. It may be given several times.
    #[arg(long, value_name = "KEY=VALUE", value_parser = tag)]
    tag: Vec<(String, String)>,
    /// A file of public keys that may log in to the nodes, such as ~/.ssh/id_ed25519.pub. It may be given several times.
    #[arg(long, value_name = "FILE")]
    ssh_key: Vec<String>,
    /// Keep a node that fails, and do not replace it. Its time is credited in either case.
    #[arg(long)]
    credit_only: bool,
}

/// `lease …`.
pub(super) async fn run(session: &mut Session, verb: LeaseVerb) -> Outcome {
    let (colour, request) = (session.out.colour, session.client.request_id());
    let (id, done) = match verb {
        LeaseVerb::List { tenant, all, watch } => {
            let asked = ListLeasesRequest { tenant: tenant.unwrap_or_default(), all };
            let fetch = async |client: &mut Client| {
                client
                    .call(asked.clone(), |ch, r| async move { market(ch).list_leases(r).await })
                    .await
            };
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
            };
            let buy = |ch, r| async move { market(ch).buy_lease(r).await };
            let traded = session.client.call(asked, buy).await?;
            warn(&traded);
            (traded.lease, "Bought")
        }
        LeaseVerb::Extend { id, more, max } => {
            let asked = ExtendLeaseRequest {
                request,
                id,
                more_ms: more.as_millis() as u64,
                max_gpu_hour_micros: max.unwrap_or(0),
            };
            let extend = |ch, r| async move { market(ch).extend_lease(r).await };
            warn(&session.client.call(asked, extend).await?);
            (id, "Extended")
        }
        LeaseVerb::End { id, waive } => {
            session
                .client
                .call(EndLeaseRequest { request, id, waive }, |ch, r| async move {
                    market(ch).end_lease(r).await
                })
                .await?;
            (id, "Ended")
        }
    };
    let lease = get(&mut session.client, id)
        .await
        .with_context(|| format!("{done} lease {id}, but cannot show it"))?;
    session.done(&lease, &output::changed(done, &lease))
}

fn warn(traded: &Traded) {
    traded.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
}

async fn get(client: &mut Client, id: u64) -> Result<Lease, CallError> {
    client.call(GetLeaseRequest { id }, |ch, r| async move { market(ch).get_lease(r).await }).await
}

/// The lines of a file of public keys. A private key must not leave this machine.
fn keys(path: &str) -> anyhow::Result<Vec<String>> {
    let wrong = |why: String| UsageError(format!("--ssh-key {path}: {why}"));
    let text = rowen_text::read(path, KEYS_BYTES).map_err(|error| wrong(error.to_string()))?;
    if text.contains("PRIVATE KEY") || text.starts_with("PuTTY-User-Key") {
        return Err(wrong(
            "it is a private key; give the public one, whose name ends in .pub".into(),
        )
        .into());
    }
    if text.contains("BEGIN SSH2 PUBLIC KEY") {
        return Err(wrong(format!(
            "it is not in OpenSSH's format; `ssh-keygen -i -f {path}` prints it so"
        ))
        .into());
    }
    let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    let keys: Vec<String> =
        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    if keys.is_empty() { Err(wrong("it has no key".into()).into()) } else { Ok(keys) }
}

fn tag(text: &str) -> Result<(String, String), String> {
    let (key, value) =
        text.split_once('=').filter(|(key, _)| !key.is_empty()).ok_or("write KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}
