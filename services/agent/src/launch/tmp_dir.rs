//! Provides the default `TMPDIR` of tasks. It never replaces a value that a job sets. `job_dirs` removes the directories.
//!
//! Scripts written for Slurm assume that the variable is set, so that `rm -rf $TMPDIR/*` would otherwise mean `/*`.
//! Slurm's default is `/tmp`, where that command deletes the files of every program that runs as the same Unix user,
//! often root. Each attempt of a job therefore has a subdirectory of `/tmp`. The instances of a filler share one, which is
//! kept, because engines cache compiled kernels there. A directory inside the task's directory would be too deep: Ray and
//! Python's `multiprocessing` create sockets in `TMPDIR`, and a socket's path is limited to 107 bytes.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, fchown},
    path::{Path, PathBuf},
    sync::Mutex,
};

use nix::{libc, unistd::geteuid};
use sha2::{Digest as _, Sha256};

use crate::{
    env::DEFAULT_TMPDIR,
    mps::MPS_DIRECTORY,
    spec::{OwnerKind, Spec},
    user,
};

/// The longest default directory that leaves room for the name of a socket.
const MAX_PATH_BYTES: usize = 64;

type Env = BTreeMap<String, String>;

/// Creates the default directory of the task in `task_dir`, and records it in the environment of the task's processes.
pub(crate) fn prepare(spec: &mut Spec, task_dir: &Path) -> io::Result<()> {
    let parent = Some(std::env::temp_dir()).filter(|dir| dir.is_absolute());
    let parent = parent.unwrap_or_else(|| "/tmp".into());
    // The shim creates the directory of a task that has its own `/tmp`, and it is deleted with that.
    let own = spec.isolation.binds.iter().find(|bind| parent.starts_with(&bind.target));
    let dir = match own {
        Some(bind) => bind.target.join(name(spec, user::ids(spec.user.as_ref()).0)),
        None => choose(spec, &parent, task_dir)?,
    };
    let is_scratch = spec.owner.kind == OwnerKind::Job && dir != parent && own.is_none();
    spec.isolation.scratch = is_scratch.then(|| dir.clone());
    for env in &mut spec.processes {
        env.insert(DEFAULT_TMPDIR.to_owned(), dir.display().to_string());
        // Only shares use the node's MPS daemon. Another job can start its own in this directory.
        if spec.gpu_milli == 0 {
            env.entry(MPS_DIRECTORY.to_owned()).or_insert_with(|| dir.display().to_string());
        }
        // The variable is missing only if the agent has none and its user has no account.
        env.entry("HOME".to_owned()).or_insert_with(|| dir.display().to_string());
    }
    Ok(())
}

/// Sets `TMPDIR` to the task's default, unless it has a value.
pub(crate) fn apply_default(env: &mut Env) {
    if env.get("TMPDIR").is_none_or(String::is_empty)
        && let Some(dir) = env.get(DEFAULT_TMPDIR).cloned()
    {
        env.insert("TMPDIR".to_owned(), dir);
    }
}

/// Creates a directory that only the calling user can access.
pub(crate) fn create(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).create(dir)
}

fn choose(spec: &Spec, parent: &Path, task_dir: &Path) -> io::Result<PathBuf> {
    let uid = spec.user.as_ref().map_or(geteuid().as_raw(), |user| user.uid);
    let shared = parent.join(name(spec, uid));
    if shared.as_os_str().len() > MAX_PATH_BYTES {
        return Ok(parent.to_owned());
    }
    let claim = |own: &Path| {
        let error = create(&shared).err().map(|error| error.to_string());
        // Any user of the node can create a file or a link with this name first.
        if shared.symlink_metadata().is_ok_and(|dir| dir.is_dir() && dir.uid() == uid) {
            return Ok(shared.clone());
        }
        tracing::warn!(
            dir = %shared.display(),
            uid,
            error,
            "cannot use a scratch directory, so the task gets a TMPDIR of its own; check the agent's TMPDIR"
        );
        let fallback = own.join("tmp");
        create(&fallback).map(|()| fallback)
    };
    match &spec.user {
        Some(user) => {
            // Another task of the job must not find the directory before it belongs to the user.
            static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
            let _turn = ONE_AT_A_TIME.lock();
            // The user may be able to enter the parent but not to write to it, as on a new file system.
            if user.sees(|| create(&shared).is_err() && matches!(shared.try_exists(), Ok(false)))? {
                let _ = create_for(&shared, user.uid, user.gid);
            }
            user.sees(|| claim(&user::folder(task_dir)))?
        }
        None => claim(task_dir),
    }
}

/// Creates a directory with the agent's permissions, and gives it to a user. It never changes an existing file.
pub(super) fn create_for(dir: &Path, uid: u32, gid: u32) -> io::Result<()> {
    create(dir)?;
    let flags = libc::O_DIRECTORY | libc::O_NOFOLLOW;
    fchown(fs::File::options().read(true).custom_flags(flags).open(dir)?, Some(uid), Some(gid))
}

/// The name is the same on every node, because a batch script expands `$TMPDIR` for the steps on its other nodes.
fn name(spec: &Spec, uid: u32) -> String {
    let owner = match spec.owner.kind {
        OwnerKind::Job => {
            let Spec { person, owner, incarnation, index, allocation, .. } = spec;
            format!("job {person}\0{}\0{incarnation} {index} {allocation}", owner.name)
        }
        OwnerKind::Filler => format!("filler {}", spec.owner.name),
        OwnerKind::Lease => "lease".to_owned(),
    };
    let hash = Sha256::digest(format!("{uid}\0{}\0{owner}", spec.tenant));
    format!("rowen-{}", hex::encode(&hash[..5]))
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeSet,
        os::unix::fs::{PermissionsExt as _, chown, symlink},
    };

    use tempfile::tempdir;

    use super::*;
    use crate::spec::OwnerSpec;

    fn spec(kind: OwnerKind, id: u64, tenant: &str, name: &str) -> Spec {
        let owner = OwnerSpec { kind, id, name: name.to_owned(), part: 1 };
        let (tenant, person) = (tenant.to_owned(), name.to_owned());
        Spec { tenant, person, allocation: id, ..Spec::sample(owner) }
    }

    #[test]
    fn each_job_and_each_filler_has_a_private_directory() {
        let (parent, task) = (tempdir().unwrap(), tempdir().unwrap());
        let dir = |spec| choose(&spec, parent.path(), task.path()).unwrap();
        let ann = dir(spec(OwnerKind::Job, 1, "lab", "ann"));
        assert_eq!(ann.parent().unwrap(), parent.path());
        assert_eq!(ann.metadata().unwrap().mode() & 0o777, 0o700);
        assert_eq!(ann, dir(Spec { rank: 1, ..spec(OwnerKind::Job, 1, "lab", "ann") }));
        let filler = dir(spec(OwnerKind::Filler, 1, "lab", "ann"));
        assert_eq!(filler, dir(spec(OwnerKind::Filler, 2, "lab", "ann")));
        let all = BTreeSet::from([
            ann,
            dir(spec(OwnerKind::Job, 1, "lab", "ben")),
            dir(spec(OwnerKind::Job, 1, "acme", "ann")),
            dir(spec(OwnerKind::Job, 2, "lab", "ann")),
            filler,
        ]);
        assert_eq!(all.len(), 5);
    }

    #[test]
    fn a_long_directory_is_not_made_longer() {
        let (parent, task) = (Path::new("/").join("x".repeat(60)), tempdir().unwrap());
        let spec = spec(OwnerKind::Job, 1, "lab", "ann");
        assert_eq!(choose(&spec, &parent, task.path()).unwrap(), parent);
    }

    #[test]
    fn a_link_in_place_of_the_directory_is_not_followed() {
        let (parent, task) = (tempdir().unwrap(), tempdir().unwrap());
        let spec = spec(OwnerKind::Job, 1, "lab", "ann");
        symlink(parent.path(), parent.path().join(name(&spec, geteuid().as_raw()))).unwrap();
        let dir = choose(&spec, parent.path(), task.path()).unwrap();
        assert_eq!(dir, task.path().join("tmp"));
        assert!(dir.is_dir());
    }

    #[test]
    fn another_unix_user_owns_its_directory_and_avoids_a_foreign_one() {
        if !geteuid().is_root() {
            let marker = b"!!! SKIPPED root: only root can run a task as another user\n";
            return io::Write::write_all(&mut io::stderr(), marker).unwrap();
        }
        let (parent, task) = (tempdir().unwrap(), tempdir().unwrap());
        fs::set_permissions(parent.path(), fs::Permissions::from_mode(0o1777)).unwrap();
        let nobody = user::find(&user::Name::of("nobody", "", "").unwrap()).unwrap();
        let user = Some(user::prepare(&nobody, task.path(), &mut []).unwrap());
        let spec = Spec { user, ..spec(OwnerKind::Job, 1, "lab", "ann") };
        let check = |expected_parent: &Path| {
            let dir = choose(&spec, parent.path(), task.path()).unwrap();
            assert_eq!(dir.parent().unwrap(), expected_parent);
            assert_eq!(dir.metadata().unwrap().uid(), nobody.uid().as_raw());
            dir
        };
        fs::remove_dir(check(parent.path())).unwrap();
        // Only root can write to the parent.
        fs::set_permissions(parent.path(), fs::Permissions::from_mode(0o755)).unwrap();
        chown(check(parent.path()), Some(0), None).unwrap();
        check(&user::folder(task.path()));
    }
}
