//! The errors that concern teams and the members of queues.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{JobId, LimitKind};

/// What is wrong with a team, or with a request that names one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "`messages/teams.rs` explains each problem")]
pub enum TeamProblem {
    Unknown { team: String },
    NotMember { team: String, user: String },
    NotInQueue { queue: String, user: String, team: Option<String> },
    OfTenant,
    InvalidMember { name: String },
    NotListed { team: String, member: String },
    NotLead { team: String },
    OnlyUsers,
    DefaultIsImplicit,
    DefaultIsNeeded,
    Cycle { team: String, parent: String },
    TooDeep { limit: usize },
    HasTeam { team: String, below: String },
    HasJob { team: String, job: JobId },
    LastQueue,
    TenantsQueue { queue: String },
    OverLimit { team: String, kind: LimitKind, of_user: bool, most: u64, needs: u64, left: u64 },
    NeedsTimeLimit { team: String },
    ModelOfTenant,
    ModelForSale { model: String },
    ModelOfTeams { model: String },
    Unconfirmed { team: String },
}
