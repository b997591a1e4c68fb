//! Checks a valid job or filler for settings that would lose data or surprise its user.

use rowen_api::v1::JobSpec;
use rowen_text::pattern::{has_array_index, is_of_one_job, unfilled_letters};

use crate::{FillerFile, JobFile, Kind, Source, schema::Schema};

/// The warnings for a valid job, one line each.
pub fn review(source: &Source, spec: &JobSpec) -> Vec<String> {
    let file = source.name();
    let mut notes = source.job_notes(|| Schema::of::<JobFile>(Kind::Job));
    for (field, pattern) in [("output", &spec.output), ("error", &spec.error)] {
        notes.extend(unfilled_letters(pattern).into_iter().map(|letter| {
            format!(
                "{file}: {field}: %{letter} is not a known pattern and stays in the file name; use %j for the job ID"
            )
        }));
        if !spec.array.is_empty()
            && is_shared(spec, pattern)
            && !has_array_index(pattern)
            && !appends(spec)
        {
            notes.push(format!(
                "{file}: {field}: each array task truncates {pattern}; add %a to its name, or use --open-mode=append"
            ));
        }
    }
    notes
}

/// Whether the job appends to a file that other jobs write, which a cluster without `Feature::SlurmJobs` would truncate.
pub fn appends_to_shared_file(spec: &JobSpec) -> bool {
    appends(spec) && (is_shared(spec, &spec.output) || is_shared(spec, &spec.error))
}

fn appends(spec: &JobSpec) -> bool {
    spec.slurm.get("SLURM_OPEN_MODE").is_some_and(|mode| mode == "a")
}

fn is_shared(spec: &JobSpec, file: &str) -> bool {
    !(file.is_empty() || file.starts_with("/dev/") || is_of_one_job(file, !spec.array.is_empty()))
}

/// The warnings for a valid filler, one line each.
pub fn review_filler(source: &Source) -> Vec<String> {
    source.file_notes(&Schema::of::<FillerFile>(Kind::Filler), &["working_dir"])
}
