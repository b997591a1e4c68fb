//! Chooses the user name of a person who has signed in.
//!
//! A person with an existing binding keeps the bound name. Anyone else receives the first valid name that is not taken.

use rowen_state::{Cluster, access::Binding, scheduler::teams::Teams};
use sha2::{Digest as _, Sha256};

use super::{Login, SignedIn};

/// The maximum length of a name, which leaves room for the suffix of a token's name.
const NAME_CHARS: usize = 48;

impl Login {
    /// The binding that `person` has, or should get, in `tenant`.
    pub(crate) fn binding(
        &self,
        view: &Cluster,
        person: &SignedIn,
        tenant: Option<&str>,
    ) -> Binding {
        let named = |user: &str| Binding {
            tenant: tenant.map(str::to_owned),
            user: user.to_owned(),
            unix_user: None,
            issuer: self.issuer.clone(),
            subject: person.subject.clone(),
        };
        let (default, configured) = (named(&plain(&person.name)), self.configured_name(person));
        // `ann@lee` and `ann!` must not get the Unix users `ann.lee` and `ann`.
        let exact = configured.as_ref().filter(|name| plain(name) == **name && !is_reserved(name));
        let own: Vec<&Binding> =
            view.bindings().filter(|one| one.is_same_person(&default)).collect();
        let kept = own.iter().find(|one| one.tenant == default.tenant);
        let chosen = kept.map(|one| (*one).clone()).unwrap_or_else(|| {
            let in_other_tenants = own.iter().map(|one| named(&one.user));
            // The person may have chosen this name, so it must not be that of a login node's user.
            let may_be_default = !Teams::of(view).has_unix_login(&default.user)
                && (view.is_earlier_login(&default)
                    || (configured.is_none() && !is_reserved(&default.user)));
            let default = may_be_default.then(|| default.clone());
            let is_free = |one: &Binding| {
                !view.is_earlier_login(one) || Teams::of(view).has_unix_login(&one.user)
            };
            let exact = exact.map(|name| named(name)).filter(is_free);
            let mut candidates = in_other_tenants.chain(default).chain(exact);
            candidates.find(|one| view.may_bind(one)).unwrap_or_else(|| {
                let base = plain(configured.as_ref().unwrap_or(&person.name));
                let identity = format!("{}\0{}", self.issuer, person.subject);
                named(&format!("{base:.39}.{}", fingerprint(&identity)))
            })
        });
        // The Unix user is set only once, so that a later change at the provider cannot replace it.
        let earlier = own.iter().find_map(|one| one.unix_user.as_ref());
        let unix_user = chosen.unix_user.as_ref().or(earlier).or(exact).cloned();
        let with_unix_user = Binding { unix_user, ..chosen.clone() };
        if view.may_bind(&with_unix_user) { with_unix_user } else { chosen }
    }

    /// The name according to `user_claim` and `user_domain`, in lowercase. `None` without `user_claim`.
    fn configured_name(&self, person: &SignedIn) -> Option<String> {
        let name = person.claimed_user.as_ref()?.to_ascii_lowercase();
        let suffix =
            self.user_domain.as_ref().map(|domain| format!("@{domain}").to_ascii_lowercase());
        Some(suffix.and_then(|suffix| name.strip_suffix(&suffix)).unwrap_or(&name).to_owned())
    }
}

/// Converts any string to a valid user name, for example `Ann@example.com` to `ann.example.com`. Existing users are
/// found by this name, so the conversion must not change.
pub(super) fn plain(name: &str) -> String {
    let plain = name.to_lowercase();
    let plain = plain.chars().map(|c| match c {
        'a'..='z' | '0'..='9' | '_' | '-' => c,
        _ => '.',
    });
    let plain: String = plain.take(NAME_CHARS).collect();
    match plain.trim_matches(|c: char| !c.is_ascii_alphanumeric()) {
        "" => fingerprint(name),
        plain => plain.to_owned(),
    }
}

/// Tokens and certificates without a person run as the Unix user `rowen-TENANT`.
fn is_reserved(name: &str) -> bool {
    name.starts_with("rowen-")
}

fn fingerprint(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..4])
}

#[cfg(test)]
mod tests {
    use rowen_state::{
        command::{Command, Entry},
        model::{Principal, Reply, reasons::Refusal},
    };

    use super::*;
    use crate::identity::login::tests::{login, person};

    struct World {
        view: Cluster,
        login: Login,
    }

    impl World {
        fn new(view: Cluster) -> World {
            World { view, login: login("operator", "") }
        }

        fn run(&mut self, by: &str, command: Command) -> Result<Reply, Refusal> {
            let entry = Entry { at_ms: 1, principal: Principal::from(by), request: None, command };
            self.view.apply(self.view.applied() + 1, &entry).answer.unwrap()
        }

        /// Signs in, and returns the user and the Unix user.
        fn sign_in(&mut self, tenant: Option<&str>, person: &SignedIn) -> [String; 2] {
            let mut person = person.clone();
            if self.login.user_domain.is_some() {
                person.claimed_user.get_or_insert(person.name.clone());
            }
            let binding = self.login.binding(&self.view, &person, tenant);
            self.run("leader", Command::BindUser(binding.clone())).unwrap();
            [binding.user.clone(), binding.unix_name().to_owned()]
        }

        fn user(&mut self, subject: &str, name: &str) -> String {
            let [user, _] = self.sign_in(None, &person(subject, name));
            user
        }
    }

    fn claiming(subject: &str, name: &str, claim: &str) -> SignedIn {
        SignedIn { claimed_user: Some(claim.into()), ..person(subject, name) }
    }

    #[test]
    fn a_name_stays_with_its_subject_until_it_is_released() {
        let mut world = World::new(Cluster::newest());
        assert_eq!(world.user("1", "user+a@example.com"), "user.a.example.com");
        let second = world.user("2", "user.a@example.com");
        assert!(second.starts_with("user.a.example.com."), "{second}");
        assert_eq!(world.user("3", "ben"), "ben");
        assert_eq!(world.user("2", "ben"), second, "a new name at the provider changes nothing");
        assert_eq!(world.sign_in(Some("lab"), &person("3", "root")), ["ben", "ben"]);
        assert_ne!(world.sign_in(Some("fab"), &person("4", "ben"))[1], "ben");
        let long = "x".repeat(99);
        assert_ne!(world.user("5", &long), world.user("6", &long));

        world.login.issuer = "https://other.example.com".into();
        let stranger = world.login.binding(&world.view, &person("1", "user+a@example.com"), None);
        let user = "user.a.example.com".to_owned();
        assert_ne!(stranger.user, user, "the same subject at another issuer is another person");
        let taken = Command::BindUser(Binding { user: user.clone(), ..stranger });
        assert_eq!(world.run("leader", taken), Err(Refusal::UserBound(user.clone())));
        world.run("leader", Command::ReleaseUser { tenant: None, user: user.clone() }).unwrap();
        assert_eq!(world.user("1", "user+a@example.com"), user);
    }

    #[test]
    fn the_operator_chooses_the_unix_user() {
        let mut world = World::new(Cluster::newest());
        world.login.user_domain = Some("Example.com".into());
        assert_eq!(world.sign_in(None, &person("1", "Ann@example.COM")), ["ann", "ann"]);
        assert_eq!(world.sign_in(None, &person("1", "eve@example.com")), ["ann", "ann"]);
        assert_eq!(world.sign_in(None, &claiming("2", "root", "ben@example.com")), ["ben", "ben"]);
        for (subject, name) in [("3", "cy@lee"), ("4", "cy!"), ("5", "cy@example.com.evil.org")] {
            let [_, unix_user] = world.sign_in(None, &person(subject, name));
            assert!(unix_user.len() > plain(name).len(), "{name} became {unix_user}");
        }
    }

    #[test]
    fn a_person_never_gets_the_unix_user_of_a_tenant() {
        let mut world = World::new(Cluster::newest());
        for person in [person("1", "rowen-lab"), claiming("2", "ann", "rowen-lab")] {
            assert_ne!(world.sign_in(None, &person)[1], "rowen-lab");
        }
    }

    #[test]
    fn existing_users_keep_their_names() {
        let to = 4; // The first cluster version that binds names to subjects.
        let mut world = World::new(Cluster::new(1));
        world.run("leader", Command::RaiseVersion { to: to - 1, asked: Vec::new() }).unwrap();
        for by in ["submitter/ann.example.com", "tenant/lab/ben", "tenant/fab/ben"] {
            let secret = Command::SetSecret { name: "hf".into(), sealed: vec![1] };
            world.run(&format!("{by}-3f2a9c01"), secret).unwrap();
        }
        world.run("leader", Command::RaiseVersion { to, asked: Vec::new() }).unwrap();
        assert_eq!(world.sign_in(Some("lab"), &person("2", "ben"))[0], "ben");
        assert_eq!(world.sign_in(Some("fab"), &person("3", "ben"))[0], "ben");
        let ann = claiming("1", "ann@example.com", "alee");
        assert_eq!(world.sign_in(None, &ann), ["ann.example.com", "alee"]);
        assert_ne!(world.sign_in(None, &claiming("4", "ann@example.com", "alee"))[1], "alee");
    }
}
