//! State shared by all client subcommands: the cluster client, the output destination, and helpers that print results.

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use futures::future::LocalBoxFuture;
use rowen_client::{CallError, Client};
use rowen_terminal::{ClusterArgs, ToPrintable, note};
use serde::Serialize;
use tokio::runtime::Builder;

use crate::exit::{DONE, Outcome, UsageError};
use crate::global::GlobalArgs;
use crate::guard::{self, flags::GuardArgs};
use crate::output::{Output, OutputFormat};

/// How often `--watch` prints.
const WATCH_PERIOD: Duration = Duration::from_secs(1);

/// The option that refreshes a listing.
#[derive(Clone, Debug, Args)]
pub(crate) struct WatchArgs {
    /// Refresh the output every second.
    #[arg(short = 'w', long)]
    pub(super) watch: bool,
}

/// What a verb that asks a cluster has at hand.
pub(super) struct Session {
    pub(super) client: Client,
    /// Creates further clients for the same cluster.
    pub(super) cluster: ClusterArgs,
    pub(super) out: Output,
    /// The format of errors.
    pub(super) format: OutputFormat,
    pub(super) guard: GuardArgs,
}

/// Runs a verb that asks a cluster.
pub(super) fn client(
    global: &GlobalArgs,
    verb: impl AsyncFnOnce(&mut Session) -> Outcome,
) -> Outcome {
    block_on(Box::pin(verb(&mut Session::in_context(global)?)))
}

/// Like [`client`], for a command that must not depend on the current context.
pub(super) fn without_context(
    global: &GlobalArgs,
    verb: impl AsyncFnOnce(&mut Session) -> Outcome,
) -> Outcome {
    reject_context(global)?;
    block_on(Box::pin(verb(&mut Session::new(global, global.cluster.clone()))))
}

/// Fails for `--context`, which a service would otherwise ignore silently.
pub(super) fn reject_context(global: &GlobalArgs) -> anyhow::Result<()> {
    let text = "this command does not use contexts; omit --context";
    anyhow::ensure!(global.cluster.context.is_none(), UsageError(text.to_owned()));
    Ok(())
}

/// Not generic, so that the runtime is compiled once for all subcommands.
fn block_on(work: LocalBoxFuture<'_, Outcome>) -> Outcome {
    Builder::new_current_thread().enable_all().build()?.block_on(work)
}

impl Session {
    fn in_context(global: &GlobalArgs) -> Result<Session, UsageError> {
        let cluster = global.cluster.with_context();
        Ok(Session::new(global, cluster.map_err(|error| UsageError(format!("{error:#}")))?))
    }

    fn new(global: &GlobalArgs, cluster: ClusterArgs) -> Session {
        let (format, guard) = (global.output, global.guard);
        let (mut client, out) = (cluster.client(), Output::new(format));
        client.set_reviewer(guard::reviewer(guard, out));
        Session { client, cluster, out, format, guard }
    }

    /// Prints a list once, or each second.
    pub(super) async fn list<V: Serialize, T: ToPrintable>(
        &mut self,
        watch: bool,
        mut fetch: impl AsyncFnMut(&mut Client) -> Result<V, CallError>,
        text: impl Fn(&V) -> T,
    ) -> Outcome {
        if !watch {
            let view = fetch(&mut self.client).await?;
            return self.print(&view, &text);
        }
        loop {
            let view = fetch(&mut self.client).await?;
            self.out.redraw(&view, &text)?;
            tokio::time::sleep(WATCH_PERIOD).await;
        }
    }

    /// Applies `act` to every item, even if the cluster rejects some of them or standard output is closed.
    ///
    /// Returns the first rejection and prints the later ones. Without a rejection, returns any output error. In a guarded
    /// command, `act` first runs without sending its change, so that all changes are reviewed together.
    pub(super) async fn each<T>(
        &mut self,
        items: &[T],
        mut act: impl AsyncFnMut(&mut Session, &T) -> Outcome,
    ) -> Outcome {
        if !items.is_empty() && self.client.begin_batch() {
            for item in items {
                match act(self, item).await {
                    Err(error) if matches!(error.downcast_ref(), Some(CallError::Collected)) => {}
                    outcome => _ = outcome?,
                }
            }
            self.client.review_batch().await?;
        }
        let (mut refused, mut unprinted) = (None, None);
        for item in items {
            match act(self, item).await {
                Ok(_) => {}
                Err(error) if error.is::<io::Error>() => unprinted = Some(error),
                Err(error) if !matches!(error.downcast_ref(), Some(CallError::Refused { .. })) => {
                    return Err(error);
                }
                Err(error) if refused.is_none() => refused = Some(error),
                Err(error) => note(&format!("error: {error}")),
            }
        }
        refused.or(unprinted).map_or(Ok(ExitCode::from(DONE)), Err)
    }

    /// Prints an answer, and that is all there was to do.
    pub(super) fn print<V: Serialize, T: ToPrintable>(
        &self,
        view: &V,
        text: impl FnOnce(&V) -> T,
    ) -> Outcome {
        self.out.emit(view, text)?;
        Ok(ExitCode::from(DONE))
    }

    /// Says that something was done: a sentence for people, `view` for programs.
    pub(super) fn done(
        &self,
        view: &impl Serialize,
        sentence: &(impl ToPrintable + ?Sized),
    ) -> Outcome {
        self.print(view, |_| sentence.to_printable())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_item_is_processed_after_the_pipe_closes() {
        let mut processed = Vec::new();
        let act = async |_: &mut Session, item: &u8| -> Outcome {
            processed.push(*item);
            Err(io::Error::from(io::ErrorKind::BrokenPipe).into())
        };
        let outcome = client(&GlobalArgs::default(), async |s| s.each(&[1, 2, 3], act).await);
        assert!(crate::is_broken_pipe(&outcome.unwrap_err()));
        assert_eq!(processed, [1, 2, 3]);
    }
}
