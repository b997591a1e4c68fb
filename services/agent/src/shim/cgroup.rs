//! Manages a task's cgroups, which limit its CPU, memory and processes and can kill all of its processes at once.
//!
//! A kernel may provide cgroup v2 (one directory for all controllers), cgroup v1 (one hierarchy per controller), or
//! both. The task gets a directory in every hierarchy where the agent may create one. Nothing else depends on cgroups:
//! if a step fails, the task is still terminated through its process group.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use nix::unistd::{AccessFlags, access};
use procfs::{FromBufRead, MountEntry, ProcessCGroup, ProcessCGroups};

use super::{cpuset, scope::Scope};
use crate::{launch::limits, process, spec::Spec};

/// The accounting period of a CPU quota, in microseconds.
const CPU_PERIOD_US: u64 = 100_000;
/// The agent's own cgroup, beside the parent of its tasks. The systemd unit uses the same name.
const AGENT: &str = "rowen-agent";
const CPUSET: &str = "cpuset";

/// The cgroups of one task.
pub(super) struct Cgroups {
    /// Each of the task's cgroups, and the shim's cgroup in the same hierarchy.
    own: Vec<(PathBuf, PathBuf)>,
}

impl Cgroups {
    /// Creates the cgroups and moves the shim into them, so that its children start there. A cgroup that cannot be
    /// created is skipped.
    pub(super) fn enter(spec: &Spec) -> Self {
        let trees = Tree::all();
        let enter = |path: &Path| {
            let tree = trees.iter().filter(|tree| path.starts_with(&tree.mount));
            let home = tree.max_by_key(|tree| tree.mount.as_os_str().len())?.home.clone();
            // Another task may be removing the empty parent at the same time.
            fs::create_dir_all(path).or_else(|_| fs::create_dir_all(path)).ok()?;
            let _ = path.parent().map(enable);
            limit(path, spec);
            cpuset::configure(path, &spec.binding);
            fs::write(path.join("cgroup.procs"), "0").ok()?;
            Some((path.to_path_buf(), home))
        };
        Cgroups { own: spec.cgroups().filter_map(enter).collect() }
    }

    /// Moves the shim back to its own cgroups, because it must survive [`Cgroups::kill`].
    pub(super) fn leave(&self) {
        for (_, home) in &self.own {
            let _ = fs::write(home.join("cgroup.procs"), "0");
        }
    }

    /// Kills all processes in the cgroups at once, unless the shim is one of them. With cgroup v1, this only prevents new
    /// ones, so that a fork bomb cannot replace those that are killed singly.
    pub(super) fn kill(&self) {
        let trees = Tree::all();
        for (path, _) in
            self.own.iter().filter(|(own, _)| trees.iter().all(|tree| tree.home != *own))
        {
            let _ = fs::write(path.join("pids.max"), "0");
            let _ = fs::write(path.join("cgroup.kill"), "1");
        }
    }

    /// Lists the processes in the cgroups.
    pub(super) fn members(&self) -> Vec<i32> {
        process::in_cgroups(self.own.iter().map(|(path, _)| path.as_path()))
    }

    /// Whether the kernel's out-of-memory killer has killed one of the processes.
    pub(super) fn lacked_memory(&self) -> bool {
        let said = |path: &PathBuf| {
            let files = ["memory.events", "memory.oom_control"].map(|file| path.join(file));
            files.iter().find_map(|file| fs::read_to_string(file).ok())
        };
        let killed = |text: String| {
            let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
            count.is_some_and(|count| count != "0")
        };
        self.own.iter().filter_map(|(path, _)| said(path)).any(killed)
    }

    /// Whether the limit on processes has made a `fork` fail.
    pub(super) fn lacked_processes(&self) -> bool {
        let mut events = self
            .own
            .iter()
            .filter_map(|(path, _)| fs::read_to_string(path.join("pids.events")).ok());
        events.any(|text| {
            text.lines().any(|line| line.strip_prefix("max ").is_some_and(|count| count != "0"))
        })
    }

    /// Removes the cgroups, and their parents if no other task remains. The kernel removes only empty cgroups.
    pub(super) fn remove(self) {
        for (path, _) in &self.own {
            let _ = fs::remove_dir(path);
            let _ = path.parent().map(fs::remove_dir);
        }
    }
}

/// Writes a task's limits to those control files that this cgroup has.
fn limit(path: &Path, spec: &Spec) {
    let write = |file: &str, value: String| {
        let file = path.join(file);
        if file.exists() {
            let _ = fs::write(file, value);
        }
    };
    if spec.max_processes > 0 {
        write("pids.max", spec.max_processes.to_string());
        write("../pids.max", limits::of_all_tasks().to_string());
    }
    if spec.cpus > 0 {
        let quota_us = u64::from(spec.cpus) * CPU_PERIOD_US;
        write("cpu.max", format!("{quota_us} {CPU_PERIOD_US}"));
        write("cpu.cfs_period_us", CPU_PERIOD_US.to_string());
        write("cpu.cfs_quota_us", quota_us.to_string());
    }
    if spec.memory_mib > 0 {
        let bytes = spec.memory_mib << 20;
        write("memory.max", bytes.to_string());
        write("memory.limit_in_bytes", bytes.to_string());
    }
}

/// The cgroups in which the agent creates the cgroups of its tasks.
#[derive(Debug, Default)]
pub(crate) struct Parents {
    /// One directory in each hierarchy. Each task gets a subdirectory.
    pub(crate) folders: Vec<PathBuf>,
    /// Why the CPU and memory of tasks are not limited, or `None` if they are.
    pub(crate) unlimited: Option<&'static str>,
    /// The systemd scope that contains the directories, if any.
    pub(crate) scope: Option<Scope>,
}

impl Parents {
    /// Finds the parents for the agent whose data directory is `dir`.
    ///
    /// The parents are named after the directory instead of the node. Two clusters on one machine may have nodes with
    /// the same name, and would otherwise kill each other's tasks.
    pub(crate) fn find(dir: &Path, scope: Option<&str>) -> Self {
        let Some(name) = parent_name(dir) else { return Parents::default() };
        let (mut folders, mut limited, mut unlimited) = (Vec::new(), Vec::new(), None);
        let mut trees = Tree::all();
        trees.retain(|tree| tree.controllers != [CPUSET]);
        // Controllers of cgroup v1 do not prevent a restart, so they need no scope.
        let scope = match (scope, &mut trees[..]) {
            (Some(name), [tree]) if tree.controllers.is_empty() => match start_scope(tree, name) {
                Ok(scope) => Some(scope),
                Err(why) => return Parents { unlimited: Some(why), ..Parents::default() },
            },
            _ => None,
        };
        for Tree { home, controllers, .. } in trees {
            let controls =
                if controllers.is_empty() { below(&home) } else { Ok((home, controllers)) };
            match controls {
                // The first task creates the directory, so an agent without tasks leaves nothing behind.
                Ok((home, controllers)) if access(&home, AccessFlags::W_OK).is_ok() => {
                    folders.push(home.join(&name));
                    limited.extend(controllers);
                }
                Ok(_) => unlimited = Some("the agent lacks permission to write to its cgroup"),
                Err(why) => unlimited = Some(why),
            }
        }
        let is_limited = ["cpu", "memory"].iter().all(|name| limited.iter().any(|own| own == name));
        let why = unlimited.unwrap_or("the required cgroup controllers are not available");
        Parents { folders, unlimited: (!is_limited).then_some(why), scope }
    }

    /// Gives the tasks of the agent in `dir` the cpuset controller. Returns false if it is not available.
    pub(crate) fn add_cpusets(&mut self, dir: &Path) -> bool {
        let has_cpuset = |tree: &Tree| tree.controllers.iter().any(|name| name == CPUSET);
        if let Some((tree, name)) = Tree::all().into_iter().find(has_cpuset).zip(parent_name(dir)) {
            let is_usable = access(&tree.home.join("cpuset.cpus"), AccessFlags::W_OK).is_ok();
            let parent = tree.home.join(name);
            if is_usable && !self.folders.contains(&parent) {
                // Health checks use the last hierarchy, and could not join a cpuset that has no CPUs.
                self.folders.insert(0, parent);
            }
            return is_usable;
        }
        self.folders.iter().filter_map(|parent| parent.parent()).any(|home| {
            cpuset::enable(home);
            let enabled = fs::read_to_string(home.join("cgroup.subtree_control"));
            enabled.is_ok_and(|enabled| enabled.split_whitespace().any(|name| name == CPUSET))
        })
    }
}

/// The name of the cgroup that contains the tasks of the agent in `dir`.
fn parent_name(dir: &Path) -> Option<String> {
    let dir = fs::metadata(dir).ok()?;
    Some(format!("rowen-tasks-{:x}-{:x}", dir.dev(), dir.ino()))
}

/// Starts the scope `name`, and makes it the parent of the tasks' cgroups in `tree`.
fn start_scope(tree: &mut Tree, name: &str) -> Result<Scope, &'static str> {
    let scope = Scope::beside(&tree.home, name)
        .ok_or("--systemd-scope requires an agent that systemd has started")?;
    if let Err(error) = scope.ensure() {
        tracing::warn!(%error, "cannot start the scope for tasks with systemd-run");
        return Err("the systemd scope for tasks did not start; see the agent's log");
    }
    tree.home.clone_from(&scope.cgroup);
    Ok(scope)
}

/// Finds the version 2 cgroup in which the agent may create children, and the controllers that those children get. The
/// error explains why there is none.
///
/// The kernel enforces limits only below a cgroup that has no processes itself. So if the agent is alone in its cgroup,
/// it moves into a new one below it. A systemd service must not do so: systemd could not start it a second time beside
/// tasks that still run. It needs a [`Scope`], or `DelegateSubgroup` with systemd 254 to 257.
fn below(own: &Path) -> Result<(PathBuf, Vec<String>), &'static str> {
    let name = own.file_name().unwrap_or_default();
    let home = match own.parent() {
        Some(parent) if name == AGENT => parent,
        _ if name.to_string_lossy().ends_with(".service") => {
            return Err("the agent runs as a systemd service without --systemd-scope");
        }
        _ => own,
    };
    if enable(home).is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy) {
        let leaf = home.join(AGENT);
        let _ = fs::create_dir_all(&leaf)
            .and_then(|()| fs::write(leaf.join("cgroup.procs"), "0"))
            .and_then(|()| enable(home));
    }
    let enabled = fs::read_to_string(home.join("cgroup.subtree_control")).unwrap_or_default();
    Ok((home.to_path_buf(), enabled.split_whitespace().map(str::to_owned).collect()))
}

fn enable(path: &Path) -> io::Result<()> {
    let file = path.join("cgroup.subtree_control");
    if !file.exists() {
        return Ok(());
    }
    fs::write(&file, "+cpu +memory")?;
    let _ = fs::write(file, "+pids");
    Ok(())
}

/// A cgroup hierarchy that can limit or kill a task.
struct Tree {
    mount: PathBuf,
    /// The cgroup of the calling process.
    home: PathBuf,
    /// The controllers of a version 1 hierarchy. Empty for version 2.
    controllers: Vec<String>,
}

impl Tree {
    fn all() -> Vec<Tree> {
        let read = |file: &str| fs::read_to_string(file).unwrap_or_default();
        trees(&read("/proc/self/mounts"), &read("/proc/self/cgroup"))
    }
}

/// Finds the hierarchies, given the contents of /proc/self/mounts and /proc/self/cgroup.
fn trees(mounts: &str, cgroups: &str) -> Vec<Tree> {
    // A node can have thousands of mounts, so only the relevant lines are parsed.
    let lines = mounts.lines().filter(|line| line.contains(" cgroup"));
    let parsed = lines.filter_map(|line| Vec::<MountEntry>::from_buf_read(line.as_bytes()).ok());
    let mounts: Vec<MountEntry> = parsed.flatten().collect();
    let tree = |ProcessCGroup { controllers, pathname, .. }| {
        let is_of_use =
            |name: &String| ["cpu", "memory", "devices", "pids", CPUSET].contains(&name.as_str());
        if !controllers.is_empty() && !controllers.iter().any(is_of_use) {
            return None;
        }
        let mount = mounts.iter().find(|mount| match controllers.first() {
            None => mount.fs_vfstype == "cgroup2",
            Some(first) => mount.fs_vfstype == "cgroup" && mount.fs_mntops.contains_key(first),
        })?;
        let mount = PathBuf::from(&mount.fs_file);
        let path = pathname.trim_start_matches('/');
        let home = if path.is_empty() { mount.clone() } else { mount.join(path) };
        Some(Tree { mount, home, controllers })
    };
    let cgroups = ProcessCGroups::from_buf_read(cgroups.as_bytes());
    cgroups.into_iter().flatten().filter_map(tree).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(mounts: &str, cgroups: &str) -> Vec<String> {
        let trees = trees(mounts, cgroups).into_iter();
        trees.map(|tree| format!("{} {:?}", tree.home.display(), tree.controllers)).collect()
    }

    #[test]
    fn trees_of_both_versions_are_found() {
        let v2 = "cgroup2 /sys/fs/cgroup cgroup2 rw,nosuid 0 0\n";
        assert_eq!(said(v2, "0::/user.slice/a b\n"), ["/sys/fs/cgroup/user.slice/a b []"]);
        let v1 = "tmpfs /sys/fs/cgroup tmpfs ro 0 0\n\
                  cgroup /sys/fs/cgroup/cpu,cpuacct cgroup rw,cpu,cpuacct 0 0\n\
                  cgroup /sys/fs/cgroup/memory cgroup rw,memory 0 0\n\
                  cgroup /sys/fs/cgroup/systemd cgroup rw,name=systemd 0 0\n\
                  cgroup2 /sys/fs/cgroup/unified cgroup2 rw 0 0\n";
        let own = "9:name=systemd:/x\n4:cpu,cpuacct:/\n3:memory:/jobs/7\n2:pids:/\n0::/x\n";
        let expect = [
            r#"/sys/fs/cgroup/cpu,cpuacct ["cpu", "cpuacct"]"#,
            r#"/sys/fs/cgroup/memory/jobs/7 ["memory"]"#,
            "/sys/fs/cgroup/unified/x []",
        ];
        assert_eq!(said(v1, own), expect);
    }

    #[test]
    fn a_service_without_a_subgroup_makes_no_cgroups() {
        assert!(below(Path::new("/sys/fs/cgroup/system.slice/rowen-agent.service")).is_err());
    }
}
