//! A lazily allocated per-node array, so that planning one small gang on a large fabric does not incur a cost for every
//! node.

use std::cell::OnceCell;

use rowen_topology::NodePos;

/// The number of values in a page.
const VALUES: usize = 256;

/// A value for each node, in pages that are made when one of their values is first needed.
pub(crate) struct Sparse<T>(Vec<OnceCell<Box<[T]>>>);

impl<T: Default> Sparse<T> {
    pub(crate) fn new(nodes: u32) -> Sparse<T> {
        Sparse((0..nodes).step_by(VALUES).map(|_| OnceCell::new()).collect())
    }

    /// The value of a node. `None` if no value of its page was needed before.
    pub(crate) fn get(&self, NodePos(pos): NodePos) -> Option<&T> {
        Some(&self.0[pos as usize / VALUES].get()?[pos as usize % VALUES])
    }

    pub(crate) fn get_mut(&mut self, NodePos(pos): NodePos) -> Option<&mut T> {
        Some(&mut self.0[pos as usize / VALUES].get_mut()?[pos as usize % VALUES])
    }

    pub(crate) fn get_or_init(&self, NodePos(pos): NodePos) -> &T {
        &self.0[pos as usize / VALUES].get_or_init(page)[pos as usize % VALUES]
    }

    pub(crate) fn get_or_init_mut(&mut self, pos: NodePos) -> &mut T {
        self.get_or_init(pos);
        self.get_mut(pos).expect("created above")
    }

    /// The values of all pages that were made.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut().filter_map(OnceCell::get_mut).flatten()
    }
}

fn page<T: Default>() -> Box<[T]> {
    (0..VALUES).map(|_| T::default()).collect()
}
