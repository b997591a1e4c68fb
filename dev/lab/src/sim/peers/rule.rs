//! The topology-aware gang placement rules of other schedulers.

use std::cmp::Reverse;

use rowen_topology::FlatIndex;

/// A rule that says on which nodes a gang stands.
pub(crate) trait Rule {
    /// The node of each worker, by its position in the fabric; `None`: the gang does not fit. `slots` says how many
    /// workers each node could take now.
    fn place(&self, fabric: &FlatIndex, slots: &[u32], workers: u32) -> Option<Vec<u32>>;
}

/// Puts workers into the fewest parts, and says how many go into each. It takes the smallest part that holds all that
/// are left, or else the largest one. Where there is not room for all, it gives those that fit.
pub(crate) fn fewest_parts(rooms: &[u32], mut workers: u32) -> Vec<(usize, u32)> {
    let mut left: Vec<(usize, u32)> = rooms.iter().copied().enumerate().collect();
    let mut chosen = Vec::new();
    while workers > 0 && !left.is_empty() {
        let holds_all = left.iter().filter(|(_, room)| *room >= workers);
        let best = holds_all.min_by_key(|(at, room)| (*room, *at));
        let best = best.or_else(|| left.iter().max_by_key(|(at, room)| (*room, Reverse(*at))));
        let (at, room) = *best.expect("at least one candidate remains");
        left.retain(|(other, _)| *other != at);
        if room > 0 {
            chosen.push((at, room.min(workers)));
            workers -= room.min(workers);
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_parts_come_first_and_the_last_is_the_tightest() {
        assert_eq!(fewest_parts(&[2, 8, 4, 8], 13), [(1, 8), (3, 5)]);
        assert_eq!(fewest_parts(&[2, 8, 4, 8], 12), [(1, 8), (2, 4)]);
        assert_eq!(fewest_parts(&[2, 0, 4], 2), [(0, 2)]);
        assert_eq!(fewest_parts(&[2, 0, 4], 9), [(2, 4), (0, 2)], "there is no room for all");
    }
}
