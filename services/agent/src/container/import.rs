//! Imports an image from a registry with enroot, unless the node's cache has it for the same user.
//!
//! The registry is asked for the image's digest once for each worker, with the user's credentials. A moved tag is
//! therefore imported again, and all steps of a worker use the same image.

use std::{
    fs::{self, File},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail};
use reqwest::StatusCode;
use sha2::{Digest as _, Sha256};

use super::{Container, program::Program};

/// Prints a line in the task's log.
#[expect(clippy::print_stderr, reason = "this is the task's log")]
pub(super) fn tell(text: &str) {
    eprintln!("rowen: {text}");
}

/// The file in a task's directory of containers that the cache takes over under the name `id`.
pub(crate) fn imported(dir: &Path, id: &str) -> PathBuf {
    dir.join(format!("{id}.sqsh"))
}

/// What enroot must start for the container's image: a file, or the name of one of the user's own containers.
pub(super) fn resolve(
    container: &Container,
    enroot: &Program,
    dir: &Path,
) -> anyhow::Result<String> {
    let image = &container.image;
    if !container.is_reference() || Path::new(image).is_file() {
        return Ok(image.clone());
    }
    if !image.contains(['/', ':']) && enroot.output(&["list"])?.lines().any(|name| name == image) {
        return Ok(image.clone());
    }
    let uri = uri(image, container.values("user").next());
    let link = dir.join(hash(&uri));
    let _lock = lock(link.with_extension("lock"))?;
    if !link.exists() {
        let file = provide(&uri, enroot, dir).with_context(|| format!("cannot import {uri}"))?;
        symlink(file, &link)?;
    }
    Ok(link.display().to_string())
}

/// The reference in the form that every version of enroot accepts.
fn uri(image: &str, user: Option<&str>) -> String {
    let name = image.strip_prefix("docker://").unwrap_or(image);
    if name.contains("://") {
        return name.to_owned();
    }
    let is_registry = |first: &str| first.contains(['.', ':']) || first == "localhost";
    let user = user.map(|user| format!("{user}@")).unwrap_or_default();
    match name.split_once('/').filter(|(first, _)| is_registry(first) && !first.contains('#')) {
        Some((registry, rest)) => format!("docker://{user}{registry}#{rest}"),
        None => format!("docker://{user}{name}"),
    }
}

fn hash(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// An older enroot cannot tell digests. Its images are not cached, because nothing would show that one is outdated.
fn provide(uri: &str, enroot: &Program, dir: &Path) -> anyhow::Result<PathBuf> {
    let digest = enroot.output(&["digest", uri]).ok().filter(|text| text.starts_with("sha256:"));
    let id = hash(digest.as_deref().unwrap_or(uri));
    let url = enroot.env.get(rowen_api::NOTICE_URL).filter(|_| digest.is_some());
    let ask = || url.map_or(Ok(Answer::Unavailable), |url| ask(&format!("{url}/images/{id}")));
    let mut answer = ask()?;
    let mut turn = None;
    if let Answer::Missing(lock) = &answer {
        // Another job of this user may be importing the same image.
        let turn = turn.insert(File::open(lock)?);
        if turn.try_lock().is_err() {
            tell("waiting for another import of yours on this node");
            turn.lock()?;
        }
        answer = ask()?;
    }
    if let Answer::Cached(file) = answer {
        return Ok(file);
    }
    tell(&format!("importing {uri}"));
    // The layers do not stay in enroot's cache, which has no limit and can be shared with other users.
    let (file, scratch) = (imported(dir, &id), tempfile::tempdir_in(dir)?);
    let draft = scratch.path().join("image.sqsh");
    let words = ["import", "--output", draft.to_str().context("invalid path")?, uri];
    enroot.with("ENROOT_CACHE_PATH", scratch.path()).output(&words)?;
    fs::rename(draft, &file)?;
    drop(scratch);
    let answer = ask();
    if let Ok(Answer::Cached(_)) | Err(_) = answer {
        fs::remove_file(&file)?;
    }
    Ok(if let Answer::Cached(cached) = answer? { cached } else { file })
}

/// The response of `task_api::images`.
enum Answer {
    Cached(PathBuf),
    /// The path is that of the lock for this user's imports.
    Missing(PathBuf),
    /// The agent is restarting, or a buyer is using the node.
    Unavailable,
}

fn ask(url: &str) -> anyhow::Result<Answer> {
    let request = async {
        let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build()?;
        let response = client.post(url).send().await?;
        reqwest::Result::Ok((response.status(), response.text().await?))
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(match runtime.block_on(request) {
        Ok((StatusCode::OK, path)) => Answer::Cached(path.into()),
        Ok((StatusCode::ACCEPTED, lock)) => Answer::Missing(lock.into()),
        Ok((StatusCode::INSUFFICIENT_STORAGE, why)) => bail!(why),
        _ => Answer::Unavailable,
    })
}

/// Waits until no other process has locked the file, which is created if necessary.
pub(super) fn lock(path: PathBuf) -> anyhow::Result<File> {
    let file = File::options().append(true).create(true).open(path)?;
    file.lock()?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_is_separated_as_enroot_expects() {
        let cases = [
            ("ubuntu", None, "docker://ubuntu"),
            ("docker://nvidia/cuda:12.4", None, "docker://nvidia/cuda:12.4"),
            ("docker://r.example/a/b:1", Some("ann"), "docker://ann@r.example#a/b:1"),
            ("docker://localhost/a", None, "docker://localhost#a"),
            ("dockerd://a/b", None, "dockerd://a/b"),
        ];
        for (image, user, expect) in cases {
            assert_eq!(uri(image, user), expect);
        }
    }
}
