//! Converts the cached files of jobs and fillers.

use rowen_api::v1;
use rowen_state::{model::Since, scheduler::fillers::CachedFile};

use crate::{given, or_default};

/// The default name is the last component of the path or URL, or the name of the repository.
pub(crate) fn file_from_proto(file: v1::CachedFile) -> CachedFile {
    let is_path = file.from.starts_with('/');
    let ends: &[char] = if file.from.starts_with("hf://") { &['@'] } else { &['?', '#'] };
    let path = file.from.split(|c| !is_path && ends.contains(&c)).next().unwrap_or_default();
    let path = if is_path { path.trim_end_matches('/') } else { path };
    let name = or_default(file.name, path.rsplit('/').next().unwrap_or_default());
    let sha256 = given(file.sha256.to_ascii_lowercase());
    CachedFile {
        from: file.from,
        name,
        size_bytes: file.size_bytes,
        sha256,
        private: Since(file.private),
        token_secret: Since(given(file.token_secret)),
        include: Since(file.include),
        commit: Since(None),
        version: Since(None),
    }
}
