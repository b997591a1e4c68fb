//! Waits for the driver's events. nvml-wrapper drops the kinds that it does not know, so this module calls NVML itself.

#![expect(unsafe_code, reason = "nvml-wrapper lacks these events")]

use nvml_wrapper::{
    Device, Nvml,
    error::{NvmlError, nvml_sym, nvml_try},
    event::EventSet,
};
use nvml_wrapper_sys::bindings as sys;

const XID: u64 = sys::nvmlEventTypeXidCriticalError as u64;
const UNAVAILABLE: u64 = sys::nvmlEventTypeGpuUnavailableError as u64;
const NEW_ACTION: u64 = sys::nvmlEventTypeGpuRecoveryAction as u64;
/// The XIDs that stand for the last two: a timeout of the firmware, and a change of the recovery action.
pub(super) const FIRMWARE_TIMEOUT: u64 = 119;
const ACTION_CHANGED: u64 = 154;

pub(super) struct Events<'n>(&'n Nvml, EventSet<'n>);

impl<'n> Events<'n> {
    /// Subscribes to the events that each GPU supports. A GPU for which that fails is only polled.
    pub(super) fn of(nvml: &'n Nvml, devices: Vec<Device<'n>>) -> Result<Self, NvmlError> {
        let get = nvml_sym(nvml.lib().nvmlDeviceGetSupportedEventTypes.as_ref())?;
        let register = nvml_sym(nvml.lib().nvmlDeviceRegisterEvents.as_ref())?;
        let set = nvml.create_event_set()?;
        for device in devices {
            let mut supported = 0;
            // SAFETY: The handles are valid while `device` and `set` exist.
            unsafe {
                get(device.handle(), &mut supported);
                register(
                    device.handle(),
                    supported & (XID | UNAVAILABLE | NEW_ACTION),
                    set.handle(),
                );
            }
        }
        Ok(Events(nvml, set))
    }

    /// The UUID of the next event's GPU and the event's XID, unless that GPU is gone.
    pub(super) fn wait(&self, timeout_ms: u32) -> Result<Option<(String, u64)>, NvmlError> {
        let wait = nvml_sym(self.0.lib().nvmlEventSetWait_v2.as_ref())?;
        // SAFETY: The structure is plain data, the set is valid, and NVML returns the handle of a registered device.
        let (event, device) = unsafe {
            let mut event: sys::nvmlEventData_t = std::mem::zeroed();
            nvml_try(wait(self.1.handle(), &mut event, timeout_ms))?;
            (event, Device::new(event.device, self.0))
        };
        let xid = match event.eventType {
            UNAVAILABLE => FIRMWARE_TIMEOUT,
            NEW_ACTION => ACTION_CHANGED,
            _ => event.eventData,
        };
        Ok(device.uuid().ok().map(|uuid| (uuid, xid)))
    }
}
