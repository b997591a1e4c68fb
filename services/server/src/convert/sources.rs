//! Converts the versions of the sources of cached files.

use rowen_api::v1;
use rowen_state::{
    Cluster,
    model::{AllocationId, NodeId},
    scheduler::{
        jobs::Job,
        sources::{ResolvedSource, SourceReport, SourceVersion},
    },
};

use super::epoch_from_proto;

pub(crate) fn report(node: NodeId, said: v1::SourceReport) -> SourceReport {
    let source = |(at, mut version): (u32, v1::SourceVersion)| {
        let outage = Some(std::mem::take(&mut version.outage)).filter(|why| !why.is_empty());
        (at, ResolvedSource { version: version_from_proto(version), outage })
    };
    SourceReport {
        node,
        allocation: AllocationId(said.allocation),
        epoch: epoch_from_proto(said.epoch),
        sources: said.sources.into_iter().map(source).collect(),
    }
}

pub(crate) fn version_from_proto(said: v1::SourceVersion) -> SourceVersion {
    match said {
        v1::SourceVersion { commit, .. } if !commit.is_empty() => SourceVersion::Commit(commit),
        v1::SourceVersion { sha256, .. } if !sha256.is_empty() => SourceVersion::Sha256(sha256),
        v1::SourceVersion { validator, size_bytes, .. } => {
            SourceVersion::Stamp { validator, size_bytes }
        }
    }
}

pub(super) fn version_to_proto(resolved: SourceVersion) -> Option<v1::SourceVersion> {
    let empty = v1::SourceVersion::default();
    Some(match resolved {
        SourceVersion::Pending(_) => return None,
        SourceVersion::Commit(commit) => v1::SourceVersion { commit, ..empty },
        SourceVersion::Sha256(sha256) => v1::SourceVersion { sha256, ..empty },
        SourceVersion::Stamp { validator, size_bytes } => {
            v1::SourceVersion { validator, size_bytes, ..empty }
        }
    })
}

/// A warning for each file of which the job uses an older copy.
pub(super) fn warnings(view: &Cluster, job: &Job) -> Vec<String> {
    let files = 0..job.spec.run.cache.len() as u32;
    files.filter_map(|at| warning(view.source_owner(job), at)).collect()
}

pub(super) fn warning(whole: &Job, at: u32) -> Option<String> {
    let why = whole.sources.get(&at)?.outage.as_ref()?;
    let from = without_credentials(&whole.spec.run.cache.get(at as usize)?.from);
    Some(format!("cache: using an older copy of {from}, which may be outdated, because {why}"))
}

pub(crate) fn without_credentials(from: &str) -> String {
    let Some((scheme, rest)) = from.split_once("://").filter(|_| !from.starts_with('/')) else {
        return from.to_owned();
    };
    let (place, query) = rest.split_once('?').map_or((rest, ""), |(place, _)| (place, "?(hidden)"));
    let (host, path) = place.split_at(place.find('/').unwrap_or(place.len()));
    format!("{scheme}://{}{path}{query}", host.rsplit('@').next().unwrap_or(host))
}

#[cfg(test)]
mod tests {
    #[test]
    fn users_see_no_signature_of_a_url() {
        let shown = super::without_credentials("https://ann:pw@hub.example/a@1/m.gguf?sig=1");
        assert_eq!(shown, "https://hub.example/a@1/m.gguf?(hidden)");
        assert_eq!(super::without_credentials("/models/what?.gguf"), "/models/what?.gguf");
    }
}
