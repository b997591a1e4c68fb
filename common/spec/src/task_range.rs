//! Parses a selection of array tasks, such as `12_[0-40:20,55]`. It never asks a cluster which tasks exist.

use rowen_state::model::ArraySpec;

/// Some tasks of a job array. The indexes have the syntax of `--array`.
#[derive(Debug)]
pub struct TaskRange {
    /// The ID of the array.
    pub array: u64,
    /// The parts between the commas, in the order in which they were written.
    parts: Vec<ArraySpec>,
}

impl TaskRange {
    /// The most indexes in one selection, which is also the most tasks in an array.
    const MAX_INDEXES: usize = 100_000;

    /// Returns `None` if `id` is not a valid selection. A throttle, as in the `12_[4-9%2]` of `squeue`, is ignored.
    pub fn parse(id: &str) -> Option<TaskRange> {
        let (array, list) = id.strip_suffix(']')?.split_once("_[")?;
        let list = list
            .split_once('%')
            .filter(|(_, at_once)| at_once.parse::<u32>().is_ok())
            .map_or(list, |(list, _)| list);
        let part = |text: &str| {
            // `1:10` would be the single index 1.
            let has_stray_step = text.contains(':') && !text.contains('-');
            text.parse().ok().filter(|_| !has_stray_step && !text.contains(['[', ']', '%']))
        };
        let parts = list.split(',').map(part).collect::<Option<_>>()?;
        let range = TaskRange { array: array.parse().ok()?, parts };
        (range.count() <= TaskRange::MAX_INDEXES).then_some(range)
    }

    /// The number of indexes, including those that the array does not have.
    pub fn count(&self) -> usize {
        self.parts.iter().map(|part| part.count() as usize).sum()
    }

    /// The IDs of the selected tasks. `existing` is the `array` setting of the job, or empty if that is not known.
    ///
    /// A range selects only the tasks that exist. A single index is always kept, and so is the first index if nothing
    /// else is selected, so that the cluster reports the missing task.
    pub fn tasks(&self, existing: &str) -> Vec<String> {
        let existing = existing.parse::<ArraySpec>().ok();
        let exists = |index| existing.as_ref().is_none_or(|all| all.position(index).is_some());
        let mut indexes = Vec::new();
        for part in &self.parts {
            indexes.extend(part.indexes().filter(|index| part.count() == 1 || exists(*index)));
        }
        if indexes.is_empty() {
            indexes.extend(self.parts.iter().flat_map(ArraySpec::indexes).next());
        }
        indexes.iter().map(|index| format!("{}_{index}", self.array)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(id: &str, existing: &str, expect: &str) {
        assert_eq!(TaskRange::parse(id).unwrap().tasks(existing).join(" "), expect);
    }

    #[test]
    fn a_range_selects_the_tasks_that_exist() {
        check("1_[0-40:20]", "0-90:10", "1_0 1_20 1_40");
        check("1_[65-200]", "0-90:10%2", "1_70 1_80 1_90");
        check("1_[30,5,9-11%2]", "0-90:10", "1_30 1_5 1_10");
        check("1_[91-99]", "0-90:10", "1_91");
        check("1_[1-3]", "", "1_1 1_2 1_3");
    }

    #[test]
    fn other_ids_are_not_ranges() {
        for id in [
            "1",
            "1_2",
            "a_[1-2]",
            "_[1]",
            "1_[]",
            "1_[1,]",
            "1_[3-1]",
            "1_[1:10]",
            "1_[1-3:0]",
            "1_[1%2,3]",
            "1_[[1]]",
            "1_[0-99999,5]",
        ] {
            assert!(TaskRange::parse(id).is_none(), "{id}");
        }
    }
}
