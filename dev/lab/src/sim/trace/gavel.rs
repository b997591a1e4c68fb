//! Parses the job traces of Gavel (OSDI 2020), which are derived from Microsoft's Philly trace. A trace has seven
//! tab-separated columns. The first is the job type, the fifth the number of steps, the sixth the arrival time in
//! seconds, and the last the number of GPUs.
//!
//! The trace does not include run times. They are computed from the steps per second that Gavel measured for each job
//! type on one V100, assuming that two GPUs are twice as fast.

use super::job::{TraceError, TraceJob, millis};

const COLUMNS: usize = 7;
/// Steps in a thousand seconds on one V100, by the beginning of the type's name.
///
/// They are from Gavel's `oracle_throughputs_v3.json`, except for Recommendation: its speed was another when the
/// trace was made. The value here gives these jobs the same run times as all others, since the types were drawn at
/// random.
const STEPS_A_KS: [(&str, u64); 22] = [
    ("ResNet-18 (batch size 16)", 32_353),
    ("ResNet-18 (batch size 32)", 29_947),
    ("ResNet-18 (batch size 64)", 24_093),
    ("ResNet-18 (batch size 128)", 22_372),
    ("ResNet-18 (batch size 256)", 11_949),
    ("ResNet-50 (batch size 16)", 12_217),
    ("ResNet-50 (batch size 32)", 7_930),
    ("ResNet-50 (batch size 64)", 4_526),
    ("ResNet-50 (batch size 128)", 2_530),
    ("Transformer (batch size 16)", 11_064),
    ("Transformer (batch size 32)", 9_683),
    ("Transformer (batch size 64)", 8_210),
    ("Transformer (batch size 128)", 5_642),
    ("Transformer (batch size 256)", 1_595),
    ("LM (batch size 5)", 114_111),
    ("LM (batch size 10)", 81_652),
    ("LM (batch size 20)", 64_742),
    ("LM (batch size 40)", 50_049),
    ("LM (batch size 80)", 31_690),
    ("A3C", 7_480),
    ("CycleGAN", 4_736),
    ("Recommendation", 350),
];

/// Whether the text is a Gavel trace: its first line is tab-separated and, unlike a header, contains a number.
pub(super) fn is_one(text: &str) -> bool {
    let first = text.lines().next().unwrap_or_default();
    first.split('\t').skip(1).any(|cell| millis(cell.trim()).is_some())
}

pub(super) fn read(text: &str) -> Result<Vec<TraceJob>, TraceError> {
    let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
    let mut jobs = lines.map(|(line, text)| job(line, text)).collect::<Result<Vec<_>, _>>()?;
    jobs.sort_by_key(|job| job.submitted_ms); // stable: ties keep the file's order
    Ok(jobs)
}

fn job(line: usize, text: &str) -> Result<TraceJob, TraceError> {
    let cells: Vec<&str> = text.split('\t').map(str::trim).collect();
    if cells.len() != COLUMNS {
        // Others of Gavel's traces have ten, in another order.
        let (column, wanted) = ("columns", "seven, the number of columns in Gavel's Philly traces");
        return Err(TraceError::Value { line, column, value: cells.len().to_string(), wanted });
    }
    let cell = |column: usize| cells.get(column).copied().unwrap_or("");
    let bad =
        |column, at, wanted| TraceError::Value { line, column, value: cell(at).to_owned(), wanted };
    let speed = STEPS_A_KS.iter().find(|(kind, _)| cell(0).starts_with(kind));
    let (_, steps_a_ks) = speed.ok_or_else(|| bad("job_type", 0, "a Gavel job type"))?;
    let steps: u64 = cell(4).parse().map_err(|_| bad("total_steps", 4, "a number of steps"))?;
    let submitted_ms = millis(cell(5)).ok_or_else(|| bad("arrival_time", 5, "seconds"))?;
    let gpus = cell(6).parse().ok().filter(|gpus| *gpus > 0);
    let gpus: u32 = gpus.ok_or_else(|| bad("scale_factor", 6, "a positive number of GPUs"))?;
    let duration_ms = steps.saturating_mul(1_000_000) / (steps_a_ks * u64::from(gpus));
    Ok(TraceJob { id: line.to_string(), submitted_ms, duration_ms: duration_ms.max(1), gpus })
}

#[cfg(test)]
mod tests {
    use crate::sim::read_jobs;

    #[test]
    fn run_times_follow_from_steps() {
        let text = "LM (batch size 40)\tpython main.py\t--steps\t1\t100098\t7.5\t2\n\
                    Recommendation (batch size 8192)\tpython train.py\t-n\t1\t35\t0.0\t1\n";
        let jobs = read_jobs(text, None).unwrap();
        let seen: Vec<_> = jobs.iter().map(|j| (j.submitted_ms, j.duration_ms, j.gpus)).collect();
        assert_eq!(seen, [(0, 100_000, 1), (7_500, 1_000_000, 2)]);
        let error = read_jobs("Chess\t\t\t\t1\t0\t1", None).unwrap_err().to_string();
        assert_eq!(error, "line 1: job_type: \"Chess\" is not a Gavel job type");
        let ten = "LM (batch size 40)\tpython\tdir\t--steps\t1\t500\t2\t0\t1\t0.5\n";
        assert!(read_jobs(ten, None).unwrap_err().to_string().contains("\"10\" is not seven"));
    }
}
