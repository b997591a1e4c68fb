//! [`Leading`] holds the state that exists only while this replica is the leader.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, AtomicU64},
};

use rowen_state::{Cluster, scheduler::timing::Timing};

use super::{
    agents::{Sessions, pacer::Pacer},
    bridges::Bridges,
    gangs::Gangs,
    liveness::Watch,
    mailbox::Mailbox,
    ports::Ports,
    prefetch::Prefetches,
    progress::Progress,
    requests::{ToConfirm, ToLog},
    step_exits::StepExits,
    swarms::Swarms,
};
use crate::{
    consensus::clock::Clock,
    hosting::{gateways::Gateways, key_secrets::KeySecrets},
    leader::links::Links,
    system_time::boot_ms,
};

/// The state that the leader's loop shares with the services during one term. Every term starts with a new one.
pub(crate) struct Leading {
    /// The number by which agents order leaders. See [`crate::consensus::log::Log::fence`].
    pub(crate) fence: u64,
    pub(crate) clock: Arc<Clock>,
    /// Whether a scheduling cycle is running, or none can start.
    pub(crate) awaits_plan: AtomicBool,
    /// Becomes true when every node has reached this leader or is marked as late.
    pub(crate) roll_call: tokio::sync::watch::Sender<bool>,
    /// Whether streams are waiting for their turn to send a new desired state.
    pub(super) has_waiting_updates: AtomicBool,
    /// How often `rowen-kube` has read the state, which it does at least once a second.
    pub(crate) pod_rounds: AtomicU64,
    /// What `rowen-kube` has last reported about the admission policy for privileged pods.
    pub(crate) has_gpu_policy: Mutex<Option<bool>>,
    /// Read the view after locking this, so that it never sees an older state after a newer one.
    pub(crate) watch: Mutex<Watch>,
    pub(crate) sessions: Sessions,
    pub(crate) heartbeats: Mailbox<ToConfirm>,
    pub(crate) reports: Mailbox<ToLog>,
    pub(crate) gangs: Gangs,
    pub(crate) claims: super::accounts::Claims,
    pub(crate) pacer: Pacer,
    pub(crate) ports: Mutex<Ports>,
    pub(crate) progress: Mutex<Progress>,
    pub(crate) bridges: Bridges,
    pub(crate) swarms: Mutex<Swarms>,
    pub(crate) prefetches: Mutex<Prefetches>,
    pub(crate) step_exits: Mutex<StepExits>,
    pub(crate) gateways: Mutex<Gateways>,
    pub(crate) key_secrets: Mutex<KeySecrets>,
    pub(crate) links: Mutex<Links>,
    pub(crate) feeders: Mutex<crate::guests::Feeders>,
}

impl Leading {
    /// `configured` is the timing that applies until the state has one.
    pub(super) fn new(
        fence: u64,
        clock: Arc<Clock>,
        configured: Timing,
        view: &Cluster,
    ) -> Leading {
        Leading {
            fence,
            clock,
            awaits_plan: AtomicBool::new(false),
            roll_call: tokio::sync::watch::Sender::new(false),
            has_waiting_updates: AtomicBool::new(false),
            pod_rounds: AtomicU64::new(0),
            has_gpu_policy: Mutex::default(),
            watch: Mutex::new(Watch::new(configured, view, boot_ms())),
            sessions: Sessions::new(fence),
            heartbeats: Mailbox::default(),
            reports: Mailbox::default(),
            gangs: Gangs::default(),
            claims: Default::default(),
            pacer: Pacer::default(),
            ports: Mutex::default(),
            progress: Mutex::default(),
            bridges: Bridges::default(),
            swarms: Mutex::default(),
            prefetches: Mutex::default(),
            step_exits: Mutex::default(),
            gateways: Mutex::default(),
            key_secrets: Mutex::default(),
            links: Mutex::default(),
            feeders: Mutex::default(),
        }
    }
}
