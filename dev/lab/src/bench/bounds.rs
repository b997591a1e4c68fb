//! Measures how long this machine takes to start a process and to sync a write. These times are lower bounds for any
//! scheduler.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use rowen_client::boottime_ns;

/// Milliseconds from before the fork of our own executable to its first instruction.
pub(super) fn process_starts(exe: &str, folder: &Path, count: u32) -> Result<Vec<f64>> {
    let mut samples = Vec::new();
    for _ in 0..count {
        let begun_ns = boottime_ns();
        let status = Command::new(exe)
            .args(["demo-worker", "--stamp"])
            .arg(folder)
            .env_remove("ROWEN_JOB_ID")
            .stdin(Stdio::null())
            .status()?;
        ensure!(status.success(), "demo-worker failed when run directly: {status}");
        let stamp = std::fs::read_to_string(folder.join("bare"))?;
        let stamp: u64 = stamp.parse().context("the timestamp file does not contain a number")?;
        samples.push(stamp.saturating_sub(begun_ns) as f64 / 1e6);
    }
    Ok(samples)
}

/// Milliseconds of a small append with fdatasync, the least that a log entry needs.
pub(super) fn synced_writes(folder: &Path, count: u32) -> Result<Vec<f64>> {
    let mut file = File::create(folder.join("synced"))?;
    // The file is filled with zeros first, as the log is: fdatasync then has no new size to write.
    file.write_all(&vec![0u8; count as usize * 512])?;
    file.sync_all()?;
    let mut samples = Vec::new();
    for at in 0..count {
        let begun = Instant::now();
        std::os::unix::fs::FileExt::write_all_at(&file, &[1u8; 512], u64::from(at) * 512)?;
        file.sync_data()?;
        samples.push(begun.elapsed().as_secs_f64() * 1e3);
    }
    Ok(samples)
}
