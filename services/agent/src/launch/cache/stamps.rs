//! Reads the metadata that identifies a version of a path or a URL, and compares it with the version that a task needs.

use std::{
    fs::Metadata,
    os::unix::fs::MetadataExt,
    time::{Duration, SystemTime},
};

use anyhow::ensure;
use reqwest::{
    Response, StatusCode, Url,
    header::{self, HeaderMap, HeaderValue},
};
use rowen_api::v1::SourceVersion;
use tokio::time::sleep;

use super::http::{self, BadRequest, Session};

/// The leader stores no longer validator.
const MAX_VALIDATOR_BYTES: usize = 256;
/// The resolution of HTTP dates.
const DATE_STEP: Duration = Duration::from_secs(1);
/// Reproducible builds, such as Nix's, give all files one time in 1970 or 1980. This is the start of 1981.
const FIRST_REAL_TIME: Duration = Duration::from_secs(347_155_200);

/// The advice for a source that no longer has the required version.
pub(super) const CHANGED_ADVICE: &str = "to use its new contents, submit the job again or run `rowen \
    filler restart`; if nodes see separate copies of one file, set `sha256`";

pub(super) fn of_file(file: &Metadata) -> SourceVersion {
    let mut validator = format!("{}.{:09}", file.mtime(), file.mtime_nsec());
    // Otherwise these are omitted, because they differ between copies, and between nodes on some shared file systems.
    if file.modified().is_ok_and(is_constant) {
        validator += &format!(".{}.{}.{:09}", file.ino(), file.ctime(), file.ctime_nsec());
    }
    SourceVersion { validator, size_bytes: Some(file.len()), ..SourceVersion::default() }
}

pub(super) fn of_response(response: &Response) -> SourceVersion {
    let size_bytes = match response.status() {
        StatusCode::OK => response.content_length(),
        _ => http::content_range(response.headers()).map(|(_, total)| total),
    };
    let validator = http::validator(response.headers()).to_owned();
    SourceVersion { validator, size_bytes, ..SourceVersion::default() }
}

/// Fails if a stamp is required, and the source has another.
pub(super) fn check(required: Option<&SourceVersion>, found: &SourceVersion) -> anyhow::Result<()> {
    let Some(required) = required.filter(|it| !it.validator.is_empty()) else { return Ok(()) };
    let sizes = required.size_bytes.zip(found.size_bytes);
    ensure!(
        required.validator == found.validator && sizes.is_none_or(|(one, other)| one == other),
        "the source has changed since it was resolved; {CHANGED_ADVICE}"
    );
    Ok(())
}

/// Returns `None` if the headers would not reveal every change of the contents.
pub(super) async fn of_url(session: &Session, url: &Url) -> anyhow::Result<Option<SourceVersion>> {
    let Some(mut response) = first_byte(session, url).await? else { return Ok(None) };
    // The file could change again within the same second. Many servers also derive the ETag from that second.
    if is_just_modified(response.headers()) {
        drop(response);
        sleep(DATE_STEP).await;
        let Some(again) = first_byte(session, url).await? else { return Ok(None) };
        response = again;
    }
    let (headers, stamp) = (response.headers(), of_response(&response));
    // A redirect can move to another file of the same date.
    let is_date_reliable = !is_just_modified(headers) && response.url().path() == url.path();
    let is_reliable = (headers.contains_key(header::ETAG) || is_date_reliable)
        && !date(headers, header::LAST_MODIFIED).is_some_and(is_constant)
        && (1..=MAX_VALIDATOR_BYTES).contains(&stamp.validator.len())
        && stamp.size_bytes.is_none_or(|bytes| bytes > 0)
        && response.status() != StatusCode::RANGE_NOT_SATISFIABLE;
    Ok(is_reliable.then_some(stamp))
}

/// Returns `None` if the server rejects the range. `HEAD` would be simpler, but a signed URL permits only one method.
async fn first_byte(session: &Session, url: &Url) -> anyhow::Result<Option<Response>> {
    let headers = HeaderMap::from_iter([(header::RANGE, HeaderValue::from_static("bytes=0-0"))]);
    let mut failures = 0;
    loop {
        failures += 1;
        match session.get(url, headers.clone()).await {
            Ok(response) => return Ok(Some(response)),
            Err(error) if error.is::<BadRequest>() => return Ok(None),
            Err(error) => session.retry(error, failures).await?,
        }
    }
}

fn is_just_modified(headers: &HeaderMap) -> bool {
    let now = date(headers, header::DATE).unwrap_or_else(SystemTime::now);
    date(headers, header::LAST_MODIFIED).is_some_and(|modified| modified + DATE_STEP > now)
}

fn date(headers: &HeaderMap, name: header::HeaderName) -> Option<SystemTime> {
    httpdate::parse_http_date(http::text(headers, name)).ok()
}

/// Whether a modification time says nothing about the contents.
fn is_constant(modified: SystemTime) -> bool {
    modified < SystemTime::UNIX_EPOCH + FIRST_REAL_TIME
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_a_reproducible_build_have_different_stamps() {
        let files = [(); 2].map(|()| tempfile::tempfile().unwrap());
        let stamps_at = |seconds| {
            files.each_ref().map(|file| {
                file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
                of_file(&file.metadata().unwrap())
            })
        };
        let ([one, other], [copy, same]) = (stamps_at(1), stamps_at(1_800_000_000));
        assert!(one != other && copy == same);
        std::thread::sleep(Duration::from_millis(20)); // The kernel's file times advance in ticks.
        assert_ne!(stamps_at(1)[0], one, "a file that is rewritten in place");
    }
}
