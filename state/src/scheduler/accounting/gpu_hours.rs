//! Records the hourly GPU usage of gangs over several weeks, as input to the demand forecast. Requires cluster
//! version 2.

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::Earlier,
    scheduler::{
        nodes::{Allocation, Owner},
        queues::queue::Charge,
    },
};

/// An hour. The record has a row for each hour in which something has changed.
pub const HOUR_MS: u64 = 3_600_000;
/// How many hours are kept. For any hour of the last two weeks, the four weeks before it are known.
const HOURS: u64 = 6 * 7 * 24;

/// An hour in which gangs got GPUs or gave some back. In hours without a row, gangs had what they had at the end of the
/// row before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Load {
    /// The hour, counted from 1970.
    pub(crate) hour: u64,
    /// The GPUs that gangs used, by GPU model.
    pub(crate) used: BTreeMap<String, Used>,
}

/// The GPUs of one model that gangs used, in thousandths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Used {
    /// The usage at the end of the hour, or the current usage in the current hour.
    pub(crate) last_milli: u64,
    /// The most that they had at one time.
    pub(crate) most_milli: u64,
}

impl Load {
    /// A new hour. It begins with what gangs had at the end of the row before.
    fn after(before: Option<&Load>, hour: u64) -> Load {
        let used = before.iter().flat_map(|load| &load.used);
        let used = used.filter(|(_, used)| used.last_milli > 0);
        let begins = |used: &Used| Used { most_milli: used.last_milli, ..*used };
        Load { hour, used: used.map(|(model, used)| (model.clone(), begins(used))).collect() }
    }
}

impl Cluster {
    /// The most that gangs had of a GPU model at one time, in thousandths of GPUs, for each hour of the record. The
    /// last one is the present hour. Empty: no gang has run yet.
    pub fn load_milli(&self, gpu_model: &str) -> Vec<u64> {
        let Some((first, _)) = self.loads.iter().next() else { return Vec::new() };
        let present = self.meta.now_ms / HOUR_MS;
        let mut loads = self.loads.values().peekable();
        let mut last_milli = 0;
        let most_milli = |hour| {
            let mut most_milli = last_milli;
            while let Some(load) = loads.next_if(|load| load.hour <= hour) {
                let used = load.used.get(gpu_model).copied().unwrap_or_default();
                last_milli = used.last_milli;
                most_milli = if load.hour == hour { used.most_milli } else { last_milli };
            }
            most_milli
        };
        (first.max((present + 1).saturating_sub(HOURS))..=present).map(most_milli).collect()
    }

    /// The GPUs of the gangs among these allocations, by GPU model, in thousandths.
    pub(crate) fn had_milli<'a>(
        &self,
        allocations: impl IntoIterator<Item = &'a Allocation>,
    ) -> BTreeMap<String, u64> {
        let mut had_milli: BTreeMap<String, u64> = BTreeMap::new();
        let gangs = allocations
            .into_iter()
            .filter(|one| matches!(one.owner, Owner::Gang { .. }) && !one.resources.is_extra());
        for gang in gangs {
            for task in gang.tasks.iter().filter(|task| !task.released && !task.gpus.is_empty()) {
                let Some(node) = self.nodes.get(task.node) else { continue };
                let milli = u64::from(gang.resources.taken_milli() * task.gpus.count());
                match had_milli.get_mut(&node.gpu_model) {
                    Some(sum) => *sum += milli,
                    None => drop(had_milli.insert(node.gpu_model.clone(), milli)),
                }
            }
        }
        had_milli
    }

    /// Records that gangs received or released GPUs. The amounts are by GPU model, in thousandths.
    pub(crate) fn write_load(
        &mut self,
        by_model: impl IntoIterator<Item = (String, u64)>,
        charge: Charge,
    ) {
        if !self.has(Earlier::LoadHistory) {
            return;
        }
        let hour = self.meta.now_ms / HOUR_MS;
        for (model, milli) in by_model {
            if !self.loads.contains(hour) {
                let load = Load::after(self.loads.values().next_back(), hour);
                self.loads.insert(hour, load);
                self.forget_loads(hour);
            }
            let load = self.loads.get_mut(hour).expect("the entry exists or was just inserted");
            let used = load.used.entry(model).or_default();
            let last_milli = charge.of(used.last_milli, milli);
            *used = Used { last_milli, most_milli: used.most_milli.max(last_milli) };
        }
    }

    /// Removes expired hours. The newest of them is kept, because it has the usage at the start of the first retained
    /// hour.
    fn forget_loads(&mut self, present: u64) {
        let hours = self.loads.iter().map(|(hour, _)| hour);
        let old: Vec<u64> = hours.take_while(|hour| hour + HOURS <= present).collect();
        for hour in old.iter().rev().skip(1) {
            self.loads.remove(*hour);
        }
    }

    /// The current usage of gangs, as recorded.
    pub(crate) fn last_load_milli(&self) -> BTreeMap<String, u64> {
        let last = Load::after(self.loads.values().next_back(), 0);
        last.used.into_iter().map(|(model, used)| (model, used.last_milli)).collect()
    }
}
