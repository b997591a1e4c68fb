//! Tests that a bad revision does not reduce service and is rolled back, and that a deployment replaces instances only
//! if they would run differently.

use rowen_state::{
    command::Command,
    commerce::{
        hosting::Hosting,
        market::{BuyerSpec, MarketRules, Price, Trade},
    },
    model::{LeaseKind, Since},
    scheduler::{
        fillers::{CachedFile, FillerEdit},
        jobs::{FillerSpec, JobSpec},
        nodes::TaskPhase,
        secrets::{SecretId, SecretRefs},
        sources::{ResolvedSource, SourceReport, SourceVersion},
    },
};

use crate::{
    fillers::{deployed, listed},
    rollouts::{FAILED, after, deploy, edit, programs, say, serving, soak, web},
    world::{World, gang},
};

/// Lets a rolling update run to its end.
fn finish(world: &mut World) {
    (0..6).for_each(|_| soak(world));
}

fn is_rolled_back(world: &World) -> bool {
    *deployed(world).rollout.rolled_back
}

fn set_secret(world: &mut World, name: &str) {
    world.now_ms += 1;
    world.apply(Command::SetSecret { name: name.into(), sealed: vec![1] });
}

fn secret_refs(name: &str) -> SecretRefs {
    SecretRefs { owner: String::new(), names: [("KEY".into(), name.into())].into() }
}

/// Two instances that have the secret `key`.
fn with_secret() -> (World, FillerSpec) {
    let (mut world, mut spec) = (World::new("block a: n1 x4\n"), web("a", 2, 2));
    spec.serving.secrets = secret_refs("key");
    set_secret(&mut world, "key");
    world.deploy(spec.clone());
    world.run();
    (world, spec)
}

#[test]
fn a_canary_changes_no_count_and_a_rollback_restores_the_counts() {
    let mut world = serving("block a: n1 x8\n", web("a", 4, 4));
    edit(&mut world, FillerEdit::Canary(Box::new(web("x", 2, 2)))).unwrap();
    assert_eq!((programs(&world), listed(&world)), ("aaaax".into(), "1 2 3 4".into()));
    let canary = world.cluster.clone();
    edit(&mut world, FillerEdit::Rollback).unwrap();
    assert_eq!((listed(&world).as_str(), deployed(&world).spec.max_instances), ("1 2 3 4", 4));

    world.cluster = canary.clone();
    edit(&mut world, FillerEdit::Scale { max: 3, min: None }).unwrap();
    assert_eq!(programs(&world), "aaax");

    world.cluster = canary;
    edit(&mut world, FillerEdit::Promote).unwrap();
    finish(&mut world);
    assert_eq!(programs(&world), "xx");
}

#[test]
fn a_canary_that_cannot_start_is_rolled_back_after_three_failures() {
    let mut world = serving("block a: n1 x4\n", web("a", 2, 2));
    edit(&mut world, FillerEdit::Canary(Box::new(web("x", 1, 1)))).unwrap();
    for number in 3..=5 {
        assert!(!is_rolled_back(&world));
        say(&mut world, &[number], FAILED, None);
        after(&mut world, 10_000);
        assert_eq!(listed(&world), "1 2");
    }
    assert!(is_rolled_back(&world) && deployed(&world).is_steady());
    assert_eq!(deployed(&world).failure.as_ref().map(|failure| failure.number), Some(5));
    assert_eq!(edit(&mut world, FillerEdit::Rollback), Ok(()));
    assert_eq!(programs(&world), "aa");
}

#[test]
fn a_revision_that_crashes_soon_after_it_is_ready_stops_no_old_instance() {
    let mut world = serving("block a: n1 x2\n", web("a", 1, 1));
    deploy(&mut world, web("x", 1, 1));
    world.run();
    after(&mut world, 3_000);
    say(&mut world, &[2], TaskPhase::Ready, Some("connection refused"));
    say(&mut world, &[2], FAILED, None);
    after(&mut world, 60_000);
    assert_eq!((programs(&world), listed(&world)), ("a".into(), "1".into()));
    assert!(is_rolled_back(&world));
    deploy(&mut world, web("b", 1, 1));
    assert!(!is_rolled_back(&world));
}

#[test]
fn a_crash_after_the_update_rolls_back_only_for_ten_minutes() {
    for (after_ms, expect) in [(60_000, "a"), (600_000, "x")] {
        let mut world = serving("block a: n1 x2\n", web("a", 1, 1));
        deploy(&mut world, web("x", 1, 1));
        finish(&mut world);
        assert_eq!(programs(&world), "x");
        after(&mut world, after_ms);
        say(&mut world, &[2], FAILED, None);
        finish(&mut world);
        assert_eq!((programs(&world).as_str(), listed(&world).as_str()), (expect, "3"));
    }
}

#[test]
fn one_crash_among_many_instances_is_no_reason_to_roll_back() {
    let mut world = serving("block a: n1 x16\n", web("a", 8, 8));
    deploy(&mut world, web("b", 8, 8));
    finish(&mut world);
    say(&mut world, &[9], FAILED, None);
    assert!(!is_rolled_back(&world));
    say(&mut world, &[10], FAILED, None);
    assert!(is_rolled_back(&world));
    assert_eq!(listed(&world).split(' ').count(), 6, "the others serve until they are replaced");
    finish(&mut world);
    assert_eq!(programs(&world), "aaaaaaaa");
}

#[test]
fn only_a_written_working_directory_replaces_instances() {
    for (is_default, expect) in [(true, ("1 2", "/run-1")), (false, ("3 4", "/run-2"))] {
        let from = |directory: &str| {
            let mut spec = FillerSpec { working_dir: Some(directory.into()), ..web("a", 2, 2) };
            *spec.serving.working_dir_is_default = is_default;
            spec
        };
        let mut world = serving("block a: n1 x4\n", from("/run-1"));
        deploy(&mut world, from("/run-2"));
        finish(&mut world);
        let directory = deployed(&world).spec.working_dir.as_deref().unwrap();
        assert_eq!((listed(&world).as_str(), directory), expect);
    }
}

#[test]
fn a_new_url_for_the_same_checksum_replaces_no_instance() {
    for (sha256, expect) in [(Some("a".repeat(64)), "1 2"), (None, "3 4")] {
        let signed = |signature: &str| {
            let (mut spec, from) = (web("a", 2, 2), format!("https://example.com/m?{signature}"));
            let file =
                CachedFile { from, name: "m".into(), sha256: sha256.clone(), ..Default::default() };
            spec.serving.cache.push(file);
            spec
        };
        let mut world = serving("block a: n1 x4\n", signed("monday"));
        deploy(&mut world, signed("tuesday"));
        finish(&mut world);
        assert_eq!(listed(&world), expect);
        assert!(deployed(&world).spec.serving.cache[0].from.ends_with("tuesday"));
    }
}

#[test]
fn the_first_valid_report_resolves_a_revision_and_only_a_new_version_replaces_instances() {
    let stamp = |tag: &str| SourceVersion::Stamp { validator: tag.into(), size_bytes: None };
    let file = CachedFile { from: "/m".into(), name: "m".into(), ..Default::default() };
    let with = |file: CachedFile| {
        let mut spec = web("a", 2, 2);
        spec.serving.cache.push(file);
        spec
    };
    let mut world = serving("block a: n1 x4\n", with(file.clone()));
    let own = world.cluster.instances_of(deployed(&world)).next().unwrap().clone();
    let commit = SourceVersion::Commit("a".repeat(40));
    for (at, version) in [(1, stamp("x")), (0, commit), (0, stamp("1")), (0, stamp("2"))] {
        let sources = [(at, ResolvedSource { version, outage: None })].into();
        let (node, allocation, epoch) = (own.tasks[0].node, own.id, own.epoch);
        world.apply(Command::Sources(SourceReport { node, allocation, epoch, sources }));
    }
    assert_eq!(deployed(&world).spec.serving.cache, [file.at(stamp("1"))]);
    for (tag, expect) in [("1", "1 2"), ("2", "3 4")] {
        deploy(&mut world, with(file.at(stamp(tag))));
        finish(&mut world);
        assert_eq!(listed(&world), expect);
    }
    edit(&mut world, FillerEdit::RestartWith(vec![file.at(stamp("3"))])).unwrap();
    assert_eq!(deployed(&world).spec.serving.cache, [file.at(stamp("3"))]);
    edit(&mut world, FillerEdit::Rollback).unwrap();
    assert_eq!(deployed(&world).spec.serving.cache, [file.at(stamp("2"))]);
}

#[test]
fn a_deployment_or_a_restart_gives_instances_a_new_secret() {
    for restarts in [false, true] {
        let (mut world, spec) = with_secret();
        set_secret(&mut world, "key");
        assert_eq!(world.cluster.outdated_secrets(deployed(&world)), ["key"]);
        match restarts {
            true => edit(&mut world, FillerEdit::Restart).unwrap(),
            false => deploy(&mut world, spec.clone()),
        }
        assert_eq!(listed(&world), "1 2");
        deploy(&mut world, spec.clone());
        finish(&mut world);
        assert_eq!(world.cluster.outdated_secrets(deployed(&world)), [""; 0]);
        deploy(&mut world, spec);
        finish(&mut world);
        assert_eq!(listed(&world), "3 4", "later deployments replace nothing");
    }
}

#[test]
fn a_restart_neither_promotes_a_canary_nor_ends_a_drain() {
    let mut world = serving("block a: n1 x4\n", web("a", 2, 2));
    edit(&mut world, FillerEdit::Canary(Box::new(web("x", 2, 2)))).unwrap();
    assert!(edit(&mut world, FillerEdit::Restart).unwrap_err().starts_with("has_canary:"));
    edit(&mut world, FillerEdit::Rollback).unwrap();
    world.apply(Command::DrainFiller(deployed(&world).id));
    edit(&mut world, FillerEdit::Restart).unwrap();
    finish(&mut world);
    assert_eq!(programs(&world), "");
}

#[test]
fn the_users_of_a_secret_are_listed_and_their_failures_name_it() {
    let (mut world, _) = with_secret();
    let mut spec: JobSpec = gang(1, 1, None);
    spec.run.secrets = secret_refs("key");
    let job = world.submit(spec);
    world.submit(gang(1, 1, None));
    let id =
        SecretId { owner: deployed(&world).spec.serving.secrets.owner.clone(), name: "key".into() };
    assert_eq!(world.cluster.fillers_using(&id).count(), 1);
    assert_eq!(world.cluster.jobs_using(&id).map(|job| job.id).collect::<Vec<_>>(), [job]);

    world.apply(Command::RemoveSecret("key".into()));
    world.settle();
    world.finish(job, 125);
    assert!(world.said(job).contains("secret key was removed"), "{}", world.said(job));
    say(&mut world, &[1], TaskPhase::Exited { code: 125 }, None);
    assert_eq!(deployed(&world).failure.as_ref().unwrap().message, "secret key was removed");
}

#[test]
fn private_files_stay_off_a_node_that_runs_a_buyers_job() {
    for (private, expect) in [(false, "aaa"), (true, "aa")] {
        let mut world = World::new("block a: n[1-2] x2\n");
        let (job, kind) = (gang(1, 1, None), LeaseKind::OnDemand);
        let model = world.cluster.nodes().values().next().unwrap().gpu_model.clone();
        let (tenant, queue) = (job.tenant.clone(), Some(job.queue.clone()));
        for trade in [
            Trade::SetPrice(Price::flat(model, kind, 0, 1)),
            Trade::SetBuyer(BuyerSpec { tenant, credit_micros: 1_000, kinds: vec![kind] }),
            Trade::SetRules(MarketRules { queue, ..MarketRules::default() }),
        ] {
            world.apply(Command::Trade(Box::new(trade)));
        }
        world.submit(job);
        world.run();
        let (mut spec, private) = (web("a", 0, 4), Since(private));
        spec.serving.cache.push(CachedFile {
            from: "/m".into(),
            name: "m".into(),
            private,
            ..Default::default()
        });
        deploy(&mut world, spec);
        assert_eq!(programs(&world), expect);
    }
}

#[test]
fn the_token_of_a_cached_file_must_exist() {
    let (mut world, mut spec) = (World::new("block a: n1 x4\n"), web("a", 1, 1));
    let (from, token_secret) = ("hf://org/model".into(), Since(Some("hub".into())));
    spec.serving.cache.push(CachedFile {
        from,
        name: "m".into(),
        token_secret,
        ..Default::default()
    });
    let error = world.try_apply(Command::DeployFiller(spec.clone())).unwrap_err();
    assert!(error.starts_with("field: cache[0].token_secret:"), "{error}");
    set_secret(&mut world, "hub");
    world.deploy(spec);
    let serving = &deployed(&world).spec.serving;
    let id = serving.token_of(&serving.cache[0]).unwrap();
    assert!(world.cluster.secret(&id).is_some());
    assert_eq!(world.cluster.fillers_using(&id).count(), 1);
}

#[test]
fn a_trial_leaves_a_broken_node_and_only_a_second_node_rolls_it_back() {
    for (code, is_good) in [(1, true), (125, true), (1, false), (125, false)] {
        let mut world = serving("block a: n[1-3] x1\n", web("a", 2, 2));
        deploy(&mut world, web("x", 2, 2));
        for number in 3..=5 {
            say(&mut world, &[number], TaskPhase::Exited { code }, None);
            after(&mut world, 10_000);
        }
        assert!(!is_rolled_back(&world));
        crate::fillers::down(&mut world);
        world.settle();
        assert_eq!(programs(&world).matches('x').count(), 1);
        if !is_good {
            let filler = deployed(&world);
            let trial = world.cluster.instances_of(filler).find(|one| !filler.is_former(one));
            let number = trial.unwrap().owner.number().unwrap();
            say(&mut world, &[number], TaskPhase::Exited { code }, None);
        }
        finish(&mut world);
        assert_eq!(
            (programs(&world).as_str(), is_rolled_back(&world)),
            if is_good { ("xx", false) } else { ("aa", true) }
        );
    }
}

#[test]
fn failed_tests_on_one_node_replace_instances_but_roll_nothing_back() {
    let mut world = serving("block a: n[1-4] x1\n", web("a", 3, 3));
    deploy(&mut world, web("x", 3, 3));
    finish(&mut world);
    let instance = *deployed(&world).instances.get_min().unwrap();
    for _ in 0..2 {
        world.apply(Hosting::ReplaceInstance { instance, cause: "errors".into() }.into());
    }
    finish(&mut world);
    assert_eq!(
        (programs(&world), listed(&world), deployed(&world).rollout.restarts),
        ("xxx".into(), "5 6 7".into(), 1)
    );
}

#[test]
fn gateways_can_roll_back_only_a_recent_update() {
    for (after_ms, expect) in [(0, "aa"), (600_000, "xx")] {
        let mut world = serving("block a: n[1-2] x1\n", web("a", 2, 2));
        deploy(&mut world, web("x", 2, 2));
        finish(&mut world);
        after(&mut world, after_ms);
        let instance = *deployed(&world).instances.get_min().unwrap();
        world.apply(Hosting::RollBack { instance, cause: "errors".into() }.into());
        finish(&mut world);
        assert_eq!(programs(&world), expect);
    }
}
