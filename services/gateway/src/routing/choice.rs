//! Chooses the instance for a request from its prompt prefix, the load and the scheduled preemptions.
//!
//! This module reads no clock and draws no random numbers, so the simulator calls the same code as the gateway.

use std::{collections::VecDeque, iter::successors};

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// An instance accepts this many times its concurrency before the gateway rejects requests.
pub(crate) const QUEUE_FACTOR: u32 = 8;
/// The score of a prefix that matches completely, where 1,000 is the load of a full instance. A cached prefix is worth
/// half an instance, so a popular prefix spreads to other instances before its first instance queues requests.
const MATCH_SCORE: i64 = 500;
/// A cached block outweighs this many blocks of backlog. Both delay the request equally, but a block that is computed
/// twice also delays later requests, and takes room in a second cache.
const BACKLOG_PER_MATCH: i64 = 4;
const CACHE_SLOTS: usize = 1 << 17;
/// A prefix is popular while it recurs within this many requests of its model.
const POPULAR_WITHIN: u16 = 16;
const ANSWER_SAMPLES: usize = 200;
const UNMEASURED_ANSWER_MS: u64 = 5_000;

/// An instance that may serve a request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Candidate {
    /// The ID of the instance.
    pub id: u64,
    /// The number of requests in progress, from all gateways.
    pub load: u32,
    /// The uncached prompt blocks of this gateway's streams that the instance has not begun to answer.
    pub backlog: u32,
    /// The number of requests that the instance serves at once without queueing.
    pub concurrency: u32,
    /// Whether the instance has left the endpoints.
    pub is_leaving: bool,
    /// When the instance receives SIGTERM, if that is scheduled.
    pub sigterm_ms: Option<u64>,
    /// Whether only the request's tenant uses the instance.
    pub has_one_tenant: bool,
    /// Whether the instance is outside the gateway's site.
    pub is_remote: bool,
}

impl Candidate {
    /// Whether the instance is expected to serve beyond this Unix time.
    pub(crate) fn outlasts(&self, done_ms: u64) -> bool {
        !self.is_leaving && self.sigterm_ms.is_none_or(|at_ms| at_ms > done_ms)
    }
}

/// Which of the instances that tenants share a request may use now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pass {
    /// Any instance whose queue has room, because no other tenant uses the model.
    #[default]
    Alone,
    /// Also an instance whose queue another tenant has filled, because this tenant has less than its share.
    Owed,
    /// Only an instance with a free slot.
    FreeSlot,
    /// None, because another request is ahead.
    Wait,
}

/// The properties of a request that affect routing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Request<'a> {
    /// The current time.
    pub now_ms: u64,
    /// How long the answer is expected to take; see [`AnswerTimes::p95_ms`].
    pub expected_ms: u64,
    /// Whether the request never queues, as in the flex tier.
    pub is_flex: bool,
    /// The result of fair queuing.
    pub pass: Pass,
    /// The result of [`prefix_hashes`].
    pub prefix: &'a [u64],
    /// Decides between equal instances. It should differ between requests.
    pub tie_breaker: u64,
}

/// The result of routing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// The ID of the chosen instance.
    Instance(u64),
    /// Every usable instance is too busy for the request's tier.
    Saturated,
    /// No instance is expected to run until the answer is complete.
    Unavailable,
}

/// Returns the usable instance whose prefix match minus its backlog and its load is highest. A free slot comes first,
/// and then the gateway's own site.
pub fn choose(candidates: &[Candidate], request: &Request<'_>, cache: &PrefixCache) -> Choice {
    let done_ms = request.now_ms.saturating_add(request.expected_ms);
    let mut usable = candidates.iter().filter(|it| it.outlasts(done_ms)).peekable();
    if usable.peek().is_none() {
        return Choice::Unavailable;
    }
    let factor = |it: &Candidate| match if it.has_one_tenant { Pass::Alone } else { request.pass } {
        Pass::Wait => 0,
        _ if request.is_flex => 1,
        Pass::FreeSlot => 1,
        Pass::Alone => QUEUE_FACTOR,
        Pass::Owed => 2 * QUEUE_FACTOR,
    };
    let matches = cache.matches(request.prefix);
    usable
        .filter(|it| it.load < it.concurrency.max(1).saturating_mul(factor(it)))
        .max_by_key(|it| {
            let load = i64::from(it.load) * 1_000 / i64::from(it.concurrency.max(1));
            let saved =
                i64::from(matches.cached(it.id)) * BACKLOG_PER_MATCH - i64::from(it.backlog);
            let score =
                MATCH_SCORE * saved / (i64::from(matches.blocks.max(1)) * BACKLOG_PER_MATCH) - load;
            let tie = xxh3_64_with_seed(&it.id.to_le_bytes(), request.tie_breaker);
            (it.load < it.concurrency, !it.is_remote, score, tie)
        })
        .map_or(Choice::Saturated, |it| Choice::Instance(it.id))
}

/// The prefix lengths that are compared, in blocks: 1 to 8, and then four lengths for each doubling.
fn lengths() -> impl Iterator<Item = u32> {
    successors(Some(1_u32), |length| length.checked_add(1 << length.ilog2().saturating_sub(2)))
}

/// Selects the hashes of a few prefixes from those of a prompt's first block, its first two blocks, and so on.
pub fn prefix_hashes(blocks: &[u64]) -> Vec<u64> {
    // The last block ends the JSON value, so no longer prompt starts with it.
    let blocks = &blocks[..blocks.len().saturating_sub(1)];
    lengths().map_while(|length| blocks.get(length as usize - 1).copied()).collect()
}

/// The last two instances that served each recent prefix. It has a fixed size: a new prefix replaces an older one.
#[derive(Debug, Default)]
pub struct PrefixCache {
    slots: Vec<Option<Slot>>,
    /// Counts the recorded requests, and wraps around.
    requests: u16,
}

/// One prefix. The numbers are truncated, because a collision costs only a cache miss.
#[derive(Clone, Copy, Debug)]
struct Slot {
    tag: u32,
    instances: [u32; 2],
    last_request: u16,
    /// Whether a third instance has served the prefix since it became popular. It then counts as cached everywhere.
    /// Otherwise, a common system prompt would draw all new conversations to the last two instances.
    is_spread: bool,
}

/// The cached prefixes of one prompt.
struct Matches {
    /// The length of the longest prefix that was compared.
    blocks: u32,
    /// The length that every instance has cached.
    everywhere: u32,
    /// Longer prefixes with their instances, shortest first.
    longer: Vec<(u32, [u32; 2])>,
}

impl PrefixCache {
    /// Records that `instance` now has the prompt in its cache. Returns the number of blocks that it lacked.
    pub fn record(&mut self, prefix: &[u64], instance: u64) -> u32 {
        let matches = self.matches(prefix);
        let id = instance as u32;
        for &hash in prefix {
            let (instances, is_spread) = match self.slot(hash) {
                Some(old) => {
                    let is_spread = old.is_spread
                        || !old.instances.contains(&id) && old.instances[0] != old.instances[1];
                    let other = old.instances[usize::from(old.instances[0] == id)];
                    ([id, other], is_spread && self.is_popular(old))
                }
                None => ([id; 2], false),
            };
            self.slots.resize(CACHE_SLOTS, None);
            self.slots[hash as usize % CACHE_SLOTS] = Some(Slot {
                tag: (hash >> 32) as u32,
                instances,
                last_request: self.requests,
                is_spread,
            });
        }
        self.requests = self.requests.wrapping_add(1);
        matches.blocks - matches.cached(instance)
    }

    fn matches(&self, prefix: &[u64]) -> Matches {
        let mut matches = Matches { blocks: 0, everywhere: 0, longer: Vec::new() };
        for (&hash, length) in prefix.iter().zip(lengths()) {
            matches.blocks = length;
            let Some(slot) = self.slot(hash) else { continue };
            if slot.is_spread && self.is_popular(slot) {
                matches.everywhere = length;
                matches.longer.clear();
            } else {
                matches.longer.pop_if(|(_, instances)| *instances == slot.instances);
                matches.longer.push((length, slot.instances));
            }
        }
        matches
    }

    fn slot(&self, hash: u64) -> Option<Slot> {
        self.slots.get(hash as usize % CACHE_SLOTS)?.filter(|slot| slot.tag == (hash >> 32) as u32)
    }

    fn is_popular(&self, slot: Slot) -> bool {
        self.requests.wrapping_sub(slot.last_request) <= POPULAR_WITHIN
    }
}

impl Matches {
    /// The number of blocks that an instance has cached.
    fn cached(&self, instance: u64) -> u32 {
        let longest =
            self.longer.iter().rfind(|(_, instances)| instances.contains(&(instance as u32)));
        longest.map_or(self.everywhere, |(length, _)| *length)
    }
}

/// The durations of a model's recent answers.
#[derive(Debug, Default)]
pub struct AnswerTimes {
    recent_ms: VecDeque<u64>,
    recorded: u64,
    p95_ms: Option<u64>,
}

impl AnswerTimes {
    /// Records the duration of a complete answer.
    pub fn record(&mut self, ms: u64) {
        if self.recent_ms.len() == ANSWER_SAMPLES {
            self.recent_ms.pop_front();
        }
        self.recent_ms.push_back(ms);
        self.recorded += 1;
        if self.recorded < 32 || self.recorded.is_multiple_of(32) {
            let mut times = Vec::from(self.recent_ms.clone());
            let rank = times.len() * 95 / 100;
            self.p95_ms = Some(*times.select_nth_unstable(rank).1);
        }
    }

    /// The 95th percentile of the last 200 answers, or 5 seconds before the first answer.
    pub fn p95_ms(&self) -> u64 {
        self.p95_ms.unwrap_or(UNMEASURED_ANSWER_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pricing::paid::Blocks;

    fn prompt(seed: u64, text: &str) -> Vec<u64> {
        prefix_hashes(Blocks::new(seed, [text].into_iter()).hashes())
    }

    fn instance(id: u64, load: u32) -> Candidate {
        Candidate { id, load, concurrency: 4, ..Candidate::default() }
    }

    #[test]
    fn preemption_times_exclude_instances() {
        let check = |first: Candidate, expected_ms, expect| {
            let request = Request { now_ms: 1_000, expected_ms, ..Request::default() };
            assert_eq!(choose(&[first, instance(2, 3)], &request, &PrefixCache::default()), expect);
        };
        let doomed = Candidate { sigterm_ms: Some(3_000), ..instance(1, 0) };
        check(doomed, 1_999, Choice::Instance(1));
        check(doomed, 2_000, Choice::Instance(2));
        check(Candidate { is_leaving: true, ..instance(1, 0) }, 0, Choice::Instance(2));
    }

    #[test]
    fn another_site_is_used_only_when_the_local_instances_are_full() {
        let (prefix, mut cache) = ([7], PrefixCache::default());
        cache.record(&prefix, 2);
        let check = |local, remote, expect| {
            let both = [instance(1, local), Candidate { is_remote: true, ..instance(2, remote) }];
            let request = Request { prefix: &prefix, ..Request::default() };
            assert_eq!(choose(&both, &request, &cache), Choice::Instance(expect));
        };
        check(3, 0, 1);
        check(4, 3, 2);
        check(31, 4, 1);
        check(32, 4, 2);
    }

    #[test]
    fn flex_requests_never_queue() {
        let check = |load, is_flex, expect| {
            let request = Request { is_flex, ..Request::default() };
            assert_eq!(choose(&[instance(1, load)], &request, &PrefixCache::default()), expect);
        };
        check(3, true, Choice::Instance(1));
        check(4, true, Choice::Saturated);
        check(31, false, Choice::Instance(1));
        check(32, false, Choice::Saturated);
    }

    #[test]
    fn fair_queuing_applies_only_to_shared_instances() {
        let first_refused = |pass, has_one_tenant| {
            let request = Request { pass, ..Request::default() };
            (0..).find(|load| {
                let candidate = Candidate { has_one_tenant, ..instance(1, *load) };
                choose(&[candidate], &request, &PrefixCache::default()) == Choice::Saturated
            })
        };
        let passes = [Pass::Wait, Pass::FreeSlot, Pass::Alone, Pass::Owed];
        assert_eq!(passes.map(|pass| first_refused(pass, false)), [0, 4, 32, 64].map(Some));
        assert_eq!(passes.map(|pass| first_refused(pass, true)), [Some(32); 4]);
    }

    #[test]
    fn a_cached_prefix_wins_until_its_instance_is_busy() {
        let prefix = prompt(7, &"a".repeat(3_000));
        assert_ne!(prefix, prompt(8, &"a".repeat(3_000)));
        assert_eq!(prefix[..2], prompt(7, &"a".repeat(600)));
        let mut cache = PrefixCache::default();
        cache.record(&prefix, 1);
        let request = Request { prefix: &prefix, ..Request::default() };
        let choice = |load| choose(&[instance(1, load), instance(2, 0)], &request, &cache);
        assert_eq!(choice(1), Choice::Instance(1));
        assert_eq!(choice(3), Choice::Instance(2));
    }

    #[test]
    fn most_of_a_long_prefix_is_recognized() {
        assert!(prompt(7, "short").is_empty());
        assert_eq!(prompt(7, &"a".repeat(8 << 20)).len(), 51);
        for blocks in [1, 9, 100, 1_000, 10_000] {
            let (first, mut cache) = ("a".repeat(blocks * 256 + 1), PrefixCache::default());
            cache.record(&prompt(7, &first), 1);
            let matches = cache.matches(&prompt(7, &(first + &"b".repeat(100_000))));
            assert!((blocks * 4 / 5..=blocks).contains(&(matches.cached(1) as usize)), "{blocks}");
            assert_eq!(matches.cached(2), 0);
        }
    }

    #[test]
    fn a_request_avoids_a_backlog_unless_its_prefix_saves_more() {
        let (prefix, mut cache) = (prompt(7, &"a".repeat(64 * 256 + 1)), PrefixCache::default());
        let choice = |backlog, load, cache: &PrefixCache| {
            let both = [Candidate { backlog, ..instance(1, 0) }, instance(2, load)];
            choose(&both, &Request { prefix: &prefix, ..Request::default() }, cache)
        };
        assert_eq!(
            [0, 200].map(|backlog| choice(backlog, 1, &cache)),
            [1, 2].map(Choice::Instance)
        );
        assert_eq!([cache.record(&prefix, 1), cache.record(&prefix, 1)], [64, 0]);
        assert_eq!(
            [200, 300].map(|backlog| choice(backlog, 0, &cache)),
            [1, 2].map(Choice::Instance)
        );
    }

    #[test]
    fn a_prefix_counts_as_cached_everywhere_only_while_it_is_popular() {
        let mut cache = PrefixCache::default();
        let cached = |cache: &PrefixCache| [1, 2, 3, 4].map(|id| cache.matches(&[7]).cached(id));
        cache.record(&[7], 1);
        cache.record(&[7], 2);
        assert_eq!(cached(&cache), [1, 1, 0, 0]);
        cache.record(&[7], 3);
        assert_eq!(cached(&cache), [1, 1, 1, 1]);
        (0..POPULAR_WITHIN).for_each(|_| _ = cache.record(&[8], 1));
        assert_eq!(cached(&cache), [0, 1, 1, 0]);
        cache.record(&[7], 4);
        assert_eq!(cached(&cache), [0, 0, 1, 1]);
    }

    #[test]
    fn the_percentile_follows_recent_answers() {
        let mut times = AnswerTimes::default();
        assert_eq!(times.p95_ms(), 5_000);
        (0..320).for_each(|i| times.record(if i < 120 { 9_000 } else { i - 120 }));
        assert_eq!(times.p95_ms(), 190);
    }
}
