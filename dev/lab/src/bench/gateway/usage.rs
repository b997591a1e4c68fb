//! Measures the CPU time and memory of a proxy together with its child processes.

use anyhow::Result;
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use procfs::process::all_processes;

use crate::bench::proc;

/// A process and its descendants, as they were when the family was listed.
pub(super) struct Family(Vec<u32>);

impl Family {
    pub(super) fn of(pid: u32) -> Result<Family> {
        let stats = all_processes()?.flatten().filter_map(|process| process.stat().ok());
        let all: Vec<(u32, u32)> =
            stats.map(|stat| (stat.pid.cast_unsigned(), stat.ppid.cast_unsigned())).collect();
        let (mut family, mut next) = (vec![pid], 0);
        while let Some(parent) = family.get(next).copied() {
            family.extend(all.iter().filter(|(_, of)| *of == parent).map(|(child, _)| child));
            next += 1;
        }
        Ok(Family(family))
    }

    /// Returns the CPU time in microseconds. The 10 ms ticks of /proc would be too coarse for nginx.
    pub(super) fn cpu_us(&self) -> Result<f64> {
        let used = |pid: &u32| {
            let time = clock_getcpuclockid(Pid::from_raw(pid.cast_signed()))?.now()?;
            Ok(time.tv_sec() as f64 * 1e6 + time.tv_nsec() as f64 / 1e3)
        };
        self.0.iter().map(used).sum()
    }

    pub(super) fn resident_mib(&self) -> Result<f64> {
        self.0.iter().copied().map(proc::resident_mib).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_work_of_a_child_process_is_counted() {
        let script =
            r#"sh -c 'i=0; while [ $i -lt 50000 ]; do i=$((i+1)); done; echo; read x'; true"#;
        let mut command = Command::new("sh");
        let mut parent = command
            .args(["-c", script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        parent.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let (family, alone) = (Family::of(parent.id()).unwrap(), Family(vec![parent.id()]));
        assert_eq!(family.0.len(), 2);
        assert!(family.cpu_us().unwrap() > 2.0 * alone.cpu_us().unwrap());
        parent.wait().unwrap();
    }
}
