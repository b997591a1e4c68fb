//! `rowen demo`: a half-minute live demo on real processes, in which a gang preempts fillers and loses a node while a
//! gateway sells the fillers' tokens.
//!
//! The demo is a sequence of steps with checks. It ends with the report of its GPU time, and fails if any check failed.
//! Where possible, the checks use the tasks' own observations (`rowen_local::journal`) rather than the scheduler's
//! reports. The GPUs are simulated, and the output states this.

pub(crate) mod filler;
mod ring;
mod screen;
mod stage;
mod steps;
pub(crate) mod worker;

use std::io::{IsTerminal as _, Write as _};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};
use rowen_api::v1::ClusterStatus;
use rowen_experiment::Report;
use rowen_local::{Cluster, Options, Timing, fabric, free_address, interrupted};

use self::screen::Screen;
use self::stage::Demo;
use crate::output::{ledger, may_colour};

/// Arguments of `rowen demo`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print only the results on standard output, as one JSON object.
    #[arg(long)]
    json: bool,
    /// Also print the table of measured figures.
    #[arg(long, conflicts_with = "json")]
    figures: bool,
    /// Also kill the control plane with SIGKILL while the second gang runs, then restart it.
    #[arg(long)]
    crash: bool,
    /// Leave the cluster running until Ctrl-C, and keep its directory.
    ///
    /// With --json, or if standard output is not a terminal, the cluster stops and only the directory is kept. The
    /// directory is always kept if a check fails.
    #[arg(long)]
    keep: bool,
    /// Random seed that selects which node is killed, and when the control plane is killed.
    #[arg(long, default_value_t = 1, value_name = "N")]
    seed: u64,
}

/// Plays the demo. However it ends, every process of its cluster ends with it.
pub(crate) async fn run(args: Args) -> Result<ExitCode> {
    let folder = tempfile::Builder::new().prefix("rowen-demo-").tempdir()?;
    let mut screen = Screen::new(args.json);
    let report = tokio::select! {
        report = play(&args, folder.path(), &mut screen) => report,
        () = interrupted() => {
            screen.close();
            return Ok(ExitCode::from(130));
        }
    };
    screen.close();
    let keep = args.keep || !report.as_ref().is_ok_and(|(report, _)| report.ok);
    if keep {
        let kept = folder.keep();
        screen.aside(&format!("kept: {}", kept.display()));
    }
    let (report, cluster) = report?;
    if !args.json
        && let Ok(ledger) = cluster.rpc().ledger().await
    {
        // The reader may have gone, and the exit code must still tell how the demo went.
        let _ = writeln!(
            std::io::stdout(),
            "\n{}\n",
            ledger::summary(&ledger, std::io::stdout().is_terminal() && may_colour())
        );
    }
    let code = if args.json || args.figures {
        report.finish(args.json, false)
    } else {
        report.finish_briefly()
    };
    if args.keep && !args.json && std::io::stdout().is_terminal() {
        let addr = cluster.addr();
        screen.aside(&format!(
            "The cluster is still running. Open http://{addr}/console/, or set ROWEN_ADDR={addr}. Press Ctrl-C to stop it."
        ));
        interrupted().await;
    }
    Ok(code)
}

async fn play(args: &Args, folder: &Path, screen: &mut Screen) -> Result<(Report, Cluster)> {
    let exe = std::env::current_exe()?
        .to_str()
        .context("the path of the rowen executable is not valid UTF-8")?
        .to_string();
    screen.step("a cluster of real processes; its GPUs are simulated");
    // With this directory, the tasks leave no files on the machine.
    std::fs::create_dir(folder.join("tmp"))?;
    let options = Options {
        data: folder.to_path_buf(),
        fabric: Some(fabric::example()?),
        listen: free_address()?,
        timing: Timing::default(),
    };
    let cluster = Cluster::start(options).await?;
    screen.follow(cluster.rpc());
    let (rpc, journal) = (cluster.rpc(), cluster.data().join("journal"));
    let (checks, figures) = (Vec::new(), Vec::new());
    let Args { crash, seed, .. } = *args;
    let mut demo = Demo { crash, seed, screen, cluster, rpc, journal, exe, checks, figures };
    let before = demo.rpc.status().await?;
    if let Err(error) = steps::all(&mut demo).await {
        demo.check("every step completes", false, format!("{error:#}"));
    }
    let state_hash = close_books(&mut demo, &before).await;
    let command = if args.crash { "demo --crash" } else { "demo" };
    let mut report = Report::new(command, args.seed, demo.figures, demo.checks);
    report.state_hash = state_hash;
    Ok((report, demo.cluster))
}

/// The last checks and the figures of the whole demo, also after a step that failed. Gives the hash of the state.
async fn close_books(demo: &mut Demo<'_>, before: &ClusterStatus) -> Option<String> {
    if let Err(error) = steps::books::close(demo, before).await {
        demo.check("the final checks complete", false, format!("{error:#}"));
    }
    demo.rpc.status().await.ok().map(|status| status.state_hash)
}
