//! Tests the guest model with cases that can be calculated by hand, and against a simulation in fixed steps.

use std::cmp::Reverse;

use super::*;
use crate::sim::draws::Draws;

const STEP_MS: u64 = 10_000;

fn site(node_gpus: &[u32], end_s: u64) -> Site {
    let (node_gpus, period_ms) = (node_gpus.to_vec(), 0..end_s * 1_000);
    Site { node_gpus, period_ms, packing: Packing::BestFit, warm_up_ms: 300_000, grace_ms: 10_000 }
}

fn job(start_s: u64, end_s: u64, gpus: u32) -> Job {
    Job { run_ms: start_s * 1_000..end_s * 1_000, gpus, nodes: Vec::new() }
}

/// Checks the GPU-seconds held, the GPU-seconds served, the preemptions and the sum of the waits in seconds.
#[track_caller]
fn check(site: &Site, jobs: &[Job], expected: [u64; 4]) {
    let guests = site.predict(jobs.to_vec());
    let [held, served, waited] =
        [guests.held_gpu_ms, guests.served_gpu_ms, guests.waits_ms.iter().sum()]
            .map(|ms| ms / 1_000);
    assert_eq!([held, served, guests.preemptions, waited], expected);
}

#[test]
fn a_guest_loses_the_start_delay_the_warm_up_and_the_drain() {
    let site = site(&[8], 2_000);
    check(&site, &[], [8 * 1_970, 8 * 1_670, 0, 0]);
    check(&site, &[job(1_000, 2_000, 1)], [8 * 970, 8 * 660, 1, 10]);
    check(&site, &[job(100, 2_000, 1), job(104, 2_000, 1)], [8 * 70, 0, 1, 10 + 6]);
    check(&site, &[job(0, 100, 1), job(130, 2_000, 1)], [0; 4]);
}

#[test]
fn a_new_guest_warms_up_after_the_time_limit() {
    let site = |warm_up_ms| Site { warm_up_ms, ..site(&[1], 14_430 + 1_030) };
    check(&site(300_000), &[], [15_400, 14_090 + 700, 0, 0]);
    check(&site(7_200_000), &[], [15_400, 7_190, 0, 0]);
    check(&site(7_201_000), &[], [15_400, 0, 0, 0]);
}

#[test]
fn the_packing_determines_the_idle_nodes() {
    let (site, small) = (site(&[4, 4], 1_000), job(0, 1_000, 2));
    check(&site, &[job(100, 1_000, 8)], [8 * 70, 0, 2, 10]);
    check(&site, &[Job { nodes: vec![0, 1], ..small.clone() }], [0; 4]);
    let jobs = [small.clone(), small];
    check(&site, &jobs, [4 * 970, 4 * 670, 0, 0]);
    check(&Site { packing: Packing::Spread, ..site }, &jobs, [0; 4]);
}

/// Places a job by scanning all nodes. Each node lists the end time for each GPU in use. Returns a node for each GPU.
fn place(site: &Site, job: &Job, ends_ms: &mut [Vec<u64>]) -> Vec<usize> {
    let mut taken = Vec::new();
    loop {
        let wanted = job.gpus as usize - taken.len();
        let free = |node: &usize| site.node_gpus[*node] as usize - ends_ms[*node].len();
        let fits = |node: &usize| site.packing == Packing::BestFit && free(node) >= wanted;
        let emptiest = (0..ends_ms.len()).min_by_key(|node| Reverse(free(node)));
        let node = (0..ends_ms.len()).filter(fits).min_by_key(free).or(emptiest).unwrap();
        let gpus = wanted.min(free(&node));
        if gpus == 0 {
            return taken;
        }
        taken.extend(vec![node; gpus]);
        ends_ms[node].extend(vec![job.run_ms.end; gpus]);
    }
}

/// Visits every node in every step. The grace time must be one step.
fn in_steps(site: &Site, jobs: &[Job]) -> Guests {
    let (mut all, count) = (Guests::default(), site.node_gpus.len());
    let mut ends_ms: Vec<Vec<u64>> = vec![Vec::new(); count];
    let (mut pending_ms, mut age_ms, mut last_served) =
        (vec![0; count], vec![0; count], vec![0; count]);
    for now_ms in (0..site.period_ms.end).step_by(STEP_MS as usize) {
        ends_ms.iter_mut().for_each(|ends| ends.retain(|end_ms| *end_ms > now_ms));
        for job in jobs.iter().filter(|job| job.run_ms.start == now_ms) {
            let taken = place(site, job, &mut ends_ms);
            all.truncated_jobs += usize::from(taken.len() < job.gpus as usize);
            all.waits_ms.extend(taken.iter().any(|node| age_ms[*node] > 0).then_some(STEP_MS));
        }
        for node in (0..count).filter(|_| now_ms >= site.period_ms.start) {
            let gpu_ms = (u64::from(site.node_gpus[node]) - ends_ms[node].len() as u64) * STEP_MS;
            all.idle_gpu_ms += gpu_ms;
            if !ends_ms[node].is_empty() {
                all.preemptions += u64::from(age_ms[node] > 0);
                all.served_gpu_ms -= last_served[node];
                (pending_ms[node], age_ms[node], last_served[node]) = (0, 0, 0);
                continue;
            }
            all.whole_node_gpu_ms += gpu_ms;
            if pending_ms[node] < START_DELAY_MS {
                pending_ms[node] += STEP_MS;
                continue;
            }
            let serves = (site.warm_up_ms..LIMIT_MS - STEP_MS).contains(&age_ms[node]);
            last_served[node] = if serves { gpu_ms } else { 0 };
            all.served_gpu_ms += last_served[node];
            all.held_gpu_ms += gpu_ms;
            age_ms[node] += STEP_MS;
            if age_ms[node] == LIMIT_MS {
                (pending_ms[node], age_ms[node]) = (0, 0);
            }
        }
    }
    all
}

#[test]
fn the_prediction_matches_a_simulation_in_steps() {
    for seed in 0..100 {
        let (mut draws, mut start_s) = (Draws::new(seed), 0);
        let jobs = Vec::from_iter((0..20).map(|_| {
            start_s += draws.one_of(&[0, 10, 30, 40, 340, 2_000, 14_430]).unwrap();
            let run_s = draws.one_of(&[10, 30, 300, 2_000, 20_000]).unwrap();
            job(start_s, start_s + run_s, *draws.one_of(&[1, 1, 2, 4, 8, 12]).unwrap())
        }));
        let packing = [Packing::BestFit, Packing::Spread][seed as usize % 2];
        let site = Site { packing, period_ms: 500_000..50_000_000, ..site(&[8, 4, 0, 8, 2], 0) };
        assert_eq!(site.predict(jobs.clone()), in_steps(&site, &jobs), "seed {seed}");
    }
}
