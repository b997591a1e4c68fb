//! `version`: prints Rowen's version.

use std::process::ExitCode;

use rowen_views::VersionView;

use crate::exit::{DONE, Outcome};
use crate::output::Output;

/// Prints the version of this binary; `status` has the cluster's.
pub(super) fn print(out: Output) -> Outcome {
    let view = VersionView::current();
    out.emit(&view, |v| format!("rowen {} (api {}, {}-{})", v.version, v.api, v.arch, v.os))?;
    Ok(ExitCode::from(DONE))
}
