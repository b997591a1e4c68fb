//! The limits and guarantees that a reason can name.

use std::{fmt, str::FromStr};

use rowen_derive::Deserialize;
use rowen_topology::Level;
use serde::Serialize;

use crate::model::{
    FieldError, QueueId,
    months::{month_end_ms, month_start_ms},
    reasons::Problem,
    rules,
};

/// How many cells one queue may have.
pub(crate) const MAX_CELLS: u64 = 1_024;
const MAX_SHAPES: usize = 16;

/// What a limit counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LimitKind {
    /// The GPUs in use. Only single users have it here: see [`QueueSpec::user_limit`].
    Gpus,
    /// The jobs that have resources, or keep them for their next attempt.
    Running,
    /// The jobs that have not finished.
    Submitted,
    /// The GPUs of one job.
    JobGpus,
    /// The nodes of one job.
    JobNodes,
    /// GPU-milliseconds.
    Budget,
}

impl LimitKind {
    /// All kinds.
    pub const ALL: [LimitKind; 6] = {
        use LimitKind::*;
        [Gpus, Running, Submitted, JobGpus, JobNodes, Budget]
    };

    /// The name in the API, and in `--for-user`.
    pub fn as_str(self) -> &'static str {
        match self {
            LimitKind::Gpus => "gpus",
            LimitKind::Running => "running",
            LimitKind::Submitted => "submitted",
            LimitKind::JobGpus => "job-gpus",
            LimitKind::JobNodes => "job-nodes",
            LimitKind::Budget => "budget",
        }
    }

    /// The flag of `rowen queue set` for each user, or for all users together.
    pub fn flag(self, of_user: bool) -> &'static str {
        match (self, of_user) {
            (LimitKind::Gpus, false) => "--limit",
            (LimitKind::Gpus, true) => "--user-limit",
            (LimitKind::Running, false) => "--max-running",
            (LimitKind::Running, true) => "--user-max-running",
            (LimitKind::Submitted, false) => "--max-submitted",
            (LimitKind::Submitted, true) => "--user-max-submitted",
            (LimitKind::JobGpus, _) => "--max-job-gpus",
            (LimitKind::JobNodes, _) => "--max-job-nodes",
            (LimitKind::Budget, false) => "--budget",
            (LimitKind::Budget, true) => "--user-budget",
        }
    }
}

impl FromStr for LimitKind {
    type Err = FieldError;

    fn from_str(text: &str) -> Result<LimitKind, FieldError> {
        let named = LimitKind::ALL.into_iter().find(|kind| kind.as_str() == text);
        let fix = "use gpus, running, submitted, job-gpus, job-nodes or budget";
        named.ok_or_else(|| FieldError::new("limits", format!("{text:?} is not a limit"), fix))
    }
}

/// The calendar period, in UTC, after which a budget's counter is reset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LimitPeriod {
    /// The counter is never reset.
    #[default]
    Total,
    /// A month.
    Month,
    /// Three months from January, April, July or October.
    Quarter,
}

impl LimitPeriod {
    /// All periods.
    pub const ALL: [LimitPeriod; 3] =
        [LimitPeriod::Total, LimitPeriod::Month, LimitPeriod::Quarter];

    /// The word on the command line and in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            LimitPeriod::Total => "total",
            LimitPeriod::Month => "month",
            LimitPeriod::Quarter => "quarter",
        }
    }

    /// The start and the end of the period that contains this time.
    pub fn around(self, at_ms: u64) -> (u64, u64) {
        let (earlier, months) = match self {
            LimitPeriod::Total => return (0, u64::MAX),
            LimitPeriod::Month => (0, 1),
            LimitPeriod::Quarter => ((crate::model::months::month_number(at_ms) - 1) % 3, 3),
        };
        let previous = |ms: u64, _| month_start_ms(ms.saturating_sub(1));
        let start_ms = (0..earlier).fold(month_start_ms(at_ms), previous);
        (start_ms, (0..months).fold(start_ms, |ms, _| month_end_ms(ms)))
    }
}

impl FromStr for LimitPeriod {
    type Err = FieldError;

    fn from_str(text: &str) -> Result<LimitPeriod, FieldError> {
        let named = LimitPeriod::ALL.into_iter().find(|period| period.as_str() == text);
        named.ok_or_else(|| {
            FieldError::new(
                "budget",
                format!("{text:?} is not a period"),
                "use month, quarter or total",
            )
        })
    }
}

/// A limit that a job would exceed. It contains no current usage, because a reason is logged whenever it changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excess {
    /// The queue that has the limit.
    pub queue: QueueId,
    /// What the limit counts.
    pub kind: LimitKind,
    /// Whether the limit is the user's, instead of one that all users share.
    pub of_user: bool,
    /// The limit.
    pub most: u64,
    /// What the job needs of it. If absent, the job has no time limit, so its GPU time is unknown.
    pub needs: Option<u64>,
    /// The period of a budget.
    pub period: LimitPeriod,
    /// When that period ends.
    pub reset_ms: Option<u64>,
    /// Whether the job starts over budget as soon as GPUs are idle.
    pub may_borrow: bool,
}

impl Excess {
    /// Whether the job exceeds the limit even if no other job counts.
    pub fn is_final(&self) -> bool {
        !self.may_borrow && self.needs.is_none_or(|needs| needs > self.most)
    }
}

/// Domains that a queue is guaranteed, whole or in part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuaranteedShape {
    /// How many domains.
    pub count: u32,
    /// The level of these domains.
    pub level: Level,
    /// The number of nodes in each domain. If absent, the whole domain is included.
    pub nodes: Option<u32>,
}

impl GuaranteedShape {
    pub(crate) fn validate_all(shapes: &[GuaranteedShape]) -> Result<(), FieldError> {
        rules::length("shapes", shapes.len(), MAX_SHAPES)?;
        for (at, shape) in shapes.iter().enumerate() {
            rules::range("shapes", shape.count.into(), 1, MAX_CELLS)?;
            let all = shapes[..=at].iter().map(|shape| u64::from(shape.count)).sum();
            rules::range("shapes", all, 1, MAX_CELLS)?;
            let alike = |other: &GuaranteedShape| shape.is_of(other.level, other.nodes);
            if shapes[..at].iter().any(alike) {
                return Err(FieldError::invalid(
                    "shapes",
                    Problem::DuplicateShape { shape: *shape },
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn is_of(&self, level: Level, nodes: Option<u32>) -> bool {
        (self.level, self.nodes) == (level, nodes)
    }
}

/// Writes a shape as people do: `2xnvlink`, `1xblock:16`.
impl std::fmt::Display for GuaranteedShape {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}x{}", self.count, self.level)?;
        self.nodes.map_or(Ok(()), |nodes| write!(f, ":{nodes}"))
    }
}

/// A site or a failure domain, such as `site=east` or `power=feed-a`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PowerDomain {
    /// `site`, or a key of the fabric's failure domains.
    pub kind: String,
    /// The name of the site or domain.
    pub name: String,
}

/// A limit of one domain for one period. Where periods overlap, the lowest limit applies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PowerLimit {
    /// The periods of limits with the same name never overlap.
    pub name: String,
    /// The limit.
    pub watts: u64,
    /// The start of the period.
    pub start_ms: u64,
    /// The end of the period, or `u64::MAX` if it has none.
    pub end_ms: u64,
    /// The time over which preemptible work returns after the end.
    pub ramp_ms: u64,
}

/// The limit that keeps work from starting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PowerShortage {
    /// The limited domain.
    pub domain: PowerDomain,
    /// The limit, which may be announced, in force or in its ramp.
    pub limit: PowerLimit,
}

impl PowerLimit {
    /// Whether the limit is in force at a time.
    pub fn applies_at(&self, at_ms: u64) -> bool {
        (self.start_ms..self.end_ms).contains(&at_ms)
    }

    /// When the limit stops restricting starts.
    pub fn ramp_end_ms(&self) -> u64 {
        self.end_ms.saturating_add(self.ramp_ms)
    }
}

impl fmt::Display for PowerDomain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.kind, self.name)
    }
}

impl FromStr for PowerDomain {
    type Err = FieldError;

    fn from_str(text: &str) -> Result<Self, FieldError> {
        let (kind, name) = text.split_once('=').ok_or_else(|| {
            FieldError::new(
                "domain",
                "must be KIND=NAME",
                "for example, use site=east or power=feed-a",
            )
        })?;
        Ok(PowerDomain { kind: kind.trim().to_owned(), name: name.trim().to_owned() })
    }
}
