//! Formats the jobs that have idle GPUs.

use rowen_api::v1::{IdleJob, IdleJobs};
use rowen_terminal::Printable;

use super::{
    table::{columns, number, word},
    words,
};
use crate::moment;

pub(crate) fn jobs(idle: &IdleJobs, period_ms: u64, colour: bool) -> Printable {
    if idle.jobs.is_empty() {
        return format!("No job has had idle GPUs for {}.", words::span(period_ms)).into();
    }
    let row = |job: &IdleJob| {
        vec![
            word(&job.id),
            word(&job.name),
            word(&job.user),
            word(&job.queue),
            number(format!("{}/{}", job.idle_gpus, job.gpus)),
            number(words::span(job.idle_ms)),
            word(job.stops_unix_ms.map_or("-".into(), moment::both)),
        ]
    };
    let header = ["JOB", "NAME", "USER", "QUEUE", "IDLE GPUS", "FOR", "STOPS"];
    let more = (idle.omitted > 0).then(|| format!("and {} more", idle.omitted).into());
    Printable::lines(
        [columns(&header, idle.jobs.iter().map(row).collect(), colour)].into_iter().chain(more),
    )
}
