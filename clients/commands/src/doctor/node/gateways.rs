//! Finds the gateways of a machine: the one of the systemd unit, and all others that are running.

use super::machine::{Machine, assigned};
use crate::doctor::new_defaults::GatewayFlags;

const FILE: &str = "/etc/rowen/gateway.env";
const VARIABLE: &str = "ROWEN_GATEWAY_FLAGS";

/// The flags with which each gateway will start next.
pub(super) fn flags(machine: &Machine) -> Vec<GatewayFlags> {
    let of_unit = assigned(&machine.read(FILE), VARIABLE).map(|text| GatewayFlags {
        words: text.split_whitespace().map(str::to_owned).collect(),
        place: format!("{VARIABLE} in {FILE}"),
    });
    let has_unit = of_unit.is_some();
    let of_process = |pid: String| {
        let pid: u32 = pid.parse().ok()?;
        let line = machine.read(&format!("proc/{pid}/cmdline"));
        let words: Vec<String> = line.split('\0').map(str::to_owned).collect();
        let has = |wanted: &str| words.iter().any(|word| word == wanted);
        let program = words.first()?.rsplit('/').next()?;
        let is_unit =
            || machine.read(&format!("proc/{pid}/cgroup")).contains("/rowen-gateway.service");
        if !program.starts_with("rowen") || !has("gateway") || (has_unit && is_unit()) {
            return None;
        }
        let place = match has("--listen-on-stdin") {
            true => "the --gateway-arg options of `rowen guest`".to_owned(),
            false => format!("the command of process {pid}"),
        };
        Some(GatewayFlags { words, place })
    };
    of_unit.into_iter().chain(machine.list("proc").into_iter().filter_map(of_process)).collect()
}
