//! The assignment of a node to a lease. Commerce advances it, and the node's row stores it.

use std::str::FromStr;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{AllocationId, Epoch, FieldError, LeaseId, Since};

/// The kinds of leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LeaseKind {
    /// It begins now, and is taken back with its notice when a gang needs the nodes.
    Spot,
    /// It begins now, and is not taken back.
    OnDemand,
    /// It has windows in the future, which are billed whether they are used or not.
    Reserved,
}

impl LeaseKind {
    /// All kinds.
    pub const ALL: [LeaseKind; 3] = [LeaseKind::Spot, LeaseKind::OnDemand, LeaseKind::Reserved];

    /// The word used on the command line and on screens.
    pub fn as_str(self) -> &'static str {
        match self {
            LeaseKind::Spot => "spot",
            LeaseKind::OnDemand => "on-demand",
            LeaseKind::Reserved => "reserved",
        }
    }
}

impl FromStr for LeaseKind {
    type Err = FieldError;

    fn from_str(text: &str) -> Result<LeaseKind, FieldError> {
        let named = LeaseKind::ALL.into_iter().find(|kind| kind.as_str() == text);
        let fix = "use spot, on-demand or reserved";
        named.ok_or_else(|| {
            FieldError::new("kind", format!("{text:?} is not a valid lease kind"), fix)
        })
    }
}

/// One of the operator's two commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Step {
    /// It prepares nodes for a buyer.
    HandOver,
    /// It cleans nodes after a buyer.
    HandBack,
}

impl Step {
    /// The word used on screens.
    pub fn as_str(self) -> &'static str {
        match self {
            Step::HandOver => "hand-over",
            Step::HandBack => "hand-back",
        }
    }
}

/// How far a node is on the way to a buyer and back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TenureStage {
    /// Fillers and jobs are leaving.
    Clearing,
    /// It waits for the operator's command.
    HandingOver,
    /// It is the buyer's.
    Held,
    /// The buyer's tasks are ending.
    Leaving,
    /// It waits for the operator's command.
    HandingBack,
    /// Between `Clearing` and `HandingOver`, it waits for the fabric manager to confirm the buyer's partition.
    Isolating,
    /// After `HandingBack`, it waits for the fabric manager to confirm the owner's partition.
    Rejoining,
}

/// A node's part in a lease, from when the node is closed to others until its deprovisioning is recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenure {
    /// The lease.
    pub lease: LeaseId,
    /// How far the node is.
    pub stage: TenureStage,
    /// Its tasks outlive the node lease, because the node receives no other owner before it is deprovisioned.
    pub is_firm: bool,
    /// Whether it counts in [`Lease::sound_gpus`].
    pub is_sound: bool,
    /// Since when a node does not work that the buyer has, or that is being handed over.
    pub failed_ms: Option<u64>,
    /// The latest deadline of the buyer's stopping tasks. The time limit of deprovisioning counts from then.
    pub left_ms: u64,
    /// The hand-back has taken longer than its limit. No gang and no lease waits for the node any more.
    pub is_late: bool,
    /// The server for SSH.
    pub ssh: Option<Ssh>,
    /// The SSH server or a job has failed to start through no fault of the buyer. The fault counts as repaired at this
    /// time, unless it happens again.
    pub fault_until_ms: Since<4, Option<u64>>,
    /// The part of the latest control plane outage that was billed without evidence that the buyer's tasks still ran.
    pub billed_outage: Since<8, Option<(u64, u64)>>,
}

impl Tenure {
    /// Whether the node is on its way back from the buyer.
    pub fn returns(&self) -> bool {
        matches!(
            self.stage,
            TenureStage::Leaving | TenureStage::HandingBack | TenureStage::Rejoining
        )
    }

    /// Whether the node is cleared, and is being prepared for the buyer.
    pub fn is_provisioning(&self) -> bool {
        matches!(self.stage, TenureStage::Isolating | TenureStage::HandingOver)
    }

    /// The operator's command that the node waits for.
    pub fn step(&self) -> Option<Step> {
        match self.stage {
            TenureStage::HandingOver => Some(Step::HandOver),
            TenureStage::HandingBack => Some(Step::HandBack),
            _ => None,
        }
    }

    /// The server for SSH, while a process of it may live.
    pub fn live_ssh(&self) -> Option<&Ssh> {
        self.ssh.as_ref().filter(|ssh| ssh.ended_ms.is_none())
    }

    /// Whether time alone, or the operator's command, may change it.
    pub(crate) fn is_moving(&self) -> bool {
        self.stage != TenureStage::Held
            || self.fault_until_ms.is_some()
            || self.ssh.as_ref().is_some_and(|ssh| ssh.ended_ms.is_some())
    }
}

/// The task that runs the OpenSSH server on a leased node. It owns no GPUs, but can access all of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ssh {
    /// The ID by which the agent identifies the task. The allocation table has no row for it.
    pub allocation: AllocationId,
    /// The epoch of the task.
    pub epoch: Epoch,
    /// The port, once the agent has reported that the task runs.
    pub port: Option<u16>,
    /// The Unix user to log in as. After the task has stopped: the agent's message, or in version 3 the whole reason.
    pub said: String,
    /// When the task ended. It is started again after a pause.
    pub ended_ms: Option<u64>,
    /// Why the task stopped.
    pub end: Since<4, Option<SshEnd>>,
}

/// Why the SSH server of a leased node stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SshEnd {
    /// The node has no `sshd`.
    NotInstalled,
    /// The server exited.
    Exited {
        /// Its exit code.
        code: i32,
    },
    /// The agent reported the task as lost.
    Lost,
    /// The agent reconnected without the task.
    NodeRestarted,
    /// The node was lost or forgotten.
    NodeLost,
}

impl SshEnd {
    /// Whether the node or Rowen caused it. A buyer can stop the server too, which must not earn a credit.
    pub(crate) fn is_fault(self) -> bool {
        !matches!(self, SshEnd::Exited { code } if !(125..=126).contains(&code))
    }
}

/// The name of a provisioning step in the audit log and in a lease's last failure.
pub(crate) fn step_name(step: Step) -> &'static str {
    match step {
        Step::HandOver => "hand-over",
        Step::HandBack => "hand-back",
    }
}
