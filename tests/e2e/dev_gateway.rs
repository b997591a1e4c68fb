//! Tests that `rowen dev` starts a gateway, prints its address and restarts it.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::rig::{Dev, http_get, shared, wait};

fn is_healthy(url: &str) -> Option<String> {
    http_get(url, "/healthz").ok()
}

#[test]
fn dev_keeps_a_gateway_running_at_one_address() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let dev = Dev::start(&folder.path().join("data"), 1);
    let url = dev.ready["gateway"].as_str().unwrap().to_owned();
    let output = || std::fs::read_to_string(dev.data.with_extension("log")).unwrap();
    assert!(output().contains(&format!("{url}/v1")), "{}", output());
    wait("the gateway's catalog", 10, || is_healthy(&url));

    // `rowen dev` does not restart a process that exits within two seconds of its start.
    std::thread::sleep(std::time::Duration::from_secs(2));
    let pid = dev.ready["gateway_pid"].as_i64().unwrap();
    kill(Pid::from_raw(pid as i32), Signal::SIGKILL).unwrap();
    wait("the restart", 10, || output().contains("the gateway exited").then_some(()));
    wait("the restarted gateway's catalog", 10, || is_healthy(&url));
    dev.kill();
}
