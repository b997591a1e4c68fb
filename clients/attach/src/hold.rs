//! Keeps an interactive job running while this process works with it from outside.

use std::{collections::BTreeMap, pin::pin};

use rowen_client::{CallError, Client};

use crate::{
    connection::{Session, Streams},
    exchange::Event,
    request::{Ending, Request},
};

/// The command of a job that [`hold`] keeps running. It prints its environment and an empty entry, and then reads its
/// exit code.
pub const HOLDER: [&str; 3] =
    ["sh", "-c", r#"env -0; printf '\0'; read -r code; exit "${code:-0}""#];

/// Starts a job's [`HOLDER`], and calls `work` with the job's environment. The job exits with the code that `work`
/// returns. If the job ends first, `work` is dropped.
pub async fn hold(
    client: &mut Client,
    job: &str,
    work: impl AsyncFnOnce(BTreeMap<String, String>) -> u8,
) -> Result<Ending, CallError> {
    let (session, Streams { input, control: _control, mut events }) =
        Session::new(Request::main(job));
    let local = async {
        let mut printed = Vec::new();
        while !printed.ends_with(b"\0\0") {
            if let Event::Output { stderr: false, bytes, .. } = events.recv().await? {
                printed.extend(bytes);
            }
        }
        let printed = String::from_utf8_lossy(&printed);
        let variables = printed.split('\0').filter_map(|entry| entry.split_once('='));
        let mut work =
            pin!(work(variables.map(|(name, value)| (name.into(), value.into())).collect()));
        let mut is_working = true;
        loop {
            tokio::select! {
                code = &mut work, if is_working => {
                    is_working = false;
                    let _ = input.send(format!("{code}\n").into_bytes()).await;
                }
                event = events.recv() => if let Event::Notice(text) = event? {
                    rowen_terminal::note(&format!("rowen: {text}"));
                },
            }
        }
    };
    let (ending, _): (_, Option<()>) = tokio::join!(session.run(client), local);
    ending
}
