//! Converts the readiness probe of a filler or a role.

use rowen_api::v1;
use rowen_state::{model::FieldError, scheduler::jobs::Probe};

use crate::given;

const DEFAULT_PERIOD_MS: u64 = 1_000;

pub(crate) fn probe_from_proto(probe: v1::Probe) -> Result<Probe, FieldError> {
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
