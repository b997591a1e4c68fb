//! Converts cached files, and assigns the cache keys of files and of an instance's compiled kernels.

use rowen_api::v1::{self, DesiredTask, KeyedFile};
use rowen_state::{
    Cluster,
    model::{AllocationId, Feature, FillerId},
    scheduler::{
        fillers::CachedFile,
        jobs::{FillerSpec, Job},
        nodes::Owner,
        sources::SourceVersion,
    },
};
use sha2::{Digest, Sha256};

use super::{on_wire, sources};

/// The last kernel key, with its spec and its GPUs, workers and rank. The instances on a node usually share it.
pub(crate) type LastKey<'a> = Option<(&'a FillerSpec, [u32; 3], String)>;

/// Adds the files of a task, and the kernel key of an instance's task. `resolves` is whether the agent resolves sources.
pub(crate) fn add_keys<'a>(
    view: &'a Cluster,
    task: &mut DesiredTask,
    resolves: bool,
    last: &mut LastKey<'a>,
) {
    let Some(own) = view.allocations().get(AllocationId(task.allocation)) else { return };
    match own.owner {
        Owner::Gang { job, .. } => {
            let Some(job) = view.jobs().get(job) else { return };
            let files = (0..).zip(job.spec.run.cache.iter());
            task.cache = files.map(|file| job_file(view, job, file, resolves)).collect();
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
                let files = spec.serving.cache.iter();
                task.cache =
                    files.map(|file| filler_file(view, filler.id, file, resolves)).collect();
            }
        }
    }
}

fn job_file(
    view: &Cluster,
    job: &Job,
    (at, file): (u32, &CachedFile),
    resolves: bool,
) -> KeyedFile {
    let (whole, key) = (view.source_owner(job), job.spec.file_key(file));
    // For 0.6.0: its cluster version stores no versions.
    if !file.is_unresolved() || !view.has(Feature::SourceVersions) {
        return keyed_file(key, file);
    }
    let keyed = match whole.sources.get(&at) {
        Some(source) => {
            let resolved = file.at(source.version.clone());
            let key = job.spec.file_key(&resolved);
            with_version(key, &resolved, source.version.clone(), resolves)
        }
        None => {
            let key = variant(key, &[whole.id.0, whole.submitted_ms]);
            KeyedFile { is_unresolved: resolves, ..keyed_file(key, file) }
        }
    };
    let warning = sources::warning(whole, at).unwrap_or_default();
    KeyedFile { source_key: format!("{key:032x}"), warning, ..keyed }
}

/// A filler's file without its token.
pub(crate) fn filler_file(
    view: &Cluster,
    filler: FillerId,
    file: &CachedFile,
    resolves: bool,
) -> KeyedFile {
    if file.is_unresolved() && resolves && view.has(Feature::SourceVersions) {
        return KeyedFile {
            is_unresolved: true,
            ..keyed_file(variant(file.key(), &[filler.0]), file)
        };
    }
    match file.version.0.clone() {
        Some(version) => with_version(file.key(), file, version, resolves),
        None => keyed_file(file.key(), file),
    }
}

fn with_version(
    key: u128,
    file: &CachedFile,
    resolved: SourceVersion,
    resolves: bool,
) -> KeyedFile {
    // For 0.6.0: its agents verify checksums and commits. Their other downloads must never pass for a version.
    match resolved {
        SourceVersion::Sha256(hash) if !resolves => {
            keyed_file(key, &CachedFile { sha256: Some(hash), ..file.clone() })
        }
        SourceVersion::Stamp { .. } if !resolves => keyed_file(variant(key, &[]), file),
        version => {
            KeyedFile { version: sources::version_to_proto(version), ..keyed_file(key, file) }
        }
    }
}

/// Derives another key, which only the same numbers produce.
fn variant(key: u128, numbers: &[u64]) -> u128 {
    let mut hasher = Sha256::new_with_prefix(key.to_be_bytes());
    numbers.iter().for_each(|number| hasher.update(number.to_be_bytes()));
    u128::from_be_bytes(hasher.finalize()[..16].try_into().expect("a SHA-256 has 32 bytes"))
}

/// A file without its token and its version.
pub(crate) fn keyed_file(key: u128, file: &CachedFile) -> KeyedFile {
    let file = Some(v1::CachedFile { from: file.source(), ..file_to_proto(file) });
    KeyedFile { key: format!("{key:032x}"), file, ..KeyedFile::default() }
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
    let CachedFile {
        from,
        name,
        size_bytes,
        sha256,
        private,
        token_secret,
        include,
        commit: _,
        version: _,
    } = file.clone();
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
    v1::CachedFile { from: sources::without_credentials(&file.from), ..file_to_proto(file) }
}
