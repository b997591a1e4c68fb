//! Resolves the sources of a filler's files to versions, so that all its workers load the same weights.
//!
//! Agents read the sources, because only they have the file systems, the mirror, the proxy and the network access. If no
//! agent can answer now, the first instance resolves the source.

use std::time::Duration;

use futures::{StreamExt as _, stream, stream::FuturesUnordered};
use rowen_api::v1;
use rowen_state::{
    Cluster,
    model::{Feature, NodeId},
    scheduler::{
        fillers::CachedFile, guests::Guest, jobs::FillerSpec, secrets::SecretId,
        sources::SourceVersion,
    },
};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::{
    convert,
    leader::{agents::Sessions, prefetch},
    secrets,
    server::Server,
};

/// The number of agents that are asked at once, so that a broken node does not fail the deployment.
const AGENTS: usize = 3;
/// The number of sources that are resolved at once. An agent's queue holds fewer messages than a filler has files.
const CONCURRENT_SOURCES: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(5);

/// What the agents have found out about a source.
enum Answer {
    Version(SourceVersion),
    /// Only a download can resolve the source.
    NoValidator,
    NotAsked,
    TimedOut,
    /// A server error, or a timeout on the agent.
    Outage(String),
    Failed(String),
}

/// Sets the version of each source that can change. The tokens belong to `secret_owner`. Returns warnings for the
/// operator.
pub(super) async fn resolve(
    server: &Server,
    secret_owner: &str,
    spec: &mut FillerSpec,
) -> Result<Vec<String>, Status> {
    spec.serving.cache.iter_mut().for_each(|file| *file = file.without_version());
    if !spec.serving.cache.iter().any(CachedFile::is_unresolved) {
        return Ok(Vec::new());
    }
    let (view, leading) = (server.log.read().await?, server.leader.require_leading()?);
    // For 0.6.0: its cluster version stores only commits.
    let has_versions = view.has(Feature::SourceVersions);
    let is_asked =
        |file: &CachedFile| file.is_unresolved() && (has_versions || file.is_repository());
    let [for_files, for_repositories] =
        [false, true].map(|is_repository| nodes(&view, &leading.sessions, spec, is_repository));
    let (deadline, mut lookups) = (Instant::now() + TIMEOUT, Vec::new());
    for file in spec.serving.cache.iter().filter(|file| is_asked(file)) {
        let mut nodes = if file.is_repository() { &for_repositories[..] } else { &for_files };
        let mut keyed = convert::cache::keyed_file(0, file);
        if let Some(name) = file.token_secret.0.clone() {
            let id = SecretId { owner: secret_owner.to_owned(), name };
            match view.secret(&id) {
                Some(_) => {
                    let token =
                        secrets::Key::read(&server.config).and_then(|key| key.value(&view, &id));
                    keyed.token = token.map_err(Status::failed_precondition)?;
                }
                None => nodes = &[], // Apply rejects an unknown secret with its own error.
            }
        }
        lookups.push(ask(&leading.sessions, nodes, (file, keyed), deadline));
    }
    let answers: Vec<Answer> = stream::iter(lookups).buffered(CONCURRENT_SOURCES).collect().await;
    let deployed = view.filler_named(&spec.name).filter(|it| it.spec.tenant == spec.tenant);
    let deployed = deployed.map_or(&[][..], |it| &it.spec.serving.cache);
    let files = spec.serving.cache.iter_mut().filter(|file| is_asked(file));
    let pending = has_versions.then(|| SourceVersion::Pending(view.applied()));
    set_versions(files.zip(answers).collect(), deployed, pending.as_ref())
}

/// `pending` is absent if the cluster version cannot store it.
fn set_versions(
    answers: Vec<(&mut CachedFile, Answer)>,
    deployed: &[CachedFile],
    pending: Option<&SourceVersion>,
) -> Result<Vec<String>, Status> {
    let known = |file: &CachedFile| {
        deployed.iter().find(|known| !known.is_unresolved() && known.without_version() == *file)
    };
    // An older shard must not join the newer shards of the same model.
    let may_keep = answers.iter().all(|(file, answer)| match answer {
        Answer::Version(version) => known(file) == Some(&file.at(version.clone())),
        Answer::TimedOut | Answer::Outage(_) => true,
        _ => pending.is_none(),
    });
    let mut warnings = Vec::new();
    for (file, answer) in answers {
        let from = convert::sources::without_credentials(&file.from);
        let older = known(file).filter(|_| may_keep);
        let why = match answer {
            Answer::Version(version) => {
                *file = file.at(version);
                continue;
            }
            Answer::Outage(why) if older.is_some() => why,
            Answer::Outage(why) | Answer::Failed(why) => {
                return Err(Status::failed_precondition(format!(
                    "cache: cannot resolve {from}: {why}"
                )));
            }
            Answer::TimedOut => format!("it did not respond within {TIMEOUT:?}"),
            Answer::NotAsked => "no agent could be asked".into(),
            Answer::NoValidator => {
                "it has no ETag, so every deployment replaces the instances unless you set `sha256`"
                    .into()
            }
        };
        let result;
        (*file, result) = match (older, pending) {
            (Some(older), _) => (older.clone(), "the filler keeps its older version"),
            (None, Some(pending)) => (file.at(pending.clone()), "the first instance resolves it"),
            (None, None) => (file.clone(), "deploy the filler again after the cluster's upgrade"),
        };
        warnings.push(format!("cache: cannot resolve {from} now: {why}; {result}"));
    }
    Ok(warnings)
}

/// The nodes to ask, preferably those that can run the filler. Other nodes may lack its paths and its network, so they
/// resolve only repositories. A buyer's node must see no token, and choose no weights. A guest is asked only for other
/// guests.
fn nodes(
    view: &Cluster,
    sessions: &Sessions,
    spec: &FillerSpec,
    is_repository: bool,
) -> Vec<NodeId> {
    let asks_guests = view.rooms().own_nodes() == 0 && Guest::may_run(view, spec);
    let with = |fits: bool| {
        view.nodes()
            .values()
            .filter(move |node| asks_guests || !node.is_guest())
            .filter(move |node| (node.schedulable() && prefetch::can_run(view, spec, node)) == fits)
    };
    // For 0.6.0: its agents resolve only repositories.
    let can_answer = |id: NodeId| {
        sessions.get(id).is_some_and(|it| is_repository || it.machine.resolves_sources)
    };
    let usable = (with(true).chain(with(false).filter(|_| is_repository)).map(|node| node.id))
        .filter(|id| can_answer(*id) && !convert::is_for_buyer(view, *id));
    usable.take(AGENTS).collect()
}

/// Returns the first success. Among errors, a failure outranks an outage, which would permit an older version.
async fn ask(
    sessions: &Sessions,
    nodes: &[NodeId],
    (file, keyed): (&CachedFile, v1::KeyedFile),
    deadline: Instant,
) -> Answer {
    let (mut chunks, mut result) = (FuturesUnordered::new(), Answer::NotAsked);
    for &node in nodes.iter().filter(|_| Instant::now() < deadline) {
        let request = v1::ReadLog { repository: Some(keyed.clone().into()), ..Default::default() };
        chunks.push(async move { sessions.read_log(node, request)?.chunks.recv().await });
    }
    loop {
        let chunk = match timeout_at(deadline, chunks.next()).await {
            Ok(Some(Some(chunk))) if chunk.stream == "commit" => chunk,
            Ok(Some(_)) => continue,
            Err(_) if matches!(result, Answer::NotAsked) => return Answer::TimedOut,
            Ok(None) | Err(_) => return result,
        };
        match answer(file, chunk) {
            found @ (Answer::Version(_) | Answer::NoValidator) => return found,
            _ if matches!(result, Answer::Failed(_)) => {}
            error => result = error,
        }
    }
}

fn answer(file: &CachedFile, chunk: v1::LogChunk) -> Answer {
    let version = match chunk.version.map(|boxed| *boxed) {
        Some(version) if !version.outage.is_empty() => {
            return Answer::Outage(format!("{:.500}", version.outage));
        }
        _ if !chunk.error.is_empty() => return Answer::Failed(format!("{:.500}", chunk.error)),
        Some(version) => convert::sources::version_from_proto(version),
        None if chunk.data.is_empty() => return Answer::NoValidator,
        // For 0.6.0: its agents send the commit as data.
        None => SourceVersion::Commit(String::from_utf8_lossy(&chunk.data).into_owned()),
    };
    match file.can_have(&version) {
        true => Answer::Version(version),
        false => Answer::Failed("the agent reported an invalid version".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_keeps_a_version_only_if_no_other_source_has_changed() {
        let stamp = |tag: &str| SourceVersion::Stamp { validator: tag.into(), size_bytes: None };
        let shards =
            || ["/a", "/b"].map(|from| CachedFile { from: from.into(), ..CachedFile::default() });
        let check = |first: &str, second: Answer, expect: Option<SourceVersion>| {
            let (deployed, [mut a, mut b]) = (shards().map(|it| it.at(stamp("old"))), shards());
            let answers = vec![(&mut a, Answer::Version(stamp(first))), (&mut b, second)];
            let done = set_versions(answers, &deployed, Some(&SourceVersion::Pending(7)));
            assert_eq!(done.ok().map(|warnings| warnings.len()), expect.as_ref().map(|_| 1));
            assert_eq!(*b.version, expect);
        };
        check("old", Answer::TimedOut, Some(stamp("old")));
        check("old", Answer::Outage("503".into()), Some(stamp("old")));
        check("old", Answer::Failed("404".into()), None);
        check("old", Answer::NotAsked, Some(SourceVersion::Pending(7)));
        check("old", Answer::NoValidator, Some(SourceVersion::Pending(7)));
        check("new", Answer::TimedOut, Some(SourceVersion::Pending(7)));
        check("new", Answer::Outage("503".into()), None);
    }
}
