//! Transfers the leadership at an operator's request. It needs no quorum read, because the leader may be sick.

use std::time::Duration;

use rowen_api::v1;
use rowen_raft::ReplicaId;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::{
    audit::outbox::AuditOutbox,
    consensus::{health::Contact, log::Log},
    identity::principal::Principal,
};

/// Shorter than a client's first attempt. A request without a target would cause another transfer if it were retried.
const RESPONSE_LIMIT: Duration = Duration::from_millis(1_500);

/// `to` is 0 for the healthiest voter.
pub(crate) async fn run(
    log: &Log,
    audit: &AuditOutbox,
    principal: &Principal,
    to: u64,
) -> Result<v1::TransferLeadershipResponse, Status> {
    let (deadline, mut leadership) = (Instant::now() + RESPONSE_LIMIT, log.replica.leadership());
    let now = leadership.borrow().clone();
    if !now.is_leader {
        return Err(log.not_leading());
    }
    let term = now.term;
    if to == log.replica.id().0 {
        log.read().await?;
        return Ok(v1::TransferLeadershipResponse { to, leader: Some(to), term });
    }
    let _ = timeout_at(deadline, log.peers.probe(&log.replica)).await;
    let to = target(log, to)?;
    if let Some(status) = log.replica.members().into_iter().find(|one| one.member.id == to) {
        let request = v1::GetCheckpointRequest { is_chosen: true, ..Default::default() };
        let _ = timeout_at(deadline, log.peers.ask(&status.member, request)).await;
    }
    log.replica.transfer_leadership(to).await.map_err(|_| log.not_leading())?;
    audit.done(principal, &format!("transfer the leadership to {to}"));
    let elected = leadership.wait_for(|now| now.term > term && now.leader.is_some());
    let elected = timeout_at(deadline, elected).await.ok().and_then(Result::ok);
    let leader = elected.and_then(|now| Some(now.leader.as_ref()?.id.0));
    Ok(v1::TransferLeadershipResponse { to: to.0, leader, term })
}

fn target(log: &Log, to: u64) -> Result<ReplicaId, Status> {
    let survey = log.peers.survey(&log.replica);
    // If no majority answers, this leader's own link is the likely cause.
    let least = survey.quorum_round_trip().map_or(Contact::Silent, |_| Contact::Answered);
    if to == 0 {
        return survey.healthiest(least).ok_or_else(|| {
            Status::failed_precondition(match survey.others.is_empty() {
                true => "there is no other voter; add a replica first",
                false => "no other voter is healthy; see `rowen status`",
            })
        });
    }
    let to = ReplicaId(to);
    let Some((_, sample)) = survey.others.iter().find(|(id, _)| *id == to) else {
        return Err(Status::not_found(format!(
            "to: {to} is not a voter; see `rowen cluster status`"
        )));
    };
    let cause = match survey.sickness(sample) {
        _ if sample.contact < least => "it does not answer",
        Some(sickness) => sickness.cause(),
        None => return Ok(to),
    };
    Err(Status::failed_precondition(format!(
        "to: {to} cannot lead, because {cause}; choose another replica"
    )))
}
