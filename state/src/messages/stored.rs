//! Filters the sentences that versions 1 and 2 have stored, so that a tenant reads nothing about others.

use crate::{Cluster, messages::Reader, model::JobId, scheduler::jobs::Job};

/// Redacts a stored text for a reader. `about` is the job that it concerns, if any. For a tenant, the IDs of its own
/// jobs become its job numbers. A text that names another tenant's job, queue or reservation is replaced by a general
/// sentence.
pub(crate) fn for_reader(
    view: &Cluster,
    reader: Reader<'_>,
    text: &str,
    about: Option<&Job>,
) -> String {
    let Reader::Tenant(own) = reader else { return text.to_owned() };
    let filter = Filter { view, own, about };
    let own_words = filter.in_own_words(&without_index(text));
    own_words.unwrap_or_else(|| {
        "waiting for resources that other tenants are using or have reserved".into()
    })
}

struct Filter<'a> {
    view: &'a Cluster,
    own: &'a str,
    about: Option<&'a Job>,
}

impl Filter<'_> {
    fn is_own(&self, job: &Job) -> bool {
        job.spec.tenant == self.own && job.number > 0
    }

    fn in_own_words(&self, text: &str) -> Option<String> {
        let (mut said, mut before, mut of_jobs) = (String::new(), "", false);
        let mut names_queue = false;
        for piece in text.split_inclusive(|c| !is_of_name(c)) {
            let word = piece.trim_end_matches(|c| !is_of_name(c)).trim_matches(['.', '-']);
            if word.is_empty() {
                said += piece;
                continue;
            }
            if let (true, Ok(id)) = (of_jobs, word.parse().map(JobId)) {
                let about = self.about.filter(|job| job.id == id);
                let job = about.or_else(|| self.view.jobs().get(id));
                let job = job.filter(|job| self.is_own(job))?;
                said += &piece.replacen(word, &job.number.to_string(), 1);
                continue;
            }
            let owner = match before {
                "queue" | "queues" if names_queue => self.tenant_of_queue(word),
                "reservation" => self.tenant_of_reservation(word),
                _ => "",
            };
            if !["", self.own].contains(&owner) {
                return None;
            }
            // In a list of jobs, a number may be followed by its queue in brackets. That does not end the list. A path
            // may contain the word `job` too, but no space follows it there.
            let in_brackets = word == "queue" || before == "queue";
            let is_spaced = piece.ends_with(' ');
            of_jobs = ["job", "jobs"].contains(&word) && is_spaced || of_jobs && in_brackets;
            // "Its queue may have 8 GPUs" speaks of a queue that it does not name.
            names_queue = !["a", "its", "no", "the", "their"].contains(&before);
            before = if is_spaced { word } else { "" };
            said += piece;
        }
        Some(said)
    }

    /// The tenant that a queue belongs to. A removed queue counts as another tenant's, unless the job was in it.
    fn tenant_of_queue(&self, name: &str) -> &str {
        let is_gone = self.view.queue_named(name).is_none();
        let is_own = self.about.is_some_and(|job| job.spec.queue == name);
        if is_gone && !is_own {
            return "-";
        }
        self.view.tenant_of_queue(name).unwrap_or_default()
    }

    /// The tenant whose queue has a reservation. If the reservation is gone from the state, it counts as another
    /// tenant's.
    fn tenant_of_reservation(&self, name: &str) -> &str {
        let mut all = self.view.reservations().values();
        let found = all.find(|reservation| reservation.spec.name == name);
        let queue = found.map(|reservation| reservation.spec.queue.as_deref().unwrap_or_default());
        queue.map_or("-", |queue| self.view.tenant_of_queue(queue).unwrap_or_default())
    }
}

fn is_of_name(c: char) -> bool {
    c.is_alphanumeric() || "._-".contains(c)
}

/// Removes the log index of a plan from a text. It only helps those who can replay the log.
fn without_index(text: &str) -> String {
    let (head, rest) = text.split_once(" (plan at index ").unwrap_or((text, ""));
    format!("{head}{}", rest.split_once(')').map_or("", |(_, rest)| rest))
}
