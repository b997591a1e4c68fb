//! Determines how far a new leader may advance the cluster clock if it did not follow the previous leader, for example
//! after all replicas have restarted. The cluster clock never moves back, so one wrong system clock must not decide.

use futures::{StreamExt as _, stream::FuturesUnordered};
use rowen_planted::{Bug, planted};

use crate::{
    consensus::{
        clock::{MAX_UNCONFIRMED_MS, catch_up_ms},
        log::Log,
    },
    system_time::wall_ms,
};

/// How often the other replicas are queried before the leader starts without their confirmation.
const ROUNDS: usize = 3;

/// The most by which this replica may advance the cluster clock toward its own system clock.
pub(super) async fn allowed_ms(log: &Log) -> u64 {
    let view = log.view();
    let (state_ms, limit_ms) = (view.now_ms(), catch_up_ms(&view));
    let wanted_ms = wall_ms().saturating_sub(state_ms).min(limit_ms);
    if state_ms == 0 || wanted_ms <= MAX_UNCONFIRMED_MS || planted(Bug::CatchUpAlone) {
        return limit_ms;
    }
    for _ in 0..ROUNDS {
        if let Some(agreed_ms) = ask_voters(log, state_ms + wanted_ms).await {
            return (agreed_ms.saturating_sub(state_ms) + MAX_UNCONFIRMED_MS).min(limit_ms);
        }
    }
    MAX_UNCONFIRMED_MS
}

/// The time that a majority of the voters has reached. Stops waiting for answers as soon as that is about `wanted_ms`.
async fn ask_voters(log: &Log, wanted_ms: u64) -> Option<u64> {
    let voters: Vec<_> = log.replica.members().into_iter().filter(|one| one.voter).collect();
    let others = voters.iter().filter(|one| one.member.id != log.replica.id());
    let mut answers: FuturesUnordered<_> =
        others.map(|one| log.peers.about(&one.member, 0)).collect();
    let mut clocks_ms = vec![wall_ms()];
    loop {
        let agreed_ms = reached_by_majority(&mut clocks_ms, voters.len());
        if agreed_ms.is_some_and(|agreed_ms| agreed_ms + MAX_UNCONFIRMED_MS >= wanted_ms) {
            return agreed_ms;
        }
        match answers.next().await {
            Some(Ok(about)) => clocks_ms.push(about.system_unix_ms),
            Some(Err(_)) => {}
            None => return agreed_ms,
        }
    }
}

/// `None` if too few of the `voters` have reported their clocks.
fn reached_by_majority(clocks_ms: &mut [u64], voters: usize) -> Option<u64> {
    clocks_ms.sort_unstable();
    clocks_ms.iter().rev().nth(voters / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_of_all_voters_must_have_reached_the_time() {
        let check = |clocks: &[u64], voters| reached_by_majority(&mut clocks.to_vec(), voters);
        assert_eq!(check(&[900], 1), Some(900));
        assert_eq!(check(&[900], 3), None);
        assert_eq!(check(&[900, 50], 3), Some(50));
        assert_eq!(check(&[900, 50, 51], 3), Some(51));
        assert_eq!(check(&[50, 1, 51], 3), Some(50));
        assert_eq!(check(&[900, 900, 50], 5), Some(50));
    }
}
