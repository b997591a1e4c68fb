//! Checks a valid job or filler for settings that would lose data or surprise its user.

use rowen_api::v1::JobSpec;
use rowen_text::pattern::{has_array_index, is_of_one_job, unfilled_letters};

use crate::{FillerFile, JobFile, Kind, Problem, Source, schema::Schema};

/// The warnings for a valid job, one line each.
pub fn review(source: &Source, spec: &JobSpec) -> Vec<String> {
    source.with_name(&job_warnings(source, spec))
}

/// The warnings of [`review`] as values, without the name of the file.
pub fn job_warnings(source: &Source, spec: &JobSpec) -> Vec<Problem> {
    let mut notes = source.job_notes(|| Schema::of::<JobFile>(Kind::Job));
    for (field, pattern) in [("output", &spec.output), ("error", &spec.error)] {
        notes.extend(unfilled_letters(pattern).into_iter().map(|letter| {
            let text = format!(
                "%{letter} is not a known pattern and stays in the file name; use %j for the job ID"
            );
            Problem::new(field, text)
        }));
        if !spec.array.is_empty()
            && is_shared(spec, pattern)
            && !has_array_index(pattern)
            && !appends(spec)
        {
            let text = format!(
                "each array task truncates {pattern}; add %a to its name, or use --open-mode=append"
            );
            notes.push(Problem::new(field, text));
        }
    }
    notes.extend(capped_failure_notice(spec));
    notes
}

fn capped_failure_notice(spec: &JobSpec) -> Option<Problem> {
    let (failure_ms, notice_ms) = (spec.failure_notice_ms?, spec.notice_ms?);
    (failure_ms > notice_ms).then(|| {
        let [failure, notice] = [failure_ms, notice_ms].map(crate::duration_text);
        let text = format!(
            "{failure} is longer than the job's notice, so {notice} applies; raise notice too"
        );
        Problem::new("failure_notice", text)
    })
}

fn appends(spec: &JobSpec) -> bool {
    spec.slurm.get("SLURM_OPEN_MODE").is_some_and(|mode| mode == "a")
}

fn is_shared(spec: &JobSpec, file: &str) -> bool {
    !(file.is_empty() || file.starts_with("/dev/") || is_of_one_job(file, !spec.array.is_empty()))
}

/// The warnings for a valid filler, one line each.
pub fn review_filler(source: &Source) -> Vec<String> {
    source.with_name(&source.file_notes(Schema::of::<FillerFile>(Kind::Filler), &["working_dir"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_notice_above_the_notice_causes_a_warning() {
        let check = |ms| {
            let (failure_notice_ms, notice_ms) = (Some(ms), Some(30_000));
            capped_failure_notice(&JobSpec { failure_notice_ms, notice_ms, ..JobSpec::default() })
        };
        assert!(check(60_000).unwrap().text.contains("so 30s applies"));
        assert_eq!(check(30_000), None);
    }
}
