//! Runs tasks as a separate Unix user, which can read neither the agent's key nor the environment of other tasks.

use std::{
    collections::BTreeMap,
    ffi::CString,
    fs::{self, Permissions},
    io,
    os::unix::{ffi::OsStrExt, fs::PermissionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::Command,
    thread,
};

use anyhow::{Context, ensure};
use nix::{
    errno::Errno,
    libc::{SYS_setgroups, syscall},
    unistd::{
        Gid, Group, Uid, User, chdir, chown, getgrouplist, setfsgid, setfsuid, setgid, setgroups,
        setuid,
    },
};
use rowen_api::v1::TaskAccount;
use serde::{Deserialize, Serialize};

use crate::{launch::script, released::AccountError};

/// The only variables that tasks inherit from the agent.
const INHERITED: [&str; 9] =
    ["PATH", "HOME", "USER", "LOGNAME", "SHELL", "LANG", "TZ", "TMPDIR", "LD_LIBRARY_PATH"];

/// The user's subdirectory of the task's directory. The parent contains the shim's files, which the user must not
/// modify.
pub(crate) const FOLDER: &str = "work";

/// Lower UIDs belong to system accounts (`UID_MIN` in login.defs).
const FIRST_PERSON: u32 = 1_000;

/// A user, identified by numeric IDs because a name may resolve to another user by the time the shim starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskUser {
    /// The user ID.
    pub uid: u32,
    /// The ID of the user's primary group.
    pub gid: u32,
    /// The IDs of all the user's groups, if the user is a person.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<u32>,
}

/// The name of the user that a task runs as, and the restrictions on the account that it may resolve to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Name {
    name: String,
    /// Whether the user is the person who owns the task. If so, the task gets that person's groups and home directory.
    is_person: bool,
    /// Accounts with a lower UID are rejected.
    first_uid: u32,
    /// The ID and the login name to use if the node has no such account.
    assigned: Option<(u32, String)>,
    /// Why the task may use no account.
    refusal: Option<String>,
}

impl Name {
    /// Applies the rule in `--task-user`, in which `{tenant}` and `{user}` are replaced with the task's tenant and
    /// user. Returns `None` if the task runs as the agent's own user.
    pub fn of(rule: &str, tenant: &str, user: &str) -> Option<Name> {
        let is_person = rule.contains("{user}") && !user.is_empty();
        let first_uid = match rule.contains("{tenant}") || rule.contains("{user}") {
            _ if is_person => FIRST_PERSON,
            true => 1, // A tenant could be named `root`.
            false => 0,
        };
        let name = rowen_api::accounts::expand(rule, tenant, user);
        (!name.is_empty()).then_some(Name { name, is_person, first_uid, ..Name::default() })
    }

    /// The account that the leader has chosen. A buyer's login name does not depend on whether the account exists.
    /// Any other assigned ID has a name of its own, because programs create paths such as `/tmp/$USER`.
    pub(crate) fn decided(account: &TaskAccount, is_buyers: bool, is_filler: bool) -> Name {
        let TaskAccount { name, id, .. } = account;
        let login =
            if is_buyers && !name.is_empty() { name.clone() } else { format!("rowen-{id}") };
        Name {
            name: name.clone(),
            is_person: !is_filler,
            first_uid: if name.starts_with("rowen-") { 1 } else { FIRST_PERSON },
            assigned: (*id != 0).then_some((*id, login)),
            refusal: None,
        }
    }

    /// A name for which [`find`] fails with the leader's reason.
    pub(crate) fn refused(refusal: String) -> Name {
        Name { refusal: Some(refusal), ..Name::default() }
    }

    /// Whether [`find`] would accept UID 0.
    pub(crate) fn may_be_root(&self) -> bool {
        self.first_uid == 0
    }
}

/// The login name for a buyer whose tasks run as this user. `None` means the agent's own user.
pub(crate) fn login(name: Option<Name>) -> String {
    let own = || User::from_uid(Uid::effective()).ok().flatten().map(|user| user.name);
    let login = |Name { name, assigned, .. }| match assigned {
        Some((_, login)) if name.is_empty() => login,
        _ => name,
    };
    name.map(login).or_else(own).unwrap_or_default()
}

/// The UID and GID of a task that runs as `user`. `None` means the agent's own user.
pub(crate) fn ids(user: Option<&TaskUser>) -> (u32, u32) {
    user.map_or((Uid::effective().as_raw(), Gid::effective().as_raw()), |user| (user.uid, user.gid))
}

/// The agent's variables that its tasks and health checks inherit.
pub(crate) fn inherited_env() -> BTreeMap<String, String> {
    let own = INHERITED.map(|name| Some((name.to_owned(), std::env::var(name).ok()?)));
    with_account(own.into_iter().flatten().collect(), Uid::effective())
}

/// Adds the account's `HOME`, `USER` and `LOGNAME` if they have no value, as in a systemd unit without `User=`. A
/// script would otherwise turn `/scratch/$USER/*` into the files of all users.
fn with_account(mut env: BTreeMap<String, String>, uid: Uid) -> BTreeMap<String, String> {
    env.retain(|name, value| {
        !value.is_empty() || !["HOME", "USER", "LOGNAME", "TMPDIR"].contains(&name.as_str())
    });
    let account = User::from_uid(uid).ok().flatten();
    let name = account.as_ref().map_or_else(|| uid.to_string(), |account| account.name.clone());
    for variable in ["USER", "LOGNAME"] {
        env.entry(variable.to_owned()).or_insert_with(|| name.clone());
    }
    if let Some(account) = account {
        env.entry("HOME".to_owned()).or_insert_with(|| account.dir.display().to_string());
    }
    env
}

/// A user account on this node.
#[derive(Debug)]
pub struct Account {
    user: User,
    /// Empty unless the user is a person.
    groups: Vec<Gid>,
    is_person: bool,
    /// Whether the ID is one that the cluster has assigned, which the node's user database lacks.
    is_assigned: bool,
}

impl Account {
    fn assigned(id: u32, name: &str) -> anyhow::Result<Account> {
        let (uid, gid) = (Uid::from_raw(id), Gid::from_raw(id));
        let user = User::from_uid(uid)?.map(|user| user.name);
        if let Some(name) = user.or(Group::from_gid(gid)?.map(|group| group.name)) {
            return Err(AccountError::IdInUse { id, name }.into());
        }
        let shell = if Path::new("/bin/bash").exists() { "/bin/bash" } else { "/bin/sh" }.into();
        let (passwd, gecos, dir) = Default::default();
        let user = User { name: name.to_owned(), passwd, uid, gid, gecos, dir, shell };
        Ok(Account { user, groups: Vec::new(), is_person: true, is_assigned: true })
    }

    /// Gives an assigned ID its home directory, and returns its lines in `/etc/passwd` and `/etc/group`.
    pub(crate) fn register(&mut self, home: PathBuf) -> Option<[String; 2]> {
        let User { name, uid, gid, dir, shell, .. } = self.is_assigned.then_some(&mut self.user)?;
        *dir = home;
        let user = format!("{name}:*:{uid}:{gid}::{}:{}", dir.display(), shell.display());
        Some([user, format!("{name}:*:{gid}:")])
    }

    pub(crate) fn ids(&self) -> TaskUser {
        let groups = self.groups.iter().map(|group| group.as_raw()).collect();
        TaskUser { uid: self.user.uid.as_raw(), gid: self.user.gid.as_raw(), groups }
    }

    pub(crate) fn uid(&self) -> Uid {
        self.user.uid
    }

    /// Checks that the user can log in. sshd runs every command through the account's shell.
    pub(crate) fn check_shell(&self) -> anyhow::Result<()> {
        let User { name, shell, .. } = &self.user;
        let is_disabled = shell.ends_with("nologin") || shell.ends_with("false");
        ensure!(
            !is_disabled && (shell.as_os_str().is_empty() || shell.exists()),
            "user {name} cannot log in with the shell {}; an operator must run `usermod --shell /bin/bash {name}`",
            shell.display()
        );
        Ok(())
    }
}

/// Checks that sshd would not treat this account as locked. `None` means the agent's own user. sshd runs as that
/// account, so it can read `/etc/shadow` only if the account is root. This can block.
pub(crate) fn check_unlocked(account: Option<&Account>) -> anyhow::Result<()> {
    let own = || User::from_uid(Uid::effective()).ok().flatten();
    let Some(user) = account.map(|account| account.user.clone()).or_else(own) else {
        return Ok(());
    };
    let shadow = user.uid.is_root().then(|| fs::read_to_string("/etc/shadow").ok()).flatten();
    check_password(&user.name, &user.passwd.to_string_lossy(), &shadow.unwrap_or_default())
}

/// Without PAM, sshd rejects even the keys of an account whose password starts with `!`.
fn check_password(name: &str, in_passwd: &str, shadow: &str) -> anyhow::Result<()> {
    let in_shadow = shadow.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    ensure!(
        !in_shadow.unwrap_or(in_passwd).starts_with('!'),
        "user {name} cannot log in, because the account is locked; an operator must run `usermod --password '*' {name}`"
    );
    Ok(())
}

/// Looks up the account with this name. This can block for a long time, because the name service may be remote.
pub fn find(
    Name { name, is_person, first_uid, assigned, refusal }: &Name,
) -> anyhow::Result<Account> {
    if let Some(refusal) = refusal {
        return Err(AccountError::Refused(refusal.clone()).into());
    }
    let user = if name.is_empty() { None } else { User::from_name(name)? };
    if let Some((id, login)) = assigned
        && user.as_ref().is_none_or(|user| user.uid.as_raw() < *first_uid && name != login)
    {
        return Account::assigned(*id, login);
    }
    let user = user.ok_or_else(|| AccountError::Missing { name: name.clone() })?;
    let uid = user.uid.as_raw();
    ensure!(
        uid >= *first_uid,
        AccountError::System { name: name.clone(), uid, first_uid: *first_uid }
    );
    let groups = match is_person {
        true => getgrouplist(&CString::new(name.as_str())?, user.gid)?,
        false => Vec::new(),
    };
    Ok(Account { user, groups, is_person: *is_person, is_assigned: false })
}

/// The user's subdirectory of a task's directory.
pub(crate) fn folder(task: &Path) -> PathBuf {
    task.join(FOLDER)
}

/// Creates the user's subdirectory of the task's directory, and sets the user's variables in each process's
/// environment.
pub fn prepare(
    account @ Account { user, is_person, .. }: &Account,
    task: &Path,
    processes: &mut [BTreeMap<String, String>],
) -> anyhow::Result<TaskUser> {
    let name = &user.name;
    let own = folder(task);
    let made = || -> io::Result<()> {
        fs::create_dir_all(&own)?;
        chown(&own, Some(user.uid), Some(user.gid))?;
        fs::set_permissions(&own, Permissions::from_mode(0o700))?;
        script::restrict(task, user.uid.as_raw())?;
        // The user can traverse the task's directory, and read its group-readable files. See `json_file::share`.
        chown(task, None, Some(user.gid))?;
        fs::set_permissions(task, Permissions::from_mode(0o2710))
    };
    made().with_context(|| AccountError::Directory { name: name.clone() })?;
    let home = if *is_person { &user.dir } else { &own };
    for env in processes {
        env.insert("ROWEN_TASK_DIR".to_owned(), own.display().to_string());
        env.insert("HOME".to_owned(), home.display().to_string());
        for variable in ["USER", "LOGNAME"] {
            env.insert(variable.to_owned(), name.clone());
        }
    }
    Ok(account.ids())
}

impl TaskUser {
    /// Includes the primary group, as a login does. crun changes its primary group before it enters the task's
    /// directory.
    fn groups(&self) -> Vec<Gid> {
        let groups = self.groups.iter().copied().chain(self.groups.is_empty().then_some(self.gid));
        groups.map(Gid::from_raw).collect()
    }

    /// Makes the command run as this user, in `dir`. Call this before adding other `pre_exec` hooks, because changing
    /// the user resets some settings, such as the parent-death signal.
    pub(crate) fn runs(&self, command: &mut Command, dir: &Path) -> io::Result<()> {
        let (uid, gid, groups) = (Uid::from_raw(self.uid), Gid::from_raw(self.gid), self.groups());
        let dir = CString::new(dir.as_os_str().as_bytes())?;
        let become_him = move || {
            setgroups(&groups)?;
            setgid(gid)?;
            setuid(uid)?;
            Ok(chdir(dir.as_c_str())?) // Do this last, because root may not have access to the directory.
        };
        #[expect(unsafe_code, reason = "four system calls, between fork and exec")]
        unsafe {
            command.pre_exec(become_him);
        }
        Ok(())
    }

    /// Calls `look` with this user's file permissions, because root may not have access to a user's home directory.
    pub(crate) fn sees<T: Send>(&self, look: impl FnOnce() -> T + Send) -> io::Result<T> {
        let groups = &self.groups;
        let as_he = || {
            // libc's `setgroups` would change the groups of all threads, including those that are writing the shim's
            // files.
            #[expect(unsafe_code, reason = "a system call that reads the groups")]
            let set = unsafe { syscall(SYS_setgroups, groups.len(), groups.as_ptr()) };
            Errno::result(set)?;
            setfsgid(Gid::from_raw(self.gid));
            setfsuid(Uid::from_raw(self.uid));
            Ok(look())
        };
        // The thread exits afterward, so its credentials need not be restored.
        thread::scope(|scope| scope.spawn(as_he).join().expect("the file operation does not panic"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rule_selects_the_user_and_the_minimum_uid() {
        let check = |rule, user, expect: &str| {
            let name = Name::of(rule, "lab", user);
            let text = name.map(|one| format!("{} from {}", one.name, one.first_uid));
            assert_eq!(text.unwrap_or_default(), expect, "{rule}");
        };
        check("", "ann", "");
        check("nobody", "ann", "nobody from 0");
        check("rowen-{tenant}", "ann", "rowen-lab from 1");
        check("{user}", "ann", "ann from 1000");
        check("{tenant}-{user}", "{tenant}", "lab-{tenant} from 1000");
        check("{user}", "", "rowen-filler from 1");
    }

    #[test]
    fn the_account_supplies_the_variables_that_have_no_value() {
        let env = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
            pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
        };
        assert_eq!(
            with_account(env(&[("HOME", ""), ("USER", "ann")]), Uid::from_raw(0)),
            env(&[("HOME", "/root"), ("LOGNAME", "root"), ("USER", "ann")])
        );
        assert_eq!(
            with_account(env(&[]), Uid::from_raw(987_654)),
            env(&[("LOGNAME", "987654"), ("USER", "987654")])
        );
    }

    #[test]
    fn a_locked_account_cannot_log_in() {
        let is_open = |in_passwd, shadow| check_password("root", in_passwd, shadow).is_ok();
        assert!(is_open("x", "rooted:!:1::::::\nroot:*:1::::::\n"));
        assert!(is_open("x", ""));
        assert!(!is_open("x", "bin:*:1::::::\nroot:!$6$hash:1::::::\n"));
        assert!(!is_open("!", ""));

        let mut account = Account::assigned(987_654, "rowen-acme").unwrap();
        assert!(check_unlocked(Some(&account)).is_ok());
        account.user.passwd = c"!".into();
        assert!(check_unlocked(Some(&account)).is_err());
    }

    #[test]
    fn system_accounts_are_rejected() {
        let found = |rule, user| find(&Name::of(rule, "root", user).unwrap());
        let refused = |rule, user| found(rule, user).unwrap_err().to_string();
        assert!(refused("{user}", "root").contains("UID 1000 or higher"));
        assert!(refused("{user}", "daemon").contains("UID 1000 or higher"));
        assert!(refused("{tenant}", "ann").contains("UID 1 or higher"));
        assert!(refused("{user}", "no-such-user").contains("no user no-such-user"));
        assert!(found("root", "ann").is_ok(), "an operator may want that");
    }
}
