//! Checks a valid job or filler for settings that would lose data or surprise its user.

use rowen_api::v1::JobSpec;
use rowen_text::pattern::unfilled_letters;

use crate::{FileError, FillerFile, JobFile, Kind, Source, schema::Schema};

/// Rejects a job that would overwrite the output of other jobs. Otherwise, returns its warnings, one line each.
pub fn review(source: &Source, spec: &JobSpec) -> Result<Vec<String>, FileError> {
    let file = source.name();
    if let Some(script) = source.script() {
        script.check_open_mode(spec).map_err(|problem| FileError::new(file, vec![problem]))?;
    }
    let mut notes = source.job_notes(&Schema::of::<JobFile>(Kind::Job));
    for (field, pattern) in [("output", &spec.output), ("error", &spec.error)] {
        notes.extend(unfilled_letters(pattern).into_iter().map(|letter| {
            format!(
                "{file}: {field}: %{letter} is not a known pattern and stays in the file name; use %j for the job ID"
            )
        }));
    }
    Ok(notes)
}

/// The warnings for a valid filler, one line each.
pub fn review_filler(source: &Source) -> Vec<String> {
    source.file_notes(&Schema::of::<FillerFile>(Kind::Filler), &["working_dir"])
}
