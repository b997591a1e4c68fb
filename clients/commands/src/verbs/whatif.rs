//! `whatif`: previews the effect of changes without applying them. A replica computes the result on a copy of its
//! state. With `--data`, the state is rebuilt from the log of a stopped replica instead.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::anyhow;
use clap::Args;
use rowen_api::v1::{Change, WhatIfRequest, WhatIfResponse, change::Kind};
use rowen_terminal::{ClusterArgs, note};
use rowen_text::lookalike;
use rowen_views::WhatIfView;

use super::session::{Session, client};
use super::submit;
use crate::exit::{DONE, Outcome, UsageError};
use crate::global::GlobalArgs;
use crate::output::Output;
use crate::output::whatif::show;

/// Arguments of `whatif`. Drains are applied first, then undrains, cancellations and submissions.
#[derive(Debug, Args)]
pub(crate) struct WhatIfArgs {
    /// Simulate draining these nodes (repeatable).
    ///
    /// NAME is a node, a host list, a rack or other failure domain, or a topology domain of any level. If the name
    /// exists in several sites, use SITE/NAME.
    #[arg(long, value_name = "NAME")]
    drain: Vec<String>,
    /// Simulate returning nodes to service; accepts the same names as --drain (repeatable).
    #[arg(long, value_name = "NAME")]
    undrain: Vec<String>,
    /// Simulate canceling this job (repeatable).
    #[arg(long, value_name = "JOB")]
    cancel: Vec<String>,
    /// Simulate submitting this job file (repeatable).
    #[arg(long, value_name = "FILE")]
    submit: Vec<String>,
    /// Start from the state after this log entry [default: the latest]
    ///
    /// Without --data, the state that is used may be newer than this entry.
    #[arg(long, value_name = "INDEX")]
    at: Option<u64>,
    /// Use a stopped replica's data directory, or a copy of it, instead of a running cluster.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

pub(super) fn run(global: &GlobalArgs, args: WhatIfArgs) -> Outcome {
    let request = request(&args)?;
    if let Some(data) = &args.data {
        let replay = rowen_server::replay(data, args.at, None)?;
        let answer = rowen_server::what_if(&replay.cluster, request);
        let answer = answer.map_err(|status| anyhow!("{}", status.message()))?;
        return print(Output::new(global.output), &answer);
    }
    let read = args.at.map(|index| index.to_string()).or_else(|| global.cluster.read.clone());
    let cluster = ClusterArgs { read, ..global.cluster.clone() };
    client(&GlobalArgs { cluster, ..*global }, async |session: &mut Session| {
        let answer = session.client.what_if(request).await?;
        print(session.out, &answer)
    })
}

fn request(args: &WhatIfArgs) -> anyhow::Result<WhatIfRequest> {
    for name in args.drain.iter().chain(&args.undrain).chain(&args.cancel) {
        if let Some(hint) = lookalike(name) {
            note(&format!("{name}: {hint}"));
        }
    }
    let mut changes: Vec<Kind> = Vec::new();
    changes.extend(args.drain.iter().cloned().map(Kind::Drain));
    changes.extend(args.undrain.iter().cloned().map(Kind::Undrain));
    changes.extend(args.cancel.iter().cloned().map(Kind::Cancel));
    for file in &args.submit {
        changes.push(Kind::Submit(submit::spec_of(file)?));
    }
    if changes.is_empty() {
        let text = "specify a change: --drain, --undrain, --cancel or --submit";
        return Err(UsageError(text.to_owned()).into());
    }
    let changes = changes.into_iter().map(|kind| Change { kind: Some(kind) }).collect();
    Ok(WhatIfRequest { changes })
}

fn print(out: Output, answer: &WhatIfResponse) -> Outcome {
    let view = WhatIfView::new(answer);
    out.emit(&view, |view| show(view, out.style()))?;
    Ok(ExitCode::from(DONE))
}
