//! Selects the variables that Slurm's commands receive from the feeder.
//!
//! `sbatch` copies its environment into the job, where every task can read it from `/proc`, so it receives only listed
//! names. Excluding the names that suggest credentials was rejected, because it misses names such as `MYSQL_PWD`.

use std::{env, ffi::OsString};

/// The variables that Slurm's commands need. `job.sh` removes `SLURM_JWT`: no option of `sbatch` omits it and still
/// authenticates with it.
const OF_SLURM: [&str; 4] = ["SLURM_CONF", "SLURM_CONF_SERVER", "SLURM_JWT", "SBATCH_ACCOUNT"];
/// The variables that an agent uses, or passes to its tasks.
const OF_AGENT: [&str; 11] = [
    "PATH",
    "LD_LIBRARY_PATH",
    "HOME",
    "USER",
    "LOGNAME",
    "SHELL",
    "LANG",
    "TZ",
    "TMPDIR",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
];
/// The addresses for an agent's downloads, in any case. Each can contain a password.
const ADDRESSES: [&str; 5] = ["HF_ENDPOINT", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"];
/// These prefixes would change another command's selection or format.
const DROPPED: [&str; 10] = [
    "ROWEN_",
    "SLURM_",
    "SBATCH_",
    "SRUN_",
    "SQUEUE_",
    "SCANCEL_",
    "SINFO_",
    "SCONTROL_",
    "SLURMD_",
    "CUDA_VISIBLE_DEVICES",
];

/// The environment of one of Slurm's commands. `passed` has the further names that the operator allows.
pub(crate) fn of_command(command: &str, passed: &[String]) -> Vec<(OsString, OsString)> {
    let is_kept = |(name, value): &(OsString, OsString)| {
        let name = &*name.to_string_lossy();
        match command {
            _ if OF_SLURM.contains(&name) => true,
            "sbatch" => {
                OF_AGENT.contains(&name)
                    || passed.iter().any(|one| one == name)
                    || (is_address(name) && !has_password(value))
            }
            _ => !DROPPED.iter().any(|prefix| name.starts_with(prefix)),
        }
    };
    env::vars_os().filter(is_kept).collect()
}

/// The addresses that guests do not receive because of their passwords.
pub(crate) fn withheld_addresses(passed: &[String]) -> Vec<String> {
    let names = env::vars_os().filter(|(_, value)| has_password(value));
    let names = names.filter_map(|(name, _)| name.into_string().ok());
    names.filter(|name| is_address(name) && !passed.contains(name)).collect()
}

/// Parses the value of `--pass-env`.
pub fn variable_name(text: &str) -> Result<String, &'static str> {
    let is_name = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    is_name.then(|| text.to_owned()).ok_or("use the name of a variable, without a value")
}

fn is_address(name: &str) -> bool {
    ADDRESSES.iter().any(|one| one.eq_ignore_ascii_case(name))
}

fn has_password(address: &OsString) -> bool {
    address.as_encoded_bytes().contains(&b'@')
}
