//! Gives a task's GPUs to a Kubernetes pod, and takes them back through the container runtime.
//!
//! The kubelet starts the pod's containers. Each container with GPUs needs a CDI device that exists only while the pod
//! owns them, so the kubelet cannot restart it later. This module never contacts the API server.
//!
//! The kubelet prepares a claim once, and passes its devices to every pod that shares the claim without calling the agent.
//! The device therefore mounts an empty *marker* file, which identifies the containers that use it. Unlike an environment
//! variable, the mount also keeps a container that was already being created from starting after the file is deleted.

pub(crate) mod devices;
mod runtime;
mod termination;

use std::{collections::BTreeMap, fs, io, path::PathBuf};

use rowen_api::{kubernetes::gpus_of, v1};
use serde::{Deserialize, Serialize};
use serde_json::json;

pub(crate) use self::{
    runtime::{Runtime, check_runtime},
    termination::Termination,
};
use crate::{
    json_file::{self, remove},
    spec::Imex,
};

const CDI_KIND: &str = "rowen.dev/pod";
/// The extension of a slot's record. Container runtimes ignore such files in the CDI directory.
const RECORD: &str = "rowen-pod";

/// The paths through which the agent works with Kubernetes.
#[derive(Debug, Clone)]
pub struct Kubernetes {
    /// The kubelet's root directory.
    pub kubelet_dir: PathBuf,
    /// The container runtime's socket.
    pub cri_socket: PathBuf,
    /// A directory from which the runtime reads CDI specs.
    pub cdi_dir: PathBuf,
}

/// A pod that is assigned to a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pod {
    /// The pod's UID.
    pub uid: String,
    /// See [`v1::Pod::requests`].
    pub requests: BTreeMap<String, u64>,
}

impl From<&v1::Pod> for Pod {
    fn from(pod: &v1::Pod) -> Self {
        Pod { uid: pod.uid.clone(), requests: pod.requests.clone() }
    }
}

/// The files of a task that runs pods. They are in the CDI directory, which is usually in memory, so a stalled disk
/// does not keep a pod from being stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    /// Contains the UID of the current pod, for as long as that pod may have containers.
    pub record: PathBuf,
    /// The container runtime's socket.
    pub cri_socket: PathBuf,
    /// A socket on which a running kubelet answers.
    #[serde(default)]
    pub kubelet_socket: PathBuf,
}

impl Kubernetes {
    pub(crate) fn slot(&self, task: &v1::DesiredTask) -> Slot {
        let v1::Epoch { incarnation, index } = task.epoch.unwrap_or_default();
        let name =
            format!("rowen-{incarnation}-{index}-{}-{}.{RECORD}", task.allocation, task.rank);
        self.slot_at(self.cdi_dir.join(name))
    }

    /// The slots that have a pod, including those whose tasks the agent has lost.
    pub(crate) fn occupied_slots(&self) -> impl Iterator<Item = Slot> {
        let files =
            fs::read_dir(&self.cdi_dir).into_iter().flatten().flatten().map(|file| file.path());
        let records = files.filter(|path| path.extension().is_some_and(|end| end == RECORD));
        records.map(|record| self.slot_at(record))
    }

    fn slot_at(&self, record: PathBuf) -> Slot {
        let kubelet_socket = self.kubelet_dir.join("pod-resources/kubelet.sock");
        Slot { record, cri_socket: self.cri_socket.clone(), kubelet_socket }
    }
}

impl Slot {
    /// The UID of the pod that may have containers.
    pub(crate) fn occupant(&self) -> io::Result<Option<String>> {
        match json_file::read(&self.record) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            uid => uid.map(Some),
        }
    }

    /// Whether the containers of this pod can start.
    pub(crate) fn is_open_to(&self, uid: &str) -> bool {
        self.occupant().is_ok_and(|own| own.as_deref() == Some(uid)) && self.cdi_spec().exists()
    }

    /// Lets a pod start. Any earlier pod must have been cleared.
    pub(crate) fn open(&self, pod: &Pod, imex: Option<Imex>) -> io::Result<()> {
        json_file::write(&self.record, &pod.uid)?;
        let marker = self.marker(&pod.uid);
        fs::write(&marker, "")?;
        let mounts = json!([
            {"hostPath": marker.to_string_lossy(), "containerPath": marker_mount(&pod.uid), "options": ["bind", "ro"]}
        ]);
        let channels = devices::channels(imex);
        let device = |(request, gpus): (&String, &u64)| {
            let gpus: Vec<String> = gpus_of(*gpus).map(|gpu| gpu.to_string()).collect();
            let env = [format!("ROWEN_GPUS={}", gpus.join(","))];
            let edits = json!({"env": env, "mounts": mounts, "deviceNodes": channels});
            json!({"name": self.device(&pod.uid, request), "containerEdits": edits})
        };
        let devices: Vec<_> = pod.requests.iter().map(device).collect();
        if devices.is_empty() {
            return Ok(());
        }
        // Some runtimes do not notice a file that is renamed into place.
        fs::write(
            self.cdi_spec(),
            json!({"cdiVersion": "0.5.0", "kind": CDI_KIND, "devices": devices}).to_string(),
        )
    }

    /// Keeps every pod from starting further containers with the slot's GPUs.
    pub(crate) fn close(&self) -> io::Result<()> {
        remove(&self.cdi_spec())?;
        self.occupant()?.map_or(Ok(()), |uid| remove(&self.marker(&uid)))
    }

    /// Kills the pod, and every other pod that uses its claim. It blocks until the runtime confirms that no container is
    /// left, however long that takes.
    pub(crate) fn clear(&self) {
        while let Err(error) = self.try_clear() {
            tracing::warn!(slot = %self.record.display(), "cannot stop a pod, so its GPUs are unavailable: {error:#}");
            std::thread::sleep(std::time::Duration::from_millis(500));
        }
    }

    fn try_clear(&self) -> anyhow::Result<()> {
        let Some(uid) = self.occupant()? else { return Ok(()) };
        self.close()?;
        let runtime = Runtime::connect(&self.cri_socket, uid.clone())?;
        runtime.kill()?;
        for other in runtime.pods_with_mount(&marker_mount(&uid))? {
            tracing::warn!("killing pod {other}, which uses the GPUs of pod {uid}");
            Runtime::connect(&self.cri_socket, other)?.kill()?;
        }
        Ok(remove(&self.record)?)
    }

    /// The CDI name that the kubelet passes to the containers that use a request.
    pub(crate) fn cdi_name(&self, uid: &str, request: &str) -> String {
        format!("{CDI_KIND}={}", self.device(uid, request))
    }

    fn device(&self, uid: &str, request: &str) -> String {
        format!("{}-{uid}-{request}", self.record.file_stem().unwrap_or_default().display())
    }

    fn cdi_spec(&self) -> PathBuf {
        self.record.with_extension("json")
    }

    fn marker(&self, uid: &str) -> PathBuf {
        self.record.with_extension(format!("{uid}.marker"))
    }
}

/// The marker's path in a container. It is in the root directory, which no volume can replace.
fn marker_mount(uid: &str) -> String {
    format!("/.rowen-pod-{uid}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_open_to_one_pod_and_remembers_it_until_the_runtime_confirms_its_end() {
        let dir = tempfile::TempDir::new().unwrap();
        let paths = Kubernetes {
            kubelet_dir: PathBuf::new(),
            cri_socket: dir.path().join("missing.sock"),
            cdi_dir: dir.path().into(),
        };
        let slot = paths.slot(&v1::DesiredTask { allocation: 7, ..Default::default() });
        slot.try_clear().expect("an empty slot needs no runtime");

        slot.open(&Pod { uid: "a".into(), requests: [("main".into(), 0b1010)].into() }, None)
            .unwrap();
        assert!(slot.is_open_to("a") && !slot.is_open_to("b"));
        assert!(fs::read_to_string(slot.cdi_spec()).unwrap().contains("ROWEN_GPUS=1,3"));

        assert!(slot.marker("a").exists());
        assert!(slot.try_clear().is_err());
        assert!(!slot.marker("a").exists());
        assert!(!slot.is_open_to("a"));
        assert_eq!(paths.occupied_slots().collect::<Vec<_>>(), [slot]);
    }
}
