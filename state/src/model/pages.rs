//! A paged, copy-on-write table with one row per node, indexed by position. Clones share all pages, and an update
//! copies only the page that contains the row.

use std::sync::Arc;

use rowen_topology::NodePos;

/// How many rows a page has.
const ROWS: usize = 256;

/// A row for every node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pages<T>(Vec<Arc<[T]>>);

impl<T: Clone + PartialEq> Pages<T> {
    /// A table for this many nodes, in which all rows equal `row`.
    pub(crate) fn new(nodes: usize, row: T) -> Pages<T> {
        let pages = (0..nodes).step_by(ROWS).map(|from| vec![row.clone(); ROWS.min(nodes - from)]);
        Pages(pages.map(Arc::from).collect())
    }

    pub(crate) fn get(&self, NodePos(pos): NodePos) -> &T {
        &self.0[pos as usize / ROWS][pos as usize % ROWS]
    }

    pub(crate) fn set(&mut self, pos: NodePos, row: T) {
        if *self.get(pos) != row {
            let page = Arc::make_mut(&mut self.0[pos.0 as usize / ROWS]);
            page[pos.0 as usize % ROWS] = row;
        }
    }

    /// All rows in order, a page at a time.
    pub(crate) fn runs(&self) -> impl Iterator<Item = &[T]> {
        self.0.iter().map(AsRef::as_ref)
    }
}

/// A list for every node. The lists of a page lie one after the other, so that a scan of all of them reads memory in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lists<T>(Vec<Arc<ListPage<T>>>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct ListPage<T> {
    /// For each node: where its list ends.
    ends: Vec<u32>,
    items: Vec<T>,
}

impl<T> Default for Lists<T> {
    fn default() -> Self {
        Lists(Vec::new())
    }
}

impl<T: Clone + PartialEq> Lists<T> {
    /// Empty lists for this many nodes.
    pub(crate) fn new(nodes: usize) -> Lists<T> {
        let pages = (0..nodes).step_by(ROWS).map(|from| ROWS.min(nodes - from));
        let page = |rows| ListPage { ends: vec![0; rows], items: Vec::new() };
        Lists(pages.map(|rows| Arc::new(page(rows))).collect())
    }

    pub(crate) fn get(&self, NodePos(pos): NodePos) -> &[T] {
        self.0[pos as usize / ROWS].get(pos as usize % ROWS)
    }

    pub(crate) fn set(&mut self, pos: NodePos, list: Vec<T>) {
        if self.get(pos) != list {
            let page = Arc::make_mut(&mut self.0[pos.0 as usize / ROWS]);
            page.set(pos.0 as usize % ROWS, list);
        }
    }

    /// All lists in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &[T]> {
        self.0.iter().flat_map(|page| (0..page.ends.len()).map(|row| page.get(row)))
    }

    /// How many entries all lists have together.
    pub(crate) fn count(&self) -> usize {
        self.0.iter().map(|page| page.items.len()).sum()
    }
}

impl<T> ListPage<T> {
    fn range(&self, row: usize) -> std::ops::Range<usize> {
        let from = row.checked_sub(1).map_or(0, |before| self.ends[before]);
        from as usize..self.ends[row] as usize
    }

    fn get(&self, row: usize) -> &[T] {
        &self.items[self.range(row)]
    }

    fn set(&mut self, row: usize, list: Vec<T>) {
        let old = self.range(row);
        let (more, less) = (list.len() as u32, old.len() as u32);
        self.items.splice(old, list);
        self.ends[row..].iter_mut().for_each(|end| *end = *end + more - less);
    }
}
