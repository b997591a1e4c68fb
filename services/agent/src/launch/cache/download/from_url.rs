//! Fills a partial download from an HTTP origin.

use std::sync::Arc;

use anyhow::{bail, ensure};
use reqwest::{
    Response, StatusCode, Url,
    header::{self, HeaderMap},
};

use super::{Download, Output, Progress, Version};
use crate::launch::cache::{
    content,
    http::{self, BadRequest, Session, Transient, validator},
    stamps,
    store::Claim,
};

/// The Hugging Face Hub's CDN serves a larger file only in bounded ranges.
const MAX_WHOLE_BYTES: u64 = 50_000_000_000;
const RANGE_BYTES: u64 = if cfg!(test) { 1_500 } else { 1 << 30 };

impl Download<'_> {
    /// Sends one request, and returns `None` if the file needs another.
    pub(super) async fn receive(
        &self,
        claim: &Arc<Claim>,
        session: &Session,
        url: &Url,
        progress: &mut Progress,
    ) -> anyhow::Result<Option<Output>> {
        let (offset, known) = self.resumable(claim).await?.unwrap_or_default();
        // The next range of an uninterrupted download does not count as a resumption.
        if !std::mem::take(&mut progress.is_between_ranges) {
            progress.is_resumed = offset > 0;
        }
        if offset > 0 {
            self.chunks(claim).describe(self.name, &known.validator, known.size_bytes, None);
        }
        if offset > 0 && known.size_bytes == Some(offset) {
            return self.open(claim, offset, known.size_bytes).await.map(Some);
        }
        let mut headers = HeaderMap::new();
        let expected_bytes = self.size_bytes.or(known.size_bytes);
        progress.uses_ranges |= expected_bytes.is_some_and(|bytes| bytes > MAX_WHOLE_BYTES);
        let end = progress
            .uses_ranges
            .then(|| (offset + RANGE_BYTES).min(expected_bytes.unwrap_or(u64::MAX)));
        if offset > 0 || end.is_some() {
            let last = end.map(|end| end.saturating_sub(1).to_string()).unwrap_or_default();
            headers.insert(header::RANGE, format!("bytes={offset}-{last}").parse()?);
            // A checksum identifies the content even across mirrors, whose validators differ.
            if offset > 0 && self.checksum.is_none() {
                headers.insert(header::IF_RANGE, known.validator.parse()?);
            }
        }
        let mut response = match session.get(url, headers).await {
            Err(error) if error.is::<BadRequest>() && !progress.uses_ranges => {
                progress.uses_ranges = true;
                return Ok(None);
            }
            response => response?,
        };
        let total = self.continues(&response, offset, &known);
        let (mut output, size_bytes);
        if response.status() == StatusCode::OK || offset == 0 && total.is_some() {
            stamps::check(self.version, &stamps::of_response(&response))?;
            progress.is_resumed = false;
            size_bytes = total.or(response.content_length());
            // The response is checked first, so that an error page does not replace a large partial download.
            let risks_nothing = offset == 0 || size_bytes == known.size_bytes;
            let head = self.head(session, &mut response, risks_nothing).await?;
            output = self.open(claim, 0, size_bytes).await?;
            self.set_version(claim, validator(response.headers()), size_bytes, None).await?;
            self.append(claim, &mut output, head.into(), progress).await?;
        } else if total.is_some() {
            size_bytes = total;
            output = self.open(claim, offset, size_bytes).await?;
        } else {
            self.discard(claim).await?;
            bail!(Transient("the source did not return the requested range of the file".into()));
        }
        while let Some(chunk) = session.chunk(&mut response).await? {
            self.append(claim, &mut output, chunk, progress).await?;
        }
        match size_bytes.or(self.size_bytes) {
            Some(size_bytes)
                if output.bytes < size_bytes && total.is_some() && end == Some(output.bytes) =>
            {
                ensure!(
                    self.resumable(claim).await?.is_some(),
                    "the source sends no ETag for a file that needs several requests; set `sha256`"
                );
                progress.is_between_ranges = true;
                Ok(None)
            }
            Some(size_bytes) if output.bytes < size_bytes => bail!(Transient(format!(
                "the download ended after {} of {size_bytes} bytes",
                output.bytes
            ))),
            Some(size_bytes) if output.bytes > size_bytes => {
                self.discard(claim).await?;
                bail!(Transient("the source sent more bytes than the file has".into()))
            }
            _ => Ok(Some(output)),
        }
    }

    /// Reads the start of the body, and rejects a response that is not the file. If `trusts_checksum` is set, a
    /// checksum makes that decision later.
    async fn head(
        &self,
        session: &Session,
        response: &mut Response,
        trusts_checksum: bool,
    ) -> anyhow::Result<Vec<u8>> {
        let mut head = Vec::new();
        while head.len() < content::HEAD_BYTES
            && let Some(chunk) = session.chunk(response).await?
        {
            head.extend_from_slice(&chunk);
        }
        let is_vouched = self.checksum.is_some() && trusts_checksum || self.size_bytes == Some(0);
        let content_type = http::text(response.headers(), header::CONTENT_TYPE);
        match content::substitute(self.name, content_type, &head).filter(|_| !is_vouched) {
            None => Ok(head),
            Some(substitute) => bail!(
                "{} returned {substitute} instead of the file; check that `from` is a direct \
                 download link, or set `sha256` if this content is intended",
                response.url().host_str().unwrap_or_default()
            ),
        }
    }

    /// Returns the size of the whole file if the response continues the partial download. The validator is compared
    /// here too, because some servers ignore `If-Range`.
    fn continues(&self, response: &Response, offset: u64, known: &Version) -> Option<u64> {
        let (start, total) = http::content_range(response.headers())?;
        let found = validator(response.headers());
        let is_same =
            offset == 0 || self.checksum.is_some() || found.is_empty() || found == known.validator;
        let fits = start == offset && known.size_bytes.is_none_or(|known| known == total);
        (response.status() == StatusCode::PARTIAL_CONTENT && is_same && fits).then_some(total)
    }
}
