//! Checks that downloaded bytes are the requested file.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256};

use super::store::Claim;

const HASH_STEP_BYTES: usize = 1 << 20;

/// The number of leading bytes that identify a web page.
pub(super) const HEAD_BYTES: usize = 256;

/// An expected hash, in lowercase hexadecimal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Checksum {
    Sha256(String),
    /// The object ID of a file that is stored in Git rather than in Git LFS.
    GitBlob(String),
}

impl Checksum {
    /// Returns the name of the algorithm, the expected hash, and a hasher for a file of this size.
    pub(super) fn start(&self, size_bytes: u64) -> (&'static str, &str, Context) {
        match self {
            Checksum::Sha256(hash) => ("SHA-256", hash, Context::new(&SHA256)),
            Checksum::GitBlob(hash) => {
                let mut hasher = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
                hasher.update(format!("blob {size_bytes}\0").as_bytes());
                ("Git object ID", hash, hasher)
            }
        }
    }
}

/// Hashing takes minutes for a large model, so it proceeds in steps that can be interrupted.
pub(super) async fn hash_file(
    claim: &Arc<Claim>,
    path: PathBuf,
    mut hasher: Context,
) -> io::Result<String> {
    let file = Arc::new(claim.run(move |_| File::open(path)).await?);
    let mut bytes = HASH_STEP_BYTES;
    while bytes == HASH_STEP_BYTES {
        let file = file.clone();
        let step = move |_: &Claim| {
            let mut chunk = Vec::with_capacity(HASH_STEP_BYTES);
            (&*file).take(HASH_STEP_BYTES as u64).read_to_end(&mut chunk)?;
            hasher.update(&chunk);
            io::Result::Ok((hasher, chunk.len()))
        };
        (hasher, bytes) = claim.run(step).await?;
    }
    Ok(hex::encode(hasher.finish()))
}

/// Describes a response that is evidently not the file called `name`. The content type alone does not decide, because
/// some servers label every response as HTML.
pub(super) fn substitute(name: &str, content_type: &str, head: &[u8]) -> Option<&'static str> {
    if is_page(name, content_type, head) {
        Some("a web page")
    } else if head.starts_with(b"version https://git-lfs.github.com/spec/") {
        Some("a Git LFS pointer")
    } else {
        head.is_empty().then_some("an empty response")
    }
}

/// Whether the cache contains a web page instead of the file called `name`.
pub(super) fn is_cached_page(path: &Path, name: &str) -> bool {
    let mut head = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(HEAD_BYTES as u64).read_to_end(&mut head));
    read.is_ok() && is_page(name, "", &head)
}

fn is_page(name: &str, content_type: &str, head: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    if [".html", ".htm", ".xhtml"].iter().any(|extension| name.ends_with(extension)) {
        return false;
    }
    let head = &head[..head.len().min(HEAD_BYTES)];
    // The first byte of a safetensors file is part of a length, so it can be `<`. Text has no NUL bytes.
    if head.contains(&0) {
        return false;
    }
    let text = head.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(head).trim_ascii_start();
    let text = text.to_ascii_lowercase();
    let is_labeled = content_type.to_ascii_lowercase().starts_with("text/html");
    text.starts_with(b"<!doctype html")
        || text.starts_with(b"<html")
        || is_labeled && text.starts_with(b"<")
}
