//! Assigns the cache keys of a job's files and of an instance's compiled kernels.

use rowen_api::v1::{DesiredTask, KeyedFile};
use rowen_state::{AllocationId, CachedFile, Cluster, FillerSpec, Owner};
use sha2::{Digest, Sha256};

/// Adds the files of a job's task, or the kernel key of an instance's task. Returns whether it added files.
pub(crate) fn add_keys(view: &Cluster, task: &mut DesiredTask) -> bool {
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
                task.kernel_key =
                    kernel_key(filler.spec_of(own), *filler.rollout.kernel_resets, task);
            }
            false
        }
    }
}

/// A file without its token.
pub(crate) fn keyed_file(key: u128, file: &CachedFile) -> KeyedFile {
    let file = Some(super::filler::file_to_proto(file));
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
