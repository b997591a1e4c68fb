//! Converts a filler spec, including its readiness probe and cached files.

use rowen_api::v1;
use rowen_state::{
    CachedFile, FieldError, FillerSpec, Patience, Probe, SecretRefs, Serving, usual_settle_ms,
};

use crate::{check_values, given, or_default, resources_from_proto, rules_from_proto};

const DEFAULT_PERIOD_MS: u64 = 1_000;

/// Fills in the defaults. The caller still has to check the limits, with [`FillerSpec::validate`].
pub fn filler_spec_from_proto(spec: v1::FillerSpec) -> Result<FillerSpec, FieldError> {
    check_values("env", &spec.env)?;
    let patience = spec.readiness.as_ref().map(|probe| Patience {
        failures: given(probe.failures),
        timeout_ms: given(probe.timeout_ms),
        replace_after_ms: given(probe.replace_after_ms),
        start_limit_ms: given(probe.start_limit_ms),
    });
    Ok(FillerSpec {
        serving: Box::new(Serving {
            labels: rules_from_proto("nodes.labels", spec.node_labels)?,
            spread: given(spec.spread),
            queue: given(spec.queue),
            patience: patience.unwrap_or_default(),
            cache: spec.cache.into_iter().map(file_from_proto).collect(),
            secrets: SecretRefs { owner: String::new(), names: spec.secrets },
        }),
        name: spec.name,
        tenant: or_default(spec.tenant, "default"),
        model: spec.model,
        resources: resources_from_proto(spec.resources),
        min_instances: spec.min_instances,
        max_instances: spec.max_instances,
        value_micros: spec.value_micros,
        warm_up_ms: spec.warm_up_ms,
        notice_ms: spec.notice_ms,
        withdraw_ms: spec.withdraw_ms,
        settle_ms: spec.settle_ms.unwrap_or(usual_settle_ms(spec.warm_up_ms)),
        evictions_per_h: given(spec.evictions_per_h),
        ranks: spec.ranks,
        container: given(spec.container),
        readiness: spec.readiness.map(probe_from_proto).transpose()?,
        command: spec.command,
        env: spec.env,
        working_dir: given(spec.working_dir),
    })
}

fn probe_from_proto(probe: v1::Probe) -> Result<Probe, FieldError> {
    let port = u16::try_from(probe.port).map_err(|_| {
        FieldError::new(
            "readiness.port",
            format!("is {}", probe.port),
            "use a port from 0 to 65535",
        )
    })?;
    let period_ms = if probe.period_ms == 0 { DEFAULT_PERIOD_MS } else { probe.period_ms };
    Ok(Probe { http_path: given(probe.http_path), port: given(port), period_ms, exec: probe.exec })
}

/// The default name is the last component of the path or URL.
fn file_from_proto(file: v1::CachedFile) -> CachedFile {
    let is_path = file.from.starts_with('/');
    let path = file.from.split(|c| !is_path && matches!(c, '?' | '#')).next().unwrap_or_default();
    let name = or_default(file.name, path.rsplit('/').next().unwrap_or_default());
    let sha256 = given(file.sha256.to_ascii_lowercase());
    CachedFile { from: file.from, name, size_bytes: file.size_bytes, sha256 }
}
