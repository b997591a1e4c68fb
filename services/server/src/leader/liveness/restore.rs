//! Decides when the jobs of a restored backup may start. The time is an argument.
//!
//! No earlier attempt can be running when either of these holds:
//! - The longest heartbeat timeout that the old cluster may have granted has passed, and every node with witnesses has
//!   reported.
//! - The operator has confirmed that the old replicas and the newer nodes are stopped, one current heartbeat timeout has
//!   passed since then, and every node has reported.
//!
//! Both waits also include the longest tolerance and grace period. Only the operator can know that no job has changed its
//! site since the backup, so a site's jobs start before the others only after a confirmation.

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    command::Command,
    scheduler::{
        nodes::Node,
        restored::{RestoreCommand, RestoreWait},
        sites::SiteRules,
    },
};
use rowen_topology::{Level, NodePos};

use super::margins::{longest_exit_ms, until_lost_ms};

/// The interval at which the waiting time is logged. A leader change loses at most this much.
const LOG_MS: u64 = 10_000;
/// The interval at which the nodes are checked once the time has passed, and at which a lost command is proposed again.
const CHECK_MS: u64 = 500;

/// The lengths of both waits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waits {
    unconfirmed_ms: u64,
    pub(crate) confirmed_ms: u64,
}

impl Waits {
    /// `None` unless the jobs of a backup are waiting. This visits all jobs.
    pub(crate) fn of(view: &Cluster) -> Option<Waits> {
        let in_force = view.meta().timing.filter(|_| RestoreWait::is_pending(view))?;
        let exit_ms = longest_exit_ms(view);
        let recent = RestoreWait::of(view).replaced.unwrap_or(in_force.timing);
        Some(Waits {
            unconfirmed_ms: until_lost_ms(in_force.earlier?, exit_ms),
            confirmed_ms: until_lost_ms(recent.widest(in_force.timing), exit_ms),
        })
    }

    /// The time that remains, according to the log.
    pub(crate) fn left_ms(self, view: &Cluster) -> u64 {
        let wait = RestoreWait::of(view);
        let confirmed = wait.confirmed_ms.map(|ms| self.confirmed_ms.saturating_sub(ms));
        self.unconfirmed_ms.saturating_sub(wait.waited_ms).min(confirmed.unwrap_or(u64::MAX))
    }
}

/// Adds this leader's time to the time that earlier leaders have logged.
#[derive(Clone, Copy, Debug)]
struct Stopwatch {
    logged_ms: u64,
    from_ms: u64,
}

impl Stopwatch {
    fn read_ms(self, now_ms: u64) -> u64 {
        self.logged_ms + now_ms.saturating_sub(self.from_ms)
    }
}

/// One leader's part of the wait, under one timing.
#[derive(Clone, Debug)]
pub(super) struct Countdown {
    since: u64,
    waits: Waits,
    waited: Stopwatch,
    confirmed: Option<Stopwatch>,
    log_at_ms: u64,
    check_at_ms: u64,
}

impl Countdown {
    pub(super) fn begin(view: &Cluster, now_ms: u64) -> Option<Countdown> {
        Some(Countdown {
            waits: Waits::of(view)?,
            since: view.meta().timing?.since,
            waited: Stopwatch { logged_ms: RestoreWait::of(view).waited_ms, from_ms: now_ms },
            confirmed: None,
            log_at_ms: now_ms + LOG_MS,
            check_at_ms: 0,
        })
    }

    /// The commands that log the waiting time, or that end the wait for some sites or for all.
    pub(super) fn due(&mut self, view: &Cluster, now_ms: u64) -> Vec<Command> {
        let logged = RestoreWait::of(view).confirmed_ms;
        self.confirmed =
            self.confirmed.or(logged.map(|logged_ms| Stopwatch { logged_ms, from_ms: now_ms }));
        let (since, waited_ms) = (self.since, self.waited.read_ms(now_ms));
        let confirmed_ms = self.confirmed.map_or(0, |watch| watch.read_ms(now_ms));
        let mut commands = Vec::new();
        if now_ms >= self.log_at_ms {
            self.log_at_ms = now_ms + LOG_MS;
            self.waits = Waits::of(view).unwrap_or(self.waits);
            let is_logged = RestoreWait::of(view).waited_ms > self.waits.unconfirmed_ms;
            if !is_logged {
                commands.push(Command::Restore(RestoreCommand::Waited {
                    since,
                    waited_ms,
                    confirmed_ms,
                }));
            }
        }
        let is_awaited: fn(&Node) -> bool =
            if self.confirmed.is_some() && planted(Bug::ConfirmationEndsWait) {
                |_| false
            } else if waited_ms > self.waits.unconfirmed_ms {
                |node| node.witnessing.is_unknown
            } else if confirmed_ms > self.waits.confirmed_ms {
                |node| *node.witnessing.is_unreported
            } else {
                return commands;
            };
        if now_ms >= self.check_at_ms {
            self.check_at_ms = now_ms + CHECK_MS;
            commands.extend(match view.nodes().values().any(is_awaited) {
                true => release_sites(view, is_awaited),
                false => Some(Command::SettleTiming { since }),
            });
        }
        commands
    }
}

fn release_sites(view: &Cluster, is_awaited: fn(&Node) -> bool) -> Option<Command> {
    (RestoreWait::of(view).is_by_site && SiteRules::apply_to(view)).then_some(())?;
    let sites = view.index().domains(Level::Site).iter().filter(|site| {
        !RestoreWait::of(view).released_sites.contains(&site.name)
            && !site.nodes.clone().any(|pos| is_awaited(view.node_at(NodePos(pos))))
    });
    let names: Vec<String> = sites.map(|site| site.name.clone()).collect();
    (!names.is_empty()).then_some(Command::Restore(RestoreCommand::Release(names)))
}
