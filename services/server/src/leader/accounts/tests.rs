//! Tests which account each kind of owner receives under each policy.

use rowen_state::{
    access::{Binding, Role, Token},
    command::Entry,
    model::User,
};

use super::*;

struct World(Cluster);

impl World {
    fn run(&mut self, command: Command) {
        let entry = Entry { at_ms: 1, principal: "leader".into(), request: None, command };
        self.0.apply(self.0.applied() + 1, &entry).answer.unwrap().unwrap();
    }

    fn subject(&self, user: &str) -> Subject {
        let user = User::parse(None, user);
        Subject::of_user(&self.0, &user, user.tenant.as_deref().unwrap_or(JobSpec::NO_TENANT))
    }

    /// `rule` is empty for a root agent's default, and `=NAME` for an agent that runs as that user.
    fn decide(&mut self, rule: &str, subject: &Subject) -> String {
        let (mode, own_user) = match rule.strip_prefix('=') {
            Some(own_user) => (AccountMode::OwnUser, own_user),
            None if rule.is_empty() => (AccountMode::Users, ""),
            None => (AccountMode::Rule, ""),
        };
        let (rule, own_user) = (rule.to_owned(), own_user.to_owned());
        let policy = AccountPolicy { mode: mode.into(), rule, own_user, ..Default::default() };
        if let Err(claim) = decide(&self.0, &policy, subject) {
            self.run(Command::Accounts(AccountCommand::Claim(claim)));
        }
        match decide(&self.0, &policy, subject).expect("one claim is enough") {
            account if !account.refusal.is_empty() => "refused".into(),
            TaskAccount { name, id: 0, .. } => name,
            TaskAccount { name, id, .. } => format!("{name} or {}", id % 1_000),
        }
    }

    #[track_caller]
    fn check(&mut self, rule: &str, expect: &[(&str, &str)]) {
        for (user, account) in expect {
            assert_eq!(self.decide(rule, &self.subject(user)), *account, "{user}");
        }
    }
}

fn world() -> World {
    World(Cluster::newest())
}

#[test]
fn by_default_only_colleagues_need_accounts() {
    let mut world = world();
    world.check(
        "",
        &[
            ("ann", "ann"),
            ("lab/bob", "bob or 0"),
            ("ads/bob", " or 1"),
            ("lab/ann", " or 2"),
            ("bob", "refused"),
            ("lab/token:ci", "rowen-lab or 3"),
            ("operator:first", "first or 4"),
            ("ads/bob", " or 1"),
        ],
    );
    assert_eq!(world.decide("", &Subject::of_buyer("ubuntu")), "rowen-ubuntu or 5");
}

#[test]
fn a_tenant_cannot_take_the_account_of_a_colleague_who_has_no_job_yet() {
    let mut world = world();
    let token = Token { user: Some("ann".into()), ..Token::new("ann", Role::Submitter, 1_000) };
    world.run(Command::AddToken { secret: [1; 32], token });
    world.check("", &[("lab/ann", " or 0"), ("ann", "ann")]);
}

#[test]
fn a_rule_applies_until_it_mixes_tenants() {
    let fixed = [("lab/ann", ""), ("lab/bob", ""), ("ads/cy", "refused"), ("dee", "refused")];
    world().check("nobody", &fixed);
    world().check("{user}", &[("lab/ann", ""), ("ads/ann", "refused"), ("ads/bob", "")]);
    world().check("rowen-{tenant}", &[("lab/ann", ""), ("ads/ann", ""), ("ann", "")]);
    world().check("{tenant}-{user}", &[("a-b/c", ""), ("a/b-c", "refused")]);
}

#[test]
fn an_agent_without_root_runs_only_its_own_user_and_operators() {
    let expect = [
        ("ann", ""),
        ("operator:first", ""),
        ("bob", "refused"),
        ("lab/ann", "refused"),
        ("token:ann", "refused"),
    ];
    world().check("=ann", &expect);
}

#[test]
fn a_name_that_a_person_may_have_chosen_selects_no_account() {
    let mut world = world();
    let login = |tenant: Option<&str>, user: &str, unix_user: Option<&str>| {
        Command::BindUser(Binding {
            tenant: tenant.map(str::to_owned),
            user: user.into(),
            unix_user: unix_user.map(str::to_owned),
            issuer: "https://login.example.com".into(),
            subject: user.into(),
        })
    };
    world.run(login(None, "ann", None));
    world.run(login(Some("lab"), "bob", None));
    world.check("", &[("ann", "refused"), ("lab/bob", " or 0")]);
    world.check("{user}", &[("ann", "refused"), ("lab/bob", "refused")]);
    world.check("=ann", &[("ann", "refused")]);
    world.check("rowen-{tenant}", &[("ann", "")]);
    world.run(login(None, "ann", Some("alee")));
    world.check("", &[("ann", "alee")]);
}

#[test]
fn a_job_from_before_the_upgrade_is_never_refused() {
    let mut world = world();
    world.check("nobody", &[("lab/ann", "")]);
    let earlier = Subject { is_earlier: true, ..world.subject("ads/bob") };
    assert_eq!([world.decide("nobody", &earlier), world.decide("=ann", &earlier)], ["", ""]);
}
