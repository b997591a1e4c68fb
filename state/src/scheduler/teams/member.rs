//! The entries of the member lists of teams and queues.

use crate::model::{
    FieldError, User, UserKind,
    reasons::{Problem, TeamProblem},
    rules::{self, clip},
};

const MAX_BYTES: usize = 256;

/// An entry of a member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Member<'a> {
    /// A user without a tenant, as in [`crate::scheduler::jobs::JobSpec::user`]: `ann`, or `token:ci` for a token that
    /// names no person.
    User(&'a str),
    /// `@NAME`: a Unix group, or a group of the sign-in provider.
    Group(&'a str),
    /// `team:NAME`: the jobs that are charged to that team, or to one below it. Only a queue can list a team.
    Team(&'a str),
}

impl<'a> Member<'a> {
    /// Reads an entry, without validating it.
    pub fn of(text: &'a str) -> Member<'a> {
        match (text.strip_prefix('@'), text.strip_prefix("team:")) {
            (Some(group), _) => Member::Group(group),
            (_, Some(team)) => Member::Team(team),
            _ => Member::User(text),
        }
    }

    /// The entry as it is stored.
    pub fn text(self) -> String {
        match self {
            Member::User(name) => name.to_owned(),
            Member::Group(name) => format!("@{name}"),
            Member::Team(name) => format!("team:{name}"),
        }
    }

    /// Whether it names one person.
    pub fn is_person(self) -> bool {
        matches!(self, Member::User(name) if User::parse(None, name).kind == UserKind::Person)
    }

    /// Whether a user, group or team can have this name.
    pub fn is_valid(self) -> bool {
        let is_text = |name: &str| {
            (1..=MAX_BYTES).contains(&name.len())
                && name.trim() == name
                && !name.contains(char::is_control)
        };
        match self {
            Member::User(name) => {
                let own = User::parse(None, name).name;
                let is_odd = |c: char| c.is_whitespace() || "/:,*=".contains(c);
                is_text(&own)
                    && !name.contains('/')
                    && !own.contains(is_odd)
                    && !own.starts_with('@')
            }
            Member::Group(name) => is_text(name),
            Member::Team(name) => rules::name("", name).is_ok(),
        }
    }

    /// Checks a list, whose entries must all be `such`.
    pub(crate) fn check_all(
        field: &str,
        all: impl IntoIterator<Item = &'a String>,
        such: impl Fn(Member<'a>) -> bool,
    ) -> Result<(), FieldError> {
        match all.into_iter().find(|text| !Member::of(text).is_valid() || !such(Member::of(text))) {
            Some(name) => {
                Err(invalid(field, TeamProblem::InvalidMember { name: clip(name.clone()) }))
            }
            None => Ok(()),
        }
    }
}

pub(crate) fn invalid(field: &str, problem: TeamProblem) -> FieldError {
    FieldError::invalid(field, Problem::Team(problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_patterns_are_not_names() {
        for text in
            ["ann", "Ann.Lee@ad.example.com", "token:ci", "@Domain Users", "@/lab", "team:nlp"]
        {
            assert!(Member::of(text).is_valid() && Member::of(text).text() == text, "{text}");
        }
        for text in [
            "",
            "@",
            "ann,bob",
            "ann bob",
            "lab/ann",
            "/ann",
            "stu*",
            "group:lab",
            "team:NLP",
            "@a\n",
        ] {
            assert!(!Member::of(text).is_valid(), "{text:?}");
        }
    }
}
