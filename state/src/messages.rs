//! Formats reasons as user-facing messages. No other module does this.
//!
//! Messages depend on the reader: a tenant sees nothing about other tenants' jobs, queues or reservations. Messages
//! never name objects that are no longer in the state.
//!
//! Cluster versions 1 and 2 store the planner's messages as text, which `messages/stored.rs` parses. In those
//! messages, keep `; starts by TIME` and the forms `job ID`, `queue NAME` and `reservation NAME`.

pub(crate) mod control;
pub(crate) mod explained;
pub(crate) mod field;
pub(crate) mod filler;
pub(crate) mod limits;
pub(crate) mod needs;
pub(crate) mod part;
pub(crate) mod problem;
pub(crate) mod refusal;
pub(crate) mod reservation;
pub(crate) mod roles;
pub(crate) mod stored;
mod teams;
pub(crate) mod why;

pub use self::needs::Asks;
pub use self::part::{Meaning, MessagePart};

use std::fmt;

use rowen_topology::Level;

/// The reader of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader<'a> {
    /// A reader who may see the whole cluster.
    Everything,
    /// A reader who belongs to this tenant.
    Tenant(&'a str),
}

/// A reason for a certain reader: a sentence for people, and a code with fields for programs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Told {
    /// A stable code for the reason. Empty if there is no reason.
    pub code: &'static str,
    /// A word for what happened to the job, which never changes either. Empty: the reason is not a job's.
    pub event: &'static str,
    /// The numbers and names in the reason that the reader may see.
    pub fields: Vec<(&'static str, Field)>,
    /// The sentence.
    pub sentence: String,
    /// The class of the stop, if the reason stops a job's attempt.
    pub stop_kind: Option<StopKind>,
    /// Why the job can never start.
    pub obstacle: Option<Obstacle>,
    /// Why the task ended, if the reason is that a worker failed.
    pub end_cause: Option<EndCause>,
    /// The parts of the sentence that a client may display in its own way.
    pub parts: Vec<MessagePart>,
}

/// A value in a reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Field {
    /// A number, whose unit is in the name of the field.
    Number(i64),
    /// A name, or external text.
    Text(String),
    /// Numbers of jobs.
    Numbers(Vec<i64>),
}

impl Field {
    fn number(value: u64) -> Field {
        Field::Number(value.try_into().unwrap_or(i64::MAX))
    }
}

impl Told {
    fn new<const N: usize>(
        code: &'static str,
        fields: [(&'static str, Option<Field>); N],
        sentence: String,
    ) -> Told {
        let known = fields.into_iter().filter_map(|(name, field)| Some((name, field?)));
        Told { code, fields: known.collect(), sentence, ..Told::default() }
    }

    /// Adds the answers to the questions that programs ask about `why`.
    fn classified(self, why: &Why) -> Told {
        Told {
            stop_kind: why.stop_kind(),
            obstacle: why.obstacle(),
            end_cause: why.end_cause(),
            ..self
        }
    }

    fn marking(mut self, part: MessagePart) -> Told {
        self.parts.push(part);
        self
    }

    fn with(self, words: impl FnOnce(&str) -> String) -> Told {
        Told { sentence: words(&self.sentence), ..self }
    }
}

/// A value that can be a field. It yields `None` if the reader may not see it.
trait AsField {
    fn field(&self) -> Option<Field>;
}

/// Builds a [`Told`]: `say!("code", "sentence with {name}", name = value)`. Each value becomes a field, and can appear
/// in the sentence. The value can be omitted if a variable has the field's name.
macro_rules! say {
    ($code:literal, $sentence:literal $(, $name:ident $(= $value:expr)?)* $(,)?) => {{
        $($(let $name = $value;)?)*
        let fields = [$((stringify!($name), $crate::messages::AsField::field(&$name))),*];
        $crate::messages::Told::new($code, fields, format!($sentence))
    }};
}
use crate::model::Since;
use crate::{
    Cluster,
    messages::stored::for_reader,
    model::{
        Earlier, JobId, NodeId, QueueId, ReservationId, Ssh, SshEnd,
        guard::assert_outside_apply,
        reasons::{DomainOf, EndCause, Note, Obstacle, StopKind, Why},
    },
    scheduler::{jobs::Job, nodes::Node, queues::ReservationSpec},
};
use say;

/// A name in a message. It is also a field if the reader may see it.
struct Name {
    words: String,
    field: Option<Field>,
}

impl Name {
    fn known(words: String, name: &str) -> Name {
        Name { words, field: Some(Field::Text(name.to_owned())) }
    }

    fn hidden(words: &str) -> Name {
        Name { words: words.to_owned(), field: None }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.words)
    }
}

impl AsField for Name {
    fn field(&self) -> Option<Field> {
        self.field.clone()
    }
}

impl AsField for str {
    fn field(&self) -> Option<Field> {
        (!self.is_empty()).then(|| Field::Text(self.to_owned()))
    }
}

impl AsField for String {
    fn field(&self) -> Option<Field> {
        self.as_str().field()
    }
}

impl AsField for &String {
    fn field(&self) -> Option<Field> {
        self.as_str().field()
    }
}

impl AsField for Option<String> {
    fn field(&self) -> Option<Field> {
        self.as_ref()?.field()
    }
}

impl AsField for Option<Field> {
    fn field(&self) -> Option<Field> {
        self.clone()
    }
}

impl AsField for u64 {
    fn field(&self) -> Option<Field> {
        Some(Field::number(*self))
    }
}

impl AsField for i32 {
    fn field(&self) -> Option<Field> {
        Some(Field::Number((*self).into()))
    }
}

impl AsField for u32 {
    fn field(&self) -> Option<Field> {
        Some(Field::Number((*self).into()))
    }
}

/// Makes sentences for one reader.
#[derive(Clone, Copy, Debug)]
pub struct Words<'a> {
    view: &'a Cluster,
    reader: Reader<'a>,
}

impl<'a> Words<'a> {
    /// Sentences about the state `view`, for `reader`.
    pub fn new(view: &'a Cluster, reader: Reader<'a>) -> Self {
        assert_outside_apply();
        Words { view, reader }
    }

    /// Whether the reader may see a tenant's jobs, queues and reservations. All readers may see those without a tenant.
    fn knows(&self, tenant: Option<&str>) -> bool {
        match self.reader {
            Reader::Everything => true,
            Reader::Tenant(own) => tenant.is_none_or(|tenant| tenant == own),
        }
    }

    /// Whether the cluster's version stores the planner's messages, which then keep their wording.
    fn is_stored(&self) -> bool {
        !self.view.has(Earlier::StructuredReasons)
    }

    /// The job's reason: why it waits, or how it ended.
    pub fn reason(&self, job: &Job) -> Told {
        let of_array = self.array(job).or_else(|| self.skipped_tasks(job));
        of_array.unwrap_or_else(|| self.note(&job.reason, Some(job), false))
    }

    /// An event in a job's history. The job is `None` if it no longer exists.
    pub fn event(&self, job: Option<&Job>, note: &Note) -> Told {
        self.note(note, job, true)
    }

    /// The message for a note. With `in_story`, it names the event as well as its cause.
    pub(crate) fn note(&self, note: &Note, job: Option<&Job>, in_story: bool) -> Told {
        let told = Told { event: note.event(), ..self.told(note, job, in_story) };
        match note {
            Note::Said(_) | Note::CancelledLate(_) => told.classified(&note.cause()),
            _ => told,
        }
    }

    fn told(&self, note: &Note, job: Option<&Job>, in_story: bool) -> Told {
        let asks = job.map_or(Asks::Forgotten, |job| Asks::Job(&job.spec));
        let why = |why| self.why(why, asks);
        let (told, happened) = match note {
            Note::Said(text) => {
                let sentence = for_reader(self.view, self.reader, text, job);
                return Told::new("said", [], sentence);
            }
            Note::Submitted | Note::MayStart if !in_story => {
                return say!("next_plan", "waiting for the next scheduling cycle");
            }
            Note::Submitted => return needs::submitted(asks),
            Note::MayStart => return say!("may_start", "eligible to start"),
            Note::Changed { by, change } => {
                let change = control::change(change);
                return match self.asker(by) {
                    Some(by) => say!("changed", "{change}, by {by}", change, by),
                    None => say!("changed", "{change}", change),
                };
            }
            Note::Diagnosing { timeout_s, attempt } => {
                return say!(
                    "diagnosing",
                    "no progress for {timeout_s} s; running the diagnostic command (see `rowen logs --attempt {attempt}`)",
                    timeout_s = *timeout_s,
                    attempt = *attempt,
                );
            }
            Note::IdleWarning { idle_s, deadline_ms: None, part: Since(Some((idle, gpus))) } => {
                return say!(
                    "partly_idle_warning",
                    "{idle_gpus} of {gpus} GPUs have been idle for {idle_s} s",
                    idle_gpus = *idle,
                    gpus = *gpus,
                    idle_s = *idle_s
                );
            }
            Note::IdleWarning {
                idle_s,
                deadline_ms: Some(deadline_ms),
                part: Since(Some((idle, gpus))),
            } => {
                return say!(
                    "partly_idle_deadline",
                    "{idle_gpus} of {gpus} GPUs have been idle for {idle_s} s; the queue cancels the job at {deadline} unless it uses them",
                    idle_gpus = *idle,
                    gpus = *gpus,
                    idle_s = *idle_s,
                    deadline = why::time(*deadline_ms),
                );
            }
            Note::IdleWarning { idle_s, deadline_ms: None, .. } => {
                return say!(
                    "idle_warning",
                    "all GPUs have been idle for {idle_s} s",
                    idle_s = *idle_s
                );
            }
            Note::IdleWarning { idle_s, deadline_ms: Some(deadline_ms), .. } => {
                return say!(
                    "idle_deadline",
                    "all GPUs have been idle for {idle_s} s; the queue cancels the job at {deadline} unless it uses one",
                    idle_s = *idle_s,
                    deadline = why::time(*deadline_ms),
                );
            }
            Note::ReplicaStarts { replica, attempt } => {
                return say!(
                    "replica_starts",
                    "{name}: attempt {attempt} scheduled",
                    name = replica,
                    attempt = *attempt
                );
            }
            Note::ReplicaStops { replica, why: cause } => {
                let mut told = why(cause);
                told.fields.push(("name", Field::Text(replica.clone())));
                let cause = MessagePart::new(Meaning::StopCause, &told.sentence);
                (told.marking(cause), format!("{replica}: stopping"))
            }
            Note::Confirmed => {
                return say!("confirmed", "no longer provisional: no earlier job needs its GPUs");
            }
            Note::Shortened { limit_ms } => {
                return say!(
                    "shortened",
                    "the time limit of this attempt is {limit_s} s, because its budget covers no more",
                    limit_s = *limit_ms / 1_000
                );
            }
            Note::IdleGpus(node) => {
                let node = self.node(*node);
                return say!("idle_gpus", "GPUs on {node} have been idle for an hour", node);
            }
            Note::LeavesForLease { at_ms } => {
                let at = why::time(*at_ms);
                let mut told = say!(
                    "leaves_for_lease",
                    "will be preempted at {at}, when its nodes are leased",
                    at
                );
                told.fields.push(("preempted_at_ms", Field::number(*at_ms)));
                return told;
            }
            Note::Runs if !in_story => return Told::default(),
            Note::Runs if job.is_some_and(|job| job.spec.roles().is_some()) => {
                return say!("runs", "the first replica is running");
            }
            Note::Runs => return say!("runs", "all tasks are running"),
            Note::Stops(cause) => return why(cause).with(|why| format!("stopping: {why}")),
            Note::QueuedAgain(cause) => {
                return why(cause).with(|why| format!("queued again: {why}"));
            }
            Note::Keeps { places, of } => {
                return say!(
                    "keeps_places",
                    "keeps {places} of {of} worker slots for its next attempt",
                    places = *places,
                    of = *of
                );
            }
            Note::CancelledLate(by) => {
                let late = "cancelled while stopping";
                return match self.asker(by) {
                    Some(by) => say!("cancelled", "{late}, by {by}", by),
                    None => say!("cancelled", "{late}"),
                };
            }
            Note::Waits(wait) => (self.wait(wait, asks), "waiting".into()),
            Note::Holds { others, why: cause } => {
                let leave = match others {
                    0 => String::new(),
                    1 => " until 1 allocation stops".into(),
                    more => format!(" until {more} allocations stop"),
                };
                (why(cause), format!("placement pending{leave}"))
            }
            Note::Bound { attempt, why: cause } => {
                (why(cause), format!("attempt {attempt} scheduled"))
            }
            Note::Released(cause) => (why(cause), "pending placement released".into()),
            Note::NextReleased(cause) => {
                (why(cause), "pending placement of the next attempt released".into())
            }
            Note::Complete(cause) => (why(cause), "next attempt fully placed".into()),
            Note::NextHolds(cause) => (why(cause), "placement of the next attempt pending".into()),
            Note::Ended(cause) => return why(cause),
        };
        if in_story { told.with(|why| format!("{happened}: {why}")) } else { told }
    }

    /// Why the SSH server of a leased node stopped.
    pub fn ssh_error(&self, ssh: &Ssh) -> String {
        match *ssh.end {
            None | Some(SshEnd::Lost) => ssh.said.clone(),
            Some(SshEnd::NotInstalled) => "sshd is not installed on the node".into(),
            Some(SshEnd::Exited { code }) => {
                format!("sshd exited with code {code} {}", ssh.said).trim_end().into()
            }
            Some(SshEnd::NodeRestarted) => "the node restarted".into(),
            Some(SshEnd::NodeLost) => "the node was lost".into(),
        }
    }

    /// Why a node is out of service or suspect. Empty if it is healthy, or the reason is unknown.
    pub fn out_of_service(&self, node: &Node) -> String {
        if let Some(tenure) = node.sold.as_ref().filter(|_| node.reason.is_empty()) {
            let state = if tenure.is_late { ", deprovisioning overdue" } else { "" };
            return format!("lease {}{state}", tenure.lease);
        }
        match node.set_aside {
            Some(window) => self.reservation(window).to_string(),
            None if node.is_usable() && *node.is_late => "missing heartbeats".into(),
            None if node.schedulable() => match self.view.suspected_by(node.id) {
                0 => self.distrust(node).unwrap_or_default(),
                users => format!(
                    "jobs of {users} users failed here but ran elsewhere; used only if no other node fits"
                ),
            },
            None => node.reason.clone(),
        }
    }

    /// Why large gangs avoid a node that is in service.
    fn distrust(&self, node: &Node) -> Option<String> {
        let row = self.view.node_care().get(node.id)?;
        let probation = row
            .probation_until_ms
            .map(|until_ms| format!("on probation until {}", why::time(until_ms)));
        let findings = row
            .findings
            .iter()
            .map(|(name, one)| format!("check {name} ({}): {}", one.status.as_str(), one.message));
        let faults = match row.is_repeat_offender(self.view.health_policy()) {
            true => Some(format!("faults in 28 days: {}", row.faults_ms.len())),
            false => row.suspect_until_ms.map(|_| "had a fault recently".to_owned()),
        };
        let part =
            self.view.current_fault(node).map(|(part, fault)| format!("{part}: {}", fault.words()));
        let planned = row.planned.as_ref().map(|_| "a planned repair is pending".to_owned());
        Some(
            probation
                .into_iter()
                .chain(findings.take(3))
                .chain([part, faults, planned].into_iter().flatten())
                .collect::<Vec<_>>()
                .join("; "),
        )
    }

    fn job(&self, id: JobId) -> Name {
        let number = match self.reader {
            Reader::Everything => id.0,
            Reader::Tenant(own) => {
                let job = self.view.jobs().get(id);
                match job.filter(|job| job.spec.tenant == own && job.number > 0) {
                    Some(job) => job.number,
                    None => return Name::hidden("another tenant's job"),
                }
            }
        };
        let label = self.view.jobs().get(id).map_or(number.to_string(), |job| self.label(job));
        Name { words: format!("job {label}"), field: Some(Field::number(number)) }
    }

    /// What the reader calls a job: its number, `12_3` for an array task, or `12_train_3` for a replica.
    pub fn label(&self, job: &Job) -> String {
        let (id, number) =
            job.task_of.map_or((job.id, job.number), |task| (task.array, task.number));
        let number = if self.reader == Reader::Everything { id.0 } else { number };
        job.part_name().map_or_else(|| number.to_string(), |part| format!("{number}_{part}"))
    }

    /// A queue, or the team whose account has this ID.
    fn queue(&self, id: QueueId) -> Name {
        let team = crate::scheduler::teams::Teams::of(self.view).account(id);
        if let Some(name) =
            team.map(|team| &team.spec.name).filter(|_| self.reader == Reader::Everything)
        {
            return Name::known(format!("team {name}"), name);
        }
        match self.view.queues().get(id).map(|queue| queue.spec.name.as_str()) {
            Some(name) if self.knows(self.view.tenant_of_queue(name)) => {
                Name::known(format!("queue {name}"), name)
            }
            _ => Name::hidden("another queue"),
        }
    }

    /// The tenant that owns a reservation. `None` if all tenants may see it, as with maintenance.
    fn tenant_of(&self, spec: &ReservationSpec) -> Option<&str> {
        self.view.tenant_of_queue(spec.queue.as_ref()?)
    }

    fn reservation(&self, id: ReservationId) -> Name {
        match self.view.reservations().get(id).map(|one| &one.spec) {
            Some(spec) if self.knows(self.tenant_of(spec)) => {
                Name::known(format!("reservation {}", spec.name), &spec.name)
            }
            _ => Name::hidden("a reservation"),
        }
    }

    fn node(&self, id: NodeId) -> Name {
        match self.view.nodes().get(id) {
            Some(node) => Name::known(node.name.clone(), &node.name),
            None => Name::hidden("a removed node"),
        }
    }

    fn domain(&self, DomainOf { level, node }: DomainOf) -> Name {
        match self.view.domain_of(node, level) {
            Some(id) => {
                let name = &self.view.index().domain(id).name;
                match level == Level::Node && name.starts_with("node") && !self.is_stored() {
                    true => Name::known(name.clone(), name),
                    false => Name::known(format!("{} {name}", level_word(level)), name),
                }
            }
            None => Name::hidden("a removed domain"),
        }
    }
}

/// The suffix of a noun that follows `count`.
fn plural(count: u64) -> &'static str {
    if count == 1 { "" } else { "s" }
}

/// The word for a level in a sentence.
pub fn level_word(level: Level) -> &'static str {
    match level {
        Level::Nvlink => "NVLink domain",
        level => level.as_str(),
    }
}
