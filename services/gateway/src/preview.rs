//! Shows how the gateway reads its inputs, for the fuzz targets and the benchmarks. It sends and bills nothing.

use bytes::Bytes;

use crate::{
    receipts::query::Query,
    request::{Request, Target},
    request_id::RequestId,
    responses::{
        conversation::{References, expand},
        names::Names,
        storage::Part,
    },
    route::{Engine, Route},
    streams::{sse::Splitter, transcript::Transcript},
};

/// A request that the gateway would forward to vLLM.
#[derive(Debug, PartialEq, Eq)]
pub struct Preview {
    /// The body that the engine would receive.
    pub body: Vec<u8>,
    /// The most prompt tokens.
    pub prompt_bound: u64,
    /// The most output tokens of all choices.
    pub output_bound: u64,
}

/// Returns `None` if the gateway would reject the body.
pub fn preview(path: &str, body: &[u8]) -> Option<Preview> {
    let request =
        Request::read(Route::of_path(path)?, &Bytes::copy_from_slice(body), 0, &[]).ok()?;
    let (engine, size) = (Engine::Vllm, request.size);
    let target = Target { engine, model: "m", cache_salt: "salt", has_one_tenant: false };
    Some(Preview {
        body: request.body_for(&target).concat(),
        prompt_bound: size.prompt_bound(None),
        output_bound: size.output_bound(engine, None) * size.sequences(),
    })
}

/// Relays vLLM's `events` for a chat request, and returns the number of delivered tokens.
pub fn relay(body: &[u8], events: &[u8]) -> Option<u64> {
    let request = Request::read(Route::Chat, &Bytes::copy_from_slice(body), 0, &[]).ok()?;
    let (mut transcript, mut splitter) =
        (Transcript::new(request.into(), Engine::Vllm), Splitter::default());
    splitter.push(Bytes::copy_from_slice(events));
    while let Some(event) = splitter.next_event() {
        transcript.relay(&event, &mut Vec::with_capacity(event.len()));
    }
    Some(transcript.usage.output)
}

/// The times that a query for receipts selects, or `None` if the gateway would reject it.
pub fn receipt_range(query: &str) -> Option<std::ops::Range<u64>> {
    Query::parse(query).ok().map(|query| query.range)
}

/// Stores the response in an engine's `events` as `resp_00…0`, and expands a request that can refer to it.
///
/// Returns the events for the client and, unless the gateway would reject the request, its body and its stored input.
pub fn continue_response(events: &[u8], body: &[u8]) -> (Vec<u8>, Option<(String, String)>) {
    let id = RequestId::parse(&"0".repeat(32), "").expect("it has 32 digits");
    let (events, response) =
        Names::new(id, None, "null".into()).events(Bytes::copy_from_slice(events));
    let found = response
        .into_iter()
        .flat_map(|it| [((id, Part::Response), it.into()), ((id, Part::Input), "[]".into())]);
    let references = References::read(body).ok().flatten();
    (events, references.and_then(|it| expand(body, it.previous, &found.collect(), 1 << 20).ok()))
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::Index, test_runner::RngSeed};

    use super::*;
    use crate::json::Object;

    const CORPUS: [&str; 2] = [
        include_str!("../fuzz/corpus/request/media"),
        include_str!("../fuzz/corpus/request/batch"),
    ];

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_damaged_body_is_rejected_or_forwarded_as_json(
            body in prop::sample::select(&CORPUS[..]),
            edits in prop::collection::vec((any::<Index>(), r#"[-09u"\\{}\[\],:]{0,2}"#), 1..3),
        ) {
            let mut body = body.to_owned();
            for (at, text) in edits {
                let at = at.index(body.len());
                body.replace_range(at..=at, &text);
            }
            for path in ["/v1/chat/completions", "/v1/completions", "/v1/responses"] {
                let Some(first) = preview(path, body.as_bytes()) else { continue };
                let sent: Object<'_> = serde_json::from_slice(&first.body).unwrap();
                prop_assert_eq!(sent.get("cache_salt"), Some("\"salt\""));
                prop_assert_eq!(preview(path, &first.body).map(|it| it.output_bound), Some(first.output_bound));
            }
        }
    }
}
