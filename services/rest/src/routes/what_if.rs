//! Simulates changes on a copy of the state.

use rowen_api::v1;
use rowen_views::WhatIfView;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    api::Api,
    call::Call,
    error::{Error, Result},
    input::Json,
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Jobs";
    api.add("POST /v1/what-if", "Simulate drains, cancellations and submissions", what_if);
}

/// The changes to simulate, in the order of these fields.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct WhatIfRequest {
    /// The nodes, host lists, racks or domains to drain.
    drain: Vec<String>,
    /// Those to return to service.
    undrain: Vec<String>,
    /// The jobs to cancel.
    cancel: Vec<String>,
    /// The jobs to submit.
    #[schemars(with = "Vec<rowen_spec::JobFile>")]
    submit: Vec<serde_json::Value>,
}

async fn what_if(call: Call, (): (), Json(body): Json<WhatIfRequest>) -> Result<Json<WhatIfView>> {
    use v1::change::Kind;
    let mut kinds: Vec<Kind> = body.drain.into_iter().map(Kind::Drain).collect();
    kinds.extend(body.undrain.into_iter().map(Kind::Undrain));
    kinds.extend(body.cancel.into_iter().map(Kind::Cancel));
    for job in body.submit {
        kinds.push(Kind::Submit(super::jobs::read_job(&call, job.to_string(), None).await?.0));
    }
    if kinds.is_empty() {
        return Err(Error::invalid("body", "specify `drain`, `undrain`, `cancel` or `submit`"));
    }
    let changes = kinds.into_iter().map(|kind| v1::Change { kind: Some(kind) }).collect();
    Ok(Json(WhatIfView::new(call.jobs().what_if(v1::WhatIfRequest { changes }).await?.get_ref())))
}
