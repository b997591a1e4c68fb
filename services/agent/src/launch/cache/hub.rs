//! Downloads a model repository from the Hugging Face Hub.
//!
//! The revision is resolved to a commit first, so that a push during the download cannot mix two versions. The listing
//! of that commit supplies the size and checksum of every file.

use std::{collections::BTreeSet, fs, io, path::PathBuf, sync::Arc};

use anyhow::{Context, anyhow, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use reqwest::{
    Url,
    header::{self, HeaderMap},
};
use serde::{Deserialize, de::DeserializeOwned};
use sha2::{Digest, Sha256};
use wildmatch::WildMatch;

use super::{
    content::Checksum,
    download::{Download, Source},
    http::{self, Session},
    peers::route::Route,
    room,
    store::{self, Claim},
};

pub(super) const SCHEME: &str = "hf://";
const DEFAULT_ENDPOINT: &str = "https://huggingface.co";
const CONCURRENT_FILES: usize = 4;
pub(super) const MAX_FILES: usize = 10_000;
/// The hub lists 1,000 entries per page.
const MAX_PAGES: usize = 1_000;
const MAX_PAGE_BYTES: usize = 16 << 20;
const MAX_PATH_BYTES: usize = 1_024;

/// The base URL of the hub, which the agent's `HF_ENDPOINT` overrides.
pub(super) fn endpoint() -> String {
    let endpoint = std::env::var("HF_ENDPOINT").ok().filter(|endpoint| !endpoint.is_empty());
    endpoint.unwrap_or_else(|| DEFAULT_ENDPOINT.to_owned())
}

pub(super) struct Repository<'a> {
    pub(super) endpoint: Url,
    owner: &'a str,
    name: &'a str,
    revision: &'a str,
}

#[derive(Deserialize)]
struct Revision {
    sha: String,
}

/// A file or directory in a listing.
#[derive(Deserialize)]
struct Listed {
    r#type: String,
    path: String,
    #[serde(default)]
    size: u64,
    #[serde(default)]
    oid: String,
    lfs: Option<Lfs>,
}

#[derive(Deserialize)]
struct Lfs {
    oid: String,
}

impl<'a> Repository<'a> {
    /// Parses `OWNER/NAME[@REVISION]`.
    pub(super) fn new(endpoint: &str, source: &'a str) -> anyhow::Result<Self> {
        let endpoint = Url::parse(endpoint).ok();
        let endpoint = endpoint.filter(|url| matches!(url.scheme(), "http" | "https"));
        let endpoint = endpoint.context("the agent's HF_ENDPOINT is not an HTTP or HTTPS URL")?;
        let (id, revision) = source.split_once('@').unwrap_or((source, "main"));
        let (owner, name) = id.split_once('/').unwrap_or_default();
        ensure!(
            [owner, name, revision].into_iter().all(is_safe_path) && !name.contains('/'),
            "the source must have the form {SCHEME}OWNER/NAME[@REVISION]"
        );
        Ok(Repository { endpoint, owner, name, revision })
    }

    /// Downloads the files that match `include`, and returns the directory that contains them.
    pub(super) async fn download<'r>(
        &self,
        session: &Session,
        claim: &Arc<Claim>,
        include: &[String],
        route: impl FnOnce(&str) -> Route<'r>,
    ) -> anyhow::Result<PathBuf> {
        let commit = self.commit(session).await.context("cannot resolve the revision")?;
        let files = self.list(session, &commit, include).await.context("cannot list the files")?;
        let bytes = files.iter().fold(0, |sum: u64, file| sum.saturating_add(file.size));
        let repository = format!("{}/{}", self.owner, self.name);
        tracing::info!(repository, commit, files = files.len(), bytes, "downloading a repository");
        let wanted: BTreeSet<String> = files.iter().map(Listed::partial_name).collect();
        claim.run(move |claim| delete_others(claim, &wanted)).await?;
        claim.run(move |claim| room::reserve(claim, bytes, 0)).await?;
        let route = route(&commit);
        let mut downloads = Vec::new();
        for file in &files {
            downloads.push(self.download_file(session, claim, &route, &commit, file));
        }
        stream::iter(downloads).buffer_unordered(CONCURRENT_FILES).try_collect::<()>().await?;
        Ok(claim
            .run(move |claim| {
                assemble(claim, files.iter().map(|file| (file.partial_name(), file.path.clone())))
            })
            .await?)
    }

    async fn download_file(
        &self,
        session: &Session,
        claim: &Arc<Claim>,
        route: &Route<'_>,
        commit: &str,
        file: &Listed,
    ) -> anyhow::Result<()> {
        let url = self.url(
            [self.owner, self.name, "resolve", commit].into_iter().chain(file.path.split('/')),
        );
        let download = Download {
            source: Source::Url(session, &url),
            route: Some(route),
            name: &file.path,
            size_bytes: Some(file.size),
            checksum: Some(file.checksum()),
            version: None,
            stated_by: ("its size in the repository", "its checksum in the repository"),
            target: claim.partial().join(file.partial_name()),
        };
        download.run(claim).await.with_context(|| file.path.clone())
    }

    pub(super) async fn commit(&self, session: &Session) -> anyhow::Result<String> {
        let url = self.url(["api", "models", self.owner, self.name, "revision", self.revision]);
        let (Revision { sha }, _) = get_json(session, &url).await?;
        let is_commit =
            |text: &str| text.len() == 40 && text.bytes().all(|c| c.is_ascii_hexdigit());
        ensure!(is_commit(&sha), "the hub did not return a commit hash");
        ensure!(
            !is_commit(self.revision) || sha.eq_ignore_ascii_case(self.revision),
            "the hub returned the commit {sha} instead"
        );
        Ok(sha)
    }

    async fn list(
        &self,
        session: &Session,
        commit: &str,
        include: &[String],
    ) -> anyhow::Result<Vec<Listed>> {
        let mut url = self.url(["api", "models", self.owner, self.name, "tree", commit]);
        url.set_query(Some("recursive=true&expand=false"));
        let patterns: Vec<WildMatch> = include.iter().map(|text| pattern(text)).collect();
        let mut files = Vec::new();
        for _ in 0..MAX_PAGES {
            let (page, next): (Vec<Listed>, _) = get_json(session, &url).await?;
            files.extend(page.into_iter().filter(|file| {
                let is_included = patterns.iter().any(|pattern| pattern.matches(&file.path));
                file.r#type == "file" && (patterns.is_empty() || is_included)
            }));
            ensure!(
                files.len() <= MAX_FILES,
                "the repository has more than {MAX_FILES} files; select fewer with `include`"
            );
            match next {
                Some(next) => url = next,
                None if !files.is_empty() => return check(&files).map(|()| files),
                None if include.is_empty() => bail!("the repository is empty"),
                None => bail!("no file in the repository matches `include`"),
            }
        }
        bail!("the listing has more than {MAX_PAGES} pages")
    }

    /// Appends percent-encoded segments to the endpoint.
    fn url<'s>(&self, segments: impl IntoIterator<Item = &'s str>) -> Url {
        let mut url = self.endpoint.clone();
        url.path_segments_mut().expect("HTTP URLs have a path").pop_if_empty().extend(segments);
        url
    }
}

impl Listed {
    fn checksum(&self) -> Checksum {
        match &self.lfs {
            Some(lfs) => Checksum::Sha256(lfs.oid.clone()),
            None => Checksum::GitBlob(self.oid.clone()),
        }
    }

    /// The name depends on the content rather than the commit, so progress on unchanged files survives a push.
    fn partial_name(&self) -> String {
        let hash = self.lfs.as_ref().map_or(&self.oid, |lfs| &lfs.oid);
        hex::encode(Sha256::digest(format!("{hash} {}", self.path)))
    }
}

/// As in `huggingface_hub`, `*` also matches `/`, and a trailing `/` selects a whole directory.
fn pattern(text: &str) -> WildMatch {
    WildMatch::new(&format!("{text}{}", if text.ends_with('/') { "*" } else { "" }))
}

/// Rejects a listing that could write outside the repository's directory, or that no directory can represent.
fn check(files: &[Listed]) -> anyhow::Result<()> {
    let mut paths = BTreeSet::new();
    for Listed { path, .. } in files {
        let shown = &path[..path.floor_char_boundary(100)];
        ensure!(is_safe_path(path), "the repository contains the unsafe path {shown:?}");
        ensure!(paths.insert(path.as_str()), "the repository lists {shown:?} twice");
    }
    for path in &paths {
        let mut parents = path.match_indices('/').map(|(at, _)| &path[..at]);
        if let Some(parent) = parents.find(|parent| paths.contains(parent)) {
            bail!("the repository lists {parent:?} as both a file and a directory");
        }
    }
    Ok(())
}

pub(super) fn is_safe_path(path: &str) -> bool {
    let is_name = |name: &str| !["", ".", ".."].contains(&name) && name.len() <= 255;
    path.len() <= MAX_PATH_BYTES
        && !path.contains(|c: char| c.is_control() || c == '\\')
        && path.split('/').all(is_name)
}

/// Deletes the files that an earlier attempt downloaded for another commit.
fn delete_others(claim: &Claim, wanted: &BTreeSet<String>) -> io::Result<()> {
    let mut names = store::names(&claim.partial())?;
    names.retain(|name| !wanted.contains(name.split('.').next().unwrap_or(name)));
    names.iter().try_for_each(|name| store::remove(&claim.partial().join(name)))
}

/// Moves the verified files from their partial names to their paths in a new directory.
pub(super) fn assemble(
    claim: &Claim,
    files: impl IntoIterator<Item = (String, String)>,
) -> io::Result<PathBuf> {
    let tree = claim.partial().join("tree");
    for (partial_name, path) in files {
        let path = tree.join(path);
        fs::create_dir_all(path.parent().unwrap_or(&tree))?;
        fs::rename(claim.partial().join(partial_name), path)?;
    }
    Ok(tree)
}

/// Returns the parsed response, and the URL of the next page if there is one.
async fn get_json<T: DeserializeOwned>(
    session: &Session,
    url: &Url,
) -> anyhow::Result<(T, Option<Url>)> {
    let mut failures = 0;
    let (body, next) = loop {
        failures += 1;
        match get_page(session, url).await {
            Ok(page) => break page,
            Err(error) => session.retry(error, failures).await?,
        }
    };
    // The parser's error is dropped because it quotes the response.
    let host = url.host_str().unwrap_or_default();
    let parsed = serde_json::from_slice(&body).map_err(|_| {
        anyhow!("{host} did not respond like a Hugging Face Hub; check HF_ENDPOINT and the proxy")
    })?;
    Ok((parsed, next))
}

async fn get_page(session: &Session, url: &Url) -> anyhow::Result<(Vec<u8>, Option<Url>)> {
    let mut response = session.get(url, HeaderMap::new()).await?;
    let mut body = Vec::new();
    while let Some(chunk) = session.chunk(&mut response).await? {
        body.extend_from_slice(&chunk);
        ensure!(body.len() <= MAX_PAGE_BYTES, "the response exceeds {MAX_PAGE_BYTES} bytes");
    }
    let links = response.headers().get_all(header::LINK).iter();
    let links: Vec<_> = links.map(|value| String::from_utf8_lossy(value.as_bytes())).collect();
    let next = next_link(&links.join(",")).map(|link| http::follow(response.url(), link));
    Ok((body, next.transpose().context("invalid link to the next page")?))
}

/// Finds the target of `<URL>; rel="next"` in a `Link` header.
pub(super) fn next_link(links: &str) -> Option<&str> {
    links.split('<').skip(1).filter_map(|link| link.split_once('>')).find_map(
        |(url, parameters)| {
            let mut parameters = parameters.split([';', ',']).filter_map(|one| one.split_once('='));
            let (_, relations) = parameters.find(|(name, _)| name.trim() == "rel")?;
            relations.split([' ', '"']).any(|relation| relation == "next").then_some(url)
        },
    )
}
