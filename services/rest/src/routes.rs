//! The operations of the API, with one module per resource.

mod calendar;
mod cluster;
mod fillers;
mod job_changes;
mod jobs;
mod market;
mod models;
mod queues;
mod report;
mod streams;

pub use self::jobs::read_job;
use crate::api::Api;

pub(crate) fn all() -> Api {
    let mut api = Api::new();
    jobs::add(&mut api);
    job_changes::add(&mut api);
    streams::add(&mut api);
    cluster::add(&mut api);
    queues::add(&mut api);
    report::add(&mut api);
    fillers::add(&mut api);
    calendar::add(&mut api);
    market::add(&mut api);
    models::add(&mut api);
    api
}
