//! Estimates the value of a node's remaining capacity to future single-worker jobs.
//!
//! A single-worker job is placed on the node that loses the least value. That is not always the tightest fit: a GPU
//! without enough free cores is as unusable as a GPU whose remaining fraction is too small for any job.
//!
//! The currently running jobs ([`Mix`]) serve as the prediction of future jobs.

use rowen_state::scheduler::{
    index::{Beside, Host, Mix, Room},
    nodes::{Sharers, WHOLE_MILLI},
};
use rowen_topology::{FlatIndex, Level, ModelId, NodePos};

use super::{counts::Counts, domains::domains, overlay::Overlay};
use crate::ask::Claim;

/// Shares are counted in hundredths of a GPU.
const HUNDREDTHS: usize = 100;
const WHOLE: i64 = WHOLE_MILLI as i64;
/// Losses are counted in hundred-thousandths of a GPU.
const FINE: i64 = 100;

/// A share prefers a GPU that is already shared to a free one, and then the smallest remainder.
const BREAK_PERCENT: i64 = 10;
const HOLE_PERCENT: i64 = 3;
/// The extra value of each pair of free GPUs on one node, in thousandths of a GPU. Larger jobs need them together.
const PAIR_MILLI: i64 = 6;
/// A GPU of an exhausted model costs half a GPU more than a GPU of an unused model.
const MODEL_PERCENT: i64 = 50;

/// The value of a node's remaining capacity to future jobs.
pub(crate) struct Valuation {
    /// The value of each number of hundredths of a GPU, in thousandths of a GPU.
    parts: [i64; HUNDREDTHS + 1],
    /// The cores needed per GPU, in thousandths.
    cpus_milli: i64,
    /// The memory needed per GPU, in thousandths of a MiB.
    memory_milli: i64,
    /// For each model: how much cheaper a GPU is because others of the model are free.
    plenty: Vec<i64>,
}

/// The remaining capacity of a node.
#[derive(Clone, Copy)]
struct Left {
    whole: i64,
    /// The remaining capacity of shared GPUs and its value, in thousandths of a GPU.
    holes: i64,
    holes_worth: i64,
    host: Host,
}

impl Valuation {
    pub(crate) fn new(mix: &Mix, index: &FlatIndex) -> Valuation {
        let a_gpu = |sum: u64| {
            let each = u128::from(sum) * 1_000_000 / u128::from(mix.gpu_milli.max(1));
            i64::try_from(each).unwrap_or(i64::MAX)
        };
        Valuation {
            parts: parts(&mix.shares),
            cpus_milli: a_gpu(mix.cpus),
            memory_milli: a_gpu(mix.memory_mib),
            plenty: (0..index.model_count()).map(|model| plenty(index, ModelId(model))).collect(),
        }
    }

    /// The value that a node loses by a claim of whole GPUs.
    fn loss_of_whole(
        &self,
        room: Room,
        beside: impl Iterator<Item = Beside>,
        claim: &Claim,
    ) -> i64 {
        let before = self.left(room, beside);
        let whole = before.whole - i64::from(claim.gpus);
        self.of(before) - self.of(Left { whole, host: less(before.host, claim), ..before })
    }

    /// The value that a node loses by a share, and the GPU that minimizes it.
    pub(crate) fn loss_of_share(
        &self,
        room: Room,
        beside: impl Iterator<Item = Beside> + Clone,
        claim: &Claim,
    ) -> Option<(i64, u32)> {
        let before = self.left(room, beside.clone());
        let share = i64::from(claim.share_milli);
        let host = less(before.host, claim);
        let loss = |on: Beside| {
            let hole = i64::from(on.room_milli);
            let rest = hole - share;
            let mut after = Left { host, ..before };
            if hole == WHOLE {
                after.whole -= 1;
                after.holes += rest;
                after.holes_worth += self.part(rest);
                return (self.of(before) - self.of(after), on.gpu);
            }
            after.holes -= share;
            after.holes_worth += self.part(rest) - self.part(hole);
            (self.of(before) - self.of(after) + hole * HOLE_PERCENT, on.gpu)
        };
        let free = room.free.iter().next().map(|gpu| Beside {
            gpu,
            room_milli: WHOLE as u32,
            sharers: Sharers::NONE,
        });
        let fits = beside.filter(|one| claim.shares_on(*one) > 0);
        fits.chain(free).map(loss).min()
    }

    fn left(&self, room: Room, beside: impl Iterator<Item = Beside>) -> Left {
        let whole = room.free.count().into();
        let left = Left { whole, holes: 0, holes_worth: 0, host: room.host };
        beside.fold(left, |left, one| {
            let hole = i64::from(one.room_milli);
            let holes_worth = left.holes_worth + self.part(hole);
            Left { holes: left.holes + hole, holes_worth, ..left }
        })
    }

    fn part(&self, milli: i64) -> i64 {
        self.parts[milli as usize * HUNDREDTHS / WHOLE as usize]
    }

    /// GPUs without enough cores or memory have no value.
    fn of(&self, left: Left) -> i64 {
        let gpus = left.whole * WHOLE + left.holes;
        let by_cpus = enough_for(left.host.cpus, self.cpus_milli);
        let usable = gpus.min(by_cpus).min(enough_for(left.host.memory_mib, self.memory_milli));
        let valuation = left.whole * self.part(WHOLE) + left.holes_worth - (gpus - usable);
        let together = PAIR_MILLI * left.whole * left.whole;
        (valuation + together) * FINE - left.holes * BREAK_PERCENT
    }
}

fn less(host: Host, claim: &Claim) -> Host {
    host.plus(-(claim.cpus as i64), -(claim.memory_mib as i64))
}

/// The thousandths of a GPU that an amount supports, if a whole GPU needs `each_milli` thousandths.
fn enough_for(have: i64, each_milli: i64) -> i64 {
    if have == Host::UNCOUNTED || each_milli == 0 {
        return i64::MAX;
    }
    have.max(0).saturating_mul(1_000_000) / each_milli
}

/// How much cheaper a GPU of a model is because others of it are free.
fn plenty(index: &FlatIndex, model: ModelId) -> i64 {
    let sites = domains(index, Level::Site).map(|site| index.counts(site, Some(model)));
    let (free, all) = sites.fold((0, 0), |(free, all), site| {
        (free + i64::from(site.free), all + i64::from(site.capacity))
    });
    WHOLE * MODEL_PERCENT * free / all.max(1)
}

/// The value of each fraction of a GPU, by hundredths: the most valuable combination of shares that fits in it. A
/// share's value is the marginal cost of one more such share in a good packing. That is zero if it fills a remainder,
/// and a whole GPU if no other share fits with it.
fn parts(shares: &[u32; HUNDREDTHS + 1]) -> [i64; HUNDREDTHS + 1] {
    const ALL: u64 = 1_000_000;
    const MORE: u64 = ALL * 3 / 100;
    let sum: u64 = shares.iter().map(|count| u64::from(*count)).sum();
    let mix = shares.map(|count| u64::from(count) * ALL / sum.max(1));
    let gpus = packed(&mix);
    let price = |size: usize| {
        let mut more = mix;
        more[size] += MORE;
        (packed(&more).saturating_sub(gpus) * WHOLE as u64 / MORE) as i64
    };
    let prices: Vec<(usize, i64)> =
        (1..HUNDREDTHS).filter(|size| mix[*size] > 0).map(|size| (size, price(size))).collect();
    let mut parts = [0; HUNDREDTHS + 1];
    for part in 1..=HUNDREDTHS {
        let fits = prices.iter().filter(|(size, _)| *size <= part);
        let best = fits.map(|(size, price)| parts[part - size] + price).max();
        parts[part] = best.unwrap_or(0).max(parts[part - 1]);
    }
    parts[HUNDREDTHS] = parts[HUNDREDTHS].max(WHOLE); // Some job always needs a whole GPU.
    parts
}

/// The number of GPUs that best-fit decreasing packing needs for the given number of shares of each size.
fn packed(shares: &[u64; HUNDREDTHS + 1]) -> u64 {
    let mut holes = [0; HUNDREDTHS + 1];
    let mut gpus = 0;
    for size in (1..=HUNDREDTHS).rev() {
        let mut left = shares[size];
        while left > 0 {
            let hole = (size..HUNDREDTHS).find(|hole| holes[*hole] > 0).unwrap_or(HUNDREDTHS);
            let each = (hole / size) as u64;
            let mut filled = left.div_ceil(each);
            if hole == HUNDREDTHS {
                gpus += filled;
            } else {
                filled = filled.min(holes[hole]);
                holes[hole] -= filled;
            }
            holes[hole % size] += filled;
            left = left.saturating_sub(filled * each);
        }
    }
    gpus
}

/// The value that each node would lose by one worker of a claim, by position.
pub(crate) struct Losses {
    at: Vec<i64>,
    /// The number of the draft's moves that are included.
    moves: usize,
}

/// The loss of a node without room.
const NO_ROOM: i64 = i64::MAX;

impl Losses {
    pub(crate) fn of(
        draft: &Overlay<'_>,
        valuation: &Valuation,
        claim: &Claim,
        counts: &Counts,
    ) -> Losses {
        let at = draft.positions().map(|pos| loss(draft, valuation, claim, counts, pos)).collect();
        Losses { at, moves: draft.moves().len() }
    }

    /// Recomputes the nodes that have changed.
    pub(crate) fn catch_up(
        &mut self,
        draft: &Overlay<'_>,
        valuation: &Valuation,
        claim: &Claim,
        counts: &Counts,
    ) {
        let moved = &draft.moves()[self.moves..];
        let moved = if moved.len() > self.at.len() { draft.moved_nodes() } else { moved };
        for pos in moved {
            self.at[pos.0 as usize] = loss(draft, valuation, claim, counts, *pos);
        }
        self.moves = draft.moves().len();
    }

    /// The node that loses the least value. Ties go to the fullest block.
    pub(crate) fn least(&self, draft: &Overlay<'_>) -> Option<NodePos> {
        let least = *self.at.iter().min().filter(|least| **least < NO_ROOM)?;
        let nodes = self.at.iter().zip((0u32..).map(NodePos)).filter(|(loss, _)| **loss == least);
        let free_beside =
            |pos: &NodePos| draft.free_in(draft.index().domain_of(*pos, Level::Block));
        nodes.map(|(_, pos)| pos).min_by_key(free_beside)
    }
}

fn loss(
    draft: &Overlay<'_>,
    valuation: &Valuation,
    claim: &Claim,
    counts: &Counts,
    pos: NodePos,
) -> i64 {
    if counts.at(pos) == 0 {
        return NO_ROOM;
    }
    let (room, beside) = (draft.room(pos), draft.beside(pos));
    let (loss, taken_milli) = match claim.is_share() {
        true => match valuation.loss_of_share(room, beside, claim) {
            Some((loss, _)) => (loss, i64::from(claim.share_milli)),
            None => return NO_ROOM,
        },
        false => (valuation.loss_of_whole(room, beside, claim), i64::from(claim.gpus) * WHOLE),
    };
    loss - valuation.plenty[usize::from(draft.index().model(pos).0)] * taken_milli / WHOLE
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn mix<N: Copy + Default>(shares: &[(usize, N)]) -> [N; HUNDREDTHS + 1] {
        let mut mix = [N::default(); HUNDREDTHS + 1];
        shares.iter().for_each(|(size, count)| mix[*size] = *count);
        mix
    }

    /// A slow reference that packs one share at a time.
    fn packed_singly(shares: &[(usize, u64)]) -> u64 {
        let mut holes: Vec<usize> = Vec::new();
        for (size, count) in shares.iter().rev() {
            for _ in 0..*count {
                let fits = holes.iter_mut().filter(|hole| **hole >= *size);
                match fits.min() {
                    Some(hole) => *hole -= size,
                    None => holes.push(HUNDREDTHS - size),
                }
            }
        }
        holes.len() as u64
    }

    proptest! {
        #[test]
        fn bulk_packing_matches_packing_one_share_at_a_time(
            shares in prop::collection::btree_map(1usize..=100, 1u64..9, 0..6),
        ) {
            let shares: Vec<(usize, u64)> = shares.into_iter().collect();
            // The fast packing may count one partly filled GPU of each size as full.
            let (fast, slow) = (packed(&mix(&shares)), packed_singly(&shares));
            prop_assert!(fast.abs_diff(slow) <= shares.len() as u64, "{fast} against {slow}");
        }
    }

    /// Checks the value of fractions of a GPU for a mix of shares, in thousandths of a GPU.
    fn check(shares: &[(usize, u32)], wanted: &[(usize, i64)]) {
        let parts = parts(&mix(shares));
        let seen: Vec<_> = wanted.iter().map(|(part, _)| (*part, parts[*part])).collect();
        assert_eq!(seen, wanted, "beside {shares:?}");
    }

    #[test]
    fn a_fraction_is_valued_by_the_shares_that_fit_in_it() {
        check(&[], &[(50, 0), (99, 0), (100, 1_000)]);
        // The remainder of 0.4 is too small for another share of 0.6.
        check(&[(60, 1)], &[(40, 0), (60, 1_000), (99, 1_000), (100, 1_000)]);
        // Two halves make a whole.
        check(&[(50, 1)], &[(49, 0), (50, 500), (100, 1_000)]);
        // Small shares cost nothing while they fit next to the large ones.
        check(&[(40, 1), (60, 3)], &[(40, 0), (60, 1_000), (100, 1_000)]);
        check(&[(40, 5), (60, 1)], &[(40, 500), (60, 500), (80, 1_000), (100, 1_000)]);
    }
}
