//! Collects the assumptions of a conversion and the settings without a counterpart, grouped so that the report stays
//! short for a large site.

use std::collections::{BTreeMap, BTreeSet};

use super::entry::Entry;

/// The maximum number of objects that one line names.
const NAMED: usize = 6;

/// Advice for unsupported settings, by the start of the lowercase key. The first match applies.
const ADVICE: [(&[&str], &str); 21] = [
    (&["defaulttime=0"], "the queue also accepts jobs without a time limit"),
    (&["maxwall"], "limit the time of a queue's jobs with `rowen queue set --max-time`"),
    (
        &["privatedata"],
        "not enforced: users without a tenant see each other's jobs and usage, so create tokens with --tenant",
    ),
    (
        &["preempt", "prioritytier"],
        "configure preemption with `rowen queue set --guarantee` or `--preempts`",
    ),
    (&["priority"], "jobs are ordered by guarantee, fair share, job priority and age"),
    (
        &["oversubscribe=exclusive", "exclusive", "selecttype=select/linear"],
        "jobs share nodes unless they are submitted with --exclusive",
    ),
    (&["oversubscribe"], "to share a GPU, request a fraction of it"),
    (&["maxmem", "maxcpus", "minnodes"], "queues limit only the GPUs and nodes of a job"),
    (&["enforcepartlimits"], "a job that exceeds its queue's maximum time is always rejected"),
    (&["state", "downnodes"], "use `rowen node cordon` to keep jobs off a node"),
    (
        &["prologslurmctld", "epilogslurmctld", "taskprolog", "taskepilog", "jobsubmitplugins"],
        "Rowen does not run these programs",
    ),
    (&["prolog", "epilog", "healthcheck"], "define these as checks with `rowen health set`"),
    (
        &["grptres", "maxtres"],
        "only the limits on gres/gpu and node that `rowen queue set --help` lists are converted",
    ),
    (&["mailprog", "maildomain"], "set `mail_program` in each replica's configuration"),
    (
        &["jobrequeue"],
        "a job is requeued after a preemption or a node failure unless it has --no-requeue",
    ),
    (&["requeueexit"], "no exit code requeues a job, so call `scontrol requeue` in the script"),
    (
        &["propagateresourcelimits"],
        "jobs receive all of the submitter's limits except locked memory, unless they have --propagate",
    ),
    (&["killwait"], "a job has 120 seconds between SIGTERM and SIGKILL"),
    (&["overtimelimit"], "a job receives SIGTERM at its time limit"),
    (&["adminlevel"], "grant roles with `rowen token create --role`"),
    (&["coordinator"], "only a member can lead a team; see `rowen team set --leads`"),
];

#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The affected objects, by note.
    notes: BTreeMap<String, BTreeSet<String>>,
    /// The key as written and the affected objects, by kind of object and lowercase key.
    unsupported: BTreeMap<(&'static str, String), (String, BTreeSet<String>)>,
    /// Global settings without specific advice. Most configure Slurm's own daemons.
    globals: BTreeSet<String>,
    /// The users whose limits do not fit, each with the queue or team.
    omitted: BTreeSet<String>,
}

impl Findings {
    /// Adds a note about an object, or about the whole site if `subject` is empty.
    pub(super) fn note(&mut self, subject: &str, text: impl Into<String>) {
        let subjects = self.notes.entry(text.into()).or_default();
        subjects.extend((!subject.is_empty()).then(|| subject.to_owned()));
    }

    /// Reports a setting of an object as unsupported.
    pub(super) fn unsupported(&mut self, kind: &'static str, name: &str, key: &str) {
        let group = self.unsupported.entry((kind, key.to_ascii_lowercase()));
        let (_, names) = group.or_insert_with(|| (key.to_owned(), BTreeSet::new()));
        names.extend((!name.is_empty()).then(|| name.to_owned()));
    }

    /// Reports that a queue or team has no room for a user's limits.
    pub(super) fn omitted(&mut self, holder: &str, user: &str) {
        self.omitted.insert(format!("{holder}: {user}"));
    }

    /// Reports all settings of an entry that the conversion has not removed.
    pub(super) fn remaining(&mut self, kind: &'static str, entry: &Entry) {
        entry.keys().for_each(|key| self.unsupported(kind, &entry.name, key));
    }

    /// Like [`Findings::remaining`], with the value of each setting.
    pub(super) fn remaining_values(&mut self, kind: &'static str, name: &str, entry: &Entry) {
        for key in entry.keys() {
            self.unsupported(kind, &format!("{name}: {}", entry.get(key).unwrap_or_default()), key);
        }
    }

    pub(super) fn global(&mut self, key: &str) {
        match advice(key) {
            Some(_) => self.unsupported("slurm.conf", "", key),
            None => drop(self.globals.insert(key.to_owned())),
        }
    }

    /// The notes and the unsupported settings.
    pub(super) fn into_lines(self) -> (Vec<String>, Vec<String>) {
        let notes =
            self.notes.iter().map(|(text, subjects)| format!("{text}{}", listed(subjects, NAMED)));
        let unsupported = self.unsupported.iter().map(|((kind, _), (key, names))| {
            let advice = advice(key).map(|text| format!(": {text}")).unwrap_or_default();
            // An operator has to replace each limit, so none is left out.
            let most = if ["account", "user", "QOS"].contains(kind) && is_limit(key) {
                usize::MAX
            } else {
                NAMED
            };
            format!("{kind} {key}{}{advice}", listed(names, most))
        });
        let globals = Vec::from_iter(self.globals).join(", ");
        let globals = (!globals.is_empty()).then(|| format!("other global settings: {globals}"));
        let omitted = (!self.omitted.is_empty()).then(|| {
            let all = listed(&self.omitted, usize::MAX);
            format!(
                "limits that exceed the number of queues, or of users with their own limits{all}"
            )
        });
        (notes.collect(), unsupported.chain(omitted).chain(globals).collect())
    }
}

fn advice(key: &str) -> Option<&'static str> {
    let key = key.to_ascii_lowercase();
    // `StateSaveLocation` is unrelated to the state of a node.
    let is_match = |start: &&str| key.starts_with(start) && key != "statesavelocation";
    let matches = |starts: &[&str]| starts.iter().any(is_match);
    ADVICE.iter().find(|(starts, _)| matches(starts)).map(|(_, text)| *text)
}

fn is_limit(key: &str) -> bool {
    ["grp", "max", "min"].iter().any(|start| key.to_ascii_lowercase().starts_with(start))
}

fn listed(names: &BTreeSet<String>, most: usize) -> String {
    let first = names.iter().take(most).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len() {
        0 => String::new(),
        count if count <= most => format!(" ({first})"),
        count => format!(" ({first} and {} more)", count - most),
    }
}
