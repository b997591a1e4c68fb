//! Selects the environment variables that are exported to a job at submission.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;

use crate::sbatch::values::Export;

/// Variables that belong to this machine, to a session on it, or to a login.
const OWN: [&str; 34] = [
    "_",
    "COLORTERM",
    "COLUMNS",
    "CUDA_VISIBLE_DEVICES",
    "DISPLAY",
    "GROUP_RANK",
    "HISTFILE",
    "HOME",
    "HOST",
    "HOSTNAME",
    "INVOCATION_ID",
    "JOURNAL_STREAM",
    "LINES",
    "LOCAL_RANK",
    "LOCAL_WORLD_SIZE",
    "LOGNAME",
    "LS_COLORS",
    "MAIL",
    "MASTER_ADDR",
    "MASTER_PORT",
    "NVIDIA_VISIBLE_DEVICES",
    "OLDPWD",
    "PWD",
    "RANK",
    "SHELL",
    "SHLVL",
    "TERM",
    "TMPDIR",
    "TMUX",
    "TTY",
    "USER",
    "WINDOWID",
    "WORLD_SIZE",
    "XAUTHORITY",
];

/// The same, by what their names begin with. Those of other schedulers would make a program take this job for one of theirs.
const OWN_BEGIN: [&str; 24] = [
    "DBUS_",
    "GNOME_",
    "GPG_",
    "JAX_COORDINATOR_",
    "JAX_LOCAL_",
    "KDE_",
    "KRB5CCNAME",
    "KUBERNETES_",
    "OMPI_",
    "PET_",
    "PMIX_",
    "PMI_",
    "PRTE_",
    "ROWEN_",
    "SALLOC_",
    "SBATCH_",
    "SLURM",
    "SRUN_",
    "SSH_",
    "SUDO_",
    "TERM_",
    "VSCODE_",
    "WAYLAND_",
    "XDG_",
];

/// These begin like the ones above, but users set them on purpose.
const CHOSEN: [&str; 9] = [
    "OMPI_ALLOW_RUN_AS_ROOT",
    "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM",
    "OMPI_CC",
    "OMPI_CXX",
    "OMPI_FC",
    "XDG_CACHE_HOME",
    "XDG_CONFIG_HOME",
    "XDG_DATA_HOME",
    "XDG_STATE_HOME",
];

/// Users tune Open MPI with variables that begin so. In a process that `mpirun` started, they also describe that run.
const MPI_BEGIN: [&str; 3] = ["OMPI_MCA_", "PMIX_MCA_", "PRTE_MCA_"];

/// The variables that a job takes along.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Brought {
    /// By name.
    pub variables: BTreeMap<String, String>,
    /// Names of those that are left out because they are not UTF-8.
    pub left_out: Vec<String>,
}

/// All that may go to another machine.
pub fn brought() -> Brought {
    of(env::vars_os())
}

/// The names of the variables that define the active virtualenv, conda environment or module, if there is one.
pub fn active_environment() -> impl Iterator<Item = String> {
    let is_set = |name: &&str| env::var_os(name).is_some_and(|value| !value.is_empty());
    let is_active = ["VIRTUAL_ENV", "CONDA_PREFIX", "LOADEDMODULES"].iter().any(is_set);
    let names = ["PATH", "LD_LIBRARY_PATH", "PYTHONPATH", "VIRTUAL_ENV", "CONDA_PREFIX"];
    names.into_iter().filter(move |name| is_active && is_set(name)).map(str::to_owned)
}

/// The variables that `export` selects, and a warning for each kind that cannot be exported.
pub fn exported(export: &Export) -> (BTreeMap<String, String>, Vec<String>) {
    let Brought { mut variables, left_out } =
        if export.all { brought() } else { Brought::default() };
    let mut warnings = Vec::new();
    if !left_out.is_empty() {
        let names = left_out.join(", ");
        warnings.push(format!(
            "these variables were not exported because they are not valid UTF-8: {names}"
        ));
    }
    for name in &export.names {
        match variable(name) {
            Ok(value) => drop(variables.insert(name.clone(), value)),
            Err(text) => warnings.push(format!("--export: {text}")),
        }
    }
    (variables, warnings)
}

fn of(variables: impl Iterator<Item = (OsString, OsString)>) -> Brought {
    let variables: Vec<_> = variables.collect();
    let in_mpirun = variables.iter().any(|(name, _)| name == "OMPI_COMM_WORLD_RANK");
    let mut brought = Brought::default();
    for (name, value) in variables {
        match (name.into_string(), value.into_string()) {
            (Ok(name), _) if is_own(&name) && !is_chosen(&name, in_mpirun) => {}
            (Ok(name), Ok(value)) => {
                brought.variables.insert(name, value);
            }
            (Ok(name), Err(_)) => brought.left_out.push(name),
            (Err(name), _) => brought.left_out.push(name.to_string_lossy().into_owned()),
        }
    }
    brought
}

fn is_own(name: &str) -> bool {
    OWN.contains(&name) || OWN_BEGIN.iter().any(|begin| name.starts_with(begin))
}

fn is_chosen(name: &str, in_mpirun: bool) -> bool {
    CHOSEN.contains(&name) || (!in_mpirun && MPI_BEGIN.iter().any(|begin| name.starts_with(begin)))
}

/// One variable; the error says why a job cannot have it.
pub fn variable(name: &str) -> Result<String, String> {
    env::var(name).map_err(|error| match error {
        env::VarError::NotPresent => {
            format!("{name} is not set in your environment; use {name}=VALUE")
        }
        env::VarError::NotUnicode(_) => {
            format!("the value of {name} in your environment is not valid UTF-8")
        }
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt as _;

    use super::*;

    #[test]
    fn what_belongs_to_this_machine_stays() {
        let names = [
            "PATH",
            "CONDA_PREFIX",
            "BASH_FUNC_module%%",
            "ROWEN_TOKEN",
            "SLURM_JOB_ID",
            "HOME",
            "XDG_RUNTIME_DIR",
            "RANK",
        ];
        let here = names.map(|name| (OsString::from(name), OsString::from("x")));
        let odd = [(OsString::from("NAME"), OsString::from_vec(vec![0xff]))];
        let brought = of(here.into_iter().chain(odd));
        let kept: Vec<_> = brought.variables.keys().map(String::as_str).collect();
        assert_eq!(kept, ["BASH_FUNC_module%%", "CONDA_PREFIX", "PATH"]);
        assert_eq!(brought.left_out, ["NAME"]);
    }

    #[test]
    fn what_users_set_on_purpose_goes_along() {
        let check = |names: &[&str], expect: &[&str]| {
            let here = names.iter().map(|name| (OsString::from(*name), OsString::from("x")));
            assert_eq!(of(here).variables.into_keys().collect::<Vec<_>>(), expect);
        };
        let chosen = ["OMPI_MCA_btl", "PMIX_MCA_gds", "XDG_CACHE_HOME"];
        check(&chosen, &chosen);
        check(&["OMPI_COMM_WORLD_RANK", "OMPI_MCA_ess", "XDG_CACHE_HOME"], &["XDG_CACHE_HOME"]);
    }
}
