//! Interprets NVML's clock event reasons. It ignores those of a healthy GPU, such as idleness and the power cap.

use nvml_wrapper::{Device, bitmasks::device::ThrottleReasons};

/// Why a GPU is throttled. Empty if it is not, or if the driver lacks the query.
pub(super) fn reasons(device: &Device<'_>) -> Vec<String> {
    let Ok(active) = device.current_throttle_reasons() else { return Vec::new() };
    let known = [
        (ThrottleReasons::SW_THERMAL_SLOWDOWN | ThrottleReasons::HW_THERMAL_SLOWDOWN, "thermal"),
        (ThrottleReasons::HW_POWER_BRAKE_SLOWDOWN, "power_brake"),
        (ThrottleReasons::HW_SLOWDOWN, "hardware_slowdown"),
    ];
    known
        .into_iter()
        .filter(|(bits, _)| active.intersects(*bits))
        .map(|(_, name)| name.to_owned())
        .collect()
}
