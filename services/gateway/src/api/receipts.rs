//! Serves `/v1/receipts`. Every read is below the directory of the caller's tenant, so other tenants' IDs are not found.

mod export;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::TryStreamExt as _;
use http::request::Parts;
use rowen_api::v1::CatalogKey;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::export::export;
use crate::{
    accounts::{
        ledger::next_month_ms,
        receipt::{Ending, Receipt},
    },
    api::reply::{Reply, segments},
    catalog::is_confined,
    failure::Failure,
    receipts::{
        archive::{Archive, READER_BYTES},
        query::Query,
    },
    request_id::RequestId,
    store::StoreError,
};

/// A page ends with the minute in which it has read this many objects, even if few receipts have matched.
const PAGE_OBJECTS: usize = 1_000;
/// How long a lookup waits for a receipt that is not in the store yet.
const LOOKUP_WAIT: Duration = Duration::from_secs(3);
/// Neither a stream nor a line of a batch is expected to run for longer.
const LONGEST_REQUEST_MS: u64 = 2 * 86_400_000;

pub(crate) async fn serve(
    archive: &Arc<Archive>,
    key: &CatalogKey,
    head: &Parts,
) -> Result<Reply, Failure> {
    let mut query = Query::parse(head.uri.query().unwrap_or_default())?;
    if is_confined(key) && *query.key.get_or_insert(key.id) != key.id {
        let message = "this API key can read only its own receipts; remove the parameter key";
        return Err(Failure::new(403, "inference_only", message));
    }
    // A personal key has no invoice with which to compare a month.
    query.month.take_if(|_| !key.teams.is_empty());
    let mut memory = archive.readers.reserve(&key.tenant);
    memory.resize(READER_BYTES)?;
    let found = match (head.method.as_str(), &segments(head)[1..]) {
        ("GET", []) => list(archive, &key.tenant, query).await.map(Some),
        ("GET", ["export"]) => return export(archive, &key.tenant, query, memory).await,
        ("GET", [id]) => look_up(archive, &key.tenant, &query, id).await,
        _ => return Err(Failure::unknown_url(head)),
    };
    let message = "there is no receipt with this ID; a request has one only after it has ended, and if it was billed";
    let found = found.map_err(Failure::store_unavailable)?;
    found.map(Reply::Json).ok_or_else(|| Failure::new(404, "not_found", message))
}

/// One page, newest first.
async fn list(archive: &Arc<Archive>, tenant: &str, query: Query) -> Result<Value, StoreError> {
    let after_ms = query
        .after
        .as_ref()
        .map_or(u64::MAX, |(ms, id)| ms.saturating_add((!id.is_empty()).into()));
    let mut objects =
        archive.scan(tenant, query.range.start..query.range.end.min(after_ms), true).await?;
    let (mut page, mut read, mut last_minute_ms, mut next) = (BTreeMap::new(), 0, 0, None);
    let mut has_more = false;
    while let Some((minute_ms, receipts)) = objects.try_next().await? {
        if minute_ms != last_minute_ms && (has_more || read >= PAGE_OBJECTS) {
            next = Some(format!("{last_minute_ms}-"));
            break;
        }
        (read, last_minute_ms) = (read + 1, minute_ms);
        for receipt in receipts.into_iter().filter(|it| query.matches(it)) {
            page.insert((receipt.unix_ms, receipt.id.clone()), receipt);
            has_more |= page.len() > query.limit && page.pop_first().is_some();
        }
    }
    let next =
        page.keys().next().filter(|_| has_more).map(|(ms, id)| format!("{ms}-{id}")).or(next);
    let data = Vec::from_iter(page.values().rev().map(Receipt::to_json));
    Ok(json!({"object": "list", "data": data, "has_more": next.is_some(), "next": next}))
}

/// The receipt of a request. If it was billed in two months, the result is the sum of both receipts.
async fn look_up(
    archive: &Arc<Archive>,
    tenant: &str,
    query: &Query,
    text: &str,
) -> Result<Option<Value>, StoreError> {
    let Some(start_ms) = RequestId::parse(text, "req_").map(RequestId::unix_ms) else {
        return Ok(None);
    };
    let times = [start_ms, next_month_ms(start_ms)]
        .into_iter()
        .filter(|ms| *ms < start_ms + LONGEST_REQUEST_MS);
    let is_recent = archive.clock.unix_ms().abs_diff(start_ms) < LONGEST_REQUEST_MS;
    let deadline = Instant::now() + LOOKUP_WAIT * u32::from(is_recent);
    loop {
        let (mut parts, is_last) = (Vec::new(), Instant::now() >= deadline);
        for unix_ms in times.clone() {
            let mut objects = archive.scan(tenant, unix_ms..unix_ms + 1, false).await?;
            while let Some((_, receipts)) = objects.try_next().await? {
                parts.extend(
                    receipts
                        .into_iter()
                        .filter(|it| it.id == text && query.covers(it.key, &it.model)),
                );
            }
        }
        let whole = parts.into_iter().reduce(|first, second| {
            let tokens = first
                .tokens
                .iter()
                .zip(&second.tokens)
                .map(|(a, b)| a.saturating_add(*b))
                .collect();
            Receipt { tokens, unix_ms: first.unix_ms, ..second }
        });
        // Either of two receipts can become visible first.
        let is_whole = |it: &Receipt| {
            it.outcome != Ending::Continued.as_str() && it.unix_ms < next_month_ms(start_ms)
        };
        if is_last || whole.as_ref().is_some_and(is_whole) {
            return Ok(whole.as_ref().map(Receipt::to_json));
        }
        sleep(archive.config.report_interval).await;
    }
}
