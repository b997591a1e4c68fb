//! Changes the ratings and limits. The planner decides what stops as a result.

use std::sync::Arc;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{
        FieldError, PowerDomain, PowerLimit,
        reasons::Problem,
        rules::{self, clip},
    },
    scheduler::{
        jobs::spec::DAY_MS,
        power::{Power, PowerDraws, PowerRating},
    },
};

const MAX_LIMITS: u64 = 4_096;
/// Announcements cannot use this many, so that a long schedule does not block an emergency.
const KEPT_LIMITS: u64 = 512;
const MAX_LIMIT_WATTS: u64 = 1_000_000_000_000;
const MAX_RATING_WATTS: u64 = 1_000_000;
const MAX_AHEAD_MS: u64 = 3_653 * DAY_MS;
const DEFAULT_RAMP_MS: u64 = 600_000;

/// A change to the ratings or limits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PowerCommand {
    /// Declares the watts of the nodes with a GPU model.
    Declare(String, PowerRating),
    /// Sets or removes a limit.
    Limit(LimitChange),
}

/// Replaces a domain's limit for a period, so repeating a change has no further effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitChange {
    /// The domain.
    pub domain: PowerDomain,
    /// By default, a new limit is named `event` if it ends and otherwise `permanent`, and a removal affects all names.
    pub name: Option<String>,
    /// `None` removes the limit.
    pub watts: Option<u64>,
    /// The start of the period. A time in the past means now.
    pub start_ms: u64,
    /// The end of the period, if it has one.
    pub end_ms: Option<u64>,
    /// The ramp of the new limit, and of the limits that the change ends.
    pub ramp_ms: Option<u64>,
    /// Whether the name's other periods are removed.
    pub replaces: bool,
}

impl PowerCommand {
    pub(crate) fn apply(&self, cluster: &mut Cluster) -> Result<(), FieldError> {
        let mut power = Power::clone(&cluster.meta.power);
        match self {
            PowerCommand::Declare(model, rating) => {
                let unknown = || Problem::UnknownGpuModel { model: clip(model.clone()) };
                let known = cluster.index().model_spelled(model);
                let model = known.ok_or_else(|| FieldError::invalid("model", unknown()))?;
                rules::range("host", rating.host_watts, 0, MAX_RATING_WATTS)?;
                let least = u64::from(!model.is_empty());
                rules::range("busy_gpu", rating.busy_gpu_watts, least, MAX_RATING_WATTS)?;
                rules::range("idle_gpu", rating.idle_gpu_watts, 0, rating.busy_gpu_watts - least)?;
                power.ratings.insert(model.to_owned(), *rating);
            }
            PowerCommand::Limit(change) => {
                change.check(cluster)?;
                let all = power.limits.entry(change.domain.clone()).or_default();
                change.removals().for_each(|removal| removal.write(all, cluster.now_ms()));
                change.write(all, cluster.now_ms());
                let count = power.limits.values().map(|all| all.len() as u64).sum();
                let kept = if change.start_ms > cluster.now_ms() && change.watts.is_some() {
                    KEPT_LIMITS
                } else {
                    0
                };
                rules::range("limits", count, 0, MAX_LIMITS - kept)?;
            }
        }
        power.store_in(cluster);
        Ok(())
    }

    /// The text for the audit log.
    pub(crate) fn summary(&self) -> String {
        match self {
            PowerCommand::Declare(model, _) => format!("declare the watts of {model} nodes"),
            PowerCommand::Limit(LimitChange { domain, watts: Some(watts), .. }) => {
                format!("limit {domain} to {watts} W")
            }
            PowerCommand::Limit(change) => format!("remove a power limit of {}", change.domain),
        }
    }
}

impl LimitChange {
    fn check(&self, view: &Cluster) -> Result<(), FieldError> {
        let (now_ms, power) = (view.now_ms(), &view.meta.power);
        self.name.iter().try_for_each(|name| rules::name("name", name))?;
        rules::range("limit", self.watts.unwrap_or(0), 0, MAX_LIMIT_WATTS)?;
        rules::time("ramp", self.ramp_ms.unwrap_or(0), 0, DAY_MS)?;
        rules::time("start", self.start_ms.saturating_sub(now_ms), 0, MAX_AHEAD_MS)?;
        rules::time("end", self.end_ms.unwrap_or(0).saturating_sub(now_ms), 0, MAX_AHEAD_MS)?;
        if self.end_ms.is_some_and(|end_ms| end_ms <= self.start_ms) {
            return Err(FieldError::invalid("end", Problem::EmptyPeriod));
        }
        // The limits of a domain that has left the fabric can still be removed.
        if self.watts.is_none() && power.limits.contains_key(&self.domain) {
            return Ok(());
        }
        let own = (&*self.domain.kind, &*self.domain.name);
        let nodes = view.fabric.nodes.iter();
        let mut nodes =
            nodes.filter(|node| PowerDraws::domains_of(node).any(|one| one == own)).peekable();
        if nodes.peek().is_none() {
            let domain = clip(self.domain.to_string());
            return Err(FieldError::invalid("domain", Problem::UnknownPowerDomain { domain }));
        }
        match nodes.find(|node| node.gpu_count > 0 && !power.ratings.contains_key(&node.gpu_model))
        {
            Some(node) if self.watts.is_some() => Err(FieldError::invalid(
                "domain",
                Problem::NoPowerRating { model: node.gpu_model.clone() },
            )),
            _ => Ok(()),
        }
    }

    fn name(&self) -> Option<&str> {
        let default = self.watts.map(|_| if self.end_ms.is_some() { "event" } else { "permanent" });
        self.name.as_deref().or(default)
    }

    /// The removals before and after the period.
    fn removals(&self) -> impl Iterator<Item = LimitChange> {
        let periods =
            [(0, Some(self.start_ms))].into_iter().chain(self.end_ms.map(|end_ms| (end_ms, None)));
        periods.filter(|_| self.replaces).map(|(start_ms, end_ms)| LimitChange {
            name: self.name().map(String::from),
            watts: None,
            start_ms,
            end_ms,
            ..self.clone()
        })
    }

    fn write(&self, all: &mut Vec<PowerLimit>, now_ms: u64) {
        let (start_ms, end_ms) = (self.start_ms.max(now_ms), self.end_ms.unwrap_or(u64::MAX));
        if end_ms <= start_ms {
            return; // A repeated signal can include periods that have passed.
        }
        let name = self.name();
        let mut new = name.zip(self.watts).map(|(name, watts)| {
            let ramp_ms = self.ramp_ms.unwrap_or(DEFAULT_RAMP_MS);
            PowerLimit { name: name.to_owned(), watts, start_ms, end_ms, ramp_ms }
        });
        for old in std::mem::take(all) {
            if name.is_some_and(|name| name != old.name)
                || old.start_ms >= end_ms
                || old.ramp_end_ms() < start_ms
            {
                all.push(old);
                continue;
            }
            all.extend(
                (old.end_ms > end_ms).then(|| PowerLimit { start_ms: end_ms, ..old.clone() }),
            );
            match &mut new {
                _ if old.start_ms >= start_ms => {}
                Some(new) if new.watts == old.watts && old.end_ms >= start_ms => {
                    new.start_ms = old.start_ms
                }
                _ => {
                    let ramp_ms = self.ramp_ms.unwrap_or(old.ramp_ms);
                    all.push(PowerLimit { end_ms: old.end_ms.min(start_ms), ramp_ms, ..old });
                }
            }
        }
        // A signal that changes every few seconds would otherwise leave a ramp behind each time.
        if let Some(new) = new.as_ref().filter(|new| new.start_ms <= now_ms) {
            all.retain(|old| {
                old.end_ms > now_ms
                    || old.watts < new.watts
                    || old.ramp_end_ms() > new.ramp_end_ms()
                    || old.name != new.name
            });
        }
        all.extend(new);
        all.sort_by(|one, other| (one.start_ms, &one.name).cmp(&(other.start_ms, &other.name)));
    }
}

impl Power {
    /// Drops the limits whose ramps have ended.
    pub(crate) fn tick(cluster: &mut Cluster) {
        let power = &cluster.meta.power;
        if power.limits.values().flatten().any(|limit| limit.ramp_end_ms() <= cluster.now_ms()) {
            Power::clone(power).store_in(cluster);
        }
    }

    fn store_in(mut self, cluster: &mut Cluster) {
        self.limits.retain(|_, all| {
            all.retain(|limit| limit.ramp_end_ms() > cluster.now_ms());
            !all.is_empty()
        });
        let old = &cluster.meta.power;
        let keeps_draws = old.ratings == self.ratings && old.limits.keys().eq(self.limits.keys());
        *cluster.meta.power = Arc::new(self);
        if !keeps_draws {
            cluster.derived.power = PowerDraws::of(cluster);
        }
    }
}
