//! Tests that a search of the history finds its jobs without reading the others.

use rowen_api::v1::job_service_server::JobService as _;
use rowen_state::{model::Feature, scheduler::jobs::JobSpec};

use super::*;
use crate::{
    leader::set_clock,
    services::job::{JobApi, history::candidates::Candidates},
    system_time::wall_ms,
};

const DAY_MS: u64 = 86_400_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_by_user_or_time_skips_the_other_jobs() {
    let dir = tempfile::tempdir().unwrap();
    let leader = group(configs(dir.path()).map(patient), |_, machine| machine).await.remove(0);
    let mut views = leader.log.feed.views.clone();
    in_time(
        "the first tick",
        views.wait_for(|view| view.now_ms() > 0 && view.has(Feature::HistoryIndex)),
    )
    .await
    .unwrap();
    let spec = v1::JobSpec {
        name: "j".into(),
        workers: 1,
        command: vec!["true".into()],
        resources: Some(v1::Resources { gpus: 1, ..Default::default() }),
        ..Default::default()
    };
    let spec: JobSpec = rowen_convert::job_spec_from_proto(spec).unwrap();
    let run = async |user: &str, command| {
        drop(leader.log.propose(&Principal::own(user), None, command).await.unwrap())
    };
    for id in 1..=9 {
        run(if id % 4 == 0 { "ann" } else { "ben" }, Command::SubmitJob(spec.clone())).await;
        if id != 2 {
            run("ben", Command::CancelJob(JobId(id))).await;
        }
        if id == 7 {
            set_clock::advance(&leader.log, &Principal::own("test"), wall_ms() + 3 * DAY_MS)
                .await
                .unwrap();
        }
    }
    run("ben", Command::CancelJob(JobId(2))).await;
    let (view, archive) = (leader.log.read().await.unwrap(), leader.log.replica.archive());
    let since_ms = view.now_ms() - DAY_MS;
    let user = view.user_of_job(view.jobs().get(JobId(4)).unwrap()).name;
    for (user, since_ms, before_id, expected) in [
        ("", since_ms, 0, &[9, 8, 2][..]),
        ("", since_ms, 8, &[2]),
        (&user, 0, 0, &[8, 4]),
        (&user, since_ms, 0, &[8]),
        (&user, 0, 8, &[4]),
    ] {
        let request = v1::ListEndedJobsRequest {
            user: user.into(),
            since_ms,
            before_id,
            ..Default::default()
        };
        let answer =
            JobApi(leader.clone()).list_ended_jobs(RunningReplica::authorized(request)).await;
        let ids: Vec<u64> = answer.unwrap().into_inner().map(|job| job.unwrap().id).collect().await;
        assert_eq!(ids, expected, "{user} since {since_ms} before {before_id}");
    }

    for (before_id, expected) in [(0, &[8, 4][..]), (8, &[4])] {
        let choice = Some(v1::JobChoice { ids: vec![4, 8, 1_000], ..Default::default() });
        let request = v1::ListEndedJobsRequest { choice, before_id, ..Default::default() };
        let answer =
            JobApi(leader.clone()).list_ended_jobs(RunningReplica::authorized(request)).await;
        let ids: Vec<u64> = answer.unwrap().into_inner().map(|job| job.unwrap().id).collect().await;
        assert_eq!(ids, expected);
    }

    let mut of_user = Candidates::new(archive, &view, 9, 0, &[&user]).unwrap();
    assert_eq!(
        (of_user.batch(&view).unwrap().0, of_user.is_empty()),
        (vec![JobId(8), JobId(4)], true)
    );
    let mut recent = Candidates::new(archive, &view, 9, since_ms, &[]).unwrap();
    assert!(recent.is_too_old(view.jobs().get(JobId(7)).unwrap()));
    recent.skip_to_overnight(archive, &view, 7).unwrap();
    assert_eq!((recent.batch(&view).unwrap().0, recent.is_empty()), (vec![JobId(2)], true));
}
