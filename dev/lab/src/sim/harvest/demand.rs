//! The number of GPUs that training uses each minute, read from the Helios traces or computed from a job trace.

use std::collections::VecDeque;

use rowen_experiment::percentile;

use super::requests::unix_ms;
use crate::sim::TraceJob;
use crate::sim::table::{Table, TableError};

/// GPUs of a node at most.
pub(super) const NODE_GPUS: u32 = 8;
const MINUTE_MS: u64 = 60_000;

/// GPUs in use over time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Demand {
    /// Name of the cluster.
    pub name: String,
    /// GPUs of the cluster.
    pub gpus: u32,
    /// GPUs in use in each minute.
    pub busy: Vec<u32>,
}

/// What is wrong with a record of demand, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DemandError {
    /// The table cannot be read.
    #[error(transparent)]
    Table(#[from] TableError),
    /// There is no GPU.
    #[error("the cluster has 0 GPUs in every row; check the total_gpu_num column")]
    Empty,
}

const COLUMNS: [&str; 2] = ["total_gpu_num", "running_gpu_num"];
/// The names that the column of times can have.
const TIMES: [&str; 4] = ["time", "timestamp", "datetime", "date"];
/// A longer record probably has a mistyped year, and would take too much memory.
const MAX_MINUTES: u64 = 10 * 366 * 24 * 60;

/// Whether a text is such a record, and not a trace of jobs.
pub fn is_demand(text: &str) -> bool {
    Table::find(text, &COLUMNS).is_ok()
}

/// Reads the record of a cluster called `name`. If its times cannot be used, each row is one minute, and the second
/// value is a warning about that.
pub fn read_demand(name: &str, text: &str) -> Result<(Demand, Option<String>), DemandError> {
    let table = Table::find(text, &[&COLUMNS[..], &TIMES].concat())?;
    table.need(&COLUMNS)?;
    let (time, wanted) =
        (TIMES.into_iter().find(|name| table.has(name)), "a GPU count within the cluster's size");
    let samples = table.read(|row| {
        let gpus = row.whole(COLUMNS[0], wanted, |gpus| gpus <= 131_072)? as u32;
        let busy = row.whole(COLUMNS[1], wanted, |busy| busy <= gpus.into())? as u32;
        let at_ms = time.and_then(|column| unix_ms(row.text(column)));
        Ok::<_, TableError>(Sample { line: row.line(), at_ms, gpus, busy })
    })?;
    let gpus = samples.iter().map(|sample| sample.gpus).max().unwrap_or(0);
    if gpus == 0 {
        return Err(DemandError::Empty);
    }
    let timed =
        time.ok_or("there is no column named time".to_owned()).and_then(|_| by_minute(&samples));
    let warning =
        timed.as_ref().err().map(|why| format!("{why}, so each row is read as one minute"));
    let busy = timed.unwrap_or_else(|_| samples.iter().map(|sample| sample.busy).collect());
    Ok((Demand { name: name.to_owned(), gpus, busy }, warning))
}

/// One row of a record.
struct Sample {
    line: u64,
    at_ms: Option<u64>,
    gpus: u32,
    busy: u32,
}

/// The GPUs in use in each minute. A row applies until the next row, and the last row for as long as the previous one.
fn by_minute(samples: &[Sample]) -> Result<Vec<u32>, String> {
    let mut times: Vec<u64> = Vec::new();
    for Sample { line, at_ms, .. } in samples {
        let at_ms = at_ms.ok_or_else(|| {
            format!("line {line}: the time is not in the form 2024-10-15 12:00:00")
        })?;
        if times.last().is_some_and(|last_ms| at_ms <= *last_ms) {
            return Err(format!("line {line}: the time is not later than in the previous row"));
        }
        times.push(at_ms);
        if (at_ms - times[0]) / MINUTE_MS > MAX_MINUTES {
            return Err(format!(
                "line {line}: the time is more than ten years after the first row"
            ));
        }
    }
    times.push(match times[..] {
        [.., previous_ms, last_ms] => 2 * last_ms - previous_ms,
        _ => times[0] + MINUTE_MS,
    });
    let mut busy = Vec::new();
    for (sample, until_ms) in samples.iter().zip(&times[1..]) {
        // Rounding keeps a row in its minute if a sample was taken slightly early or late.
        let minutes = (until_ms - times[0] + MINUTE_MS / 2) / MINUTE_MS;
        busy.resize(minutes.max(1) as usize, sample.busy);
    }
    Ok(busy)
}

impl Demand {
    /// Computes the demand of a trace's jobs. The cluster has whole nodes and `percent` of the GPUs that are asked
    /// for at the 95th percentile of all minutes. Jobs start in their order, each as soon as there are enough GPUs;
    /// those that ask for more than the cluster has are left out.
    pub fn of_jobs(name: &str, jobs: &[TraceJob], percent: u32) -> Demand {
        let first_ms = jobs.iter().map(|job| job.submitted_ms).min().unwrap_or(0);
        let minute = |job: &TraceJob| ((job.submitted_ms - first_ms) / MINUTE_MS) as usize;
        let minutes = |job: &TraceJob| job.duration_ms.div_ceil(MINUTE_MS).max(1) as usize;
        let end = jobs.iter().map(minute).max().map_or(0, |last| last + 1);
        let mut asked = vec![0u64; end];
        for job in jobs {
            let until = end.min(minute(job) + minutes(job));
            asked[minute(job)..until].iter_mut().for_each(|gpus| *gpus += u64::from(job.gpus));
        }
        asked.sort_unstable();
        let wanted = percentile(&asked, 95) * u64::from(percent) / 100;
        let gpus = (wanted as u32).next_multiple_of(NODE_GPUS).max(NODE_GPUS);

        let mut queue: VecDeque<&TraceJob> = jobs.iter().filter(|job| job.gpus <= gpus).collect();
        let (mut ends, mut busy) = (vec![0; end + 1], 0);
        let had = (0..end).map(|now| {
            busy -= ends[now];
            let fits = |job: &&TraceJob, busy| minute(job) <= now && busy + job.gpus <= gpus;
            while let Some(job) = queue.front().copied().filter(|job| fits(job, busy)) {
                ends[end.min(now + minutes(job))] += job.gpus;
                busy += job.gpus;
                queue.pop_front();
            }
            busy
        });
        Demand { name: format!("{name}@{percent}%"), gpus, busy: had.collect() }
    }

    /// The length of the record.
    pub(crate) fn end_ms(&self) -> u64 {
        self.busy.len() as u64 * MINUTE_MS
    }

    pub(crate) fn all_gpu_ms(&self) -> u64 {
        u64::from(self.gpus) * self.end_ms()
    }

    /// GPU time that training leaves.
    pub(crate) fn idle_gpu_ms(&self) -> u64 {
        self.all_gpu_ms() - self.busy.iter().map(|busy| u64::from(*busy) * MINUTE_MS).sum::<u64>()
    }

    /// Each minute's beginning, and how many GPUs are in use then.
    pub(crate) fn minutes(&self) -> impl Iterator<Item = (u64, usize)> {
        (0..).step_by(MINUTE_MS as usize).zip(self.busy.iter().map(|busy| *busy as usize))
    }

    /// Jobs of one GPU that together use as many, by start and end. The first to start is the first to end.
    pub(crate) fn jobs(&self) -> Vec<(u64, u64)> {
        self.jobs_ending(VecDeque::pop_front)
    }

    /// Like [`Demand::jobs`], but `next` removes the job that ends from the start times of the running jobs.
    pub(super) fn jobs_ending(
        &self,
        next: fn(&mut VecDeque<u64>) -> Option<u64>,
    ) -> Vec<(u64, u64)> {
        let (mut running, mut jobs) = (VecDeque::new(), Vec::new());
        for (now_ms, busy) in self.minutes() {
            while running.len() > busy {
                jobs.extend(next(&mut running).map(|from_ms| (from_ms, now_ms)));
            }
            running.resize(busy, now_ms);
        }
        jobs.extend(running.into_iter().map(|from_ms| (from_ms, self.end_ms())));
        jobs.sort_unstable();
        jobs
    }

    /// The most GPU time that fillers could serve. Each time that a GPU is idle, the warm-up is lost; so a new job
    /// takes the GPU that was freed last, and the others stay idle for as long as possible.
    pub(crate) fn best_gpu_ms(&self, warm_up_ms: u64) -> u64 {
        let (mut idle, mut served_ms) = (Vec::<u64>::new(), 0);
        for (now_ms, busy) in self.minutes().chain([(self.end_ms(), self.gpus as usize)]) {
            let free = self.gpus as usize - busy;
            while idle.len() > free {
                let since_ms = idle.pop().expect("the value is positive");
                served_ms += (now_ms - since_ms).saturating_sub(warm_up_ms);
            }
            idle.resize(free, now_ms);
        }
        served_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "time,total_gpu_num,running_gpu_num\n";

    /// Two gangs of eight and one of sixteen, on as much as is always wanted and on half of it.
    #[test]
    fn jobs_of_a_trace_wait_where_the_cluster_is_small() {
        let job = |submitted_ms, minutes, gpus| TraceJob {
            id: String::new(),
            submitted_ms,
            duration_ms: minutes * MINUTE_MS,
            gpus,
        };
        let jobs = [job(0, 2, 8), job(1, 2, 8), job(60_000, 1, 16), job(300_000, 1, 8)];
        let all = Demand::of_jobs("vc", &jobs, 100);
        assert_eq!((all.gpus, &all.busy[..]), (32, &[16, 32, 0, 0, 0, 8][..]));
        let half = Demand::of_jobs("vc", &jobs, 50);
        assert_eq!((half.gpus, &half.busy[..]), (16, &[16, 16, 16, 0, 0, 8][..]));
    }

    #[test]
    fn jobs_are_as_many_as_gpus_were_in_use() {
        let rows = "a,4,1\nb,4,3\nc,4,3\nd,4,0\ne,4,4\n";
        let demand = read_demand("vc", &format!("{HEADER}{rows}")).unwrap().0;
        assert_eq!((demand.gpus, demand.end_ms(), demand.idle_gpu_ms()), (4, 300_000, 9 * 60_000));
        let jobs = demand.jobs();
        for (minute, busy) in (0..).zip(&demand.busy) {
            let at_ms = minute * MINUTE_MS;
            let running = jobs.iter().filter(|(from, until)| (*from..*until).contains(&at_ms));
            assert_eq!(running.count() as u32, *busy, "minute {minute}");
        }
        assert_eq!(jobs.len(), 7, "as few as can be");
    }

    /// One GPU idle for an hour and one that is claimed every other minute.
    #[test]
    fn at_best_only_the_last_gpu_freed_is_disturbed() {
        let rows: String = (0..60).map(|minute| format!("m,2,{}\n", minute % 2)).collect();
        let demand = read_demand("vc", &format!("{HEADER}{rows}")).unwrap().0;
        assert_eq!(demand.best_gpu_ms(0), demand.idle_gpu_ms());
        assert_eq!(demand.best_gpu_ms(60_000), 59 * 60_000);
    }

    #[test]
    fn a_bad_line_is_named_with_its_column() {
        let bad = |text: &str| read_demand("vc", text).unwrap_err().to_string();
        let wanted = "line 2: running_gpu_num: \"9\" is not a GPU count within the cluster's size";
        assert_eq!(bad(&format!("{HEADER}a,8,9\n")), wanted);
        assert!(bad("time,running_gpu_num\n").contains("column total_gpu_num;"));
        assert_eq!(bad(HEADER), TableError::Empty.to_string());
    }

    #[test]
    fn a_row_applies_until_the_time_of_the_next_row() {
        let read = |times: &[&str]| {
            let rows = (1..).zip(times).map(|(busy, time)| format!("2026-05-01 {time},8,{busy}\n"));
            let (demand, warning) =
                read_demand("vc", &(HEADER.to_owned() + &rows.collect::<String>())).unwrap();
            (demand.busy, warning.unwrap_or_default())
        };
        assert_eq!(read(&["00:00", "01:00"]), ([[1; 60], [2; 60]].concat(), String::new()));
        assert_eq!(read(&["00:00", "00:03", "00:04"]).0, [1, 1, 1, 2, 3]);
        assert_eq!(read(&["00:00:01", "00:01:02", "00:02:00"]).0, [1, 2, 3]);
        assert_eq!(read(&["00:00:00", "00:00:30", "00:01:00", "00:01:30"]).0.len(), 2);
        for second in ["01:00", "noon"] {
            let (busy, warning) = read(&["02:00", second]);
            assert_eq!(busy, [1, 2]);
            assert!(
                warning.starts_with("line 3: ") && warning.ends_with("one minute"),
                "{warning}"
            );
        }
    }
}
