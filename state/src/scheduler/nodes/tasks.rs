//! The list of an allocation's tasks. It is stored like a `Vec`, but its clones share pages, so that a report about one
//! task does not copy a whole gang.

use std::{
    fmt,
    ops::{Index, IndexMut, Range},
    sync::Arc,
};

use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::SerializeSeq};

use crate::{model::work, scheduler::nodes::Task};

/// The number of tasks in a page. It is the square root of the size of the largest gang.
const PAGE: usize = 128;

/// Tasks by rank.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Tasks {
    /// The first page is not shared, because most allocations have only one task.
    first: Vec<Task>,
    rest: Vec<Arc<Vec<Task>>>,
}

impl Tasks {
    /// The number of tasks.
    pub fn len(&self) -> usize {
        self.rest.last().map_or(self.first.len(), |last| self.rest.len() * PAGE + last.len())
    }

    /// Whether there are no tasks.
    pub fn is_empty(&self) -> bool {
        self.first.is_empty()
    }

    /// The task with this rank.
    #[inline]
    pub fn get(&self, rank: usize) -> Option<&Task> {
        work::count(1);
        match rank / PAGE {
            0 => self.first.get(rank),
            page => self.rest.get(page - 1)?.get(rank % PAGE),
        }
    }

    /// The task with rank 0.
    pub fn first(&self) -> Option<&Task> {
        self.first.first()
    }

    /// The tasks in the order of their ranks.
    pub fn iter(&self) -> TaskIter<'_> {
        TaskIter { tasks: self, ranks: 0..self.len() }
    }
}

impl Index<usize> for Tasks {
    type Output = Task;

    #[inline]
    fn index(&self, rank: usize) -> &Task {
        self.get(rank).expect("the caller checked the rank")
    }
}

impl IndexMut<usize> for Tasks {
    fn index_mut(&mut self, rank: usize) -> &mut Task {
        match rank / PAGE {
            0 => &mut self.first[rank],
            page => &mut Arc::make_mut(&mut self.rest[page - 1])[rank % PAGE],
        }
    }
}

impl From<Vec<Task>> for Tasks {
    fn from(all: Vec<Task>) -> Tasks {
        if all.len() <= PAGE {
            return Tasks { first: all, rest: Vec::new() };
        }
        let mut all = all.into_iter();
        let mut pages = std::iter::repeat_with(|| all.by_ref().take(PAGE).collect::<Vec<_>>());
        let first = pages.next().unwrap_or_default();
        Tasks { first, rest: pages.take_while(|page| !page.is_empty()).map(Arc::new).collect() }
    }
}

impl FromIterator<Task> for Tasks {
    fn from_iter<I: IntoIterator<Item = Task>>(tasks: I) -> Tasks {
        Vec::from_iter(tasks).into()
    }
}

impl fmt::Debug for Tasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self).finish()
    }
}

impl Serialize for Tasks {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let rest = self.rest.iter().flat_map(|page| page.iter());
        let mut list = serializer.serialize_seq(Some(self.len()))?;
        self.first.iter().chain(rest).try_for_each(|task| list.serialize_element(task))?;
        list.end()
    }
}

impl<'de> Deserialize<'de> for Tasks {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Tasks, D::Error> {
        Vec::deserialize(deserializer).map(Tasks::from)
    }
}

impl<'a> IntoIterator for &'a Tasks {
    type Item = &'a Task;
    type IntoIter = TaskIter<'a>;

    fn into_iter(self) -> TaskIter<'a> {
        self.iter()
    }
}

/// The iterator of [`Tasks::iter`].
#[derive(Clone, Debug)]
pub struct TaskIter<'a> {
    tasks: &'a Tasks,
    ranks: Range<usize>,
}

impl<'a> Iterator for TaskIter<'a> {
    type Item = &'a Task;

    #[inline]
    fn next(&mut self) -> Option<&'a Task> {
        self.tasks.get(self.ranks.next()?)
    }

    fn nth(&mut self, skipped: usize) -> Option<&'a Task> {
        self.tasks.get(self.ranks.nth(skipped)?)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl DoubleEndedIterator for TaskIter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.tasks.get(self.ranks.next_back()?)
    }
}

impl ExactSizeIterator for TaskIter<'_> {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        model::{GpuMask, NodeId, codec},
        scheduler::nodes::TaskPhase,
    };

    fn list(count: usize) -> Vec<Task> {
        let task = |node| Task {
            node: NodeId(node),
            gpus: GpuMask::first(1),
            phase: TaskPhase::Bound,
            since_ms: 0,
            port: None,
            released: false,
            message: String::new(),
            usage: None,
            cause: None.into(),
        };
        (0..count as u32).map(task).collect()
    }

    #[test]
    fn tasks_have_the_items_and_the_bytes_of_a_vec() {
        for count in [0, 1, PAGE - 1, PAGE, PAGE + 1, 2 * PAGE, 3 * PAGE + 7] {
            let (list, tasks) = (list(count), Tasks::from(list(count)));
            assert!(tasks.iter().eq(&list) && tasks.iter().rev().eq(list.iter().rev()));
            assert_eq!((tasks.len(), tasks.get(count)), (count, None));
            let (mut paged, mut flat) = (Vec::new(), Vec::new());
            codec::canonical(&tasks, &mut paged);
            codec::canonical(&list, &mut flat);
            assert_eq!(paged, flat);
        }
    }

    #[test]
    fn a_change_copies_one_page() {
        let before = Tasks::from(list(4 * PAGE));
        let mut after = before.clone();
        after[2 * PAGE].released = true;
        assert!(after[2 * PAGE].released && !before[2 * PAGE].released);
        let shared = before.rest.iter().zip(&after.rest).map(|(a, b)| Arc::ptr_eq(a, b));
        assert_eq!(shared.collect::<Vec<_>>(), [true, false, true]);
    }
}
