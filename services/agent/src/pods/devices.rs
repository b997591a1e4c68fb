//! Describes NVIDIA's devices in the Container Device Interface (CDI): IMEX channels, and the GPUs of a driver that the
//! GPU Operator or GKE has installed. It never changes a spec that another program has written.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tokio::{task::spawn_blocking, time::sleep};

use crate::{
    discover::Gpu,
    driver_root::{self, files},
    spec::Imex,
};

/// The kind of the devices that provide a GPU and the driver's libraries. Their names are UUIDs.
pub(crate) const GPU_KIND: &str = "nvidia.com/gpu";
const SPEC: &str = "rowen-nvidia.yaml";
/// Where the GPU Operator installs `nvidia-ctk`, which it does after the driver.
const TOOLKIT: &str = "/usr/local/nvidia/toolkit";
const RETRY: Duration = Duration::from_secs(10);

/// The channel of a pod's job. Like a task, a pod whose job has none receives the node's own channels.
pub(super) fn channels(imex: Option<Imex>) -> Vec<Value> {
    let Some(Imex { major, channel }) = imex else {
        return files(Path::new(Imex::DIR), &["channel"])
            .map(|path| json!({"path": path}))
            .collect();
    };
    let node = |minor| json!({"path": format!("{}/channel{minor}", Imex::DIR), "type": "c", "major": major, "minor": minor, "fileMode": 0o666});
    channel.into_iter().map(node).collect()
}

/// Writes the spec of the GPUs if the driver is not the system's, and retries until that succeeds.
pub(crate) async fn describe_gpus(cdi_dir: PathBuf, gpus: Vec<Gpu>) {
    loop {
        let (cdi_dir, gpus) = (cdi_dir.clone(), gpus.clone());
        let Ok(Err(error)) = spawn_blocking(move || write_spec(&cdi_dir, &gpus)).await else {
            return;
        };
        tracing::warn!("cannot generate the CDI devices {GPU_KIND}, which pods need: {error:#}");
        sleep(RETRY).await;
    }
}

fn write_spec(cdi_dir: &Path, gpus: &[Gpu]) -> Result<()> {
    let own = cdi_dir.join(SPEC);
    // The runtime rejects a device that two specs in one directory define.
    let defines_gpus = |text: String| text.split([' ', '"', '\n']).any(|word| word == GPU_KIND);
    let is_defined = files(cdi_dir, &[""])
        .any(|file| file != own && fs::read_to_string(file).is_ok_and(defines_gpus));
    let spec = match driver_root::current().filter(|_| !is_defined && !gpus.is_empty()) {
        None => return Ok(crate::json_file::remove(&own)?),
        Some(root) if root.join("usr").exists() => toolkit_spec(&root)?,
        Some(root) => gke_spec(&root, gpus).to_string().into(),
    };
    Ok(fs::write(own, spec)?)
}

fn toolkit_spec(root: &Path) -> Result<Vec<u8>> {
    let mut env = driver_root::search_paths();
    env.entry("PATH".into()).and_modify(|path| *path = format!("{TOOLKIT}:{path}"));
    let dev_root = if root.join("dev").is_dir() { root } else { Path::new("/") };
    let mut command = Command::new("nvidia-ctk");
    command.envs(env).args(["cdi", "generate", "--device-name-strategy=uuid"]);
    command.arg("--driver-root").arg(root).arg("--dev-root").arg(dev_root);
    let output =
        command.output().context("cannot run nvidia-ctk; install NVIDIA's Container Toolkit")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "nvidia-ctk failed: {}", errors.lines().last().unwrap_or(""));
    Ok(output.stdout)
}

/// GKE needs no toolkit, because its workloads expect the whole driver at /usr/local/nvidia.
fn gke_spec(root: &Path, gpus: &[Gpu]) -> Value {
    let device = |gpu: &Gpu| {
        let node = json!({"path": format!("/dev/nvidia{}", gpu.minor?)});
        Some(json!({"name": gpu.uuid, "containerEdits": {"deviceNodes": [node]}}))
    };
    let shared = files(Path::new("/dev"), &["nvidiactl", "nvidia-uvm", "nvidia-modeset"]);
    json!({
        "cdiVersion": "0.5.0",
        "kind": GPU_KIND,
        "devices": gpus.iter().filter(|gpu| !gpu.is_missing()).filter_map(device).collect::<Value>(),
        "containerEdits": {
            "deviceNodes": shared.map(|path| json!({"path": path})).collect::<Value>(),
            "mounts": [{"hostPath": root.to_string_lossy(), "containerPath": "/usr/local/nvidia", "options": ["rbind", "ro"]}],
        },
    })
}
