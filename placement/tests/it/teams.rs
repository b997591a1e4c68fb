//! Tests who is charged for a job, who may use a queue, and how teams share limits and queues.

use std::sync::Arc;

use expect_test::expect;
use rowen_state::{
    command::Command,
    commerce::hosting::{Hosting, KeyState},
    model::{JobChange, JobId, LimitKind, Reply, Settings},
    scheduler::{
        accounting::HOUR_MS,
        jobs::{JobSpec, JobState},
        limits::{Allowance, QueueLimits},
        queues::QueueSpec,
        teams::{GroupSource, TeamCommand, TeamSettings, Teams},
    },
};

use crate::world::{World, gang};

const OPERATOR: &str = "operator/first";
const ANN: &str = "user/ann";
const BOB: &str = "user/bob";
const EVE: &str = "user/eve";

fn names<const N: usize>(all: [&str; N]) -> std::collections::BTreeSet<String> {
    all.map(str::to_owned).into()
}

fn set(world: &mut World, name: &str, members: &[&str], change: impl FnOnce(&mut TeamSettings)) {
    let members = Some(members.iter().map(|name| (*name).to_owned()).collect());
    let mut settings = TeamSettings {
        token_limits: None,
        account: QueueSpec::named(name),
        queue: None,
        members,
        leads: None,
        guarantee_gpus: None,
    };
    change(&mut settings);
    by(world, OPERATOR, TeamCommand::Set(Box::new(settings))).unwrap();
}

fn by(world: &mut World, principal: &'static str, command: TeamCommand) -> Result<Reply, String> {
    world.principal = principal;
    let answer = world.try_apply(Command::Team(command));
    world.principal = OPERATOR;
    answer
}

/// Three nodes. Ann is in `nlp`, which has its own queue. Bob is in `vision`, and then in `nlp`.
fn lab() -> World {
    let mut world = World::new("block a: a[1-3] x4");
    set(&mut world, "vision", &["bob", "@cameras"], |_| ());
    set(&mut world, "nlp", &["ann", "bob"], |team| team.guarantee_gpus = Some(4));
    world
}

fn job(queue: &str) -> JobSpec {
    JobSpec {
        tenant: JobSpec::NO_TENANT.into(),
        queue: queue.into(),
        time_limit_ms: Some(HOUR_MS),
        ..gang(1, 4, None)
    }
}

fn submit(world: &mut World, user: &'static str, spec: JobSpec) -> Result<JobId, String> {
    world.principal = user;
    let answer = world.try_apply(Command::SubmitJob(spec));
    world.principal = OPERATOR;
    answer.map(|reply| if let Reply::Job(id) = reply { id } else { panic!("{reply:?}") })
}

fn start(world: &mut World, user: &'static str, queue: &str) -> JobId {
    let id = submit(world, user, job(queue)).unwrap();
    world.run();
    id
}

fn charged(world: &mut World, user: &'static str, spec: JobSpec) -> String {
    submit(world, user, spec).map_or_else(
        |error| error,
        |id| world.job(id).spec.team.as_deref().unwrap_or("-").to_owned(),
    )
}

#[test]
fn a_member_is_always_charged_and_nobody_else_is() {
    let mut world = lab();
    let of = |team: &str| JobSpec { team: Some(team.to_owned()).into(), ..job("default") };
    let labeled =
        |label: &str| JobSpec { account: Some(label.to_owned()).into(), ..job("default") };
    let cases = [
        (ANN, job("default")),
        (ANN, labeled("grant-7")),
        (BOB, job("default")),
        (BOB, labeled("nlp")),
        (BOB, job("nlp")),
        (EVE, job("default")),
        (ANN, of("default")),
        (ANN, labeled("vision")),
        (ANN, of("absent")),
        (EVE, of("nlp")),
        (EVE, job("nlp")),
        (BOB, JobSpec { queue: "nlp".into(), ..of("vision") }),
    ];
    expect![[r#"
        nlp
        nlp
        vision
        nlp
        nlp
        default
        field: team: ann is not a member of team default; choose a team from `rowen team list --mine`, or ask the team's lead or an operator to add you
        field: team: ann is not a member of team vision; choose a team from `rowen team list --mine`, or ask the team's lead or an operator to add you
        field: team: there is no team absent; run `rowen team list` to list the teams
        field: team: eve is not a member of team nlp; choose a team from `rowen team list --mine`, or ask the team's lead or an operator to add you
        field: queue: queue nlp does not accept the jobs of eve in team default; use another queue, submit a new job with another --team, or ask an operator to change the queue's --members
        field: queue: queue nlp does not accept the jobs of bob in team vision; use another queue, submit a new job with another --team, or ask an operator to change the queue's --members"#]].assert_eq(&cases.map(|(user, spec)| charged(&mut world, user, spec)).join("\n"));
}

#[test]
fn groups_and_a_choice_decide_the_default_team() {
    let mut world = lab();
    let groups =
        |groups| TeamCommand::Groups { user: "eve".into(), source: GroupSource::Unix, groups };
    by(&mut world, OPERATOR, groups(names(["cameras"]))).unwrap();
    assert_eq!(charged(&mut world, EVE, job("default")), "vision");
    by(&mut world, OPERATOR, groups(names(["staff"]))).unwrap();
    assert_eq!(charged(&mut world, EVE, job("default")), "default");

    by(&mut world, BOB, TeamCommand::Choose { user: "bob".into(), team: "nlp".into() }).unwrap();
    let id = submit(&mut world, BOB, job("default")).unwrap();
    set(&mut world, "nlp", &["ann"], |_| ());
    assert_eq!(world.job(id).spec.team.as_deref(), Some("nlp"));
    assert_eq!(charged(&mut world, BOB, job("default")), "vision");
    world.principal = BOB;
    let mut limit = |ms| {
        let settings = Settings {
            time_limit: Some(rowen_state::model::NewLimit::To(Some(ms))),
            ..Settings::default()
        };
        world.change(id, None, JobChange::Set(settings)).is_ok()
    };
    assert_eq!([limit(2 * HOUR_MS), limit(HOUR_MS / 2)], [false, true]);
    assert!(
        by(&mut world, BOB, TeamCommand::Choose { user: "bob".into(), team: "nlp".into() })
            .is_err()
    );
}

#[test]
fn a_personal_key_ends_when_its_group_is_not_confirmed_for_30_days() {
    let mut world = lab();
    let confirm = |world: &mut World| {
        let (source, groups) = (GroupSource::Unix, names(["cameras"]));
        by(world, OPERATOR, TeamCommand::Groups { user: "eve".into(), source, groups }).unwrap();
    };
    confirm(&mut world);
    for (number, user) in (1..).zip([BOB, EVE]) {
        world.principal = user;
        let (name, hint, settings) = ("app".into(), "abcd".into(), Default::default());
        let key =
            Hosting::CreatePersonalKey { team: None, name, sha256: [number; 32], hint, settings };
        world.apply(key.into());
    }
    let mut after = |days: u64| {
        (0..days).for_each(|_| world.wait(24 * HOUR_MS));
        confirm(&mut world);
        let state =
            |user| world.cluster.commerce().personal_keys(user).next().unwrap().state(world.now_ms);
        ["bob", "eve"].map(state)
    };
    assert_eq!([after(29), after(29)], [[KeyState::Active; 2]; 2]);
    // A late confirmation does not revive the key. Bob is a member by name.
    assert_eq!(after(30), [KeyState::Active, KeyState::Revoked]);
}

#[test]
fn a_job_cannot_move_into_another_teams_queue() {
    let mut world = lab();
    let id = submit(&mut world, EVE, job("default")).unwrap();
    world.principal = EVE;
    let moved = world.change(
        id,
        None,
        JobChange::Set(Settings { queue: Some("nlp".into()), ..Settings::default() }),
    );
    assert!(moved.unwrap_err().contains("queue nlp"));
}

#[test]
fn a_lead_changes_only_the_users_of_its_team() {
    let mut world = lab();
    set(&mut world, "nlp", &["bob"], |team| team.leads = Some(names(["ann"])));
    let mut add = |user, team: &str, member| {
        by(
            &mut world,
            user,
            TeamCommand::Members { team: team.into(), add: names([member]), remove: names([]) },
        )
        .is_ok()
    };
    assert!(add(ANN, "nlp", "eve"));
    assert_eq!(
        [add(ANN, "nlp", "@all"), add(ANN, "vision", "ann"), add(BOB, "nlp", "joe")],
        [false; 3]
    );
}

#[test]
fn a_limit_spans_all_queues_and_delays_no_other_team() {
    let mut world = lab();
    set(&mut world, "nlp", &["ann"], |team| team.account.quota.limit_gpus = Some(4));
    let [first, second, other] = [(ANN, "nlp"), (ANN, "default"), (BOB, "default")]
        .map(|(user, queue)| start(&mut world, user, queue));
    expect!["team nlp is limited to 4 GPUs; 4 more would exceed the limit; starts by 1970-01-01 01:18:40 UTC at the latest, when job 1 reaches its time limit"].assert_eq(&world.said(second));
    assert_eq!(world.job(other).state, JobState::Running);
    world.finish(first, 0);
    world.run();
    assert_eq!(world.job(second).state, JobState::Running);
}

#[test]
fn a_parents_budget_covers_its_teams() {
    let mut world = lab();
    let budget = QueueLimits {
        total: [(LimitKind::Budget, (7 * HOUR_MS).into())].into(),
        ..QueueLimits::default()
    };
    set(&mut world, "science", &[], |team| *team.account.limits = Arc::new(budget));
    set(&mut world, "nlp", &["ann"], |team| team.account.parent = Some("science".into()));
    set(&mut world, "vision", &["bob"], |team| team.account.parent = Some("science".into()));
    let [first, second] =
        [(ANN, "nlp"), (BOB, "default")].map(|(user, queue)| start(&mut world, user, queue));
    expect!["team science allows 7 GPU-hours for all users (--budget); the job needs 4 GPU-hours to reach its time limit, but `rowen queue limits` shows less left, so shorten it with `rowen job set --time-limit`, or ask an operator to raise the budget"].assert_eq(&world.said(second));
    world.now_ms += HOUR_MS / 2;
    world.finish(first, 0);
    world.run();
    assert_eq!(world.job(second).state, JobState::Running);
    let science = Teams::of(&world.cluster).named("science").unwrap();
    assert_eq!(
        Allowance::of(&world.cluster, science, None).budget.unwrap().used_us,
        u128::from(2 * HOUR_MS) * 1_000
    );
    assert_eq!(world.cluster.verify(), []);
}

#[test]
fn teams_share_a_queue_by_weight_whatever_their_sizes() {
    let mut world = World::new("block a: a[1-8] x4");
    set(&mut world, "many", &["ann", "eve"], |_| ());
    set(&mut world, "heavy", &["bob"], |team| team.account.weight = 3);
    let jobs = [ANN, EVE, BOB]
        .map(|user| [(); 8].map(|()| submit(&mut world, user, job("default")).unwrap()));
    world.run();
    assert_eq!(
        jobs.map(|own| own.iter().filter(|id| world.job(**id).state == JobState::Running).count()),
        [1, 1, 6]
    );
}

#[test]
fn a_team_with_jobs_cannot_be_removed() {
    let mut world = lab();
    let id = start(&mut world, ANN, "default");
    assert!(
        by(&mut world, OPERATOR, TeamCommand::Remove("nlp".into())).unwrap_err().contains("job 1")
    );
    world.finish(id, 0);
    by(&mut world, OPERATOR, TeamCommand::Remove("nlp".into())).unwrap();
    assert!(world.cluster.queue_named("nlp").is_none());
    assert_eq!(
        (charged(&mut world, ANN, job("default")), world.cluster.verify()),
        ("default".into(), Vec::new())
    );
}
