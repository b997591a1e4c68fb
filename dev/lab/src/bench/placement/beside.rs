//! Measures whether planning slows down the thread that applies commands, by timing the slowest command with and
//! without a concurrent planning thread.
//!
//! The planner's copy of the state shares chunks with the original, so no thread waits for a lock. However, the first
//! write to a shared chunk must copy it. This cost is measured as the CPU time of the applying thread.

use std::hint::black_box;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use anyhow::{Result, ensure};

use super::world::{World, gang};

/// The slowest command of so many rounds: without a planner, and while a plan is always being made on a copy of the
/// state that was taken just before.
pub(super) fn slowest_applies_us(
    world: &mut World,
    rounds: u32,
) -> Result<[(&'static str, f64); 2]> {
    let alone_us = slowest(world, rounds, false)?;
    let beside_us = slowest(world, rounds, true)?;
    Ok([("alone", alone_us), ("while planning", beside_us)])
}

fn slowest(world: &mut World, rounds: u32, planning: bool) -> Result<f64> {
    world.slowest_apply_us = 0.0;
    // The planner gets a gang that fits nowhere, so that it tries everything.
    let job = world.submit(gang(131_072, 8, None))?;
    for _ in 0..rounds {
        if planning {
            apply_beside_a_plan(world)?;
        } else {
            world.churn()?;
        }
    }
    world.end(job)?;
    Ok(world.slowest_apply_us)
}

/// Applies commands until another thread has made at least one plan.
fn apply_beside_a_plan(world: &mut World) -> Result<()> {
    let view = world.cluster.clone();
    let (plans, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                black_box(rowen_placement::plan(black_box(&view)));
                plans.fetch_add(1, Ordering::Relaxed);
            }
        });
        let mut applied = Ok(());
        while applied.is_ok() && plans.load(Ordering::Relaxed) == 0 {
            applied = world.churn();
        }
        stop.store(true, Ordering::Relaxed);
        applied
    })?;
    ensure!(plans.into_inner() > 0, "the planner produced no plan");
    Ok(())
}
