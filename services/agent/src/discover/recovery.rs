//! Interprets the recovery action that the driver requests for a GPU. This module does not query the driver.

/// A value of NVML's `nvmlDeviceGpuRecoveryAction_t`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Action(pub(super) u64);

impl Action {
    /// The GPU needs no recovery.
    pub(super) const NONE: Action = Action(0);
    /// Running work is unaffected, but no new work should start until the GPU has been reset.
    pub(super) const DRAIN_AND_RESET: Action = Action(4);
    /// The driver refuses to share more memory with other nodes. Work on one node is unaffected.
    pub(super) const RECOVER_IMEX: Action = Action(5);

    /// The reason to stop the GPU's tasks, if the action requires that.
    pub(super) fn fault(self) -> Option<String> {
        let required = match self {
            Action::NONE | Action::DRAIN_AND_RESET | Action::RECOVER_IMEX => return None,
            Action(1) => "a GPU reset",
            Action(2) => "a reboot of the machine",
            Action(3) => "all peer-to-peer GPU traffic to stop",
            Action(6) => "a reset of the GPU's PCIe bus",
            Action(7) => "a reboot of the system",
            Action(other) => &format!("recovery action {other}; see `nvidia-smi -q`"),
        };
        Some(format!("the driver requires {required}"))
    }

    /// The reason to keep new tasks off the GPU, if the action lets running tasks finish.
    pub(super) fn cordon(self) -> Option<String> {
        let required = match self {
            Action::DRAIN_AND_RESET => "a GPU reset after the running tasks have finished",
            Action::RECOVER_IMEX => {
                "a recovery of the IMEX domain; check nvidia-imex on all its nodes"
            }
            _ => return None,
        };
        Some(format!("the driver requires {required}"))
    }
}
