//! Entry points for the fuzz targets in `fuzz/`. Each processes bytes as the server processes a request body.
//!
//! The functions are `#[inline]`, so that only the programs that call them compile them.

use std::path::Path;

use rowen_api::v1::{DescribeQueuesResponse, NodeClass, QueueNodes};

use crate::{FileError, FillerFile, Flags, Format, HealthFile, JobFile, SiteFiles, Source, review};

const FORMATS: [Format; 3] = [Format::Yaml, Format::Toml, Format::Json];

/// Parses the bytes as a job file in each format.
#[inline]
pub fn job(bytes: &[u8]) {
    for format in FORMATS {
        check(Source::from_bytes("job", bytes, format).and_then(|source| job_notes(&source)));
    }
}

/// Parses the bytes as a filler file in each format.
#[inline]
pub fn filler(bytes: &[u8]) {
    for format in FORMATS {
        check(Source::from_bytes("filler", bytes, format).and_then(|source| {
            FillerFile::spec(&source, Path::new("~")).map(|_| crate::review_filler(&source))
        }));
    }
}

/// Parses the bytes as a health policy in each format. A valid policy must survive being written and read again.
#[inline]
pub fn health(bytes: &[u8]) {
    let read =
        |bytes: &[u8], format| HealthFile::policy(&Source::from_bytes("health", bytes, format)?);
    for format in FORMATS {
        check(read(bytes, format).map(|policy| {
            let written = serde_json::to_vec(&HealthFile::new(policy.clone()))
                .expect("it has only text keys");
            assert_eq!(read(&written, Format::Json).ok(), Some(policy));
            Vec::new()
        }));
    }
}

/// Parses the bytes as a batch script.
#[inline]
pub fn script(bytes: &[u8]) {
    let source = Source::script_from_bytes("script", bytes, Flags::default());
    check(source.and_then(|source| job_notes(&source)));
    let class =
        NodeClass { nodes: 4, gpus: 8, gpu_model: "H100".into(), cpus: 32, ..NodeClass::default() };
    let queues =
        vec![QueueNodes { queue: "default".into(), classes: vec![class], ..Default::default() }];
    let cluster = DescribeQueuesResponse { queues, ..Default::default() };
    let source = Source::of_slurm("script", String::from_utf8_lossy(bytes).into(), Vec::new());
    check(source.and_then(|mut source| source.fit(&cluster).and_then(|()| job_notes(&source))));
}

/// Converts a Slurm site. Form feeds separate `slurm.conf`, the accounting dump and `topology.conf`.
#[inline]
pub fn slurm_site(bytes: &[u8]) {
    let names = ["slurm.conf", "dump", "topology.conf"].map(Path::new);
    let files: Vec<_> = names.into_iter().zip(bytes.split(|byte| *byte == b'\x0c')).collect();
    let read = |path: &Path| match files.iter().find(|(name, _)| *name == path) {
        Some((_, bytes)) => rowen_text::decode(bytes),
        None => Err(rowen_text::TextError::Io(std::io::ErrorKind::NotFound.into())),
    };
    let dump = files.get(1).map(|(name, _)| *name);
    for accounts in [crate::AccountsAs::Teams, crate::AccountsAs::Tenants] {
        let site = crate::convert_site(
            SiteFiles { conf: names[0], dump, partitions: &[], accounts },
            &read,
        );
        check(site.map(|site| site.notes));
    }
}

/// Parses the JSON body that sets a power limit.
#[inline]
pub fn power_limit(bytes: &[u8]) {
    if let Ok(request) = serde_json::from_slice::<crate::requests::PowerLimitRequest>(bytes) {
        let _ = request.message(None);
    }
}

fn job_notes(source: &Source) -> Result<Vec<String>, FileError> {
    Ok(review(source, &JobFile::spec(source, Path::new("~"))?))
}

fn check(result: Result<Vec<String>, FileError>) {
    if let Err(error) = result {
        assert!(!error.problems.is_empty(), "an error must have a problem");
        let lines = error.to_string().lines().count();
        assert_eq!(lines, error.problems.len(), "each problem must be one line");
    }
}
