//! Tests that requests are executed exactly once. Covers the response cache and the limits that reject a request with
//! `Exhausted`.

use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{
        JobId, Replan, Reply, RequestId,
        reasons::{Code, Refusal},
    },
    scheduler::jobs::{FillerSpec, JobSpec, Resources},
};

fn job(name: &str) -> JobSpec {
    JobSpec {
        user: String::new(),
        run: Default::default(),
        name: name.into(),
        tenant: "lab".into(),
        queue: "main".into(),
        priority: 1,
        workers: 1,
        processes_per_worker: 1,
        resources: Resources { gpus: 1, ..Resources::default() },
        required: None,
        preferred: None,
        command: vec!["train".into()],
        env: Default::default(),
        working_dir: None,
        time_limit_ms: None,
        notice_ms: 0,
        restarts: 0,
        checkpoint_interval_ms: None,
        shape: Default::default(),
        control: Box::default(),
        account: None.into(),
        team: None.into(),
    }
}

fn ask(cluster: &mut Cluster, client: &str, seq: u64, command: Command) -> Result<Reply, Refusal> {
    let request = Some(RequestId { client: client.into(), seq });
    let at_ms = cluster.now_ms().max(1_000_000) + 10;
    let entry = Entry { at_ms, principal: "test".into(), request, command };
    cluster.apply(cluster.applied() + 1, &entry).answer.expect("an answer")
}

fn submit(cluster: &mut Cluster, client: &str, seq: u64) -> Result<Reply, Refusal> {
    ask(cluster, client, seq, Command::SubmitJob(job("gang")))
}

fn code(answer: Result<Reply, Refusal>) -> Option<Code> {
    answer.err().map(|refusal| refusal.kind())
}

#[test]
fn a_retry_gets_the_same_answer_and_does_not_run_again() {
    let mut cluster = Cluster::default();
    assert_eq!(submit(&mut cluster, "a", 1), Ok(Reply::Job(JobId(1))));
    let hash_of_jobs: Vec<_> = cluster.jobs().values().cloned().collect();
    assert_eq!(submit(&mut cluster, "a", 1), Ok(Reply::Job(JobId(1))));
    assert_eq!(cluster.jobs().values().cloned().collect::<Vec<_>>(), hash_of_jobs);
    // Another client's number 1 is another request.
    assert_eq!(submit(&mut cluster, "b", 1), Ok(Reply::Job(JobId(2))));
}

#[test]
fn a_refusal_is_remembered_too() {
    let mut cluster = Cluster::default();
    let cancel = Command::CancelJob(JobId(1));
    let refused = ask(&mut cluster, "a", 1, cancel.clone());
    assert_eq!(code(refused.clone()), Some(Code::NotFound));
    submit(&mut cluster, "b", 1).unwrap();
    assert_eq!(ask(&mut cluster, "a", 1, cancel), refused, "now there is a job 1, still the same");
}

#[test]
fn concurrent_requests_of_one_client_may_come_in_any_order() {
    let mut cluster = Cluster::default();
    for seq in [1, 4, 2, 5, 3] {
        submit(&mut cluster, "a", seq).unwrap();
    }
    assert_eq!(cluster.jobs().len(), 5);
    assert_eq!(submit(&mut cluster, "a", 2), Ok(Reply::Job(JobId(3))));
    assert_eq!(cluster.jobs().len(), 5);
}

#[test]
fn one_too_old_is_expired_and_never_runs_twice() {
    let mut cluster = Cluster::default();
    for seq in 1..=65 {
        submit(&mut cluster, "a", seq).unwrap();
    }
    assert_eq!(code(submit(&mut cluster, "a", 1)), Some(Code::Expired));
    assert_eq!(submit(&mut cluster, "a", 2), Ok(Reply::Job(JobId(2))), "64 answers are kept");
    assert_eq!(cluster.jobs().len(), 65);
    // 67 to 131 overtook number 66: it may have been forgotten, so it is not run.
    for seq in 67..=131 {
        submit(&mut cluster, "a", seq).unwrap();
    }
    assert_eq!(code(submit(&mut cluster, "a", 66)), Some(Code::Expired));
    assert_eq!(cluster.jobs().len(), 130);
}

/// The state may have forgotten a client that it does not know, unless the client begins with number 1.
#[test]
fn an_unknown_client_begins_with_one() {
    let mut cluster = Cluster::default();
    assert_eq!(code(submit(&mut cluster, "a", 2)), Some(Code::Expired));
    assert!(cluster.jobs().is_empty());
    submit(&mut cluster, "a", 1).unwrap();
    submit(&mut cluster, "a", 2).unwrap();
    assert_eq!(cluster.jobs().len(), 2);
}

#[test]
fn the_table_survives_a_snapshot() {
    let mut cluster = Cluster::default();
    for seq in 1..=68 {
        submit(&mut cluster, "a", seq).unwrap();
    }
    let mut restored = Cluster::from_snapshot(&cluster.to_snapshot().unwrap()).unwrap();
    for (seq, answer) in [(3, None), (5, Some(5)), (20, Some(20))] {
        let expected = cluster.clone();
        let answered = submit(&mut restored, "a", seq);
        assert_eq!(answered, submit(&mut cluster, "a", seq));
        assert_eq!(answered.ok(), answer.map(|id| Reply::Job(JobId(id))));
        assert!(expected.jobs().iter().eq(restored.jobs().iter()));
        assert_eq!(restored.state_hash(), cluster.state_hash());
    }
}

#[test]
fn no_more_fillers_than_the_bound() {
    let mut cluster = Cluster::default();
    let mut deploy = |number: u64| {
        let spec = FillerSpec {
            name: format!("filler-{number}"),
            tenant: "lab".into(),
            model: "m".into(),
            resources: Resources { gpus: 1, ..Resources::default() },
            min_instances: 0,
            max_instances: 1,
            value_micros: 0,
            warm_up_ms: 0,
            notice_ms: 0,
            withdraw_ms: 0,
            settle_ms: 0,
            evictions_per_h: None,
            ranks: false,
            container: None,
            serving: Box::default(),
            readiness: None,
            command: vec!["serve".into()],
            env: Default::default(),
            working_dir: None,
        };
        ask(&mut cluster, &number.to_string(), 1, Command::DeployFiller(spec))
    };
    for number in 1..=4_096 {
        deploy(number).unwrap();
    }
    assert_eq!(code(deploy(4_097)), Some(Code::Exhausted));
    assert!(deploy(4_096).is_ok(), "one that is there may change");
    assert_eq!(cluster.fillers().len(), 4_096);
}

/// The archive has the ended jobs that the state forgets, oldest first.
#[test]
fn ended_jobs_leave_the_state_beyond_the_bound() {
    let mut cluster = Cluster::default();
    for number in 1..=10_003 {
        submit(&mut cluster, &format!("s{number}"), 1).unwrap();
        ask(&mut cluster, &format!("c{number}"), 1, Command::CancelJob(JobId(number))).unwrap();
    }
    assert_eq!(cluster.jobs().len(), 10_000);
    assert_eq!(cluster.jobs().iter().next().map(|(id, _)| id), Some(JobId(4)));
    assert_eq!(cluster.verify(), []);
}

/// Asks as a tenant whose requests all come at the same moment.
fn ask_as_lab(cluster: &mut Cluster, client: &str, command: Command) -> Result<Reply, Refusal> {
    let request = Some(RequestId { client: client.into(), seq: 1 });
    let principal = "tenant/lab@192.0.2.7".to_owned();
    let entry = Entry { at_ms: 1_000_000, principal: principal.into(), request, command };
    cluster.apply(cluster.applied() + 1, &entry).answer.expect("an answer")
}

#[test]
fn a_tenant_that_makes_up_clients_locks_out_itself_alone() {
    let mut cluster = Cluster::newest();
    let cancel = Command::CancelJob(JobId(1));
    for number in 0..32_768 {
        let refused = ask_as_lab(&mut cluster, &format!("lab\n{number}"), cancel.clone());
        assert_eq!(code(refused), Some(Code::NotFound));
    }
    let snapshot = cluster.to_snapshot().unwrap();
    for mut cluster in [cluster, Cluster::from_snapshot(&snapshot).unwrap()] {
        let refused = ask_as_lab(&mut cluster, "lab\nnew", cancel.clone());
        assert_eq!(code(refused), Some(Code::Exhausted));
        let known = ask_as_lab(&mut cluster, "lab\n7", cancel.clone());
        assert_eq!(code(known), Some(Code::NotFound));
        assert!(ask_as_lab(&mut cluster, "fab\n1", Command::SubmitJob(job("gang"))).is_ok());
        // After two minutes these clients are forgotten.
        cluster.apply(
            cluster.applied() + 1,
            &Entry {
                at_ms: 1_120_000,
                principal: "leader".into(),
                request: None,
                command: Command::Tick,
            },
        );
        assert!(ask_as_lab(&mut cluster, "lab\nnew", Command::SubmitJob(job("gang"))).is_ok());
    }
}

/// What the state keeps of a tenant is bounded however much each of its jobs says.
#[test]
fn a_job_with_a_long_command_counts_as_several() {
    let mut cluster = Cluster::newest();
    let long = JobSpec { command: vec!["x".repeat(124 << 10)], ..job("long") };
    let submit = |cluster: &mut Cluster, number: u64| {
        ask_as_lab(cluster, &format!("lab\n{number}"), Command::SubmitJob(long.clone()))
    };
    let room = 25_000_u64.div_ceil(32);
    for number in 1..=room {
        submit(&mut cluster, number).unwrap();
    }
    assert_eq!(code(submit(&mut cluster, room + 1)), Some(Code::Exhausted));
    for number in 1..=room {
        let cancel = Command::CancelJob(JobId(number));
        ask_as_lab(&mut cluster, &format!("lab\nc{number}"), cancel).unwrap();
    }
    assert_eq!(cluster.jobs().len(), 10_000 / 32);
    assert_eq!(cluster.verify(), []);
}

#[test]
fn a_batch_has_the_results_and_records_of_separate_entries() {
    use rowen_state::{
        command::Submission,
        model::{AuditLine, Record, codec},
    };

    let submission = |client: &str, seq, spec| Submission {
        request: Some(RequestId { client: client.into(), seq }),
        spec,
    };
    let jobs = vec![
        submission("a", 1, job("first")),
        submission("b", 1, JobSpec { workers: 0, ..job("invalid") }),
        submission("a", 1, job("retried")),
        submission("c", 7, job("forgotten")),
        submission("a", 2, job("second")),
        Submission { request: None, spec: job("third") },
    ];
    let apply = |cluster: &mut Cluster, request, command| {
        let entry =
            Entry { at_ms: 1_000, principal: "operator/ann@192.0.2.7".into(), request, command };
        cluster.apply(cluster.applied() + 1, &entry)
    };
    let audit = |records: &[Record]| -> Vec<_> {
        let lines = records.iter().filter(|record| record.key.starts_with(b"audit/"));
        let lines = lines.map(|record| codec::decode::<String>(&record.value).unwrap());
        let lines = lines.map(|line| serde_json::from_str::<AuditLine>(&line).unwrap());
        lines.map(|line| (line.number, line.who, line.what, line.outcome)).collect()
    };
    let (mut separate, mut expected, mut records) = (Cluster::newest(), Vec::new(), Vec::new());
    for Submission { request, spec } in jobs.clone() {
        let outcome = apply(&mut separate, request, Command::SubmitJob(spec));
        expected.push(outcome.answer.unwrap().map(|reply| match reply {
            Reply::Job(id) => Some(id),
            other => panic!("{other:?}"),
        }));
        records.extend(outcome.records);
    }
    let ids = expected.iter().map(|result| result.clone().ok().flatten().map(|id| id.0));
    assert!(ids.eq([Some(1), None, Some(1), None, Some(2), Some(3)]));

    let mut cluster = Cluster::newest();
    let outcome = apply(&mut cluster, None, Command::SubmitJobs(jobs.clone()));
    assert_eq!(outcome.answer, Some(Ok(Reply::Jobs(expected.clone()))));
    assert_eq!(outcome.replan, Replan::New);
    assert_eq!(audit(&outcome.records), audit(&records));
    let keys: std::collections::BTreeSet<_> = outcome.records.iter().map(|one| &one.key).collect();
    assert_eq!(keys.len(), records.len());
    assert!(cluster.verify().is_empty());

    // A retry after a restart creates no job.
    let mut restored = Cluster::from_snapshot(&cluster.to_snapshot().unwrap()).unwrap();
    let retry = apply(&mut restored, None, Command::SubmitJobs(jobs[..5].to_vec()));
    assert_eq!(retry.answer, Some(Ok(Reply::Jobs(expected[..5].to_vec()))));
    assert_eq!(restored.jobs().len(), 3);

    let mut older = Cluster::at_version(4);
    assert!(apply(&mut older, None, Command::SubmitJobs(jobs)).answer.unwrap().is_err());
    assert!(older.jobs().is_empty());
}

#[test]
fn the_audit_log_names_new_jobs_and_changed_settings() {
    use rowen_state::{
        model::{AuditLine, codec},
        scheduler::queues::QueueSpec,
    };

    let audited = |mut cluster: Cluster| {
        let heavy = QueueSpec { weight: 3, ..QueueSpec::named("main") };
        let limited = QueueSpec { user_limit_gpus: Some(8), preempts: true, ..heavy.clone() };
        let commands = [
            Command::SetQueue(heavy),
            Command::SetQueue(limited),
            Command::SubmitJob(job("train")),
        ];
        commands.map(|command| {
            let principal = "operator/ann@192.0.2.7".into();
            let entry = Entry { at_ms: 1_000, principal, request: None, command };
            let records = cluster.apply(cluster.applied() + 1, &entry).records;
            let record = records.iter().find(|record| record.key.starts_with(b"audit/")).unwrap();
            let line: String = codec::decode(&record.value).unwrap();
            serde_json::from_str::<AuditLine>(&line).unwrap().what
        })
    };
    assert_eq!(
        audited(Cluster::newest()),
        [
            "set queue main: weight 3",
            "set queue main: user-limit 8, preempts true",
            "submit job train: ID 1"
        ]
    );
    assert_eq!(
        audited(Cluster::at_version(7)),
        ["set queue main", "set queue main", "submit job train"]
    );
}
