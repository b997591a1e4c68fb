//! Parses job traces.
//!
//! Columns are identified by their names in the header line. With `submission_time`, as in the 2021 Microsoft ITP
//! traces, times are in seconds. `submit_time` is ambiguous: Muri's simulator uses milliseconds, and Tiresias's uses
//! seconds. If milliseconds would make the jobs implausibly short, the user must specify the unit. Gavel's traces have
//! no header; see [`gavel`]. For accounting exports, see [`sacct`].

mod gavel;
mod job;
mod sacct;

use std::str::FromStr;

use crate::sim::table::{Row, Table, TableError};

pub use self::job::{TraceError, TraceJob};
pub use self::sacct::{Accounting, AccountingError, Run, Skipped, read_accounting};
pub(crate) use self::sacct::{EXPORT_COMMAND, is_accounting};

const IN_SECONDS: [&str; 4] = ["job_id", "submission_time", "duration", "num_gpu"];
const UNSURE: [&str; 4] = ["job_id", "submit_time", "duration", "num_gpu"];
/// Jobs that run for less than this on average are taken for ones whose times are in another unit.
const SHORT_MS: u64 = 60_000;

/// What the times of a trace count, where its header does not tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Millis,
}

impl FromStr for Unit {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Unit, &'static str> {
        match text {
            "s" => Ok(Unit::Seconds),
            "ms" => Ok(Unit::Millis),
            _ => Err("use s or ms"),
        }
    }
}

/// The jobs of a trace in the order of their submission. `unit`: what its times count, if the user says so.
pub fn read_jobs(text: &str, unit: Option<Unit>) -> Result<Vec<TraceJob>, TraceError> {
    let table = match header(text) {
        Err(_) if gavel::is_one(text) => return gavel::read(text),
        table => table?,
    };
    let is_unsure = table.has(UNSURE[1]);
    let columns = if is_unsure { UNSURE } else { IN_SECONDS };
    table.need(&columns)?;
    let in_ms = unit.map_or(is_unsure, |unit| unit == Unit::Millis);
    let mut jobs = table.read(|row| job(row, columns, in_ms))?;
    let mean_ms = mean_duration_ms(&jobs);
    if unit.is_none() && is_unsure && mean_ms < SHORT_MS {
        return Err(TraceError::Unit { mean_ms });
    }
    jobs.sort_by_key(|job: &TraceJob| job.submitted_ms); // stable: ties keep the file's order
    Ok(jobs)
}

/// The jobs of an accounting export and its skipped rows. `None`: the text is another kind of trace.
pub(super) fn accounted_jobs(
    text: &str,
) -> Result<Option<(Vec<TraceJob>, Skipped)>, AccountingError> {
    if header(text).is_ok_and(|table| table.has("num_gpu")) || !is_accounting(text) {
        return Ok(None);
    }
    let Accounting { runs, skipped, .. } = read_accounting(text)?;
    let job = |Run { id, ready_ms, duration_ms, gpus, .. }| TraceJob {
        id,
        submitted_ms: ready_ms,
        duration_ms,
        gpus,
    };
    Ok(Some((runs.into_iter().map(job).collect(), skipped)))
}

/// Which unit [`read_jobs`] takes when it is given none, and what follows for the `jobs` that it has read from `text`. No limit tells long
/// jobs in seconds from short ones in milliseconds, but the owner of the trace sees it from these figures. `None`: the format fixes the unit.
pub(super) fn assumed_unit(text: &str, jobs: &[TraceJob]) -> Option<String> {
    let (taken, other, flag) = match header(text).ok()?.has(UNSURE[1]) {
        true => ("milliseconds", "seconds", "s"),
        false => ("seconds", "milliseconds", "ms"),
    };
    let span = rounded(jobs.last()?.submitted_ms - jobs.first()?.submitted_ms);
    let mean = rounded(mean_duration_ms(jobs));
    Some(format!(
        "assuming times are in {taken}, so jobs arrive over {span} and run for {mean} on average; if they are in {other}, add --times {flag}"
    ))
}

/// Searches for one set of columns at a time, so that an error lists exactly the required columns.
fn header(text: &str) -> Result<Table<'_>, TableError> {
    match Table::find(text, &UNSURE) {
        Ok(table) if table.has(UNSURE[1]) => Ok(table),
        _ => Table::find(text, &IN_SECONDS),
    }
}

fn mean_duration_ms(jobs: &[TraceJob]) -> u64 {
    let all_ms: u128 = jobs.iter().map(|job| u128::from(job.duration_ms)).sum();
    (all_ms / jobs.len().max(1) as u128) as u64
}

/// A time in the largest unit of which it has two.
fn rounded(ms: u64) -> String {
    let units = [(86_400_000_u64, "days"), (3_600_000, "h"), (60_000, "min")];
    let (unit_ms, unit) =
        units.into_iter().find(|(unit_ms, _)| ms >= 2 * unit_ms).unwrap_or((1_000, "s"));
    format!("{:.1} {unit}", ms as f64 / unit_ms as f64)
}

/// The same jobs with the time between them scaled, so that on average they ask for `percent` of `gpus`.
pub(crate) fn at_load(jobs: &[TraceJob], gpus: u64, percent: u32) -> Vec<TraceJob> {
    let first_ms = jobs.iter().map(|job| job.submitted_ms).min().unwrap_or(0);
    let last_ms = jobs.iter().map(|job| job.submitted_ms).max().unwrap_or(0);
    let work =
        jobs.iter().map(|job| u128::from(job.duration_ms) * u128::from(job.gpus)).sum::<u128>();
    let wanted_ms = work * 100 / (u128::from(gpus) * u128::from(percent)).max(1);
    let had_ms = u128::from(last_ms - first_ms).max(1);
    let submitted_ms =
        |job: &TraceJob| u128::from(job.submitted_ms - first_ms) * wanted_ms / had_ms;
    let at = |job: &TraceJob| TraceJob {
        submitted_ms: u64::try_from(submitted_ms(job)).unwrap_or(u64::MAX),
        ..job.clone()
    };
    jobs.iter().map(at).collect()
}

fn job(row: &Row<'_, '_>, columns: [&str; 4], in_ms: bool) -> Result<TraceJob, TableError> {
    let [id, submitted, duration, gpus] = columns;
    let time = |column| match in_ms {
        true => row.whole(column, "whole milliseconds", |_| true),
        false => row.seconds_ms(column),
    };
    let wanted = "a positive number of GPUs";
    let gpus = row.whole(gpus, wanted, |gpus| (1..=u64::from(u32::MAX)).contains(&gpus))?;
    Ok(TraceJob {
        id: row.text(id).to_owned(),
        submitted_ms: time(submitted)?,
        duration_ms: time(duration)?,
        gpus: gpus as u32,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_found_by_name_and_jobs_sorted() {
        let text =
            "vc,num_gpu,job_id,duration,submission_time\nx,8,late,2.5,60\ny,1,early,1,0.25\n";
        let jobs = read_jobs(text, None).unwrap();
        let seen: Vec<_> =
            jobs.iter().map(|j| (j.id.as_str(), j.submitted_ms, j.duration_ms, j.gpus)).collect();
        assert_eq!(seen, [("early", 250, 1_000, 1), ("late", 60_000, 2_500, 8)]);
    }

    #[test]
    fn times_are_in_what_the_header_says() {
        let text = "job_id,num_gpu,submit_time,iterations,duration\n0,1,46122000,9,2868294000\n";
        let job = read_jobs(text, None).unwrap().remove(0);
        assert_eq!((job.submitted_ms, job.duration_ms), (46_122_000, 2_868_294_000));
        let error =
            read_jobs("job_id,num_gpu,submit_time,duration\n0,1,0.5,1\n", None).unwrap_err();
        assert_eq!(error.to_string(), "line 2: submit_time: \"0.5\" is not whole milliseconds");
        let text = "job_id,num_gpu,submit_time,duration\n0,1,5,3600\n";
        assert_eq!(read_jobs(text, None), Err(TraceError::Unit { mean_ms: 3_600 }));
        let ms = |unit| read_jobs(text, Some(unit)).unwrap()[0].duration_ms;
        assert_eq!([ms(Unit::Seconds), ms(Unit::Millis)], [3_600_000, 3_600]);
    }

    #[test]
    fn a_load_moves_jobs_closer_together() {
        let text = "job_id,submission_time,duration,num_gpu\na,100,10,4\nb,200,10,4\nc,300,20,1\n";
        let jobs = at_load(&read_jobs(text, None).unwrap(), 4, 50);
        // 100 GPU-seconds at two GPUs on average.
        let seen: Vec<u64> = jobs.iter().map(|job| job.submitted_ms).collect();
        assert_eq!(seen, [0, 25_000, 50_000]);
    }

    #[test]
    fn a_bad_line_is_named_with_its_column() {
        let header = "job_id,submission_time,duration,num_gpu";
        for (line, wanted) in [
            ("a,0,1,0", "line 2: num_gpu: \"0\" is not a positive number of GPUs"),
            ("a,-1,1,1", "line 2: submission_time: \"-1\" is not seconds"),
            ("a,0,soon,1", "line 2: duration: \"soon\" is not seconds"),
            ("a,0", "line 2: num_gpu: \"\" is not a positive number of GPUs"),
        ] {
            let error = read_jobs(&format!("{header}\n{line}\n"), None).unwrap_err();
            assert_eq!(error.to_string(), wanted);
        }
    }

    #[test]
    fn a_header_error_lists_the_required_and_the_actual_columns() {
        for header in ["name,start,length,cards", "job_id,start,length,cards"] {
            for separator in [",", "\t"] {
                let text = format!("{header}\na,0,60,1\n").replace(',', separator);
                let error = read_jobs(&text, None).unwrap_err().to_string();
                for column in IN_SECONDS.into_iter().chain(header.split(',')) {
                    assert!(error.contains(column), "{column}: {error}");
                }
                assert!(!error.contains("submit_time"), "{error}");
            }
        }
        assert!(matches!(read_jobs("", None), Err(TraceError::Table(_))));
    }

    #[test]
    fn an_assumed_unit_is_said_with_what_follows_from_it() {
        let said = |column: &str| {
            let text = format!(
                "job_id,{column},duration,num_gpu\na,0,86400,1\nb,600,172800,1\nc,7200,43200,1\n"
            );
            assumed_unit(&text, &read_jobs(&text, None).unwrap()).unwrap()
        };
        let wanted = "assuming times are in milliseconds, so jobs arrive over 7.2 s and run for 100.8 s on average; if they are in seconds, add --times s";
        assert_eq!(said("submit_time"), wanted);
        let wanted = "assuming times are in seconds, so jobs arrive over 2.0 h and run for 28.0 h on average; if they are in milliseconds, add --times ms";
        assert_eq!(said("submission_time"), wanted);
    }
}
