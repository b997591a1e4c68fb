//! Applies one log entry to the state and returns its outcome. No other code changes the state.
//!
//! Each submodule handles one command or a few related commands. A handler performs all checks before it modifies the
//! state, so a rejected command has no effect.

mod access;
mod arrays;
mod bindings;
mod blocked;
mod calendar;
mod care;
mod changes;
mod conditions;
mod evidence;
mod fabric;
mod fillers;
mod gangs;
mod grow;
mod guarantees;
mod hangs;
mod health;
mod hosting;
mod idle;
mod imex;
mod instances;
mod jobs;
mod join;
mod late_ends;
mod liveness;
mod mail;
mod market;
mod nodes;
mod old_rollout;
mod peers;
mod places;
mod plans;
mod pods;
mod power;
mod probes;
mod provisional;
mod queues;
mod replicas;
mod reports;
mod rerun;
mod resume;
mod retirement;
mod revisions;
mod roles;
mod rollout;
#[cfg(test)]
mod scale_tests;
mod secrets;
mod shapes;
mod sources;
mod steps;
mod submissions;
mod swap;
mod tick;
mod timing;
mod version;
pub(crate) mod warm;
mod witnesses;

pub use probes::CACHED_FILES;

pub use rerun::Rerun;
pub use sources::SourceReport;

use crate::{
    Cluster, Command, Entry, Feature, Guest, Hosting, JobId, Meta, NodeChange, Outcome, Partitions,
    Refusal, Replan, Reply, Standing, Vouching, cluster::ENDED_JOBS, reasons::messages::NoMessages,
    requests::Seen,
};

/// The furthest that one entry can advance the clock. Without this limit, a leader whose clock is far ahead would
/// expire every time limit.
const MAX_JUMP_MS: u64 = 7 * 86_400_000;

type Answer = Result<Reply, Refusal>;

impl Cluster {
    /// Applies the entry at `index` of the log. Indices rise, but not always by one:
    /// the log also holds entries of the consensus itself.
    ///
    /// # Panics
    /// When `index` was applied before: that would be a bug of the log.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Outcome {
        assert!(index > self.meta.applied, "entry {index} was already applied");
        let _no_messages = NoMessages::enter();
        self.meta.applied = index;
        let mut outcome = Outcome::default();
        let answer = match &entry.command {
            Command::SubmitJobs(jobs) if self.has(Feature::BatchedSubmissions) => {
                Ok(self.submit_jobs(entry, jobs, &mut outcome))
            }
            _ => self.answer(entry, &mut outcome),
        };
        outcome.answer = Some(answer);
        self.verify_restored_nodes(&mut outcome);
        self.review_waivers(&entry.command);
        self.stop_unpaid_jobs(&mut outcome);
        self.tend_leases(&mut outcome);
        self.review_due(&mut outcome);
        self.tend_fillers(&mut outcome);
        Partitions::follow_leases(self);
        self.forget_ended();
        self.settle(&mut outcome);
        outcome
    }

    fn answer(&mut self, entry: &Entry, outcome: &mut Outcome) -> Answer {
        if let Some(request) = &entry.request {
            let runs_it = entry.principal.standing == Standing::RunsIt;
            let is_first = self.has(Feature::RequestReserve) && runs_it;
            match self.requests.look_up(request, self.meta.now_ms, is_first) {
                Seen::New => {}
                Seen::Answered(answer) => return answer,
                Seen::Expired => return self.turned_away(entry, Refusal::Forgotten, outcome),
                Seen::Full => return self.turned_away(entry, Refusal::ManyClients, outcome),
            }
        }
        let moved = self.advance_clock(entry.at_ms);
        // The command must find the leases as they are at its time.
        self.close_due_sums();
        crate::limits::budgets::follow_clock(self, outcome);
        self.tend_leases(outcome);
        let replan = outcome.replan;
        let answer = moved.and_then(|()| self.dispatch(entry, outcome));
        let answer = answer.map_err(|refusal| self.stored_refusal(refusal));
        if answer.is_err() {
            outcome.replan = Replan::No;
        } else if let Command::Tick
        | Command::SetQueue(_)
        | Command::SetDefaults(_)
        | Command::Reserve(_)
        | Command::ExtendFabric(_)
        | Command::SetFabric(_) = entry.command
        {
            self.tend_all_soon();
        }
        outcome.replan = outcome.replan.max(replan);
        self.audit(entry, &answer, outcome);
        if let Some(request) = &entry.request {
            let Meta { version, applied, now_ms, .. } = self.meta;
            self.requests.remember(version, applied, now_ms, request, &answer);
        }
        answer
    }

    /// Rejects an entry without examining its command. The rejection is still audited.
    fn turned_away(&mut self, entry: &Entry, why: Refusal, outcome: &mut Outcome) -> Answer {
        let answer = Err(why);
        self.audit(entry, &answer, outcome);
        answer
    }

    fn advance_clock(&mut self, at_ms: u64) -> Result<(), Refusal> {
        let now_ms = self.meta.now_ms;
        if now_ms > 0 && at_ms > now_ms + MAX_JUMP_MS {
            return Err(Refusal::ClockJumps { by_s: (at_ms - now_ms) / 1000 });
        }
        self.credit_outage(at_ms);
        self.waive_unserved_throughput(at_ms);
        self.waive_missing_instances(at_ms);
        self.note_log_gap(at_ms);
        crate::GuestTotals::skip_outage(self, at_ms);
        self.meta.now_ms = now_ms.max(at_ms);
        self.waive_unconfirmed_hours(now_ms);
        Ok(())
    }

    fn dispatch(&mut self, entry: &Entry, outcome: &mut Outcome) -> Answer {
        let command = &entry.command;
        self.since_passed(command)?;
        outcome.replan = match command {
            Command::Tick => Replan::Tick,
            Command::SubmitJob(_) => Replan::New,
            // These change nothing that a waiting job needs. Handlers that free GPUs set `replan` themselves.
            Command::Report(_)
            | Command::Checkpoint { .. }
            | Command::CommitPlan(_)
            | Command::AddToken { .. }
            | Command::RemoveToken(_)
            | Command::Team(_)
            | Command::ShareLogs(_)
            | Command::RevokeCertificates { .. }
            | Command::EndsTold(_)
            | Command::MailSent(_)
            | Command::Sources(_)
            | Command::Step(_)
            | Command::SetSecret { .. }
            | Command::RemoveSecret(_)
            | Command::BindUser(_)
            | Command::ReleaseUser { .. }
            | Command::Vouching(Vouching::Update(_) | Vouching::SetEnabled(_))
            | Command::Restore(crate::RestoreCommand::Waited { .. })
            | Command::Partitions(_)
            | Command::Accounts(_)
            | Command::Witness(_) => Replan::No,
            // A new price can change the values of fillers.
            Command::Hosting(command) if !matches!(**command, Hosting::SetPrice(_)) => Replan::No,
            _ => Replan::All,
        };
        match command {
            Command::Tick => self.tick(outcome),
            Command::SetFabric(record) => {
                self.set_fabric(&Guest::keep_in(self, record, |guest| !guest.is_absent()), outcome)
            }
            Command::ExtendFabric(record) => {
                self.extend_fabric(&Guest::keep_in(self, record, |_| true), outcome)
            }
            Command::Joining(command) => self.joining(command, outcome),
            Command::SubmitJob(spec) => self.submit_job(spec, &entry.principal, outcome),
            // In every version that has batches, `apply` has already split this one.
            Command::SubmitJobs(_) => Err(Refusal::OldVersion {
                version: self.meta.version,
                needs: Feature::BatchedSubmissions.since(),
            }),
            Command::CancelJob(id) => self.cancel_job(*id, &entry.principal, outcome),
            Command::RequeueJob(id) => self.requeue_job(*id, &entry.principal, outcome),
            Command::ChangeJob { job, index, change } => {
                self.change_job((*job, *index), change, &entry.principal, outcome)
            }
            Command::Care(command) => self.care_command(command, outcome),
            Command::Trade(trade) => self.trade(trade, &entry.principal, outcome),
            Command::Hosting(command) => self.host(command, &entry.principal, outcome),
            Command::Vouching(command) => self.vouching(command, outcome),
            Command::Step(command) => self.step_command(command, outcome),
            Command::Hang(allocation, stage) => self.hang(*allocation, *stage, outcome),
            Command::EndsTold(number) => self.ends_told(*number),
            Command::Pods(command) => self.pod_command(command, &entry.principal, outcome),
            Command::Visit(report) => report.apply(self, outcome),
            Command::Team(command) => command.apply(self, &entry.principal, outcome),
            Command::Partitions(command) => {
                command.apply(self);
                Ok(Reply::Done)
            }
            Command::Sources(report) => {
                report.apply(self, outcome);
                Ok(Reply::Done)
            }
            Command::Sites(rules) => {
                rules.apply(self);
                Ok(Reply::Done)
            }
            Command::ShareLogs(change) => Ok(change.apply(self).map(|()| Reply::Done)?),
            Command::SetDefaults(new) => Ok(new.apply(&mut self.meta).map(|()| Reply::Done)?),
            Command::Restore(command) => command.apply(self).map(|()| Reply::Done),
            Command::Power(command) => Ok(command.apply(self).map(|()| Reply::Done)?),
            Command::Accounts(command) => Ok(command.apply(self).map(|()| Reply::Done)?),
            Command::Idle(report) => self.report_idle(report, outcome),
            Command::MailSent(number) => self.mail_sent(*number),
            Command::DeployFiller(spec) => self.deploy_filler(spec, &entry.principal, outcome),
            Command::ChangeFiller { filler, edit } => {
                self.change_filler(*filler, edit, &entry.principal, outcome)
            }
            Command::SetSecret { name, sealed } => self.set_secret(name, sealed, &entry.principal),
            Command::RemoveSecret(name) => self.remove_secret(name, &entry.principal),
            Command::DrainFiller(id) => self.drain_filler(*id, false, &entry.principal, outcome),
            Command::RemoveFiller(id) => self.drain_filler(*id, true, &entry.principal, outcome),
            Command::CordonNode { node, reason } => self.cordon_node(*node, reason, outcome),
            Command::DrainNode { node, reason } => self.drain_node(*node, reason, outcome),
            Command::UndrainNode(node) => self.undrain_node(*node),
            Command::NodeUp(report) => self.node_up(report, outcome),
            Command::NodeSilent { node, came } => {
                self.node_change(&NodeChange::Silent(*node, *came), outcome)
            }
            Command::NodeLost { node, came } => {
                self.node_change(&NodeChange::Lost(*node, *came), outcome)
            }
            Command::Nodes(changes) => self.node_changes(changes, outcome),
            Command::ForgetNode(node) => self.forget_node(*node, outcome),
            Command::AdmitReplica { id, addr } => self.admit_replica(*id, addr),
            Command::RemoveReplica(id) => self.remove_replica(*id),
            Command::RaiseVersion { to, asked } => {
                let answer = self.raise_version(*to, asked)?;
                self.replace_due_peer_keys(outcome);
                Ok(answer)
            }
            Command::SetTiming { timing, granted } => self.set_timing(*timing, *granted),
            Command::SettleTiming { since } => self.settle_timing(*since),
            Command::SetHealth(reports) => self.set_health(reports, outcome),
            Command::SetQueue(spec) => self.set_queue(spec),
            Command::RemoveQueue(name) => self.remove_queue(name),
            Command::Reserve(spec) => self.reserve(spec, outcome),
            Command::CancelReservation(name) => self.cancel_reservation(name),
            Command::Report(reports) => self.report(reports, outcome),
            Command::Checkpoint { node, allocation, epoch } => {
                self.checkpoint(*node, *allocation, *epoch)
            }
            Command::CommitPlan(plan) => self.commit_plan(plan, outcome),
            Command::AddToken { secret, token } => self.add_token(*secret, token),
            Command::BindUser(binding) => self.bind_user(binding),
            Command::ReleaseUser { tenant, user } => self.release_user(tenant, user),
            Command::SetReplicaSettings { id, settings } => {
                self.set_replica_settings(*id, settings, outcome)
            }
            Command::RerunJob { job, part } => {
                self.rerun_job(*job, *part, &entry.principal, outcome)
            }
            Command::RemoveToken(name) => self.remove_token(name),
            Command::RevokeCertificates { identity, until_s } => {
                self.revoke_certificates(identity, *until_s)
            }
            Command::Witness(_) => Ok(Reply::Done), // the audit has taken its lines from the entry
        }
    }

    /// Removes the oldest finished jobs when there are too many. From version 2, a job with a large spec counts as
    /// several. Array tasks are removed immediately. All of them remain in the archive.
    fn forget_ended(&mut self) {
        for id in std::mem::take(&mut self.derived.ended_tasks) {
            self.jobs.remove(id);
        }
        let by_weight = self.has(Feature::WeightedHistory);
        while self.derived.ended.len() > ENDED_JOBS
            || by_weight && self.derived.ended_weight > ENDED_JOBS as u64
        {
            let Some((_, id)) = self.derived.ended.remove_min() else { return };
            self.drop_inputs(id);
            let job = self.jobs.remove(id).expect("the list of ended jobs is derived");
            self.derived.ended_weight -= job.spec.weight();
        }
    }

    fn live_job(&self, id: JobId) -> Result<&crate::Job, Refusal> {
        let job = self.jobs.get(id).ok_or(Refusal::JobGone(id))?;
        if job.state.ended() {
            return Err(Refusal::JobEnded(id));
        }
        Ok(job)
    }
}
