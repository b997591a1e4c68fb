//! Reconstructs the earlier attempts of requeued jobs from their events, for `sacct --duplicates`.

use rowen_api::v1::{GetJobRequest, Job, JobEvent, JobState, Task};

use crate::{Command, record::Record};

/// A copy of the job for each earlier attempt that ended at or after `since_ms`, oldest first. Its nodes have no names.
pub(super) async fn earlier(
    command: &mut Command,
    jobs: &[Job],
    since_ms: u64,
) -> anyhow::Result<Vec<Job>> {
    let mut all = Vec::new();
    for record in jobs.iter().filter_map(Record::new).filter(|record| record.restarts() > 0) {
        let request = GetJobRequest { id: record.job.id.to_string(), at_leader: false };
        let events = command.client.get_job(request).await?.events;
        let found = of_events(&record, &events);
        if found.len() < record.restarts() as usize
            && found.first().is_none_or(|job| job.bound_ms > since_ms)
        {
            let (id, count) = (record.id(), found.len());
            command.say(&format!("warning: only {count} earlier attempts of job {id} are listed; `rowen job show` has its total GPU time"));
        }
        all.extend(found.into_iter().filter(|job| job.ended_ms >= since_ms));
    }
    Ok(all)
}

fn of_events(record: &Record<'_>, events: &[JobEvent]) -> Vec<Job> {
    let (mut all, mut bound_ms) = (Vec::new(), None);
    for event in events {
        match (event.why.as_ref().map_or("", |why| &why.event), bound_ms) {
            ("bound", _) => bound_ms = Some(event.at_ms),
            ("queued_again" | "next_holds", Some(start_ms)) => {
                bound_ms = None;
                let exit_code = event.why.as_ref().and_then(|why| why.number("exit_code"));
                all.push(Job {
                    state: JobState::Failed.into(),
                    why: event.why.clone(),
                    reason: event.what.clone(),
                    tasks: vec![Task::default(); record.spec.workers as usize],
                    queued_ms: start_ms,
                    bound_ms: start_ms,
                    running_ms: start_ms,
                    ended_ms: event.at_ms,
                    exit_code: exit_code.unwrap_or(0) as i32,
                    usage: None,
                    attempt_limit_ms: 0,
                    ..record.job.clone()
                });
            }
            _ => {}
        }
    }
    all.iter_mut()
        .rev()
        .zip((1..=record.restarts()).rev())
        .for_each(|(job, attempt)| job.attempt = attempt);
    all
}
