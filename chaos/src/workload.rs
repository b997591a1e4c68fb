//! The simulated users and operators, and the requests that they send.

pub(crate) mod calendar;
pub(crate) mod clients;
pub(crate) mod deploys;
pub(crate) mod drills;
pub(crate) mod health;
pub(crate) mod hosting;
pub(crate) mod job_control;
pub(crate) mod joins;
pub(crate) mod logs;
pub(crate) mod market;
pub(crate) mod operators;
pub(crate) mod outages;
pub(crate) mod queues;
pub(crate) mod roles;
pub(crate) mod scenarios;
pub(crate) mod steps;
pub(crate) mod tolerance;
pub(crate) mod watches;
