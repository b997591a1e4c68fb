//! Monitors the certificate in a directory and logs a warning when it is about to expire. The operator can configure a
//! command that renews it with any CA.

use std::{
    path::Path,
    process::Stdio,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use tokio::{
    process::Command,
    time::{sleep, timeout},
};

use crate::{Certificate, Credentials};

/// A certificate is renewed in the last third of its time, but no more than this long before its end.
const EARLY_S: u64 = 30 * 86_400;
/// Time between two looks at the certificate, and between two runs of the command. Near the end both get shorter.
const LOOK: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(3_600)];
/// How long the command may take.
const COMMAND_LIMIT: Duration = Duration::from_secs(300);
/// A command that is still running after this time is reported in the log.
const SLOW: Duration = Duration::from_secs(5);
/// New files are seen within this time.
const SEEN: Duration = Duration::from_secs(2);

impl Certificate {
    /// Whether it should be renewed now. `now_s`: Unix time.
    pub fn is_ending(&self, now_s: u64) -> bool {
        let valid_s = self.expires_s.saturating_sub(self.issued_s);
        self.expires_s.saturating_sub(now_s) < EARLY_S.min(valid_s / 3)
    }

    /// When it expires, as a sentence: `the certificate of agent/n1 expires in 12 days`.
    pub fn end(&self, now_s: u64) -> String {
        let left_s = self.expires_s.saturating_sub(now_s);
        let left = match left_s {
            0 => return format!("the certificate of {} has expired", self.identity),
            1..7_200 => format!("{left_s} s"),
            7_200..172_800 => format!("{} hours", left_s / 3_600),
            _ => format!("{} days", left_s / 86_400),
        };
        format!("the certificate of {} expires in {left}", self.identity)
    }
}

/// Looks after the certificate of `credentials`, and never returns. `renew` is a command for `sh`. It finds the folder
/// in `ROWEN_TLS` and writes new files there.
pub async fn keep_valid(credentials: Arc<Credentials>, renew: Option<String>) {
    let mut told = None;
    loop {
        let now_s = unix_s();
        let ending = credentials.certificate().filter(|own| own.is_ending(now_s));
        let left_s = ending.as_ref().map_or(u64::MAX, |own| own.expires_s.saturating_sub(now_s));
        if let Some(own) = ending {
            let renewed = match &renew {
                Some(command) => renewed(&credentials, command).await,
                None => Err("replace it, for example with `rowen cert issue`".to_owned()),
            };
            let day = (left_s > 0).then_some(left_s / 86_400);
            match renewed {
                Ok(()) => told = None,
                Err(_) if told == Some(day) => {}
                Err(why) => {
                    tracing::warn!("{}: {why}", own.end(now_s));
                    told = Some(day);
                }
            }
        }
        sleep(Duration::from_secs(left_s / 10).clamp(LOOK[0], LOOK[1])).await;
    }
}

async fn renewed(credentials: &Credentials, command: &str) -> Result<(), String> {
    run(command, credentials.dir()).await.map_err(|why| format!("`{command}` failed: {why}"))?;
    sleep(SEEN).await;
    match credentials.certificate() {
        Some(own) if own.is_ending(unix_s()) => {
            Err(format!("`{command}` succeeded but did not write a newer certificate"))
        }
        _ => Ok(()),
    }
}

async fn run(command: &str, dir: &Path) -> Result<(), String> {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).env("ROWEN_TLS", dir).stdin(Stdio::null()).kill_on_drop(true);
    shell.stdout(Stdio::null()).stderr(Stdio::piped()).process_group(0);
    let child = shell.spawn().map_err(|error| error.to_string())?;
    let (group, limit_s) = (child.id(), COMMAND_LIMIT.as_secs());
    let mut output = std::pin::pin!(child.wait_with_output());
    let mut ended = timeout(SLOW, &mut output).await;
    if ended.is_err() {
        tracing::warn!(
            "the certificate renewal command `{command}` is still running; its time limit is {limit_s} s"
        );
        ended = timeout(COMMAND_LIMIT - SLOW, &mut output).await;
    }
    let Ok(ended) = ended else {
        // Killing only the shell would leave one more hanging program behind with each attempt.
        let _ = group.map(|id| killpg(Pid::from_raw(id as i32), Signal::SIGKILL));
        return Err(format!("timed out after {limit_s} s"));
    };
    let ended = ended.map_err(|error| error.to_string())?;
    if ended.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&ended.stderr);
    let last = said.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("no error output");
    Err(format!("{}, {last}", ended.status))
}

pub(crate) fn unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |elapsed| elapsed.as_secs())
}
