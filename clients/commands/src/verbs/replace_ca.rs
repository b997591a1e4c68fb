//! `cluster replace-ca`: replaces the CA in steps, each of which refuses to lock out a certificate that is in use.
//!
//! The steps keep no state apart from the replica's TLS directory, where the first CA in `ca.crt` is the new one. A
//! certificate is issued together with `ca.crt`, so a holder of a new certificate also trusts the new CA.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use clap::{Args, ValueEnum};
use rowen_api::v1::{Issuers, issuers};
use rowen_tls::{Authority, Certificate, DEFAULT_DAYS, IssuerId, KeyDir, TrustedCa};
use rowen_topology::hostlist;
use serde::Serialize;

use super::runtime::on_all_cores;
use super::serve::{self, ServeArgs};
use crate::exit::{DONE, Outcome};
use crate::output::Output;

/// The running replica loads changed files within this time.
const RELOAD: Duration = Duration::from_millis(1_100);

/// `cluster replace-ca`.
#[derive(Debug, Args)]
pub(crate) struct ReplaceCaArgs {
    /// Step to run on this replica.
    #[arg(value_name = "STEP")]
    step: Step,
    #[command(flatten)]
    serve: ServeArgs,
    /// With `start`: directory of the new CA, from `rowen cert authority`.
    #[arg(long, value_name = "DIR", required_if_eq("step", "start"))]
    ca: Option<PathBuf>,
    /// Continue although the listed nodes, gateways and users will be locked out.
    #[arg(long)]
    force: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Step {
    /// Trust the new CA in addition to the old one, and sign with it.
    Start,
    /// List the certificates that still need the old CA, and the next step.
    Status,
    /// Give this replica a certificate from the new CA.
    Switch,
    /// Stop trusting the old CA.
    Finish,
}

/// What remains to be done in the whole cluster.
#[derive(Debug, Serialize)]
struct Progress {
    /// The replicas that do not answer.
    unreachable_replicas: Vec<String>,
    /// The replicas that do not trust the new CA.
    replicas_to_start: Vec<String>,
    /// The names, by role, of the holders of certificates that are not known to be from the new CA.
    old_certificates: BTreeMap<String, Vec<String>>,
    /// The replicas whose own certificates are from the old CA.
    replicas_to_switch: Vec<String>,
    /// The replicas that trust the old CA.
    replicas_to_finish: Vec<String>,
}

pub(super) fn run(out: Output, args: &ReplaceCaArgs) -> Outcome {
    let config = serve::config(&args.serve)?;
    let dir = config.tls.as_deref().context("this replica does not use TLS, so it has no CA")?;
    let progress = async || {
        tokio::time::sleep(RELOAD).await;
        anyhow::Ok(Progress::new(&rowen_server::issuers(&config).await?, trusted(dir)?[0].id))
    };
    on_all_cores(async {
        let mut now = progress().await?;
        if let Some(why) = now.obstacle(args.step, args.force) {
            bail!("nothing was changed, because {why}");
        }
        match (args.step, &args.ca) {
            (Step::Start, Some(new)) => start(dir, new)?,
            (Step::Start | Step::Status, _) => {}
            (Step::Switch, _) => switch(dir)?,
            (Step::Finish, _) => KeyDir(dir).save_authority(&trusted(dir)?[0].pem)?,
        }
        if !matches!(args.step, Step::Status) {
            now = progress().await?;
        }
        let done = match args.step {
            Step::Start => "This replica now trusts the new CA. ",
            Step::Status => "",
            Step::Switch => "This replica now has a certificate from the new CA. ",
            Step::Finish => "This replica no longer trusts the old CA. ",
        };
        out.emit(&now, |now| format!("{done}{}", now.summary()))?;
        Ok(ExitCode::from(DONE))
    })
}

/// The CAs in a directory's `ca.crt`. There is at least one.
fn trusted(dir: &Path) -> Result<Vec<TrustedCa>> {
    let all = KeyDir(dir).authority().and_then(|text| TrustedCa::parse_all(&text).ok());
    all.filter(|all| !all.is_empty())
        .with_context(|| format!("cannot read a CA from {}/ca.crt", dir.display()))
}

fn start(dir: &Path, new_dir: &Path) -> Result<()> {
    let keys = KeyDir(dir);
    let key = keys.has_authority_key().then(|| Authority::open(new_dir)).transpose()?;
    let new = match &key {
        Some(authority) => authority.verified(),
        None => Ok(trusted(new_dir)?.remove(0)),
    };
    let new = new.and_then(|new| new.check().map(|()| new)).map_err(|error| {
        anyhow!(
            "cannot use the CA in {}: {error:#}; create one with `rowen cert authority`",
            new_dir.display()
        )
    })?;
    let old = trusted(dir)?.into_iter().filter(|ca| ca.id != new.id).map(|ca| ca.pem);
    // The certificate comes first, so that `ca.key` belongs to a listed CA even if this is interrupted.
    keys.save_authority(&(new.pem.clone() + &old.collect::<String>()))?;
    key.map_or(Ok(()), |new| keys.save_authority_key(&new.key_pem()))
}

fn switch(dir: &Path) -> Result<()> {
    if !KeyDir(dir).has_authority_key() {
        bail!(
            "the cluster is ready for this step, but {} has no ca.key; issue this replica's certificate with `rowen \
             cert issue` instead",
            dir.display()
        );
    }
    Authority::open(dir)?.issue(&Certificate::of_folder(dir)?.identity, DEFAULT_DAYS, dir)
}

impl Progress {
    fn new(issuers: &Issuers, new: IssuerId) -> Progress {
        let replicas = |is_listed: &dyn Fn(&issuers::Replica) -> bool| {
            issuers
                .replicas
                .iter()
                .filter(|one| is_listed(one))
                .map(|one| one.addr.clone())
                .collect()
        };
        let mut old_certificates = BTreeMap::<String, Vec<String>>::new();
        let old = issuers.callers.iter().filter(|(_, issuer)| **issuer != new);
        for (role, name) in old.filter_map(|(identity, _)| identity.split_once('/')) {
            old_certificates.entry(role.to_owned()).or_default().push(name.to_owned());
        }
        old_certificates.values_mut().for_each(|names| names.sort_by_key(String::len)); // n2 before n10
        Progress {
            unreachable_replicas: replicas(&|one| one.trusted.is_empty()),
            replicas_to_start: replicas(&|one| {
                one.trusted.first().is_some_and(|first| *first != new)
            }),
            old_certificates,
            replicas_to_switch: replicas(&|one| one.issuer != new),
            replicas_to_finish: replicas(&|one| one.trusted.len() > 1),
        }
    }

    /// Why a step must wait. `force` never overrides a replica, because the cluster could lose its quorum.
    fn obstacle(&self, step: Step, force: bool) -> Option<String> {
        let unreachable = of_replicas(
            &self.unreachable_replicas,
            "do not answer",
            "start, upgrade or remove them",
        );
        let unstarted = || {
            of_replicas(
                &self.replicas_to_start,
                "sign with another CA than this one",
                "run the step `start` on every replica",
            )
        };
        let callers = || self.callers().filter(|_| !force);
        let unswitched = || {
            of_replicas(
                &self.replicas_to_switch,
                "have certificates from the old CA",
                "run the step `switch` on them",
            )
        };
        match step {
            Step::Status => None,
            Step::Start => unreachable,
            Step::Switch => unreachable.or_else(unstarted).or_else(callers),
            Step::Finish => unreachable.or_else(unstarted).or_else(callers).or_else(unswitched),
        }
    }

    fn callers(&self) -> Option<String> {
        let list = |(role, names): (&String, &Vec<String>)| {
            format!("{role}/{}", hostlist::compress(names))
        };
        let lists = self.old_certificates.iter().map(list).collect::<Vec<_>>().join(" ");
        // A renewal needs a replica that the node still trusts.
        let of_nodes = match self.replicas_to_switch.is_empty() {
            true => "join the nodes again (see \"A node has the old CA\" in the runbooks)",
            false => "run `rowen cert renew` on joined nodes",
        };
        (!lists.is_empty()).then(|| {
            format!(
                "these have not connected with a certificate from the new CA: {lists}; {of_nodes}, and run `rowen \
                 cert issue` or `rowen cert revoke` for the others"
            )
        })
    }

    fn summary(&self) -> String {
        let unfinished = || {
            of_replicas(
                &self.replicas_to_finish,
                "still trust the old CA",
                "run the step `finish` on them",
            )
        };
        match self.obstacle(Step::Finish, false).or_else(unfinished) {
            Some(next) => format!("The replacement is not complete, because {next}."),
            None => "All replicas trust only one CA, and it has issued every certificate in use."
                .to_owned(),
        }
    }
}

fn of_replicas(addrs: &[String], fact: &str, advice: &str) -> Option<String> {
    (!addrs.is_empty()).then(|| format!("these replicas {fact}: {}; {advice}", addrs.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: IssuerId = 1;
    const NEW: IssuerId = 2;

    /// `expect` says whether `switch`, `finish` and `finish --force` may run.
    #[track_caller]
    fn check(trusted: &[IssuerId], issuer: IssuerId, node: IssuerId, expect: [bool; 3]) {
        let replicas =
            vec![issuers::Replica { addr: "c2:7077".into(), trusted: trusted.into(), issuer }];
        let progress =
            Progress::new(&Issuers { replicas, callers: [("agent/n1".into(), node)].into() }, NEW);
        let steps = [(Step::Switch, false), (Step::Finish, false), (Step::Finish, true)];
        assert_eq!(steps.map(|(step, force)| progress.obstacle(step, force).is_none()), expect);
    }

    #[test]
    fn no_step_runs_early() {
        check(&[], 0, NEW, [false, false, false]);
        check(&[OLD], OLD, NEW, [false, false, false]);
        check(&[NEW, OLD], OLD, OLD, [false, false, false]);
        check(&[NEW, OLD], OLD, NEW, [true, false, false]);
        check(&[NEW, OLD], NEW, 0, [false, false, true]);
        check(&[NEW, OLD], NEW, NEW, [true, true, true]);
    }
}
