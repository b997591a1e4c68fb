//! Tests the billing store on a group of replicas.

use std::{fs, path::PathBuf};

use rowen_api::v1::market_service_client::MarketServiceClient;
use rowen_state::{
    commerce::{
        hosting::{Hosting, TokenReport, TokenUse},
        market::{SEGMENT_RECORDS, TokenCounts},
    },
    model::{KeyId, ReplicaId as MemberId},
    scheduler::accounting::HOUR_MS,
};
use tonic::{Code, transport::Channel};

use super::*;
use crate::{
    consensus::members,
    leader::set_clock,
    problems,
    storage::{backup, billing, hourly_backups, restore::Restore},
};

/// Fills one segment with records of `acme`, and returns the path of each replica's copy.
async fn fill_segment(servers: &[Arc<Server>]) -> Vec<PathBuf> {
    let (leader, by) = (&servers[0], Principal::own("leader"));
    let counts = TokenCounts { output_tokens: 1, ..TokenCounts::default() };
    let line = |key| TokenUse {
        priced_ms: Default::default(),
        key: KeyId(key),
        tenant: "acme".into(),
        model: "m".into(),
        is_flex: false,
        counts,
    };
    let (at_ms, lines) =
        (leader.log.view().now_ms(), (0..SEGMENT_RECORDS as u64).map(line).collect());
    let report =
        TokenReport { refunds: Default::default(), gateway: "g".into(), number: 1, at_ms, lines };
    leader.log.propose(&by, None, Hosting::Report(report).into()).await.unwrap();
    set_clock::advance(&leader.log, &by, at_ms + 2 * HOUR_MS).await.unwrap();
    let mut files = Vec::new();
    for server in servers {
        let mut views = server.log.feed.views.clone();
        in_time("a segment", views.wait_for(|view| view.commerce().segments().count() == 1))
            .await
            .unwrap();
        files.push(server.config.data.join("blobs/00000000000000000001"));
    }
    files
}

async fn first_page(server: &Server) -> Result<Vec<String>, Code> {
    let endpoint = Channel::from_shared(format!("http://{}", server.config.listen)).unwrap();
    let mut client = MarketServiceClient::new(endpoint.connect().await.unwrap());
    let page = client.read_billing(v1::ReadBillingRequest::default()).await;
    page.map(|page| page.into_inner().events).map_err(|status| status.code())
}

fn take_backup(server: &Server) -> (Vec<u8>, backup::Coverage) {
    let mut bytes = Vec::new();
    let coverage = backup::write(&server.log.view(), &server.log.replica, None, |chunk| {
        bytes.extend(chunk);
        Ok(())
    });
    (bytes, coverage.unwrap())
}

async fn repaired(server: &Server) {
    let task =
        tokio::spawn(billing::run(server.log.replica.clone(), server.log.feed.views.clone()));
    let is_complete = async {
        while billing::problem(&server.log.replica, &server.log.view()).is_some() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    in_time("the segment is fetched", is_complete).await;
    task.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_billing_records_are_reported_fetched_backed_up_and_restored() {
    let dir = tempfile::tempdir().unwrap();
    let (servers, _) = hosting::market(dir.path()).await;
    let (leader, files) = (&servers[0], fill_segment(&servers).await);
    let (page, intact) = (first_page(leader).await.unwrap(), fs::read(&files[2]).unwrap());
    assert_eq!(page.len(), 2_000);

    // Only the third replica keeps an intact copy. A query detects the first loss, and a backup the second.
    fs::remove_file(&files[0]).unwrap();
    fs::write(&files[1], &intact[1..]).unwrap();
    assert_eq!(first_page(leader).await, Err(Code::Unavailable));
    let (partial, coverage) = take_backup(&servers[1]);
    assert_eq!(coverage, backup::Coverage::WithGap);
    let failures = problems::replicas::describe(&leader.monitor, true).problems.unwrap().failures;
    assert!(failures.iter().any(|one| one.contains("between 1 and 8192")), "{failures:?}");
    let refused = members::check_removal(&leader.log, MemberId(3)).await.unwrap_err();
    assert!(refused.message().contains("still fetching billing records"), "{refused}");

    repaired(leader).await;
    assert_eq!(first_page(leader).await, Ok(page));
    members::check_removal(&leader.log, MemberId(3)).await.unwrap();

    let (bytes, coverage) = take_backup(leader);
    assert_eq!(coverage, backup::Coverage::Whole);
    let config = Config { data: dir.path().join("restored"), ..Config::clone(&leader.config) };
    let restore = Restore::check(&config, &bytes, Duration::ZERO, None).unwrap();
    assert!(!restore.warnings().concat().contains("billing"));
    restore.run().unwrap();
    assert!(fs::read(config.data.join("blobs/00000000000000000001")).unwrap() == intact);

    let config = Config { data: dir.path().join("partial"), ..config };
    let restore = Restore::check(&config, &partial, Duration::ZERO, None).unwrap();
    let warnings = restore.warnings().concat();
    assert!(warnings.contains("billing records between 1 and 8192"), "{warnings}");
    restore.run().unwrap();

    // A partial hourly backup is repeated as soon as the records have arrived.
    let (folder, pause) = (dir.path().join("hourly"), Duration::from_millis(2));
    let hourly = tokio::spawn(hourly_backups::keep_writing(
        servers[1].backups.clone(),
        folder.clone(),
        pause,
    ));
    in_time("a partial backup", backup_appears(&folder, "Z.partial.backup")).await;
    repaired(&servers[1]).await;
    in_time("a complete backup", backup_appears(&folder, "Z.backup")).await;
    hourly.abort();
}

async fn backup_appears(folder: &std::path::Path, suffix: &str) {
    let names = || fs::read_dir(folder).into_iter().flatten().map(|one| one.unwrap().file_name());
    while !names().any(|name| name.to_string_lossy().ends_with(suffix)) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
