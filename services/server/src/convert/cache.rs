//! Converts cached files, and assigns the cache keys of a job's files and of an instance's compiled kernels.

use rowen_api::v1::{self, DesiredTask, KeyedFile};
use rowen_state::{AllocationId, CachedFile, Cluster, FillerSpec, Owner};
use sha2::{Digest, Sha256};

use super::on_wire;

/// The last kernel key, with its spec and its GPUs, workers and rank. The instances on a node usually share it.
pub(crate) type LastKey<'a> = Option<(&'a FillerSpec, [u32; 3], String)>;

/// Adds the files of a job's task, or the kernel key of an instance's task. Returns whether it added files.
pub(crate) fn add_keys<'a>(
    view: &'a Cluster,
    task: &mut DesiredTask,
    last: &mut LastKey<'a>,
) -> bool {
    let Some(own) = view.allocations().get(AllocationId(task.allocation)) else { return false };
    match own.owner {
        Owner::Gang { job, .. } => {
            let Some(job) = view.jobs().get(job) else { return false };
            let files = job.spec.run.cache.iter();
            task.cache = files.map(|file| keyed_file(job.spec.file_key(file), file)).collect();
            !task.cache.is_empty()
        }
        Owner::Instance { filler, .. } => {
            if let Some(filler) =
                view.fillers().get(filler).filter(|_| task.pod_namespace.is_empty())
            {
                let (spec, shape) =
                    (filler.spec_of(own), [task.gpus.len() as u32, task.workers, task.rank]);
                last.take_if(|last| !std::ptr::eq(last.0, spec) || last.1 != shape);
                let new = || (spec, shape, kernel_key(spec, *filler.rollout.kernel_resets, task));
                task.kernel_key = last.get_or_insert_with(new).2.clone();
            }
            false
        }
    }
}

/// A file without its token.
pub(crate) fn keyed_file(key: u128, file: &CachedFile) -> KeyedFile {
    let file = Some(v1::CachedFile { from: file.source(), ..file_to_proto(file) });
    KeyedFile { key: format!("{key:032x}"), file, token: String::new() }
}

/// Kernels are executable code, so only the same rank of the same program of the same tenant shares them.
fn kernel_key(spec: &FillerSpec, resets: u64, task: &DesiredTask) -> String {
    let buyer = spec.serving.serve.as_ref().and_then(|serve| serve.tenant.as_ref());
    let files: Vec<_> = task.cache.iter().map(|file| &file.key).collect();
    let identity = serde_json::json!([
        [spec.tenant, buyer, spec.name, *spec.serving.restarted, resets],
        [spec.command, spec.env, spec.container, spec.working_dir, files],
        [task.gpus.len(), task.workers, task.rank],
    ]);
    hex::encode(&Sha256::digest(identity.to_string())[..16])
}

pub(crate) fn file_to_proto(file: &CachedFile) -> v1::CachedFile {
    let CachedFile { from, name, size_bytes, sha256, private, token_secret, include, commit: _ } =
        file.clone();
    v1::CachedFile {
        from,
        name,
        size_bytes,
        sha256: on_wire(sha256),
        private: private.0,
        token_secret: on_wire(token_secret.0),
        include: include.0,
    }
}

/// A file as users see it. Only agents get the password or the signature of its URL.
pub(super) fn shown_file(file: &CachedFile) -> v1::CachedFile {
    v1::CachedFile { from: without_credentials(&file.from), ..file_to_proto(file) }
}

fn without_credentials(from: &str) -> String {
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
