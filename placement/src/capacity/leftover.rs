//! Estimates the value of a node's remaining capacity to future single-worker jobs.
//!
//! A single-worker job is placed on the node that loses the least value. That is not always the tightest fit: a GPU
//! without enough free cores is as unusable as a GPU whose remaining fraction is too small for any job.
//!
//! The currently running jobs ([`Mix`]) serve as the prediction of future jobs.

use rowen_state::{Beside, Host, Mix, Room, WHOLE_MILLI};
use rowen_topology::{FlatIndex, Level, ModelId, NodePos};

use super::{counts::Counts, domains::domains, overlay::Overlay};
use crate::ask::Claim;

/// Shares are counted in hundredths of a GPU.
const HUNDREDTHS: usize = 100;
const WHOLE: i64 = WHOLE_MILLI as i64;
/// Losses are counted in hundred-thousandths of a GPU.
const FINE: i64 = 100;

/// A share goes into a GPU that has sharers already before it breaks into a free one, and into the smaller rest first.
const BREAK_PERCENT: i64 = 10;
const HOLE_PERCENT: i64 = 3;
/// Free GPUs of one node are worth more together, because larger jobs want them: so many thousandths of a GPU for each pair.
const PAIR_MILLI: i64 = 6;
/// A GPU of a model of which none is left is dearer by half a GPU than one of which all are.
const MODEL_PERCENT: i64 = 50;

/// How jobs that are still to come value what is left of a node.
pub(crate) struct Valuation {
    /// The worth of so many hundredths of a GPU, in thousandths of a whole one.
    parts: [i64; HUNDREDTHS + 1],
    /// Cores that a GPU needs beside it, in thousandths of a core.
    cpus_milli: i64,
    /// Memory that a GPU needs beside it, in thousandths of a MiB.
    memory_milli: i64,
    /// For each model: how much cheaper a GPU is because others of the model are free.
    plenty: Vec<i64>,
}

/// What is left of a node.
#[derive(Clone, Copy)]
struct Left {
    whole: i64,
    /// What is left of GPUs with sharers, in thousandths of a GPU, and its worth.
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

    /// What a node loses by a claim of whole GPUs.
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

    /// What a node loses by a share, and the GPU on which it loses least.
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
        let free = room.free.iter().next().map(|gpu| Beside { gpu, room_milli: WHOLE as u32 });
        let fits = beside.filter(|one| one.room_milli >= claim.share_milli);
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

    /// GPUs without enough cores or memory beside them are worth nothing.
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

/// For how many thousandths of a GPU there is enough, where a whole GPU needs `each_milli` thousandths.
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

/// What parts of a GPU are worth, by hundredths: as much as the most valuable shares of the mix that fit into them together. A
/// share is worth what one more like it costs when all shares are packed well: nothing where it fills a rest, a whole GPU where
/// no other share goes beside it.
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
    parts[HUNDREDTHS] = parts[HUNDREDTHS].max(WHOLE); // some job wants a whole one
    parts
}

/// GPUs that so many shares of each size take when the largest go first, each into the smallest rest that holds it.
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

/// What each node would lose by one worker of a claim, by position.
pub(crate) struct Losses {
    at: Vec<i64>,
    /// Moves of the draft that are counted in.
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

    /// Works out the nodes again that moved since.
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

    /// The node that loses least, and of equal ones the one in the fullest block.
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

    /// One after the other.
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
        fn many_at_once_are_packed_as_one_by_one(
            shares in prop::collection::btree_map(1usize..=100, 1u64..9, 0..6),
        ) {
            let shares: Vec<(usize, u64)> = shares.into_iter().collect();
            // Of those that fill a GPU only in part all may be counted as full: one a size at most.
            let (fast, slow) = (packed(&mix(&shares)), packed_singly(&shares));
            prop_assert!(fast.abs_diff(slow) <= shares.len() as u64, "{fast} against {slow}");
        }
    }

    /// What each part of a GPU is worth beside such shares, in thousandths of a GPU.
    fn check(shares: &[(usize, u32)], wanted: &[(usize, i64)]) {
        let parts = parts(&mix(shares));
        let seen: Vec<_> = wanted.iter().map(|(part, _)| (*part, parts[*part])).collect();
        assert_eq!(seen, wanted, "beside {shares:?}");
    }

    #[test]
    fn a_part_is_worth_what_fits_into_it_and_is_hard_to_place() {
        check(&[], &[(50, 0), (99, 0), (100, 1_000)]);
        // What is left beside 0.6 is of no use to it.
        check(&[(60, 1)], &[(40, 0), (60, 1_000), (99, 1_000), (100, 1_000)]);
        // Two halves make a whole.
        check(&[(50, 1)], &[(49, 0), (50, 500), (100, 1_000)]);
        // Small ones that go beside large ones cost nothing, as long as there are fewer.
        check(&[(40, 1), (60, 3)], &[(40, 0), (60, 1_000), (100, 1_000)]);
        check(&[(40, 5), (60, 1)], &[(40, 500), (60, 500), (80, 1_000), (100, 1_000)]);
    }
}
