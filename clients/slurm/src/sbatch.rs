//! `sbatch`: submits a script that runs once, on the first node of its allocation.

use anyhow::{bail, ensure};
use rowen_api::v1::{Job, JobChoice, JobState};
use rowen_spec::sbatch::{Program, text_of};

use crate::{
    Command, Outcome, jobs, print,
    record::Record,
    submission::{self, Submission, base_name, with_variables},
};

pub(crate) async fn run(command: &mut Command) -> Outcome {
    let Some(mut components) = submission::parse(command, Program::Sbatch)? else { return Ok(0) };
    let mut words = components
        .last_mut()
        .map(|last| std::mem::take(&mut last.command))
        .unwrap_or_default()
        .into_iter();
    let file = words.next();
    let wrapped = components.iter().find_map(|one| one.options.text("wrap"));
    let read = |path: &str| {
        text_of(path).map_err(|problem| anyhow::anyhow!("Unable to open file {path}: {problem}"))
    };
    let (name, script) = match (wrapped, &file) {
        (Some(_), Some(_)) => bail!("Script arguments not permitted with --wrap option"),
        (Some(line), None) => {
            ("wrap", format!("#!/bin/sh\n# This script was created by sbatch --wrap.\n\n{line}\n"))
        }
        (None, Some(path)) => {
            (base_name(path), read(if path == "/dev/stdin" { "-" } else { path })?)
        }
        (None, None) => ("sbatch", read("-")?),
    };
    ensure!(!name.is_empty(), "the script's path is empty");
    let arguments =
        components.iter().map(|one| with_variables(Program::Sbatch, one.options.clone()));
    let mut job = Submission::new(command, (name, name), script, arguments.collect()).await?;
    job.spec.command = words.collect();
    if let Some(path) = &file {
        job.spec
            .slurm
            .insert("command".into(), std::path::absolute(path)?.to_string_lossy().into_owned());
    }
    let options = job.options.clone();
    if options.has("test-only") {
        return job.test(command).await;
    }
    let id = job.submit(command).await?;
    let cluster = |before: &str| {
        command.named_cluster().map(|name| format!("{before}{name}")).unwrap_or_default()
    };
    if options.has("parsable") {
        print(&format!("{id}{}\n", cluster(";")))?;
    } else if !options.has("quiet") {
        print(&format!("Submitted batch job {id}{}\n", cluster(" on cluster ")))?;
    }
    if options.has("wait") { wait(command, id).await } else { Ok(0) }
}

/// Returns the job's exit code, or the highest exit code of an array's tasks.
async fn wait(command: &mut Command, id: u64) -> Outcome {
    let job = command.client.watch_until(&id.to_string(), |job| job.ended_ms > 0).await?;
    let choice = JobChoice { ids: vec![id], ..JobChoice::default() };
    let tasks = match job.array {
        Some(_) => jobs::finished(&mut command.client, jobs::tasks_since(0, choice)).await?,
        None => Vec::new(),
    };
    Ok(tasks.iter().chain([&job]).map(exit_code).max().unwrap_or(0))
}

/// A job that did not exit by itself has the code 1.
fn exit_code(job: &Job) -> u8 {
    let code = Record::new(job).map_or(0, |record| record.exit().0);
    if job.state() == JobState::Completed { 0 } else { u8::try_from(code).unwrap_or(1).max(1) }
}
