//! Reads the facts about a machine. All files are read below a root directory, so that tests can supply their own.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use rowen_agent::discover::{Discovery, discover};
use tokio::{process::Command, time::timeout};

const FILE_BYTES: u64 = 1 << 20;
/// `nvidia-smi` takes seconds without persistence mode, and never returns if the driver hangs.
const COMMAND_LIMIT: Duration = Duration::from_secs(60);
/// The `PATH` of a systemd service, which is what the agent has.
const PROGRAM_DIRS: [&str; 6] =
    ["usr/local/sbin", "usr/local/bin", "usr/sbin", "usr/bin", "sbin", "bin"];
/// In order of precedence.
const SYSTEMD_DIRS: [&str; 5] =
    ["etc/systemd", "run/systemd", "usr/local/lib/systemd", "usr/lib/systemd", "lib/systemd"];

/// A machine, as the checks see it.
#[derive(Debug, Default)]
pub(crate) struct Machine {
    pub(super) root: PathBuf,
    /// The GPUs that the agent would find.
    pub(super) discovery: Discovery,
    /// One line of `nvidia-smi` for each GPU: its index and its clock event reasons.
    pub(super) smi: Option<String>,
    /// Whether the kernel regards the system clock as synchronized.
    pub(super) is_synchronized: Option<bool>,
}

impl Machine {
    /// Queries this machine's GPU driver and clock.
    pub(crate) async fn probe(root: PathBuf) -> io::Result<Machine> {
        let discovery = discover(&std::env::current_exe()?).await;
        // Recent drivers have renamed the last field, but only the old name works with all of them.
        let query = "--query-gpu=index,clocks_throttle_reasons.active";
        let smi = output("nvidia-smi", &[query, "--format=csv,noheader"]).await;
        let clock = output("timedatectl", &["show", "--property=NTPSynchronized", "--value"]).await;
        let is_synchronized = clock.map(|answer| answer.trim() == "yes");
        Ok(Machine { root, discovery, smi, is_synchronized })
    }

    pub(super) fn path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    pub(super) fn exists(&self, path: &str) -> bool {
        self.path(path).exists()
    }

    /// The trimmed text of a file.
    pub(super) fn try_read(&self, path: &str) -> io::Result<String> {
        let mut bytes = Vec::new();
        File::open(self.path(path))?.take(FILE_BYTES).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
    }

    /// The trimmed text of a file, which is empty if the file cannot be read.
    pub(super) fn read(&self, path: &str) -> String {
        self.try_read(path).unwrap_or_default()
    }

    /// The names in a directory.
    pub(super) fn list(&self, dir: &str) -> BTreeSet<String> {
        let entries = fs::read_dir(self.path(dir)).into_iter().flatten().flatten();
        entries.flat_map(|entry| entry.file_name().into_string()).collect()
    }

    pub(super) fn is_running(&self, program: &str) -> bool {
        // The kernel keeps 15 bytes of a process name.
        let name = program.get(..15).unwrap_or(program);
        let mut pids = self.list("proc").into_iter().filter(|pid| pid.parse::<u32>().is_ok());
        pids.any(|pid| self.read(&format!("proc/{pid}/comm")) == name)
    }

    pub(super) fn has_program(&self, name: &str) -> bool {
        PROGRAM_DIRS.iter().any(|dir| self.exists(&format!("{dir}/{name}")))
    }

    /// The text of a systemd file, such as `logind.conf`, followed by its drop-ins in the order in which they apply.
    pub(super) fn systemd_file(&self, name: &str) -> String {
        let main = SYSTEMD_DIRS.iter().find_map(|dir| self.try_read(&format!("{dir}/{name}")).ok());
        let mut drop_ins = BTreeMap::new();
        for dir in SYSTEMD_DIRS.map(|dir| format!("{dir}/{name}.d")) {
            for file in self.list(&dir) {
                if Path::new(&file).extension().is_some_and(|extension| extension == "conf") {
                    let text = self.read(&format!("{dir}/{file}"));
                    drop_ins.entry(file).or_insert(text);
                }
            }
        }
        main.into_iter().chain(drop_ins.into_values()).collect::<Vec<_>>().join("\n")
    }
}

/// The last value that a systemd file or an environment file assigns to `key`, without its quotes.
pub(crate) fn assigned(text: &str, key: &str) -> Option<String> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
    let joined = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
    let mut pairs = joined.lines().filter_map(|line| line.split_once('='));
    let (_, value) = pairs.rfind(|(name, _)| name.trim() == key)?;
    Some(value.trim().trim_matches(['"', '\'']).to_owned())
}

/// Whether a value is one of the usual spellings of true.
pub(super) fn is_true(value: &str) -> bool {
    ["1", "y", "yes", "t", "true", "on"].iter().any(|word| value.eq_ignore_ascii_case(word))
}

/// The standard output of a command, if it succeeds in time.
async fn output(program: &str, args: &[&str]) -> Option<String> {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(COMMAND_LIMIT, command.output()).await.ok()?.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}
