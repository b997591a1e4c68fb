//! Determines the owners of jobs and secrets that were stored before `Earlier::DistinctUsers`.
//!
//! Before that feature, a token without a user stored its own name as the user, so its data is indistinguishable from
//! the data of a person with the same name. The tokens and jobs in the state are the only evidence. If a person has the
//! name, the person keeps the secrets. Otherwise the token keeps them.

#[cfg(test)]
pub(crate) mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    Cluster,
    access::Role,
    model::{Earlier, User, UserKind, principal::person, user_of},
    scheduler::{
        jobs::Job,
        old_rules::OldUsers,
        secrets::{Secret, SecretId},
    },
};

impl User {
    /// The person whose name this user shared before `Earlier::DistinctUsers`.
    fn namesake(&self) -> User {
        let name = if self.kind == UserKind::Person { &self.name } else { user_of(&self.name) };
        User::new(self.tenant.as_deref(), UserKind::Person, name)
    }

    /// See [`crate::model::Principal::secret_owner`].
    fn secret_owner(&self) -> String {
        match self.tenant {
            Some(_) => format!("tenant/{}", self.text(None)),
            None => format!("user/{}", self.text(None)),
        }
    }

    fn of_secret_owner(owner: &str) -> Option<User> {
        let (_, text) = owner.split_once('/')?; // the operators' shared secrets have no user
        Some(User::parse(None, text))
    }
}

impl SecretId {
    /// The ID under which a secret was encrypted if the version upgrade has moved it to a token or certificate.
    pub fn before_upgrade(&self) -> Option<SecretId> {
        let user = User::of_secret_owner(&self.owner).filter(User::is_program)?;
        Some(SecretId { owner: user.namesake().secret_owner(), name: self.name.clone() })
    }
}

impl Cluster {
    /// The string that names `user` in a log entry of a caller whose tenant is `context`.
    ///
    /// Until the version upgrade, a token or certificate keeps its unmarked name only if it needs that name to reach
    /// its secrets. Operators always keep theirs, because older replicas use it as the Unix user.
    pub fn logged_user(&self, user: &User, context: Option<&str>) -> String {
        let is_unmarked = !self.has(Earlier::DistinctUsers)
            && (!self.has(Earlier::Users)
                || user.kind == UserKind::Operator
                || self.inherits_secrets(user, |namesake| self.people().contains(namesake)));
        if is_unmarked { user.namesake().text(context) } else { user.text(context) }
    }

    fn inherits_secrets(&self, user: &User, is_taken: impl FnOnce(&User) -> bool) -> bool {
        let has_secrets = |user: &User| self.secrets_of(&user.secret_owner()).next().is_some();
        let namesake = user.namesake();
        user.is_program() && has_secrets(&namesake) && !has_secrets(user) && !is_taken(&namesake)
    }

    /// The user of a job, as far as the name of its submitter and the listed tokens reveal it.
    pub(crate) fn inferred_user(&self, job: &Job) -> User {
        let recorded = recorded_user(job);
        let (tenant, submitter) = submitter(job);
        if recorded.kind != UserKind::Person || is_named_explicitly(job) {
            return recorded;
        }
        if tenant.is_some() && job.user.matches('/').count() == 1 {
            return User::new(tenant, UserKind::Certificate, submitter);
        }
        let mut tokens = self.access.tokens.iter();
        let token = tokens.find(|(_, token)| token.name == submitter);
        let listed = token.map(|(secret, token)| token.acts_as(secret));
        if let Some(user) = listed.filter(|user| user.namesake() == recorded) {
            return user;
        }
        if is_inconclusive(job) {
            let users = self.token_users().filter(|user| user.namesake() == recorded);
            return users.min().unwrap_or(recorded); // a person sorts first
        }
        match job.user.starts_with("operator/") && person(submitter).is_none() {
            true => User { kind: UserKind::Operator, ..recorded },
            false => recorded,
        }
    }

    fn token_users(&self) -> impl Iterator<Item = User> {
        self.access.tokens.iter().map(|(secret, token)| token.acts_as(secret))
    }

    /// The users of the tokens whose role allows them to set secrets.
    fn writers(&self) -> impl Iterator<Item = User> {
        let tokens = self.access.tokens.iter();
        let writers =
            tokens.filter(|(_, token)| matches!(token.role, Role::Submitter | Role::Buyer));
        writers.map(|(secret, token)| token.acts_as(secret))
    }

    /// The people who have a token or a job in the state.
    fn people(&self) -> BTreeSet<User> {
        let mut seen = BTreeSet::new();
        let jobs = self.jobs.values().filter(|job| seen.insert((&job.user, &job.spec.user)));
        let of_jobs = jobs.filter(|job| !is_inconclusive(job)).map(|job| self.inferred_user(job));
        self.token_users().chain(of_jobs).filter(|user| user.kind == UserKind::Person).collect()
    }

    /// At the upgrade to `Earlier::DistinctUsers`: stores the inferred user in each live job, and moves secrets to the
    /// tokens and certificates that inherit them.
    pub(crate) fn separate_users(&mut self) {
        let people = self.people();
        let heirs = self.heirs(&people);
        // A job that a task submitted stays with a person who has other jobs, even if the person has no token now.
        let user_of = |job: &Job| match recorded_user(job) {
            recorded if is_from_task(job) && people.contains(&recorded) => recorded,
            _ => self.inferred_user(job),
        };
        let live = self.jobs.values().filter(|job| !job.state.ended());
        let live: Vec<_> = live.map(|job| (job.id, user_of(job))).collect();
        for (id, user) in live {
            let job = self.jobs.get_mut(id).expect("it was just listed");
            let stored = user.in_job(submitter(job).0);
            let spec = Arc::make_mut(&mut job.spec);
            spec.user = stored;
            if let Some(owners) = heirs.get(&spec.run.secrets.owner) {
                let owner = owners.get(&user.secret_owner()).or(owners.first());
                spec.run.secrets.owner.clone_from(owner.expect("an entry has a successor"));
            }
        }
        for (earlier, owners) in &heirs {
            for secret in self.secrets_of(earlier).cloned().collect::<Vec<_>>() {
                self.secrets.remove(&secret.id);
                for owner in owners {
                    let id = SecretId { owner: owner.clone(), name: secret.id.name.clone() };
                    self.secrets.insert(id.clone(), Secret { id, ..secret.clone() });
                }
            }
        }
        self.rehash_derived();
        self.recount_queues();
    }

    /// For each secret owner that is no person, the owners that replace it. Tokens that shared secrets get a copy each.
    fn heirs(&self, people: &BTreeSet<User>) -> BTreeMap<String, BTreeSet<String>> {
        let mut programs: BTreeSet<User> = self.writers().filter(User::is_program).collect();
        // The state does not list certificates, so it assumes one if no token explains a tenant's secrets.
        let of_tokens: BTreeSet<User> = programs.iter().map(User::namesake).collect();
        let submitters: BTreeSet<&str> = self.jobs.values().map(|job| job.user.as_str()).collect();
        for owner in self.secret_owners() {
            if owner.tenant.as_ref() == Some(&owner.name)
                && (!of_tokens.contains(&owner)
                    || submitters.contains(format!("tenant/{}", owner.name).as_str()))
            {
                programs.insert(User { kind: UserKind::Certificate, ..owner });
            }
        }
        let mut heirs: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for user in programs {
            if self.inherits_secrets(&user, |namesake| people.contains(namesake)) {
                heirs
                    .entry(user.namesake().secret_owner())
                    .or_default()
                    .insert(user.secret_owner());
            }
        }
        heirs
    }

    /// The people who have secrets.
    fn secret_owners(&self) -> BTreeSet<User> {
        let users = self.secrets.keys().filter_map(|id| User::of_secret_owner(&id.owner));
        users.filter(|user| user.kind == UserKind::Person).collect()
    }
}

/// The user that is stored in a job. A job that ended before `Earlier::Users` has only the name of its submitter.
pub(crate) fn recorded_user(job: &Job) -> User {
    let text = if job.spec.user.is_empty() { user_of(&job.user) } else { &job.spec.user };
    User::parse(submitter(job).0, text)
}

/// The tenant and the name of the token or certificate that submitted a job.
fn submitter(job: &Job) -> (Option<&str>, &str) {
    let tenant = job.user.strip_prefix("tenant/").and_then(|rest| rest.split('/').next());
    (tenant, job.user.rsplit('/').next().unwrap_or_default())
}

/// Whether a job's user differs from its submitter's name, which proves that the token had a user.
fn is_named_explicitly(job: &Job) -> bool {
    !job.spec.user.is_empty() && job.spec.user != user_of(&job.user) && !is_from_task(job)
}

/// Whether the submitter's name is no evidence of a person: it is a task, or it ends in what is probably a date.
fn is_inconclusive(job: &Job) -> bool {
    let name = submitter(job).1;
    let suffix = person(name).map(|person| &name[person.len() + 1..]);
    is_from_task(job) || (suffix.is_some_and(is_number) && !is_named_explicitly(job))
}

fn is_from_task(job: &Job) -> bool {
    match submitter(job) {
        (Some(_), name) => name.strip_prefix("job-").is_some_and(is_number),
        (None, _) => job.user.starts_with("job/"),
    }
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

impl OldUsers for Cluster {
    fn earlier_logins(&self) -> BTreeSet<User> {
        let mut users = self.secret_owners();
        let (logins, others): (Vec<_>, Vec<_>) = self
            .access
            .tokens
            .iter()
            .partition(|(secret, token)| token.login_name(secret).is_some());
        for (secret, token) in others {
            users.remove(&token.acts_as(secret)); // an operator created this user
        }
        users.extend(logins.into_iter().map(|(secret, token)| token.acts_as(secret)));
        let is_of_login = |job: &&Job| person(submitter(job).1).is_some();
        let of_jobs = self.jobs.values().filter(is_of_login).map(recorded_user);
        users.extend(of_jobs.filter(|user| user.kind == UserKind::Person));
        users
    }

    fn stored_user(&self, job: &Job) -> User {
        match self.has(Earlier::DistinctUsers) {
            true => recorded_user(job),
            false => self.inferred_user(job),
        }
    }
}
