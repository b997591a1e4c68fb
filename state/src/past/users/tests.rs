//! Checks who owns jobs and secrets before and after the upgrade that separates tokens from people.

use crate::{
    Cluster,
    access::{Role, Token},
    command::{Command, Entry},
    model::{Earlier, JobId, Principal, Reply, Standing, user::*},
    scheduler::{jobs::JobSpec, secrets::SecretRefs},
    verify::tests::gang_of_two,
};

struct World(Cluster);

impl World {
    fn before_upgrade() -> World {
        let (mut world, to) = (World(Cluster::new(1)), Earlier::DistinctUsers.since() - 1);
        world.run("leader".into(), Command::RaiseVersion { to, asked: Vec::new() });
        world
    }

    fn upgrade(&mut self) {
        self.0.rise(Earlier::DistinctUsers.since());
        self.0.settle_tables();
        assert!(self.0.verify().is_empty(), "{:?}", self.0.verify());
        let restored = Cluster::from_snapshot(&self.0.to_snapshot().unwrap()).unwrap();
        assert_eq!(restored.state_hash(), self.0.state_hash());
    }

    fn run(&mut self, principal: Principal, command: Command) -> Reply {
        let entry = Entry { at_ms: 1_000, principal, request: None, command };
        self.0.apply(self.0.applied() + 1, &entry).answer.unwrap().unwrap()
    }

    /// Adds a submitter token, and returns the principal that release 0.2.0 logs for it.
    fn token(&mut self, name: &str, user: Option<&str>) -> Principal {
        let secret = [self.0.applied() as u8; 32];
        let (role, user) = (Role::Submitter, user.map(str::to_owned));
        let token = Token { user, ..Token::new(name, role, 9_000) };
        let mut principal = Principal::from(format!("submitter/{name}"));
        principal.user = token.user.clone().unwrap_or(principal.user);
        self.run("leader".into(), Command::AddToken { secret, token });
        principal
    }

    /// Sets a secret and submits a job that uses it.
    fn work(&mut self, by: &Principal) -> JobId {
        self.run(by.clone(), Command::SetSecret { name: "hf".into(), sealed: vec![1] });
        let mut spec: JobSpec = gang_of_two();
        spec.run.secrets =
            SecretRefs { owner: String::new(), names: [("HF".into(), "hf".into())].into() };
        let Reply::Job(id) = self.run(by.clone(), Command::SubmitJob(spec)) else { panic!() };
        id
    }

    fn has_secret(&self, user: &User) -> bool {
        let tenant = user.tenant.as_deref();
        let standing = user.tenant.clone().map_or(Standing::Other, Standing::Tenant);
        let by =
            Principal { standing, user: self.0.logged_user(user, tenant), ..Principal::from("") };
        self.0.secrets_of(&by.secret_owner()).next().is_some()
    }

    /// The user of a job, whose secrets must still exist.
    fn owner(&self, id: JobId) -> User {
        let job = self.0.jobs().get(id).unwrap();
        assert!(job.spec.run.secrets.ids().all(|(_, id)| self.0.secret(&id).is_some()));
        self.0.user_of_job(job)
    }

    fn before_and_after(&mut self, check: impl Fn(&World)) {
        check(self);
        self.upgrade();
        check(self);
    }
}

fn user(text: &str) -> User {
    User::parse(None, text)
}

#[test]
fn users_survive_a_round_trip_in_every_context() {
    for text in
        ["ann", "token:ann", "operator:ann", "lab/ann", "lab/certificate:lab", "lab/member:ann"]
    {
        assert_eq!(user(text).text(None), text);
        for context in [None, Some("lab"), Some("fab")] {
            assert_eq!(User::parse(context, &user(text).text(context)), user(text));
            assert_eq!(User::parse(context, &user(text).in_job(context)), user(text));
        }
    }
}

#[test]
fn only_a_login_is_named_after_its_secret() {
    let name = "ann-20270131".to_owned();
    let token = Token::new(name, Role::Viewer, 1);
    assert_eq!(token.acts_as(&[7; 32]), user("token:ann-20270131"));
    let mut secret = [7; 32];
    secret[..4].copy_from_slice(&[0x20, 0x27, 0x01, 0x31]);
    assert_eq!(token.acts_as(&secret), user("ann"));
}

#[test]
fn a_token_keeps_its_own_jobs_and_secrets() {
    let mut world = World::before_upgrade();
    let (old, new) = (world.token("ci-20261231", None), world.token("ci-20270131", None));
    let (first, second) = (world.work(&old), world.work(&new));
    let child = world.work(&Principal { user: "ci".into(), ..Principal::from("job/2") });
    world.run("leader".into(), Command::RemoveToken("ci-20261231".into()));
    let certificate = world.work(&"tenant/lab".into());
    world.before_and_after(|world| {
        let ci = user("token:ci-20270131");
        assert!([first, second, child].iter().all(|job| world.owner(*job) == ci));
        assert!(world.has_secret(&ci));
        assert_eq!(world.owner(certificate), user("lab/certificate:lab"));
        assert!(world.has_secret(&user("lab/certificate:lab")));
    });
    for other in ["ci", "token:ci", "lab/lab", "lab/token:lab"] {
        assert!(!world.has_secret(&user(other)), "{other}");
    }
}

#[test]
fn a_token_does_not_get_the_secrets_of_a_person_with_its_name() {
    for signs_out in [false, true] {
        let mut world = World::before_upgrade();
        let (laptop, _) = (world.token("laptop", Some("ann")), world.token("ann", None));
        let job = world.work(&laptop);
        if signs_out {
            world.run("leader".into(), Command::RemoveToken("laptop".into()));
        }
        world.before_and_after(|world| {
            assert_eq!(world.owner(job), user("ann"));
            assert!(world.has_secret(&user("ann")) && !world.has_secret(&user("token:ann")));
        });
    }
}

#[test]
fn a_person_who_signed_out_keeps_secrets_through_an_ended_job() {
    let mut world = World::before_upgrade();
    world.token("ann", None);
    let job = world.work(&"submitter/ann-3f2a9c01".into());
    world.run("leader".into(), Command::CancelJob(job));
    world.before_and_after(|world| {
        assert!(world.has_secret(&user("ann")) && !world.has_secret(&user("token:ann")));
    });
}

#[test]
fn a_viewer_token_inherits_no_secrets() {
    let mut world = World::before_upgrade();
    let token = Token::new("ann", Role::Viewer, 9_000);
    world.run("leader".into(), Command::AddToken { secret: [7; 32], token });
    let login = Principal::from("submitter/ann-3f2a9c01");
    world.run(login, Command::SetSecret { name: "hf".into(), sealed: vec![1] });
    world.upgrade();
    assert!(world.has_secret(&user("ann")) && !world.has_secret(&user("token:ann")));
}

#[test]
fn queues_count_equal_names_in_two_tenants_separately() {
    let mut world = World::before_upgrade();
    let earlier = world.work(&"tenant/lab/ann".into());
    world.upgrade();
    let jobs =
        ["tenant/lab/ann", "tenant/fab/ann", "submitter/ann"].map(|by| world.work(&by.into()));
    let key = |id| world.0.jobs().get(id).unwrap().spec.user.as_str();
    assert_eq!((key(earlier), jobs.map(key)), ("lab/ann", ["lab/ann", "fab/ann", "ann"]));
}
