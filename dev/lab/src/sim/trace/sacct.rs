//! Parses accounting exports: the output of Slurm's `sacct`, and of `rowen job history -o csv`.
//!
//! Every row is either returned as a run of a GPU job, counted as skipped, or reported as an error.

mod layout;
mod record;
mod rows;
#[cfg(test)]
mod tests;
mod values;

use std::collections::{BTreeMap, btree_map::Entry};

pub use self::record::{AccountingError, Run};
use self::{
    record::Parsed,
    rows::{Column, Rows},
};

/// The `sacct` command whose output gives the most faithful replay.
pub(crate) const EXPORT_COMMAND: &str = "TZ=UTC sacct -a -X -D -P -S now-30days -o \
    JobID,User,Account,Partition,Submit,Eligible,Start,End,Elapsed,Timelimit,AllocTRES,NodeList,State";

/// The GPU jobs of an export.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Accounting {
    /// The runs, in the order in which they became eligible. A requeued job has one run per start.
    pub runs: Vec<Run>,
    /// The rows that are not runs of GPU jobs.
    pub skipped: Skipped,
    /// The number of runs that follow an earlier run of the same job.
    pub requeued: u64,
    /// Whether the export has start times. Without them, every run starts when it becomes eligible.
    pub has_starts: bool,
    /// Whether the export has the `Eligible` column.
    pub has_eligible: bool,
}

/// The number of skipped rows, by cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Skipped {
    /// Job steps, which use the resources of their job.
    pub steps: u64,
    /// Jobs without a whole GPU.
    pub without_gpus: u64,
    /// Jobs whose GPUs were all MIG slices.
    pub on_slices: u64,
    /// Jobs that were still pending, or were canceled before they started.
    pub never_ran: u64,
    /// Repeated rows, as in overlapping exports that were concatenated.
    pub duplicates: u64,
    /// Rows of Rowen's history that summarize an array, without the times of its tasks.
    pub arrays: u64,
}

impl std::fmt::Display for Skipped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Skipped { steps, without_gpus, on_slices, never_ran, duplicates, arrays } = self;
        write!(
            f,
            "steps: {steps}, jobs without a whole GPU: {without_gpus}, jobs that never ran: {never_ran}, \
             duplicate rows: {duplicates}"
        )?;
        if *on_slices > 0 {
            write!(f, ", jobs on MIG slices: {on_slices}")?;
        }
        match arrays {
            0 => Ok(()),
            _ => write!(f, ", whole arrays: {arrays} (to include them, export with --tasks)"),
        }
    }
}

/// Whether the text has the header of an accounting export, as opposed to another kind of job trace.
pub(crate) fn is_accounting(text: &str) -> bool {
    Rows::find(text).is_some_and(|rows| {
        rows.is_from_sacct() || rows.has(Column::Submit) || rows.has(Column::AllocTres)
    })
}

/// Parses an export in any of the supported formats.
pub fn read_accounting(text: &str) -> Result<Accounting, AccountingError> {
    let rows = Rows::find(text).ok_or(AccountingError::NoHeader)?;
    record::check_columns(&rows)?;
    let (mut runs, mut skipped) = (Vec::new(), Skipped::default());
    rows.for_each(|row| {
        match record::parse(row, rows.has(Column::Start))? {
            Parsed::Run(run) => runs.push(run),
            Parsed::Array => skipped.arrays += 1,
            Parsed::Step => skipped.steps += 1,
            Parsed::WithoutGpus => skipped.without_gpus += 1,
            Parsed::OnSlices => skipped.on_slices += 1,
            Parsed::NeverRan => skipped.never_ran += 1,
        }
        Ok(())
    })?;
    if runs.is_empty() {
        return Err(match skipped {
            Skipped { on_slices: 1.., .. } => AccountingError::OnlySlices,
            Skipped { without_gpus: 1.., .. } | Skipped { arrays: 1.., .. } => {
                AccountingError::NoGpuJobs(skipped.to_string())
            }
            Skipped { never_ran: 1.., .. } => AccountingError::NoRuns,
            Skipped { steps: 1.., .. } => AccountingError::OnlySteps,
            _ => crate::sim::table::TableError::Empty.into(),
        });
    }
    let mut accounting = Accounting {
        skipped,
        has_starts: rows.has(Column::Start) || rows.has(Column::End),
        has_eligible: rows.has(Column::Eligible),
        ..Accounting::default()
    };
    accounting.add_distinct(runs);
    Ok(accounting)
}

impl Accounting {
    /// Drops repeated rows, and makes each later run of a job wait for the end of the previous run.
    fn add_distinct(&mut self, mut runs: Vec<Run>) {
        // A job that was running during an earlier export has a shorter row there, so the longest row comes first.
        runs.sort_by_key(|run| (run.start_ms, std::cmp::Reverse(run.duration_ms)));
        let mut previous: BTreeMap<String, (u64, u64)> = BTreeMap::new();
        // Fixed-width output truncates long IDs, so different jobs can have the same one.
        let is_truncated = |run: &Run| run.id.ends_with('+');
        runs.retain_mut(|run| {
            let times = (run.start_ms, run.end_ms());
            match previous.entry(run.id.clone()) {
                _ if is_truncated(run) => {}
                Entry::Vacant(entry) => drop(entry.insert(times)),
                Entry::Occupied(entry) if entry.get().0 == run.start_ms => {
                    self.skipped.duplicates += 1;
                    return false;
                }
                Entry::Occupied(mut entry) => {
                    let (_, end_ms) = entry.insert(times);
                    run.ready_ms = run.ready_ms.max(end_ms).min(run.start_ms);
                    self.requeued += 1;
                }
            }
            true
        });
        runs.sort_by_key(|run| run.ready_ms);
        self.runs = runs;
    }
}
