//! Chooses CPUs near GPUs, without I/O.
//!
//! In both functions, `near` has the NUMA node of each GPU, or `None` for a GPU whose node is unknown.

use std::{cmp::Reverse, collections::BTreeMap};

use rowen_text::binding::Ids;
use serde::{Deserialize, Serialize};

/// A hardware thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cpu {
    pub(crate) id: u32,
    /// The lowest `id` of the same core.
    pub(super) core: u32,
    pub(super) numa: u32,
    pub(super) socket: u32,
}

/// All CPUs of the GPUs' NUMA nodes, and of the NUMA nodes in their sockets that have none of the GPUs in `gpu_numa`.
/// Returns all of `cpus` unless every GPU has local CPUs among them.
pub(super) fn local(cpus: &[Cpu], near: &[Option<u32>], gpu_numa: &BTreeMap<u32, u32>) -> Ids {
    let has_cpus = |numa: &Option<u32>| cpus.iter().any(|cpu| Some(cpu.numa) == *numa);
    let is_known = !near.is_empty() && near.iter().all(has_cpus);
    let is_near = |cpu: &&Cpu| near.contains(&Some(cpu.numa));
    let sockets: Ids = cpus.iter().filter(is_near).map(|cpu| cpu.socket).collect();
    let is_spare = |cpu: &Cpu| {
        sockets.contains(&cpu.socket) && gpu_numa.values().all(|numa| *numa != cpu.numa)
    };
    cpus.iter().filter(|cpu| !is_known || is_near(cpu) || is_spare(cpu)).map(|cpu| cpu.id).collect()
}

/// Picks `count` CPUs, divided evenly among the GPUs. `taken` lists a CPU once for each task that uses it.
///
/// A free CPU is better than a near one, and a near one is better than a whole core. Tasks share CPUs only if none is
/// free, which happens if the fabric lists more CPUs than the node has.
pub(super) fn pick(cpus: &[Cpu], taken: &[u32], near: &[Option<u32>], count: u32) -> Ids {
    let mut users: BTreeMap<u32, u32> = BTreeMap::new();
    taken.iter().for_each(|id| *users.entry(*id).or_default() += 1);
    let users_of = |cpu: &Cpu| users.get(&cpu.id).copied().unwrap_or(0);
    let (mut core_users, mut free) = (BTreeMap::<u32, u32>::new(), BTreeMap::<u32, u32>::new());
    for cpu in cpus {
        *core_users.entry(cpu.core).or_default() += users_of(cpu);
        *free.entry(cpu.numa).or_default() += u32::from(users_of(cpu) == 0);
    }
    // A task without a location takes the emptiest NUMA node, so that every GPU keeps some free CPUs nearby.
    let emptiest = free.iter().max_by_key(|(numa, free)| (**free, Reverse(**numa)));
    let emptiest = emptiest.map_or(0, |(numa, _)| *numa);
    let near = if near.is_empty() { &[None] } else { near };
    let (mut wanted, gpus) = (BTreeMap::<u32, usize>::new(), near.len() as u32);
    for (position, numa) in (0..).zip(near) {
        let share = count / gpus + u32::from(position < count % gpus);
        *wanted.entry(numa.unwrap_or(emptiest)).or_default() += share as usize;
    }
    let mut chosen = Ids::new();
    for (numa, count) in wanted {
        let socket = cpus.iter().find(|cpu| cpu.numa == numa).map(|cpu| cpu.socket);
        let mut left: Vec<&Cpu> = cpus.iter().filter(|cpu| !chosen.contains(&cpu.id)).collect();
        left.sort_by_cached_key(|cpu| {
            let distance = (cpu.numa != numa, Some(cpu.socket) != socket);
            (users_of(cpu), distance, core_users[&cpu.core], cpu.core, cpu.id)
        });
        chosen.extend(left.into_iter().take(count).map(|cpu| cpu.id));
    }
    chosen
}
