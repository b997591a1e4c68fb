//! The daily ledger: the class of every GPU-microsecond, the tokens, and the cost of harvesting, by day and [`Line`].
//! See `docs/designs/0042-gpu-time-ledger.md`.
//!
//! A node's time is booked when its classes change, and at midnight. Readers add the time since then.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, ops::RangeInclusive};

use imbl::OrdMap;
use rowen_derive::Deserialize;
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    Cluster,
    model::{AllocationId, Feature, NodeId, Table, codec},
    scheduler::{
        accounting::{
            classes::{self, Portion},
            closed_day::{ClosedDay, in_gpu_ms},
            sums::{Line, Measure, Sums},
        },
        goodput::SalesCost,
        jobs::{GpuTime, spec::DAY_MS},
        nodes::Allocation,
    },
};

/// The number of days before today that are kept: 13 months.
pub const KEPT_DAYS: u32 = 397;
/// With this many lines, further users and queues share a line for each team. With twice as many, the teams do too.
const DETAILED_LINES: usize = 65_536;

/// A [`Line`] with the number by which rows refer to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NumberedLine {
    number: u32,
    line: Line,
    /// No later day has a row for it.
    last_day: u32,
}

/// The classes that a node has had since its time was last booked, each with the number of its line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeClasses {
    node: NodeId,
    since_ms: u64,
    portions: Vec<(Portion, u32)>,
}

/// A row that can still change. Its classes are in GPU-microseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenRow {
    day: u32,
    line: u32,
    sums: Sums,
}

/// The parts of the ledger that are not tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LedgerHead {
    /// When the record began.
    since_ms: Option<u64>,
    /// The day of the last entry.
    today: u32,
    last_line: u32,
    /// The sums of all days that were ever closed.
    closed: Sums,
}

/// The ledger in a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LedgerRows {
    head: LedgerHead,
    lines: Vec<NumberedLine>,
    nodes: Vec<NodeClasses>,
    open: Vec<OpenRow>,
    closed: Vec<ClosedDay>,
}

/// Where the GPU time of each day went.
#[derive(Clone, Debug)]
pub struct Ledger {
    head: LedgerHead,
    lines: Table<u32, NumberedLine>,
    /// The number of each line, by the hash of its names.
    numbers: OrdMap<u128, u32>,
    nodes: Table<NodeId, NodeClasses>,
    /// Today and yesterday, and what has arrived late for earlier days. By day and line.
    open: Table<(u32, u32), OpenRow>,
    closed: Table<u32, ClosedDay>,
}

/// The day in UTC that contains a Unix time, counted from 1970.
pub fn day_of(unix_ms: u64) -> u32 {
    (unix_ms / DAY_MS) as u32
}

fn hash_of(line: &Line) -> u128 {
    let mut bytes = Vec::with_capacity(128);
    codec::canonical(line, &mut bytes);
    xxh3_128(&bytes)
}

impl NodeClasses {
    /// The time until `now_ms` that is not booked yet, as the day, the line, the class and the GPU-microseconds.
    fn unbooked(&self, now_ms: u64) -> impl Iterator<Item = (u32, u32, Measure, u64)> {
        let first = day_of(self.since_ms).max(day_of(now_ms).saturating_sub(KEPT_DAYS));
        let days = (first..=day_of(now_ms)).map(move |day| {
            let start_ms = u64::from(day) * DAY_MS;
            (day, now_ms.min(start_ms + DAY_MS).saturating_sub(self.since_ms.max(start_ms)))
        });
        days.filter(|(_, ms)| *ms > 0).flat_map(|(day, ms)| {
            self.portions
                .iter()
                .map(move |(one, line)| (day, *line, one.class, ms * u64::from(one.milli)))
        })
    }
}

/// Recording.
impl Ledger {
    /// Ends an entry: classifies the nodes that it has changed, and closes the days that have ended.
    pub(crate) fn follow(cluster: &mut Cluster) {
        let now_ms = cluster.meta.now_ms;
        if !cluster.has(Feature::Ledger) || now_ms == 0 {
            return;
        }
        if cluster.ledger.head.since_ms.is_none() || cluster.ledger.head.today != day_of(now_ms) {
            cluster.ledger.head.since_ms.get_or_insert(now_ms);
            cluster.ledger.head.today = day_of(now_ms);
            Ledger::follow_all(cluster);
            return cluster.ledger.close_days();
        }
        let mut nodes = cluster.nodes.dirty();
        if !cluster.fillers.is_empty() {
            let changed = cluster
                .allocations
                .dirty()
                .into_iter()
                .filter_map(|id| cluster.allocations.get(id));
            nodes.extend(
                changed.filter(|one| one.owner.filler().is_some()).flat_map(Allocation::nodes),
            );
        }
        if cluster.reservations.has_changed() {
            nodes = cluster.nodes.iter().map(|(id, _)| id).collect();
        }
        nodes.into_iter().for_each(|node| Ledger::follow_node(cluster, node, false));
    }

    /// Books the time of all nodes, and reads their names again.
    pub(crate) fn follow_all(cluster: &mut Cluster) {
        if cluster.ledger.head.since_ms.is_none() {
            return;
        }
        let known = cluster.ledger.nodes.iter().map(|(id, _)| id);
        for id in known.filter(|id| !cluster.nodes.contains(*id)).collect::<Vec<_>>() {
            cluster.ledger.book(id, cluster.meta.now_ms);
            cluster.ledger.nodes.remove(id);
        }
        for id in cluster.nodes.iter().map(|(id, _)| id).collect::<Vec<_>>() {
            Ledger::follow_node(cluster, id, true);
        }
    }

    fn follow_node(cluster: &mut Cluster, id: NodeId, renames: bool) {
        let Some(node) = cluster.nodes.get(id).filter(|node| !node.gpus.is_empty()) else { return };
        let (new, now_ms) = (classes::portions(cluster, node), cluster.meta.now_ms);
        let old = cluster.ledger.nodes.get(id).filter(|_| !renames).map(|old| &old.portions[..]);
        if old.is_some_and(|old| old.iter().map(|(one, _)| one).eq(&new)) {
            return;
        }
        let is_leased = |one: &Portion| one.class == Measure::Leased;
        let named = new.into_iter().map(|one| {
            let same = old.unwrap_or_default().iter().find(|(known, _)| {
                (known.attempt, is_leased(known)) == (one.attempt, is_leased(&one))
            });
            (one, same.map(|(_, line)| *line).ok_or_else(|| classes::line(cluster, node, &one)))
        });
        let (named, ledger) = (named.collect::<Vec<_>>(), &mut cluster.ledger);
        ledger.book(id, now_ms);
        let numbered = named.into_iter().map(|(one, line)| {
            (one, line.unwrap_or_else(|line| ledger.number(line, day_of(now_ms))))
        });
        let portions = numbered.collect();
        ledger.nodes.insert(id, NodeClasses { node: id, since_ms: now_ms, portions });
    }

    /// Adds a node's unbooked time to the rows. The caller must then move its `since_ms`.
    fn book(&mut self, id: NodeId, now_ms: u64) {
        let Some(classes) = self.nodes.get(id) else { return };
        for (day, line, class, us) in classes.unbooked(now_ms) {
            row(&mut self.open, day, line)[class] += us;
        }
    }

    /// Moves the time that an agent has just measured for a task from [`Measure::Unmeasured`] to its class.
    pub(crate) fn measure(cluster: &mut Cluster, attempt: AllocationId, rank: usize, new: GpuTime) {
        let (now_ms, ledger) = (cluster.meta.now_ms, &mut cluster.ledger);
        let Some(attempt) = cluster.allocations.get(attempt) else { return };
        let (task, milli) = (&attempt.tasks[rank], u64::from(attempt.resources.taken_milli()));
        let mut portions = ledger.nodes.get(task.node).into_iter().flat_map(|node| &node.portions);
        let own = portions
            .find(|(one, _)| one.attempt == Some(attempt.id) && one.class == Measure::Unmeasured);
        let Some(&(_, line)) = own.filter(|_| new.total_ms() > 0) else { return };
        ledger.book(task.node, now_ms);
        ledger.nodes.get_mut(task.node).expect("it has portions").since_ms = now_ms;
        // The measured time is the most recent, so it reaches into yesterday only if today is too short.
        let today_us = now_ms % DAY_MS * milli * u64::from(task.gpus.count());
        let mut left_us = new.total_ms().saturating_mul(1_000);
        for (day, most_us) in
            [(day_of(now_ms), today_us), (day_of(now_ms).wrapping_sub(1), u64::MAX)]
        {
            let Some(OpenRow { sums, .. }) = ledger.open.get_mut((day, line)) else { continue };
            let us = left_us.min(most_us).min(sums[Measure::Unmeasured]);
            let idle_us =
                (u128::from(us) * u128::from(new.idle_ms) / u128::from(new.total_ms())) as u64;
            sums[Measure::Unmeasured] -= us;
            sums[Measure::Wasted] += idle_us;
            sums[Measure::Active] += us - idle_us;
            left_us -= us;
        }
    }

    /// Records what an attempt has lost to fillers and leases. It counts where its first worker ran.
    pub(crate) fn add_cost(cluster: &mut Cluster, attempt: &Allocation, cost: SalesCost) {
        let job = attempt.owner.job().and_then(|id| cluster.jobs.get(id));
        let Some(node) = cluster.nodes.get(attempt.tasks[0].node) else { return };
        let line = classes::line_of_job(cluster, node, job);
        Ledger::change(cluster, line, cluster.meta.now_ms, |sums| {
            sums[Measure::DelayedStarts] += cost.delayed_starts;
            sums[Measure::DelayGpuMs] += cost.delay_gpu_ms;
            sums[Measure::Preemptions] += cost.preemptions;
            sums[Measure::LostGpuMs] += cost.lost_gpu_ms;
        });
    }

    /// Changes the counts of a line on the day of `at_ms`, unless the record began later.
    pub(crate) fn change(
        cluster: &mut Cluster,
        line: Line,
        at_ms: u64,
        change: impl FnOnce(&mut Sums),
    ) {
        let ledger = &mut cluster.ledger;
        if ledger.head.since_ms.is_some_and(|since_ms| day_of(since_ms) <= day_of(at_ms)) {
            let line = ledger.number(line, day_of(cluster.meta.now_ms));
            change(row(&mut ledger.open, day_of(at_ms), line));
        }
    }

    /// The number of a line, or of a coarser one if there are too many.
    fn number(&mut self, mut line: Line, today: u32) -> u32 {
        let mut hash = hash_of(&line);
        for limit in [DETAILED_LINES, 2 * DETAILED_LINES] {
            if self.lines.len() >= limit && !self.numbers.contains_key(&hash) {
                let Line { tenant, team, user, queue, .. } = &mut line;
                let names =
                    [user, queue, team, tenant].into_iter().take(2 * limit / DETAILED_LINES);
                names.filter(|name| !name.is_empty()).for_each(|name| *name = Line::OTHER.into());
                hash = hash_of(&line);
            }
        }
        let Some(&number) = self.numbers.get(&hash) else {
            self.head.last_line += 1;
            let number = self.head.last_line;
            self.numbers.insert(hash, number);
            self.lines.insert(number, NumberedLine { number, line, last_day: today });
            return number;
        };
        if self.lines.get(number).is_some_and(|known| known.last_day < today) {
            self.lines.get_mut(number).expect("just read").last_day = today;
        }
        number
    }

    /// Packs the days before yesterday, and drops what has expired.
    fn close_days(&mut self) {
        let (today, mut days) = (self.head.today, BTreeMap::<u32, Vec<(u32, Sums)>>::new());
        for row in self.open.values_before((today.saturating_sub(1), 0)) {
            days.entry(row.day).or_default().push((row.line, row.sums));
        }
        for (day, rows) in days {
            rows.iter().for_each(|(line, _)| _ = self.open.remove((day, *line)));
            let mut all: BTreeMap<u32, Sums> =
                self.closed.get(day).into_iter().flat_map(ClosedDay::rows).collect();
            for (line, sums) in in_gpu_ms(rows) {
                self.head.closed.add(&sums);
                all.entry(line).or_default().add(&sums);
            }
            self.closed.insert(day, ClosedDay::new(day, all));
        }
        let oldest = today.saturating_sub(KEPT_DAYS);
        for day in self.closed.values_before(oldest).map(|one| one.day).collect::<Vec<_>>() {
            self.closed.remove(day);
        }
        // A gap in the log of up to a week lets a node book days after the last use of its lines.
        let unused = self.lines.values().filter(|one| one.last_day + 8 < oldest);
        for (number, hash) in unused.map(|one| (one.number, hash_of(&one.line))).collect::<Vec<_>>()
        {
            self.lines.remove(number);
            self.numbers.remove(&hash);
        }
    }
}

fn row(open: &mut Table<(u32, u32), OpenRow>, day: u32, line: u32) -> &mut Sums {
    if !open.contains((day, line)) {
        open.insert((day, line), OpenRow { day, line, sums: Sums::default() });
    }
    &mut open.get_mut((day, line)).expect("it exists or was just inserted").sums
}

/// Reading.
impl Ledger {
    /// The time from which everything is recorded. `None` before the cluster has the ledger.
    pub fn recorded_since_ms(cluster: &Cluster) -> Option<u64> {
        let oldest_ms = u64::from(day_of(cluster.meta.now_ms).saturating_sub(KEPT_DAYS)) * DAY_MS;
        Some(cluster.ledger.head.since_ms?.max(oldest_ms))
    }

    /// The sums of some days for each period and group. `period` must return the same value for consecutive days only.
    /// Lines for which `group` returns `None` are left out. Returns `None` as soon as there are more than `max_rows`.
    pub fn grouped<'c, P: PartialEq + Clone, K: Ord + Clone>(
        cluster: &'c Cluster,
        days: RangeInclusive<u32>,
        max_rows: usize,
        period: impl Fn(u32) -> P,
        group: impl Fn(&'c Line) -> Option<K>,
    ) -> Option<Vec<(P, K, Sums)>> {
        let ledger = &cluster.ledger;
        let (mut groups, mut of_line) =
            (BTreeMap::new(), vec![None; ledger.head.last_line as usize + 1]);
        for one in ledger.lines.values() {
            let next = groups.len();
            of_line[one.number as usize] =
                group(&one.line).map(|key| *groups.entry(key).or_insert(next));
        }
        let (mut sums, mut found) = (vec![Sums::default(); groups.len()], Vec::new());
        let mut open = ledger.open_days(cluster.meta.now_ms);
        let first =
            (*days.start()).max(day_of(Ledger::recorded_since_ms(cluster).unwrap_or(u64::MAX)));
        let last = (*days.end()).min(day_of(cluster.meta.now_ms));
        for day in first..=last {
            let closed = ledger.closed.get(day).into_iter().flat_map(ClosedDay::rows);
            for (line, row) in closed.chain(in_gpu_ms(open.remove(&day).unwrap_or_default())) {
                if let Some(Some(at)) = of_line.get(line as usize) {
                    sums[*at].add(&row);
                }
            }
            let own = period(day);
            if day == last || own != period(day + 1) {
                let rows = groups.iter().map(|(key, at)| (key, std::mem::take(&mut sums[*at])));
                let rows = rows.filter(|(_, sums)| *sums != Sums::default());
                found.extend(rows.map(|(key, sums)| (own.clone(), key.clone(), sums)));
                if found.len() > max_rows {
                    return None;
                }
            }
        }
        Some(found)
    }

    /// Every line that the kept days can have.
    pub fn lines(cluster: &Cluster) -> impl Iterator<Item = &Line> {
        cluster.ledger.lines.values().map(|one| &one.line)
    }

    /// The sums since the record began, including the days that have expired.
    pub fn total(cluster: &Cluster) -> Sums {
        let mut total = cluster.ledger.head.closed;
        let days = cluster.ledger.open_days(cluster.meta.now_ms).into_values();
        days.flat_map(in_gpu_ms).for_each(|(_, sums)| total.add(&sums));
        total
    }

    /// The open rows by day and line, with the time that is not booked yet.
    fn open_days(&self, now_ms: u64) -> BTreeMap<u32, BTreeMap<u32, Sums>> {
        let mut days = BTreeMap::<u32, BTreeMap<u32, Sums>>::new();
        for row in self.open.values() {
            days.entry(row.day).or_default().insert(row.line, row.sums);
        }
        for (day, line, class, us) in self.nodes.values().flat_map(|node| node.unbooked(now_ms)) {
            days.entry(day).or_default().entry(line).or_default()[class] += us;
        }
        days
    }

    /// A node whose recorded classes are not its present ones.
    pub(crate) fn stale_node(cluster: &Cluster) -> Option<&str> {
        cluster.ledger.head.since_ms?;
        let stale = cluster.nodes.values().find(|node| {
            let recorded =
                cluster.ledger.nodes.get(node.id).into_iter().flat_map(|one| &one.portions);
            !recorded.map(|(one, _)| *one).eq(classes::portions(cluster, node))
        });
        stale.map(|node| node.name.as_str())
    }
}

/// Storage.
impl Ledger {
    pub(crate) fn rows(&self) -> LedgerRows {
        LedgerRows {
            head: self.head,
            lines: self.lines.values().cloned().collect(),
            nodes: self.nodes.values().cloned().collect(),
            open: self.open.values().cloned().collect(),
            closed: self.closed.values().cloned().collect(),
        }
    }

    pub(crate) fn from_rows(rows: LedgerRows, version: u32) -> Ledger {
        let mut ledger = Ledger {
            head: rows.head,
            lines: Table::new(73),
            numbers: rows.lines.iter().map(|one| (hash_of(&one.line), one.number)).collect(),
            nodes: Table::new(74),
            open: Table::new(75),
            closed: Table::new(76),
        };
        rows.lines.into_iter().for_each(|one| ledger.lines.insert(one.number, one));
        rows.nodes.into_iter().for_each(|one| ledger.nodes.insert(one.node, one));
        rows.open.into_iter().for_each(|one| ledger.open.insert((one.day, one.line), one));
        rows.closed.into_iter().for_each(|one| ledger.closed.insert(one.day, one));
        ledger.settle(version);
        ledger
    }

    pub(crate) fn digests(&self) -> (LedgerHead, [u128; 4]) {
        (
            self.head,
            [self.lines.digest(), self.nodes.digest(), self.open.digest(), self.closed.digest()],
        )
    }

    pub(crate) fn settle(&mut self, version: u32) {
        self.lines.settle(version);
        self.nodes.settle(version);
        self.open.settle(version);
        self.closed.settle(version);
    }

    pub(crate) fn rise(&mut self) {
        self.lines.rise();
        self.nodes.rise();
        self.open.rise();
        self.closed.rise();
    }
}
