//! The `cert` subcommands: manage the cluster's CA and the certificates that it issues.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use rowen_api::v1::RevokeCertificatesRequest;
use rowen_client::now_ms;
use rowen_terminal::note;
use rowen_tls::{Authority, CLOCKS_APART, Certificate, DEFAULT_DAYS, Identity};
use rowen_topology::hostlist;
use rowen_views::{CertificateView, IdentityChangedView};

use super::session::client;
use crate::exit::{DONE, Outcome, UsageError};
use crate::global::GlobalArgs;
use crate::moment;
use crate::output::{Output, words};

/// Subcommands of `rowen cert`.
#[derive(Debug, Subcommand)]
pub(crate) enum CertVerb {
    /// Create a certificate authority (CA) in an empty directory.
    ///
    /// `cluster init` also creates a CA if none exists.
    #[command(after_help = "Example:\n  rowen cert authority ca")]
    Authority {
        /// Directory to write `ca.crt` and `ca.key` to.
        #[arg(value_name = "FOLDER")]
        dir: PathBuf,
    },
    /// Issue a certificate and key for a replica, agent, gateway, operator or tenant.
    #[command(
        after_help = "Example:\n  rowen cert issue --ca ca --role agent --name node7 --out node7"
    )]
    Issue(IssueArgs),
    /// Renew the certificate of a node or replica in a cluster with join tokens.
    ///
    /// Agents and replicas run this command automatically, 30 days before their certificates expire.
    #[command(after_help = "Example:\n  rowen cert renew /var/lib/rowen-agent/tls")]
    Renew {
        /// Directory that contains `tls.crt` and `tls.key`.
        #[arg(value_name = "FOLDER")]
        dir: PathBuf,
    },
    /// Show a certificate's identity and expiration time.
    #[command(after_help = "Example:\n  rowen cert show /etc/rowen/tls")]
    Show {
        /// Directory that contains `tls.crt`.
        #[arg(value_name = "FOLDER")]
        dir: PathBuf,
    },
    /// Revoke all certificates issued so far to a replica, agent, gateway, operator or tenant.
    #[command(after_help = "Example:\n  rowen cert revoke agent/node7")]
    Revoke {
        /// Identity to revoke, as ROLE/NAME, for example agent/node-7.
        #[arg(value_name = "IDENTITY")]
        identity: Identity,
        /// Keep the certificate in this directory valid, and revoke only older certificates.
        #[arg(long, value_name = "FOLDER")]
        except: Option<PathBuf>,
    },
}

/// `cert issue`.
#[derive(Debug, Args)]
pub(crate) struct IssueArgs {
    /// Role of the certificate: replica, agent, gateway, kube (for rowen-kube), operator or tenant.
    #[arg(long, value_name = "ROLE")]
    role: rowen_tls::Role,
    /// Name of the replica, agent, gateway, operator or tenant; for an agent, use its node's name.
    ///
    /// With a host list such as `node[1-128]`, each certificate is written to its own subdirectory of `--out`.
    #[arg(long, value_name = "NAME")]
    name: String,
    /// Directory of the certificate authority.
    #[arg(long, value_name = "FOLDER")]
    ca: PathBuf,
    /// Directory to write `ca.crt`, `tls.crt` and `tls.key` to.
    ///
    /// Existing files are replaced, and running processes switch to the new files.
    #[arg(long, value_name = "FOLDER")]
    out: PathBuf,
    /// Validity period in days.
    #[arg(long, value_name = "N", default_value_t = DEFAULT_DAYS, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
}

/// `cert …`.
pub(super) fn run(global: &GlobalArgs, verb: CertVerb) -> Outcome {
    let out = Output::new(global.output);
    match verb {
        CertVerb::Authority { dir } => {
            Authority::create(&dir)?;
            out.emit(&dir, |dir| {
                let dir = dir.display();
                format!(
                    "Created a certificate authority in {dir}. Keep {dir}/ca.key secret: it can \
                     issue certificates for every role."
                )
            })?;
        }
        CertVerb::Issue(args) => issue(out, &args)?,
        CertVerb::Renew { dir } => {
            return super::session::without_context(global, async |session| {
                super::renew::renew(&global.cluster, &dir).await?;
                let view = view(&dir)?;
                let until = moment::both(view.expires_unix_ms);
                session.done(&view, &format!("Renewed {}, until {until}.", view.identity))
            });
        }
        CertVerb::Show { dir } => {
            let view = view(&dir)?;
            let until = moment::both(view.expires_unix_ms);
            out.emit(&view, |view| format!("{}, until {until}", view.identity))?;
        }
        CertVerb::Revoke { identity, except } => return revoke(global, &identity, except),
    }
    Ok(ExitCode::from(DONE))
}

fn issue(out: Output, args: &IssueArgs) -> anyhow::Result<()> {
    let identity = |name: &String| {
        Identity::new(args.role, name).map_err(|error| UsageError(format!("--{error}")))
    };
    if args.name.contains(['[', ',']) {
        let names =
            hostlist::expand(&args.name).map_err(|error| UsageError(format!("--name: {error}")))?;
        return issue_each(out, args, &names.iter().map(identity).collect::<Result<Vec<_>, _>>()?);
    }
    let identity = identity(&args.name)?;
    Authority::open(&args.ca)?.issue(&identity, args.days, &args.out)?;
    let view = view(&args.out)?;
    out.emit(&view, |view| {
        let until = moment::both(view.expires_unix_ms);
        format!("Issued {} in {}, until {until}.", view.identity, args.out.display())
    })
}

fn issue_each(out: Output, args: &IssueArgs, identities: &[Identity]) -> anyhow::Result<()> {
    let authority = Authority::open(&args.ca)?;
    let mut views = Vec::new();
    for identity in identities {
        let dir = args.out.join(&identity.name);
        authority.issue(identity, args.days, &dir)?;
        views.push(view(&dir)?);
    }
    let count = words::count(views.len() as u64, "certificate");
    out.emit(&views, |_| format!("Issued {count} in subdirectories of {}.", args.out.display()))
}

fn view(dir: &Path) -> anyhow::Result<CertificateView> {
    let Certificate { identity, issued_s, expires_s } = Certificate::of_folder(dir)?;
    Ok(CertificateView {
        identity: identity.to_string(),
        issued_unix_ms: issued_s * 1_000,
        expires_unix_ms: expires_s * 1_000,
    })
}

fn revoke(global: &GlobalArgs, identity: &Identity, except: Option<PathBuf>) -> Outcome {
    let kept = except.as_deref().map(view).transpose()?;
    client(global, async |session| {
        let identity = identity.to_string();
        let request = RevokeCertificatesRequest {
            request: None,
            identity: identity.clone(),
            issued_before_unix_ms: kept.as_ref().map_or(0, |kept| kept.issued_unix_ms),
            asked_unix_ms: now_ms(),
        };
        let answer = session.client.revoke_certificates(request).await?;
        let from_ms = answer.holds_from_unix_ms;
        if kept.is_some_and(|kept| kept.issued_unix_ms < from_ms) {
            let from = moment::both(from_ms);
            anyhow::bail!(
                "the certificate to keep was revoked earlier; issue a new one after {from}"
            );
        }
        let said = match wait_for(from_ms).await {
            Ok(()) => {
                format!("Revoked the certificates of {identity}. New ones can be issued now.")
            }
            Err(behind_ms) => format!(
                "Revoked the certificates of {identity}. New ones are valid only if they are \
                 issued after {}, and this machine's clock is {} behind the cluster's: set it \
                 first.",
                moment::both(from_ms),
                words::span(behind_ms)
            ),
        };
        session.done(&IdentityChangedView::new(&identity, answer.index), &said)
    })
}

/// Waits until this machine's clock shows `from_ms`, so that certificates issued here from then on are valid. The
/// clock may be a little behind the cluster's. Where that is more than a little, it does not wait and returns by how
/// much.
async fn wait_for(from_ms: u64) -> Result<(), u64> {
    let left_ms = from_ms.saturating_sub(now_ms());
    if left_ms > CLOCKS_APART.as_millis() as u64 {
        return Err(left_ms);
    }
    if left_ms > 2_000 {
        let left = words::span(left_ms);
        note(&format!(
            "revoked; waiting {left}, because this machine's clock is behind the cluster's"
        ));
    }
    while now_ms() < from_ms {
        tokio::time::sleep(Duration::from_millis(20)).await; // somebody may set the clock meanwhile
    }
    Ok(())
}
