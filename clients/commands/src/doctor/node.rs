//! Checks whether a machine is ready to be a node. Each check reads a [`Machine`] and changes nothing.

mod gateways;
mod gpus;
mod machine;
mod network;
mod settings;
mod system;
#[cfg(test)]
mod tests;

use serde::Serialize;

pub(crate) use self::machine::Machine;
pub(super) use self::machine::assigned;
use self::settings::Settings;
use super::finding::{Finding, passed};

/// The output of `rowen doctor`.
#[derive(Debug, Serialize)]
pub(crate) struct NodeReport {
    pub(crate) findings: Vec<Finding>,
    pub(crate) passed: bool,
}

/// Runs all checks.
pub(crate) fn check(machine: &Machine) -> NodeReport {
    let settings = Settings::read(machine);
    let ports = network::compute_ports(machine, &settings);
    let findings = [
        gpus::driver(machine),
        vec![
            gpus::fabric_manager(machine),
            gpus::imex(machine),
            gpus::persistence_mode(machine),
            gpus::clocks(machine),
        ],
        network::ports(machine, &ports),
        vec![
            network::peer_memory(machine, &ports),
            system::memlock(machine),
            system::cgroups(machine, &settings),
            system::remove_ipc(machine, &settings),
            system::clock(machine),
            system::pmix(machine),
            system::container_runtime(machine, &settings),
        ],
        Vec::from_iter(system::slow_start(aws_lc_rs::try_fips_cpu_jitter_entropy().is_ok())),
        settings.findings(),
        super::new_defaults::of_machine(&gateways::flags(machine)),
    ]
    .concat();
    NodeReport { passed: passed(&findings), findings }
}
