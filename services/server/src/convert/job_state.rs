//! Converts the state of a job or a replica.

use rowen_api::v1;
use rowen_state::scheduler::jobs::JobState;

/// The state of a job as the protocol has it.
pub fn job_state_to_proto(state: JobState) -> v1::JobState {
    match state {
        JobState::Queued => v1::JobState::Queued,
        JobState::Holding => v1::JobState::Holding,
        JobState::Starting => v1::JobState::Starting,
        JobState::Running => v1::JobState::Running,
        JobState::Stopping => v1::JobState::Stopping,
        JobState::Completed => v1::JobState::Completed,
        JobState::Failed => v1::JobState::Failed,
        JobState::Cancelled => v1::JobState::Cancelled,
    }
}
