//! Logs the results of lines, and issues their receipts only if the cluster has billed them.
//!
//! A runner is aborted when its batch ends or the gateway stops. The commit therefore runs as a task of its own, which
//! still learns the outcome.

use std::{sync::Arc, time::Duration};

use rowen_api::v1::{
    BatchWork, ChangeBatchesResponse,
    change_batches_request::{Change, Commit},
};
use rowen_client::CallError;
use tokio::{sync::OwnedMutexGuard, time::sleep};

use crate::{
    accounts::{outbox::Outbox, receipt::Draft},
    control::{link::Link, reports::Reports},
    pricing::tariff::rates,
};

/// How often a commit with an unknown outcome is repeated, in addition to the client's own retries.
const RETRIES: u32 = 10;

/// `expected` is the runner's view of the batch with this commit.
pub(super) async fn commit(
    reports: Arc<Reports>,
    receipts: Arc<Outbox>,
    mut link: OwnedMutexGuard<Link>,
    expected: BatchWork,
    (commit, drafts): (Commit, Vec<Draft>),
) -> Result<ChangeBatchesResponse, CallError> {
    let _expected = receipts.expect().await;
    let (month_ms, mut retries) = (reports.billing_month().await, 0..RETRIES);
    let response = loop {
        match link.change(Change::Commit(commit.clone())).await {
            Err(error)
                if !matches!(error, CallError::Refused { .. }) && retries.next().is_some() =>
            {
                sleep(Duration::from_secs(1)).await;
            }
            result => break result?,
        }
    };
    if response.work.as_ref().is_some_and(|actual| is_applied(&expected, actual)) {
        let (file, rates) =
            (expected.input.unwrap_or_default(), rates(&expected.price.unwrap_or_default(), false));
        let (tenant, model) = (file.tenant.into(), expected.model);
        for draft in drafts {
            let draft = Draft { unix_ms: draft.unix_ms.max(month_ms), ..draft };
            receipts.add(&tenant, || draft.receipt(expected.key, &model, "batch", rates));
        }
    }
    Ok(response)
}

/// If an answer was lost, another runner can have claimed the batch since. The output file then shows the commit.
fn is_applied(expected: &BatchWork, actual: &BatchWork) -> bool {
    let segments = |work: &BatchWork| {
        let mut runs = work.results.first()?.runs.iter();
        Some(runs.find(|run| run.writer == expected.runner)?.segments)
    };
    (actual.runner, actual.finished) == (expected.runner, expected.finished)
        || segments(actual) == segments(expected)
}

#[cfg(test)]
mod tests {
    use rowen_api::v1::{BatchFile, SegmentRun};

    use super::*;

    #[test]
    fn a_replaced_runner_recognizes_its_last_commit() {
        let work = |runner, finished, runs: &[(u64, u32)]| {
            let runs = runs.iter().map(|&(writer, segments)| SegmentRun { writer, segments });
            let results = vec![BatchFile { runs: runs.collect(), ..Default::default() }];
            BatchWork { runner, finished, results, ..Default::default() }
        };
        let check = |actual| is_applied(&work(1, 9, &[(1, 2)]), &actual);
        assert!(check(work(1, 9, &[])) && check(work(2, 12, &[(1, 2), (2, 1)])));
        assert!(
            !check(work(2, 9, &[(1, 1), (2, 1)]))
                && !check(work(2, 9, &[]))
                && !check(work(1, 5, &[(1, 1)]))
        );
    }
}
