//! The Kubernetes interfaces that the agent uses, and the names that it shares with `rowen-kube`.

/// The name of the Dynamic Resource Allocation driver, and of its DeviceClass.
pub const DRIVER: &str = "gpu.rowen.dev";

/// The annotation that lists a pod's sidecars in their starting order, separated by commas. The container runtime stores a
/// pod's annotations, but cannot tell sidecars from other containers.
pub const SIDECARS_ANNOTATION: &str = "rowen.dev/sidecars";

/// The name of a GPU in a ResourceClaim.
pub fn device_name(gpu: u32) -> String {
    format!("gpu-{gpu}")
}

/// The indexes of the GPUs in one of [`crate::v1::Pod::requests`].
pub fn gpus_of(mask: u64) -> impl Iterator<Item = u32> {
    (0..u64::BITS).filter(move |gpu| (mask >> gpu) & 1 == 1)
}

#[expect(missing_docs, reason = "generated")]
pub mod registration {
    tonic::include_proto!("pluginregistration");
}

#[expect(missing_docs, reason = "generated")]
pub mod dra {
    tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1");
}

#[expect(missing_docs, reason = "generated")]
pub mod cri {
    tonic::include_proto!("runtime.v1");
}
