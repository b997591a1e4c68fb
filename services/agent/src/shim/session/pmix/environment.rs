//! Builds the environments of a PMIx server and of its tasks. It never replaces a setting that the user has made.

use std::collections::BTreeMap;

use crate::container::Container;

pub(super) type Env = BTreeMap<String, String>;

pub(super) const NAMESPACE_PREFIX: &str = "rowen.";
/// The parent of each step's directory. All supported container runtimes share it with the node.
pub(super) const SHARED_MEMORY: &str = "/dev/shm";
pub(super) const DIR_PREFIX: &str = "rowen-pmix.";

const SETTING_PREFIX: &str = "PMIX_MCA_";
/// These settings let a client of any version connect from inside a container. The other data stores share memory in a
/// format that depends on the version, and MUNGE needs a socket on the node.
const SETTINGS: [(&str, &str); 2] = [("PMIX_MCA_gds", "hash"), ("PMIX_MCA_psec", "native")];
/// Open MPI names its shared memory after the host and the local rank, so two workers on one node need two directories.
const BACKING_DIRS: [&str; 3] = [
    "OMPI_MCA_btl_vader_backing_directory",
    "OMPI_MCA_osc_rdma_backing_directory",
    "OMPI_MCA_osc_sm_backing_directory",
];
/// Each task has its own container, so it cannot read a peer's memory directly. These are for Open MPI 4 and 5.
const IN_CONTAINER: [(&str, &str); 2] =
    [("OMPI_MCA_btl_vader_single_copy_mechanism", "none"), ("OMPI_MCA_smsc", "^cma")];
/// Under podman, all ranks have the same PID. Open MPI then mistakes a peer's shared memory for its own, and crashes.
const IN_PID_NAMESPACE: [(&str, &str); 1] = [("OMPI_MCA_btl", "self,tcp")];

/// The server uses a task's PMIx settings, and finds the library as that task would.
pub(super) fn of_server(task: &Env) -> Env {
    let mut env = task.clone();
    env.retain(|name, _| {
        name.starts_with(SETTING_PREFIX) || ["HOME", "LD_LIBRARY_PATH"].contains(&name.as_str())
    });
    set_defaults(&mut env, &SETTINGS);
    // The library's search for hardware would otherwise open the GPUs and connect to X displays.
    set_defaults(&mut env, &[("HWLOC_COMPONENTS", "-gl,-opencl,-cuda,-nvml")]);
    env
}

/// Names the task's PMIx settings that differ from the defaults, as a suffix for an error message.
pub(super) fn describe_settings(task: &Env) -> String {
    let is_custom = |(name, value): &(&String, &String)| {
        name.starts_with(SETTING_PREFIX) && !SETTINGS.contains(&(name.as_str(), value.as_str()))
    };
    let names: Vec<_> = task.iter().filter(is_custom).map(|(name, _)| name.as_str()).collect();
    if names.is_empty() { String::new() } else { format!("; check or unset {}", names.join(", ")) }
}

/// Adds the `variables` that the library has generated for a task, and the defaults for Open MPI.
pub(super) fn add_to_task(env: &mut Env, variables: Env, dir: &str, container: Option<&Container>) {
    for (name, value) in variables {
        if !(name.contains("_MCA_") && env.contains_key(&name)) {
            env.insert(name, value);
        }
    }
    set_defaults(env, &SETTINGS);
    set_defaults(env, &BACKING_DIRS.map(|name| (name, dir)));
    if let Some(container) = container {
        set_defaults(env, &IN_CONTAINER);
        let mut lines = container.runtime.iter().flat_map(|runtime| &runtime.lines);
        if lines.any(|line| line.contains("podman run")) {
            set_defaults(env, &IN_PID_NAMESPACE);
        }
    }
}

/// Removes the client's request. If a PMIx task has started this step, also removes that task's rank and server.
pub(crate) fn remove_inherited(env: &mut Env) {
    env.remove(rowen_session::pmix::VARIABLE);
    if env.get("PMIX_NAMESPACE").is_some_and(|name| name.starts_with(NAMESPACE_PREFIX)) {
        let dirs = format!("{SHARED_MEMORY}/{DIR_PREFIX}");
        env.retain(|name, value| {
            let is_of_server = name.starts_with("PMIX_") && !name.starts_with(SETTING_PREFIX);
            !is_of_server && !value.starts_with(&dirs)
        });
    }
}

fn set_defaults(env: &mut Env, defaults: &[(&str, &str)]) {
    for (name, value) in defaults {
        env.entry((*name).to_owned()).or_insert_with(|| (*value).to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn env(text: &str) -> Env {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn the_users_settings_reach_the_server_and_a_nested_step_but_a_rank_does_not() {
        let mut task = env("PMIX_MCA_gds=ds21 PMIX_RANK=9 TOKEN=secret");
        let server = of_server(&task);
        assert_eq!((server["PMIX_MCA_gds"].as_str(), server.get("TOKEN")), ("ds21", None));
        let variables = env("PMIX_MCA_gds=hash PMIX_NAMESPACE=rowen.1.0 PMIX_RANK=3");
        add_to_task(&mut task, variables, "/dev/shm/rowen-pmix.a", None);
        assert_eq!(task["PMIX_RANK"], "3");
        remove_inherited(&mut task);
        assert_eq!(task, env("PMIX_MCA_gds=ds21 PMIX_MCA_psec=native TOKEN=secret"));
    }
}
