//! Reads the cumulative resource usage of processes and the machine from /proc. The difference between two readings is
//! the usage in that interval.

use std::net::IpAddr;

use anyhow::{Context, Result};
use nix::time::{ClockId, clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;
use procfs::net::TcpState;
use procfs::process::Status;
use procfs::{CurrentSI, FromRead, KernelStats};

/// CPU seconds that all threads of a process have used, in user and kernel mode.
pub(super) fn cpu_s(pid: u32) -> Result<f64> {
    // /proc counts in ticks of 10 ms, which is too coarse for one request.
    let time = clock_getcpuclockid(Pid::from_raw(pid.cast_signed())).and_then(clock_gettime);
    let time = time.with_context(|| format!("cannot read the CPU time of process {pid}"))?;
    Ok(std::time::Duration::from(time).as_secs_f64())
}

/// CPU time of the calling thread in microseconds.
pub(super) fn cpu_us() -> f64 {
    let time =
        clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("every thread has a CPU clock");
    time.tv_sec() as f64 * 1e6 + time.tv_nsec() as f64 / 1e3
}

/// Returns the CPU time of `work` in microseconds. `dev/benches/instructions/run.sh` finds this function by its name.
#[inline(never)]
pub(super) fn counted(work: &mut dyn FnMut() -> Result<()>) -> Result<f64> {
    let begun_us = cpu_us();
    work()?;
    Ok(cpu_us() - begun_us)
}

/// CPU seconds that all processes of the machine have used.
pub(super) fn machine_cpu_s() -> Option<f64> {
    let cpu = KernelStats::current().ok()?.total;
    let interrupts = cpu.irq.unwrap_or(0) + cpu.softirq.unwrap_or(0);
    Some(seconds(cpu.user + cpu.nice + cpu.system + interrupts))
}

/// Resident memory of a process, in bytes. Fails for a zombie.
pub(super) fn resident_bytes(pid: u32) -> Result<u64> {
    let status = Status::from_file(format!("/proc/{pid}/status"))?;
    Ok(status.vmrss.with_context(|| format!("process {pid} has exited"))? * 1024)
}

/// Resident memory of a process, in MiB.
pub(super) fn resident_mib(pid: u32) -> Result<f64> {
    Ok(resident_bytes(pid)? as f64 / f64::from(1 << 20))
}

/// The highest resident memory of a process since [`reset_peak`], in MiB.
pub(super) fn peak_mib(pid: u32) -> Result<f64> {
    let status = Status::from_file(format!("/proc/{pid}/status"))?;
    Ok(status.vmhwm.with_context(|| format!("process {pid} has exited"))? as f64 / 1024.0)
}

/// Sets the peak memory of a process to its current resident memory.
pub(super) fn reset_peak(pid: u32) -> Result<()> {
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5")
        .with_context(|| format!("cannot reset the peak memory of process {pid}"))
}

/// The fewest connections that one of these servers has from simulated agents, which use the addresses 127.0.1.0/24.
pub(super) fn fewest_agent_connections(servers: &[String]) -> Result<usize> {
    let is_agent =
        |ip: IpAddr| matches!(ip, IpAddr::V4(ip) if ip.octets().starts_with(&[127, 0, 1]));
    let mut all = procfs::net::tcp()?;
    all.retain(|one| one.state == TcpState::Established && is_agent(one.remote_address.ip()));
    let count = |server: &String| {
        let server = server.parse().ok();
        all.iter().filter(|one| Some(one.local_address) == server).count()
    };
    Ok(servers.iter().map(count).min().unwrap_or(0))
}

fn seconds(ticks: u64) -> f64 {
    ticks as f64 / procfs::ticks_per_second() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_own_time_counts() {
        let own = std::process::id();
        assert!(cpu_s(own).unwrap() >= 0.0);
        assert!(resident_mib(own).unwrap() > 1.0);
        assert!(machine_cpu_s().unwrap() > cpu_s(own).unwrap());
    }
}
