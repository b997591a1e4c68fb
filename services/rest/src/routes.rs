//! The operations of the API, with one module per resource.

mod access;
mod batches;
mod buyers;
mod calendar;
mod cluster;
mod fabric;
mod fillers;
mod gpus;
mod job_changes;
mod jobs;
mod market;
mod members;
mod models;
mod queues;
mod replicas;
mod report;
mod streams;
mod teams;
mod what_if;

pub use self::{
    access::{issue_join_token, issue_token},
    buyers::{invite, invoice_file, pay},
    jobs::read_job,
    members::{invite_by_name, rotate},
};
use crate::api::Api;

pub(crate) fn all() -> Api {
    let mut api = Api::new();
    jobs::add(&mut api);
    job_changes::add(&mut api);
    streams::add(&mut api);
    cluster::add(&mut api);
    queues::add(&mut api);
    teams::add(&mut api);
    report::add(&mut api);
    fillers::add(&mut api);
    calendar::add(&mut api);
    market::add(&mut api);
    models::add(&mut api);
    batches::add(&mut api);
    buyers::add(&mut api);
    members::add(&mut api);
    access::add(&mut api);
    fabric::add(&mut api);
    replicas::add(&mut api);
    gpus::add(&mut api);
    what_if::add(&mut api);
    api
}
