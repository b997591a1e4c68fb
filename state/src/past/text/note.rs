//! The text that cluster versions 1 and 2 store for a job's reason and events. Frozen: see the parent module.
//!
//! Only the causes that apply itself produces are here. The planner's causes reach these versions as text in the log.

use crate::{
    Cluster,
    model::{
        Earlier,
        reasons::{Loss, Moment, Note, Out, Why},
    },
    past::text::{job, later, node, reservation},
    scheduler::jobs::Job,
};

/// The text of a note about `job`. An event (`is_event`) also states what happened, while a reason only states why.
pub(crate) fn note(view: &Cluster, job: &Job, note: &Note, is_event: bool) -> String {
    let (why, happened): (&Why, String) = match note {
        Note::Said(text) => return text.clone(),
        Note::Submitted if !is_event => return "waits for the next plan".into(),
        Note::Submitted => {
            let (workers, gpus) = (job.spec.workers, job.spec.resources.gpus);
            return match job.spec.resources.gpu_milli {
                Some(milli) => format!("submitted: {workers} × {milli} of 1000 of a GPU"),
                None => format!("submitted: {workers} × {gpus} GPUs"),
            };
        }
        Note::Runs => return if is_event { "all tasks are up" } else { "" }.into(),
        Note::Stops(why) => return format!("stopping: {}", cause(view, why)),
        Note::QueuedAgain(why) => return format!("queued again: {}", cause(view, why)),
        Note::Keeps { places, of } => {
            return format!("keeps {places} of {of} places for its next attempt");
        }
        Note::CancelledLate(_) => return "cancelled while it was stopping".into(),
        Note::Ended(why) => return cause(view, why),
        Note::Waits(wait) => (&wait.why, "waits".into()),
        Note::Holds { others, why } if !view.has(Earlier::GangPreemption) => {
            (why, format!("holds GPUs, {others} fillers have notice"))
        }
        Note::Holds { others: 0, why } => (why, "holds GPUs".into()),
        Note::Holds { others: 1, why } => (why, "holds GPUs that another leaves".into()),
        Note::Holds { others, why } => (why, format!("holds GPUs that {others} others leave")),
        Note::Bound { attempt, why } => (why, format!("attempt {attempt} bound")),
        Note::Released(why) => (why, "the hold was released".into()),
        Note::NextReleased(why) => (why, "the hold of its next attempt was released".into()),
        Note::Complete(why) => (why, "its next attempt has all its places".into()),
        Note::NextHolds(why) => (why, "its next attempt has GPUs held".into()),
        note => return later(note),
    };
    if is_event { format!("{happened}: {}", cause(view, why)) } else { cause(view, why) }
}

fn cause(view: &Cluster, why: &Why) -> String {
    let name = |id: &_| node(view, *id);
    let detail =
        |message: &str| if message.is_empty() { String::new() } else { format!(": {message}") };
    match why {
        Why::Said(text) => text.clone(),
        Why::Clear { after_ms, plan } => {
            format!("its GPUs are clear after {after_ms} ms (plan at index {plan})")
        }
        Why::WorkerFailed { rank, node, exit_code, message, .. } => {
            format!("worker {rank} on {} ended with {exit_code}{}", name(node), detail(message))
        }
        Why::WorkerLost { rank, node, how } => {
            let how = match how {
                Loss::Reported(message) => format!(" was lost{}", detail(message)),
                how => format!(": {}", loss(how)),
            };
            format!("worker {rank} on {}{how}", name(node))
        }
        Why::NodeLost(node) => format!("{} was lost", name(node)),
        Why::NodeOut { node, how: Out::Silent } => format!("{} is silent", name(node)),
        Why::NodeOut { node, how: Out::Cordoned } => format!("{} is cordoned", name(node)),
        Why::NodeOut { node, how: Out::Drained } => format!("{} is drained", name(node)),
        Why::NodeOut { node, how: Out::SetAside } => format!("{} is set aside", name(node)),
        Why::GpuDown { node, gpu, message } => {
            format!("GPU {gpu} of {} is down{}", name(node), detail(message))
        }
        Why::TimeLimit { limit_s } => format!("ran over its time limit of {limit_s} s"),
        Why::EvictedFor(id) => format!("evicted for {}", job(view, *id)),
        Why::WindowBegins(id) => format!("{} begins", reservation(view, *id)),
        Why::Requeued(_) => "requeued by request".into(),
        Why::Cancelled { when: Moment::Waiting, .. } => "cancelled while it waited".into(),
        Why::Cancelled { when: Moment::Holding, .. } => "cancelled before it started".into(),
        Why::Cancelled { when: Moment::Running, .. } => "cancelled".into(),
        Why::Completed => "every task ended with 0".into(),
        Why::StillThere => "an evicted filler did not end in time".into(),
        Why::NodeUnfit(node) => format!("{} can no longer take it", name(node)),
        Why::UnknownAttempt(id) => {
            format!("an attempt of {} that the backup does not know may run", job(view, *id))
        }
        Why::NotGuaranteed => "a queue is guaranteed what was held".into(),
        why => later(why),
    }
}

/// The message of a lost task.
pub(crate) fn loss(how: &Loss) -> &str {
    match how {
        Loss::NodeLost => "its node was lost",
        Loss::NodeRestarted => "its node restarted",
        Loss::Forgotten | Loss::Restored => "its agent lost it",
        Loss::Reported(message) => message,
    }
}
