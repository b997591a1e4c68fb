//! The order of one queue's waiting jobs: by priority, then by the recent usage of each team for its weight, from the
//! outermost team inward, then by that of the user, and then by age.

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
};

use rowen_state::{
    Cluster,
    model::{JobId, QueueId},
    scheduler::{
        jobs::{Job, JobSpec},
        queues::Queue,
        teams::Teams,
    },
};

use super::Book;

/// The teams and users that compete at one level of the tree of teams.
#[derive(Default)]
pub(super) struct Turns<'a> {
    all: Vec<(Party<'a>, Jobs<'a>)>,
    /// Those that have jobs left, each with a rank that it once had. A rank never falls during a cycle.
    heap: BinaryHeap<Reverse<(Rank, usize)>>,
}

/// The priority of a party's next job, the party's recent usage, and the job's age. The lowest rank goes first.
type Rank = (Reverse<u32>, u128, JobId);

const UNRANKED: Rank = (Reverse(u32::MAX), 0, JobId(0));

/// A team or a user, with the recent usage that the state has recorded.
struct Party<'a> {
    /// The team's account. For a user, that of the job's team, or else the job's queue.
    holder: Option<&'a Queue>,
    user: Option<Cow<'a, str>>,
    spent_gpu_ms: u64,
}

enum Jobs<'a> {
    /// In reverse order.
    OfUser(Vec<&'a Job>),
    OfTeam(Turns<'a>),
}

/// A job that has not been submitted.
pub(super) struct Newcomer<'a> {
    /// Its teams from the outermost inward, and then its user.
    path: Vec<Party<'a>>,
    priority: u32,
}

impl<'a> Turns<'a> {
    /// The turns of a queue's `jobs`, which come by priority and age.
    pub(super) fn new(view: &'a Cluster, queue: Option<&'a Queue>, jobs: Vec<&'a Job>) -> Self {
        let mut by_team = BTreeMap::<_, BTreeMap<_, Vec<&Job>>>::new();
        for job in jobs.into_iter().rev() {
            let users = by_team.entry(job.spec.team.as_deref()).or_default();
            users.entry(job.spec.counted_user()).or_default().push(job);
        }
        let (mut root, mut positions) = (Turns::default(), BTreeMap::<QueueId, usize>::new());
        for (team, users) in by_team {
            let (mut level, line) = (&mut root, teams_from_top(view, team));
            for team in &line {
                let add = || level.add(Party::team(view, team), Jobs::OfTeam(Turns::default()));
                let at = *positions.entry(team.id).or_insert_with(add);
                let Jobs::OfTeam(below) = &mut level.all[at].1 else {
                    unreachable!("a team was added")
                };
                level = below;
            }
            for (user, jobs) in users {
                level.add(
                    Party::user(view, line.last().copied().or(queue), user),
                    Jobs::OfUser(jobs),
                );
            }
        }
        root
    }

    /// One turn for all `jobs`.
    pub(super) fn in_order(mut jobs: Vec<&'a Job>) -> Self {
        jobs.reverse();
        let mut turns = Turns::default();
        if !jobs.is_empty() {
            turns.add(Party::NOBODY, Jobs::OfUser(jobs));
        }
        turns
    }

    fn add(&mut self, party: Party<'a>, jobs: Jobs<'a>) -> usize {
        self.heap.push(Reverse((UNRANKED, self.all.len())));
        self.all.push((party, jobs));
        self.all.len() - 1
    }

    pub(super) fn is_empty(&self) -> bool {
        self.heap.is_empty()
    }

    /// Takes the next job, unless the `newcomer` precedes it.
    pub(super) fn pop(
        &mut self,
        book: &Book<'_>,
        newcomer: Option<&Newcomer<'_>>,
    ) -> Option<&'a Job> {
        self.pop_before(book, newcomer.map(|one| (&one.path[..], one.priority)))
    }

    fn pop_before(
        &mut self,
        book: &Book<'_>,
        newcomer: Option<(&[Party<'_>], u32)>,
    ) -> Option<&'a Job> {
        let at = self.first(book)?;
        let mut below = None;
        if let Some(([own, path @ ..], priority)) = newcomer {
            if own.is_same_team(&self.all[at].0) {
                below = Some((path, priority));
            } else if (Reverse(priority), own.had(book), JobId(u64::MAX))
                < rank(&mut self.all[at], book)?
            {
                return None;
            }
        }
        let (job, is_last) = match &mut self.all[at].1 {
            Jobs::OfUser(jobs) => (jobs.pop()?, jobs.is_empty()),
            Jobs::OfTeam(turns) => (turns.pop_before(book, below)?, turns.is_empty()),
        };
        if is_last {
            self.heap.pop();
        }
        Some(job)
    }

    /// The position of the party with the lowest rank.
    fn first(&mut self, book: &Book<'_>) -> Option<usize> {
        while self.heap.len() > 1 {
            let mut first = self.heap.peek_mut()?;
            let Reverse((known, at)) = *first;
            match rank(&mut self.all[at], book)? {
                new if new == known => break,
                new => *first = Reverse((new, at)),
            }
        }
        self.heap.peek().map(|Reverse((_, at))| *at)
    }
}

fn rank((party, jobs): &mut (Party<'_>, Jobs<'_>), book: &Book<'_>) -> Option<Rank> {
    let next = jobs.peek(book)?;
    Some((Reverse(next.spec.priority), party.had(book), next.turn()))
}

impl<'a> Jobs<'a> {
    fn peek(&mut self, book: &Book<'_>) -> Option<&'a Job> {
        match self {
            Jobs::OfUser(jobs) => jobs.last().copied(),
            Jobs::OfTeam(turns) => turns.first(book).and_then(|at| turns.all[at].1.peek(book)),
        }
    }
}

impl<'a> Party<'a> {
    const NOBODY: Party<'a> = Party { holder: None, user: None, spent_gpu_ms: 0 };

    fn team(view: &Cluster, account: &'a Queue) -> Self {
        Party { holder: Some(account), user: None, spent_gpu_ms: account.spent_at(view.now_ms()) }
    }

    fn user(view: &Cluster, holder: Option<&'a Queue>, name: Cow<'a, str>) -> Self {
        let spent_gpu_ms = holder.map_or(0, |holder| holder.user(&name).spent_at(view.now_ms()));
        Party { holder, user: Some(name), spent_gpu_ms }
    }

    /// The recent usage for its weight, including what the cycle has given it. A user's weight is 1.
    fn had(&self, book: &Book<'_>) -> u128 {
        let spent_gpu_ms = u128::from(self.spent_gpu_ms);
        match (self.holder, &self.user) {
            (None, _) => 0,
            (Some(holder), Some(user)) => spent_gpu_ms + book.added_gpu_ms_of(holder, user),
            (Some(team), None) => {
                (spent_gpu_ms + book.added_gpu_ms(team)) / u128::from(team.spec.weight)
            }
        }
    }

    fn is_same_team(&self, other: &Party<'_>) -> bool {
        let team =
            |party: &Party<'_>| party.holder.filter(|_| party.user.is_none()).map(|team| team.id);
        team(self).is_some() && team(self) == team(other)
    }
}

impl<'a> Newcomer<'a> {
    /// A job of the team and user of `owner`. Without one, only its priority counts.
    pub(super) fn new(
        view: &'a Cluster,
        queue: &'a Queue,
        owner: Option<&JobSpec>,
        priority: u32,
    ) -> Self {
        let Some(spec) = owner else { return Newcomer { path: vec![Party::NOBODY], priority } };
        let line = teams_from_top(view, spec.team.as_deref());
        let user = Party::user(
            view,
            line.last().copied().or(Some(queue)),
            spec.counted_user().into_owned().into(),
        );
        let teams = line.into_iter().map(|team| Party::team(view, team));
        Newcomer { path: teams.chain([user]).collect(), priority }
    }
}

fn teams_from_top<'a>(view: &'a Cluster, team: Option<&str>) -> Vec<&'a Queue> {
    let mut line: Vec<_> = team.into_iter().flat_map(|team| Teams::of(view).line(team)).collect();
    line.reverse();
    line
}
