//! Tests that set up three replicas and their agents as an operator would, and then inject failures.

mod backup;
mod curl;
mod cut;
mod emergencies;
mod escapes;
mod failover;
mod forget;
mod freeze;
mod group;
mod leases;
mod market;
mod members;
mod pipeline;
mod proxy;
mod reads;
mod released;
mod rest;
mod rest_access;
mod root_buyers;
mod security;
mod swap;
mod tenants;
mod upgrade;
mod users;
mod version;
