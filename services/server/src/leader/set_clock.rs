//! Advances the cluster clock for an operator.
//!
//! The change cannot be undone and can end every job that has a time limit, so it never relies on a single machine's
//! clock if there are several: the caller and most replicas must have reached the new time.

use rowen_api::v1;
use rowen_planted::{Bug, planted};
use rowen_state::command::Command;
use tonic::Status;

use crate::{consensus::log::Log, identity::principal::Principal, system_time::wall_ms};

/// How far the caller's clock can be ahead of the replicas before the request is treated as a mistake.
const TOLERANCE_MS: u64 = 60_000;

/// Handles `SetClock`. A request that fails changes nothing.
pub(crate) async fn run(
    log: &Log,
    principal: &Principal,
    request: v1::SetClockRequest,
) -> Result<v1::SetClockResponse, Status> {
    log.read().await?; // only the leader has a clock
    let agreed_ms = agreed_ms(request.now_ms, system_clocks(log).await)?;
    advance(log, principal, agreed_ms).await
}

/// Advances the clocks of the state and of the leader to `to_ms`.
pub(crate) async fn advance(
    log: &Log,
    principal: &Principal,
    to_ms: u64,
) -> Result<v1::SetClockResponse, Status> {
    let clock = log.clock()?;
    let now_ms = clock.now_ms();
    let by_ms = to_ms.saturating_sub(now_ms);
    // The leader's clock moves only after apply has accepted the new time. If it moved first and apply rejected the
    // jump, apply would also reject every later entry.
    if planted(Bug::RejectedClockKept) {
        clock.advance(to_ms);
    }
    let index = log.commit_at(now_ms + by_ms, principal, None, Command::Tick).await?.index;
    if principal.rehearsal.is_none() {
        clock.advance(now_ms + by_ms);
    }
    Ok(v1::SetClockResponse { index, by_ms })
}

/// The system time of this replica, and of each other replica that reports one.
async fn system_clocks(log: &Log) -> Vec<u64> {
    let members = log.replica.members();
    let others = members.iter().filter(|status| status.member.id != log.replica.id());
    let answers = others.map(|status| log.peers.about(&status.member, 0));
    let answers = futures::future::join_all(answers).await;
    let reported = answers.into_iter().flatten().map(|about| about.system_unix_ms);
    reported.filter(|unix_ms| *unix_ms > 0).chain([wall_ms()]).collect()
}

/// The latest time that the caller and more than half of `replicas_ms` have reached.
fn agreed_ms(caller_ms: u64, mut replicas_ms: Vec<u64>) -> Result<u64, Status> {
    if planted(Bug::CallerClockTrusted) {
        return Ok(caller_ms);
    }
    replicas_ms.sort_unstable();
    let majority_ms = replicas_ms[(replicas_ms.len() - 1) / 2];
    let ahead_ms = caller_ms.saturating_sub(majority_ms);
    if ahead_ms > TOLERANCE_MS {
        return Err(Status::failed_precondition(format!(
            "cannot set the cluster clock: this machine's system clock is {} s ahead of the \
             replicas' system clocks; correct the clocks that are wrong, and try again",
            ahead_ms / 1_000
        )));
    }
    Ok(caller_ms.min(majority_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All times are in seconds. `None` means that the request is rejected.
    #[track_caller]
    fn check(caller_s: u64, replicas_s: &[u64], expect_s: Option<u64>) {
        let replicas_ms = replicas_s.iter().map(|s| s * 1_000).collect();
        assert_eq!(agreed_ms(caller_s * 1_000, replicas_ms).ok().map(|ms| ms / 1_000), expect_s);
    }

    #[test]
    fn the_caller_and_most_replicas_must_have_reached_the_new_time() {
        check(500, &[500], Some(500));
        check(560, &[500], Some(500));
        check(561, &[500], None);
        check(500, &[9_000], Some(500));
        // One replica with a wrong clock can neither confirm nor block a change.
        check(9_000, &[9_000, 500, 501], None);
        check(9_000, &[9_000, 500], None);
        check(500, &[501, 1, 500], Some(500));
    }
}
