//! Tracks the ranks of a PMIx step on one worker, and decides when to abort the step. This module performs no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use rowen_session::pmi::{Action, describe_missing};

use super::messages::{Report, ranks_by_node};

/// A worker's data must fit in one frame, and gRPC limits a message to 4 MiB.
const MAX_FENCE_MIB: usize = 2;
const MAX_MESSAGE_CHARS: usize = 1_000;

pub(super) struct Ranks {
    local: Range<u32>,
    /// A rank is absent until it calls `PMIx_Init`.
    phases: BTreeMap<u32, Phase>,
    /// The ranks that wait in `MPI_Init` for a local rank. The library reports a fence only once all have entered it.
    waiting: BTreeSet<u32>,
    /// The first rank that has exited outside an MPI program, with its exit code.
    first_exit: Option<(u32, i32)>,
    has_aborted: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Initialized,
    Finalized,
}

impl Ranks {
    pub(super) fn new(tasks_per_node: &[u32], node: usize) -> Ranks {
        let local = ranks_by_node(tasks_per_node).nth(node).unwrap_or_default();
        Ranks {
            local,
            phases: BTreeMap::new(),
            waiting: BTreeSet::new(),
            first_exit: None,
            has_aborted: false,
        }
    }

    pub(super) fn report(&mut self, report: Report) -> Option<Action> {
        match report {
            Report::Ready(_) => None,
            Report::Failed(message) => self.abort(1, &format!("PMIx: {message}")),
            Report::Initialized(rank) => self.enter(rank, Phase::Initialized),
            Report::Finalized(rank) => self.enter(rank, Phase::Finalized),
            Report::Fence(data) if data.len() / 4 * 3 > MAX_FENCE_MIB << 20 => {
                let limit = format!("more than {MAX_FENCE_MIB} MiB; run fewer tasks on each node");
                self.abort(1, &format!("PMIx: the tasks on this node published {limit}"))
            }
            Report::Fence(data) => {
                Some(Action::Fence([(format!("{:010}", self.local.start), data)].into()))
            }
            Report::Abort { rank, code, message } => {
                let text = format!("rank {rank}: called MPI_Abort with code {code}");
                match message.as_str() {
                    "" | "N/A" => self.abort(code, &text),
                    _ => self.abort(code, &format!("{text}: {message}")),
                }
            }
        }
    }

    /// Aborts the step if the peers of an exited task would wait forever. That includes a failure before `MPI_Init`.
    pub(super) fn exited(&mut self, local: usize, code: i32) -> Option<Action> {
        let rank = self.local.clone().nth(local)?;
        let problem = match (self.phases.get(&rank), code) {
            (Some(Phase::Finalized), _) | (None, 0) => {
                self.first_exit.get_or_insert((rank, code));
                return self.abort_if_stuck();
            }
            (None, _) => "failed before MPI_Init",
            (Some(Phase::Initialized), _) => "exited without calling MPI_Finalize",
        };
        self.abort(code.max(1), &format!("rank {rank}: {problem}"))
    }

    fn enter(&mut self, rank: u32, phase: Phase) -> Option<Action> {
        if !self.local.contains(&rank) {
            return None;
        }
        self.phases.insert(rank, phase);
        match phase {
            Phase::Initialized => self.waiting.insert(rank),
            Phase::Finalized => self.waiting.remove(&rank),
        };
        if self.local.clone().all(|rank| self.phases.get(&rank) == Some(&Phase::Initialized)) {
            self.waiting.clear();
        }
        self.abort_if_stuck()
    }

    /// The step's client detects the other case, in which all ranks of this worker have exited.
    fn abort_if_stuck(&mut self) -> Option<Action> {
        let (rank, code) = self.first_exit.filter(|_| !self.waiting.is_empty())?;
        self.abort(code.max(1), &describe_missing(rank))
    }

    /// Only the first cause is reported, because the other ranks usually fail as a result.
    fn abort(&mut self, code: i32, message: &str) -> Option<Action> {
        let is_first = !std::mem::replace(&mut self.has_aborted, true);
        is_first.then(|| Action::Abort { code, message: printable(message) })
    }
}

/// Makes a text from a task or from the library safe to print on one line of a terminal.
pub(super) fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_MESSAGE_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::{Report::*, *};

    /// Applies the reports on the worker with ranks 2 and 3. Then rank 3 exits with `code`.
    #[track_caller]
    fn check(reports: Vec<Report>, code: i32, expect: &str) {
        check_with_later(reports, code, vec![], expect);
    }

    /// Also applies the `later` reports after the exit.
    #[track_caller]
    fn check_with_later(reports: Vec<Report>, code: i32, later: Vec<Report>, expect: &str) {
        let mut ranks = Ranks::new(&[2, 2, 1], 1);
        let mut actions: Vec<_> = reports.into_iter().filter_map(|one| ranks.report(one)).collect();
        actions.extend(ranks.exited(1, code));
        actions.extend(later.into_iter().filter_map(|one| ranks.report(one)));
        let describe = |action: &Action| match action {
            Action::Abort { code, message } => format!("{code}, {message}"),
            other => format!("{other:?}"),
        };
        assert_eq!(actions.iter().map(describe).collect::<Vec<_>>().join("; "), expect);
    }

    #[test]
    fn an_exit_aborts_the_step_only_if_peers_would_wait() {
        let unfinalized = "rank 3: exited without calling MPI_Finalize";
        check(vec![], 0, "");
        check(vec![Initialized(3), Finalized(3)], 5, "");
        check(vec![], 5, "5, rank 3: failed before MPI_Init");
        check(vec![Initialized(3), Finalized(2)], 139, &format!("139, {unfinalized}"));
        check(vec![Initialized(3), Finalized(3), Initialized(3)], 0, &format!("1, {unfinalized}"));
    }

    #[test]
    fn a_successful_exit_aborts_the_step_once_a_peer_starts_a_program() {
        let missing = format!("1, {}", describe_missing(3));
        check(vec![Initialized(2)], 0, &missing);
        check_with_later(vec![], 0, vec![Initialized(2)], &missing);
        // A script can run several programs, and rank 3 takes part in only the first.
        let first = || vec![Initialized(2), Initialized(3), Finalized(3)];
        check_with_later(first(), 0, vec![Finalized(2)], "");
        check_with_later(first(), 0, vec![Finalized(2), Initialized(2)], &missing);
        check(first().into_iter().chain([Finalized(2), Initialized(2)]).collect(), 0, &missing);
    }

    #[test]
    fn only_the_first_cause_is_reported() {
        let abort = Abort { rank: 3, code: 7, message: "bad\x1binput".into() };
        let expect = "7, rank 3: called MPI_Abort with code 7: bad input";
        check(vec![Initialized(3), abort, Failed("gone".into())], 7, expect);
    }

    #[test]
    fn a_fence_must_fit_in_a_frame() {
        check(vec![Fence("AAAA".into())], 0, r#"Fence({"0000000002": "AAAA"})"#);
        let expect = "1, PMIx: the tasks on this node published more than 2 MiB; run fewer tasks on each node";
        check(vec![Fence("A".repeat(3 << 20))], 0, expect);
    }
}
