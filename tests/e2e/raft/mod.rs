//! Tests complete replicas: a single replica on a real or simulated disk, and three replicas over loopback TCP or a
//! simulated network.

mod common;
mod cut_off;
mod ended;
mod group;
mod lone;
mod membership;
mod offline;
mod power_cut;
mod recovering;
mod seed;
mod sim_disk;
mod slow_links;
mod stood_still;
mod unreachable;
