//! The scheduling order, as specified in docs/concepts/scheduling.md.
//!
//! Without queues, jobs are ordered by priority and age. Otherwise, queues are ordered by [`Turn`] and then by fair
//! share at each level of the queue tree. Within a queue, jobs are ordered by priority, and then take [`Turns`] by team
//! and user. A queue with the order `shortest` sorts by priority and then by remaining GPU time.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
};

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    model::{JobId, QueueId},
    scheduler::{
        jobs::{Job, JobSpec},
        queues::Queue,
    },
};

use super::{
    Book,
    turns::{Newcomer, Turns},
};
use crate::remaining::Remaining;

/// The groups in which queues are served.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    /// The queue, or one above it, uses less than its guarantee.
    Owed,
    /// No job of the queue has had to wait in this cycle.
    First,
    /// The queue's other jobs must not delay the first waiting job of any queue.
    Later,
}

/// A queue or one of its ancestors, with its recent usage.
struct Level<'a> {
    queue: &'a Queue,
    spent_gpu_ms: u64,
}

/// Queued jobs in the order in which they are tried.
pub(crate) enum Order<'a> {
    /// No queue is defined.
    Plain(Box<dyn Iterator<Item = &'a Job> + 'a>),
    Fair(Fair<'a>),
}

pub(crate) struct Fair<'a> {
    lanes: Vec<Lane<'a>>,
    /// The current lane, which stays current until the queues' usage changes.
    turn: Option<(usize, u64)>,
    /// The lanes, each with a rank that it has had since `ranked` was [`Book::shuffles`]. No rank has fallen since.
    heap: BinaryHeap<Reverse<(Rank, usize)>>,
    ranked: Option<u64>,
}

type Rank = (Turn, Vec<(bool, u128)>);

struct Lane<'a> {
    name: &'a str,
    /// The outermost queue first.
    line: Vec<Level<'a>>,
    /// Queues right below the last of them.
    below: Vec<Level<'a>>,
    /// If the shortest jobs run first, all jobs have one turn.
    turns: Turns<'a>,
    /// A job that has not been submitted. The order ends at its turn.
    newcomer: Option<Newcomer<'a>>,
}

impl<'a> Order<'a> {
    pub(crate) fn new(
        view: &'a Cluster,
        remaining: &Remaining<'_>,
        concerned: impl Fn(JobId) -> bool + 'a,
    ) -> Self {
        Order::of(view, remaining, view.queue_of(concerned))
    }

    /// The order of `jobs`, which come by priority and age.
    pub(crate) fn of(
        view: &'a Cluster,
        remaining: &Remaining<'_>,
        jobs: impl Iterator<Item = &'a Job> + 'a,
    ) -> Self {
        if planted(Bug::PriorityIgnored) {
            let mut jobs: Vec<&Job> = jobs.collect();
            jobs.sort_by_key(|job| job.id);
            return Order::Plain(Box::new(jobs.into_iter()));
        }
        if view.queues().is_empty() {
            return Order::Plain(Box::new(jobs));
        }
        let mut by_queue: BTreeMap<&str, Vec<&Job>> = BTreeMap::new();
        for job in jobs {
            by_queue.entry(&job.spec.queue).or_default().push(job);
        }
        let below = children(view);
        let lanes =
            by_queue.into_iter().map(|(name, jobs)| Lane::new(view, remaining, &below, name, jobs));
        let mut lanes: Vec<Lane<'a>> = lanes.collect();
        // Ties go to the oldest queue.
        if !planted(Bug::QueuesByName) {
            lanes.sort_by_key(Lane::queue_id);
        }
        Order::Fair(Fair { lanes, turn: None, heap: BinaryHeap::new(), ranked: None })
    }

    /// Ends the order where fair share would reach a new job.
    pub(crate) fn until_new(
        mut self,
        view: &'a Cluster,
        remaining: &Remaining<'_>,
        spec: &JobSpec,
    ) -> Self {
        if let Order::Fair(Fair { lanes, .. }) = &mut self
            && let Some(queue) = view.queue_named(&spec.queue)
        {
            let at = lanes.partition_point(|lane| lane.queue_id() < Some(queue.id));
            if lanes.get(at).is_none_or(|lane| lane.name != spec.queue) {
                lanes.insert(
                    at,
                    Lane::new(view, remaining, &children(view), &queue.spec.name, Vec::new()),
                );
            }
            let owner = Some(spec).filter(|_| !remaining.count_in(&spec.queue));
            lanes[at].newcomer = Some(Newcomer::new(view, queue, owner, spec.priority));
        }
        self
    }

    pub(crate) fn next(&mut self, book: &Book<'_>) -> Option<&'a Job> {
        match self {
            Order::Plain(jobs) => jobs.next(),
            Order::Fair(fair) => fair.next(book),
        }
    }

    /// Skips the remaining jobs in the queue of the job that was returned last.
    pub(crate) fn skip_queue(&mut self) {
        if let Order::Fair(Fair { lanes, turn: Some((at, _)), .. }) = self {
            lanes[*at].turns = Turns::default();
        }
    }
}

/// The queues right below each queue.
type Children<'a> = BTreeMap<&'a str, Vec<&'a Queue>>;

fn children(view: &Cluster) -> Children<'_> {
    let mut all = Children::new();
    for queue in view.queues().values() {
        queue.spec.parent.iter().for_each(|parent| all.entry(parent).or_default().push(queue));
    }
    all
}

impl<'a> Fair<'a> {
    fn next(&mut self, book: &Book<'_>) -> Option<&'a Job> {
        let same =
            |(at, changes): &(usize, u64)| *changes == book.changes && !self.lanes[*at].is_empty();
        let at = match self.turn.filter(same) {
            Some((at, _)) => at,
            None => self.first(book)?,
        };
        self.turn = Some((at, book.changes));
        self.lanes[at].next(book)
    }

    /// The lane with the lowest rank that has jobs left.
    fn first(&mut self, book: &Book<'_>) -> Option<usize> {
        let lanes = &self.lanes;
        if self.ranked.replace(book.shuffles) != Some(book.shuffles) {
            let waiting = (0..lanes.len()).filter(|at| !lanes[*at].is_empty());
            self.heap = waiting.map(|at| Reverse((lanes[at].rank(book), at))).collect();
            return self.heap.peek().map(|Reverse((_, at))| *at);
        }
        loop {
            let Reverse((known, at)) = self.heap.pop()?;
            if !lanes[at].is_empty() {
                let rank = lanes[at].rank(book);
                let is_current = rank == known;
                self.heap.push(Reverse((rank, at)));
                if is_current {
                    return Some(at);
                }
            }
        }
    }
}

impl<'a> Lane<'a> {
    fn new(
        view: &'a Cluster,
        remaining: &Remaining<'_>,
        below: &Children<'a>,
        name: &'a str,
        mut jobs: Vec<&'a Job>,
    ) -> Self {
        let shortest = remaining.count_in(name);
        if shortest {
            jobs.sort_by_cached_key(|job| {
                (Reverse(job.spec.priority), remaining.of(job.id, &job.spec))
            });
        }
        let queue = view.queue_named(name);
        let turns = if shortest { Turns::in_order(jobs) } else { Turns::new(view, queue, jobs) };
        let level = |queue: &'a Queue| Level { queue, spent_gpu_ms: queue.spent_at(view.now_ms()) };
        let line = view.queue_line(name).into_iter().rev().map(level).collect();
        let below = below.get(name).into_iter().flatten().copied().map(level).collect();
        Lane { name, line, below, turns, newcomer: None }
    }

    fn queue_id(&self) -> Option<QueueId> {
        self.line.last().map(|own| own.queue.id)
    }

    /// The lane with the lowest rank goes first.
    fn rank(&self, book: &Book<'_>) -> Rank {
        let is_owed = |queue: &Queue| book.goes_first(queue) && !planted(Bug::GuaranteeIgnored);
        let turn = match book.served.contains(self.name) {
            _ if self.line.iter().any(|level| is_owed(level.queue)) => Turn::Owed,
            false => Turn::First,
            true => Turn::Later,
        };
        let Some(own) = self.line.last() else {
            return (turn, vec![(true, u128::MAX)]); // Its jobs were submitted before there were queues.
        };
        let had =
            |level: &Level<'_>| u128::from(level.spent_gpu_ms) + book.added_gpu_ms(level.queue);
        let level = |level: &Level<'_>| {
            (!is_owed(level.queue), had(level) / u128::from(level.queue.spec.weight))
        };
        let mut rank: Vec<(bool, u128)> = self.line.iter().map(level).collect();
        if !self.below.is_empty() {
            // Jobs that were submitted to this queue itself count as one more queue below it, without a guarantee.
            let others: u128 = self.below.iter().map(had).sum();
            rank.push((true, had(own).saturating_sub(others)));
        }
        (turn, rank)
    }

    fn is_empty(&self) -> bool {
        self.turns.is_empty() && self.newcomer.is_none()
    }

    fn next(&mut self, book: &Book<'_>) -> Option<&'a Job> {
        self.turns.pop(book, self.newcomer.as_ref())
    }
}
