//! State shared by all client subcommands: the cluster client, the output destination, and helpers that print results.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use rowen_client::{CallError, Client, ToPrintable, note};
use serde::ser::{Serialize, SerializeStruct as _, Serializer};
use tokio::runtime::Builder;

use crate::exit::{DONE, Outcome};
use crate::global::GlobalArgs;
use crate::output::Output;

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
    pub(super) out: Output,
}

/// Runs a verb that asks a cluster.
pub(super) fn client(
    global: &GlobalArgs,
    verb: impl AsyncFnOnce(&mut Session) -> Outcome,
) -> Outcome {
    let mut session =
        Session { client: Client::new(&global.cluster), out: Output::new(global.output) };
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(verb(&mut session))
}

impl Session {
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

    /// Does `act` to each of `items`, also when one is refused. The first refusal is the error, later ones are printed.
    pub(super) async fn each<T>(
        &mut self,
        items: &[T],
        mut act: impl AsyncFnMut(&mut Session, &T) -> Outcome,
    ) -> Outcome {
        let mut refused = None;
        for item in items {
            match act(self, item).await {
                Ok(_) => {}
                Err(error) if !matches!(error.downcast_ref(), Some(CallError::Refused { .. })) => {
                    return Err(error);
                }
                Err(error) if refused.is_none() => refused = Some(error),
                Err(error) => note(&format!("error: {error}")),
            }
        }
        refused.map_or(Ok(ExitCode::from(DONE)), Err)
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

    /// Says that one thing was changed: programs see `{"node": "n1", "index": 7}`.
    pub(super) fn changed(
        &self,
        noun: &'static str,
        name: &str,
        index: u64,
        sentence: &str,
    ) -> Outcome {
        self.done(&Changed { noun, name, index }, sentence)
    }
}

/// See [`Session::changed`].
struct Changed<'a> {
    noun: &'static str,
    name: &'a str,
    /// Log index that made it durable.
    index: u64,
}

impl Serialize for Changed<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut view = serializer.serialize_struct("Changed", 2)?;
        view.serialize_field(self.noun, self.name)?;
        view.serialize_field("index", &self.index)?;
        view.end()
    }
}
