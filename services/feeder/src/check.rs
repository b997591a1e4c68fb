//! Checks the settings and the site before a feeder starts or restarts. It changes nothing.

use anyhow::{Context as _, Result, bail, ensure};
use rowen_terminal::note;
use tokio::process::Command;

use crate::{
    config::Config,
    control, directory,
    partition::{self, Partition},
    slurm::{Slurm, output},
};

/// Rejects the options with which no guest could run.
pub async fn validate(args: &Config, slurm: &Slurm) -> Result<()> {
    ensure!(args.node_dir.is_absolute(), "--node-dir: must be an absolute path");
    ensure!(
        args.sbatch
            .iter()
            .all(|word| !word.starts_with("--export") || word.starts_with("--export=ALL")),
        "guests need this command's paths; use --pass-env or --export=ALL,NAME=VALUE to add a variable"
    );
    for name in crate::environment::withheld_addresses(&args.pass_env) {
        note(&format!(
            "warning: guests do not receive {name}, because their tasks could read its password; to pass it, add --pass-env {name}"
        ));
    }
    // An invalid option is reported before a later `--help` takes effect.
    for (verb, options) in [("agent", &args.agent_arg), ("gateway", &args.gateway_arg)] {
        if !options.is_empty() {
            output(
                &format!("--{verb}-arg"),
                Command::new(&slurm.rowen).arg(verb).args(options).arg("--help"),
            )
            .await?;
        }
    }
    if let Some(addr) = &args.advertise {
        ensure!(
            addr.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()),
            "--advertise: must be HOST:PORT"
        );
        let _ = tokio::net::lookup_host(addr)
            .await
            .with_context(|| format!("--advertise: cannot resolve {addr}"))?;
    }
    Ok(())
}

/// Checks the partition, and prints its warnings. The error is [`partition::Unprepared`] if slurm.conf must change.
///
/// Returns `None` if the feeder must make the check itself, because its clients cannot wait for Slurm.
pub async fn check(args: &Config, slurm: &Slurm) -> Result<Option<Partition>> {
    if control::is_restarted() && !args.check && !args.restart {
        return Ok(None);
    }
    let is_new = !if args.connect {
        directory::is_used(&args.dir)
    } else {
        directory::has_cluster(&args.dir)
    };
    slurm.program("scontrol")?;
    let site = match slurm.describe().await {
        Err(error) if !is_new && !args.check => {
            note(&format!("warning: cannot check the partition yet: {error:#}"));
            return Ok(None);
        }
        result => result?,
    };
    let partition = Partition::check(&site, args)?;
    partition.notes().for_each(|text| note(&format!("warning: {text}")));
    if is_new && !args.allow_conflicts && !partition.conflicts.is_empty() {
        bail!(
            "an exempt time, a priority or a shared limit lets guests delay other jobs; change the settings above, or add --allow-conflicts"
        );
    }
    if args.check || args.restart {
        try_submission(args, slurm).await?;
    }
    note(&partition.summary());
    if args.check {
        partition::REMAINING.lines().for_each(note);
    }
    Ok(Some(partition))
}

/// Lets Slurm judge the account, the QOS and the operator's options. Busy or drained nodes are no reason to fail.
async fn try_submission(args: &Config, slurm: &Slurm) -> Result<()> {
    let gres = format!("--gres=gpu:{}", args.gpus.unwrap_or(1));
    let options = [
        vec![gres],
        args.placement_options(),
        ["--test-only", "--time=1", "--wrap=true"].map(String::from).into(),
    ];
    let Err(error) = slurm.run("sbatch", &options.concat()).await else { return Ok(()) };
    let text = format!("{error:#}").to_lowercase();
    if ["invalid", "unrecognized", "not permitted", "permission denied"]
        .iter()
        .any(|part| text.contains(part))
    {
        return Err(error.context(
            "Slurm rejects guest jobs; check --partition, --qos and the options after `--`",
        ));
    }
    note(&format!("warning: a guest job could not start now: {error:#}"));
    Ok(())
}
