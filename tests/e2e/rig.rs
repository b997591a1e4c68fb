//! Shared test helpers that run `rowen`, start a `rowen dev` cluster and inspect /proc.

#[path = "poll.rs"]
mod poll;

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rowen_client::Options;
use serde_json::Value;

pub(crate) use self::poll::Poll;
pub(crate) use crate::slots::{alone, shared};

/// The binary under test.
pub(crate) const ROWEN: &str = env!("CARGO_BIN_EXE_rowen");

/// The heartbeat timeout under [`Dev`]. The default of `rowen dev` is too short for a machine that runs other tests.
pub(crate) const DEV_NODE_LEASE: Duration = Duration::from_secs(6);

/// A loopback address that no other test gets.
pub(crate) fn free_addr() -> String {
    rowen_local::free_address().unwrap().to_string()
}

/// A shell command that runs until SIGTERM, and lets the shell run its traps. It starts no further processes meanwhile.
pub(crate) const IDLE: &str = "while :; do sleep 600 & wait; done";

/// Returns the body of the response to a GET request. Any status other than 200 is an error.
pub(crate) fn http_get(addr: &str, path: &str) -> io::Result<String> {
    let addr = addr.trim_start_matches("http://");
    let mut stream = TcpStream::connect(addr)?;
    let request = format!("GET {path} HTTP/1.1\r\nhost: {addr}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.to_owned()),
        _ => Err(io::Error::other(format!("the response is {response:?}"))),
    }
}

/// Reports that a test or a part of it cannot run. CI fails unless it allows a skip of this name.
pub(crate) fn skip(name: &str, reason: &str) {
    // libtest would capture the output of `eprintln!`.
    io::stderr().write_all(format!("!!! SKIPPED {name}: {reason}\n").as_bytes()).unwrap();
}

/// Creates an executable script. If this process wrote it, a child that another test is starting could inherit the open
/// file, and running the script would fail with `ETXTBSY`.
pub(crate) fn write_script(path: &Path, text: &str) {
    let write = r#"printf %s "$0" >"$1" && chmod 755 "$1""#;
    assert!(Command::new("sh").args(["-c", write, text]).arg(path).status().unwrap().success());
}

/// A cluster under `rowen dev`.
pub(crate) struct Dev {
    child: Child,
    pub(crate) data: PathBuf,
    pub(crate) addr: String,
    /// The content of `--ready-file`: addresses and process ids.
    pub(crate) ready: Value,
}

impl Dev {
    /// Starts a cluster on the folder `data`, or resumes the one in it, and waits until every node is up.
    pub(crate) fn start(data: &Path, nodes: u32) -> Dev {
        Dev::start_with_env(data, nodes, &[])
    }

    /// Like [`Dev::start`], with additional environment variables for `rowen dev` only.
    pub(crate) fn start_with_env(data: &Path, nodes: u32, env: &[(&str, &str)]) -> Dev {
        let ready_file = data.with_extension("ready");
        let _ = std::fs::remove_file(&ready_file);
        let log = std::fs::File::create(data.with_extension("log")).unwrap();
        let mut child = Command::new(ROWEN)
            .args(["dev", "--nodes", &nodes.to_string(), "--data"])
            .arg(data)
            .args(["--listen", "127.0.0.1:0"])
            .args(["--node-lease-ms", &DEV_NODE_LEASE.as_millis().to_string()])
            .arg("--ready-file")
            .arg(&ready_file)
            .envs(env.iter().copied())
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let ready = wait("rowen dev to be ready", 60, || {
            if let Some(status) = child.try_wait().unwrap() {
                let said = std::fs::read_to_string(data.with_extension("log")).unwrap();
                panic!("rowen dev ended ({status}): {said}");
            }
            std::fs::read(&ready_file).ok()
        });
        let ready: Value = serde_json::from_slice(&ready).unwrap();
        let addr = ready["addr"].as_str().unwrap().to_string();
        Dev { child, data: data.to_path_buf(), addr, ready }
    }

    /// Runs `rowen` with these arguments against the cluster.
    pub(crate) fn rowen(&self, args: &[&str]) -> Output {
        Command::new(ROWEN).args(args).env("ROWEN_ADDR", &self.addr).output().unwrap()
    }

    pub(crate) fn poll(&self) -> Poll {
        Poll(Options { addrs: vec![self.addr.clone()], ..Options::default() })
    }

    /// Runs a command that must succeed.
    pub(crate) fn done(&self, args: &[&str]) {
        let output = self.rowen(args);
        assert!(output.status.success(), "{args:?}: {}", text(&output.stderr));
    }

    /// Runs a command that must succeed, and returns its answer as JSON.
    pub(crate) fn json(&self, args: &[&str]) -> Value {
        let output = self.rowen(&[args, &["-o", "json"]].concat());
        assert!(output.status.success(), "{args:?}: {}", text(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Submits a job and returns its id. `code` is the exit code that `submit` must have.
    pub(crate) fn submit(&self, code: i32, args: &[&str]) -> String {
        let output = self.rowen(&[&["submit", "--parsable"], args].concat());
        assert_eq!(output.status.code(), Some(code), "{args:?}: {}", text(&output.stderr));
        let id = text(&output.stdout);
        assert!(id.parse::<u64>().is_ok(), "no job id: {id:?}");
        id
    }

    pub(crate) fn wait_state(&self, job: &str, state: &str) -> Value {
        let mut last = Value::Null;
        let found = wait_for(30, || {
            last = self.poll().job(job);
            (last["state"] == state).then(|| last.clone())
        });
        found.unwrap_or_else(|| panic!("job {job} is never {state}: {last:#}"))
    }

    /// Ends the cluster as Ctrl-C does. No process may be left.
    pub(crate) fn stop(mut self) {
        self.end(Signal::SIGINT);
        assert!(self.child.wait().unwrap().success());
        assert_eq!(processes_of(&self.data), Vec::<String>::new());
    }

    /// Ends `rowen dev` by SIGKILL. It cannot clean up, so its guard must end all processes.
    pub(crate) fn kill(mut self) {
        self.end(Signal::SIGKILL);
        wait("the guard to end every process", 15, || {
            processes_of(&self.data).is_empty().then_some(())
        });
    }

    fn end(&mut self, signal: Signal) {
        kill(Pid::from_raw(self.child.id() as i32), signal).unwrap();
        wait("rowen dev to end", 20, || self.child.try_wait().unwrap());
    }
}

impl Drop for Dev {
    // A failed test must not leave a cluster behind.
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = kill(Pid::from_raw(self.child.id() as i32), Signal::SIGTERM);
            let _ = self.child.wait();
        }
    }
}

/// Command lines of the living processes that have `dir` in their arguments, or their task folder in it.
pub(crate) fn processes_of(dir: &Path) -> Vec<String> {
    let dir = dir.to_str().unwrap();
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").unwrap().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|n| n.parse::<u32>().ok()) else {
            continue;
        };
        let read = |file: &str| {
            text(&std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default())
                .replace('\0', " ")
        };
        let (arguments, environment) = (read("cmdline"), read("environ"));
        let tasks = format!("ROWEN_TASK_DIR={dir}");
        let mine = pid == std::process::id();
        if !mine && (arguments.contains(dir) || environment.contains(&tasks)) {
            found.push(format!("{pid} {arguments}"));
        }
    }
    found
}

/// Whether the process lives (a zombie does not).
pub(crate) fn lives(pid: u32) -> bool {
    std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|arguments| !arguments.is_empty())
}

/// How many times longer than an idle machine a busy one may take. Only a test that fails takes longer because of it.
pub(crate) const PATIENCE: u64 = 5;

/// Waits until `look` finds something, for `seconds` on an idle machine.
pub(crate) fn wait<T>(what: &str, seconds: u64, look: impl FnMut() -> Option<T>) -> T {
    let patience = seconds * PATIENCE;
    wait_for(seconds, look).unwrap_or_else(|| panic!("waited {patience} s in vain for {what}"))
}

/// Like [`wait`], but returns `None` after the timeout.
///
/// To leave the CPU to other tests, the pause grows with the duration of a look, which is
/// longer on a busy machine, and with the time that has passed.
pub(crate) fn wait_for<T>(seconds: u64, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(seconds * PATIENCE) {
        let look_start = Instant::now();
        if let Some(found) = look() {
            return Some(found);
        }
        let pause = look_start.elapsed() * 3 + start.elapsed() / 8;
        std::thread::sleep(pause.clamp(Duration::from_millis(10), Duration::from_millis(500)));
    }
    None
}

/// Prints the last lines of every process, which may show why a test failed.
#[expect(clippy::print_stderr, reason = "shown by the test runner where the test has failed")]
pub(crate) fn show_logs(folder: &Path) {
    for entry in std::fs::read_dir(folder).unwrap().flatten() {
        let path = entry.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            let short = |line: &&str| line.chars().take(300).collect::<String>();
            let last: Vec<String> = lines.iter().rev().take(15).rev().map(short).collect();
            eprintln!("--- {}\n{}", path.display(), last.join("\n"));
        }
    }
}

/// The code of the error that the cluster returned, from the standard error of a command that ran with `-o json`.
pub(crate) fn error_code(stderr: &str) -> String {
    let last: Value = stderr.lines().last().and_then(|line| line.parse().ok()).unwrap_or_default();
    let code = last["error"]["code"].as_str();
    code.unwrap_or_else(|| panic!("no error code in {stderr:?}")).to_owned()
}

/// Whether the output of `job show` has an event whose `why` contains all of these fields.
pub(crate) fn has_event(job: &Value, fields: &Value) -> bool {
    let fields = fields.as_object().unwrap();
    let matches = |event: &Value| fields.iter().all(|(key, value)| event["why"][key] == *value);
    job["events"].as_array().unwrap().iter().any(matches)
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim().to_string()
}
