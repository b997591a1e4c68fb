//! Applies one log entry to the state and returns its outcome. No other code changes the state.
//!
//! This module dispatches each command to its handler, which is beside its data in a lower layer, and lists the steps
//! that follow every entry.

mod claims;
#[cfg(test)]
mod scale_tests;
mod submissions;
mod tick;
mod version;

use crate::{
    Cluster,
    cluster::Meta,
    command::{Command, Entry},
    commerce::{Commerce, hosting::Hosting, partitions::Partitions},
    model::{
        Answer, Earlier, Feature, Outcome, Replan, Reply, RequestId, Standing, guard::NoMessages,
        reasons::Refusal, requests::Seen,
    },
    scheduler::{
        guests::{Guest, GuestTotals},
        nodes::{NodeChange, Vouching},
        restored::RestoreCommand,
        teams::TeamCommand,
    },
};

/// The furthest that one entry can advance the clock. Without this limit, a leader whose clock is far ahead would
/// expire every time limit.
const MAX_JUMP_MS: u64 = 7 * 86_400_000;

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
            Command::SubmitJobs(jobs) if self.has(Earlier::BatchedSubmissions) => {
                Ok(self.submit_jobs(entry, jobs, &mut outcome))
            }
            _ => self.answer(entry, &mut outcome),
        };
        outcome.answer = Some(answer);
        Commerce::verify_restored_nodes(self, &mut outcome);
        let is_periodic = matches!(entry.command, Command::Tick | Command::SettleTiming { .. });
        Commerce::review_waivers(self, is_periodic);
        Commerce::stop_unpaid_jobs(self, &mut outcome);
        Commerce::tend_leases(self, &mut outcome);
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
            let is_first = self.has(Earlier::RequestReserve) && runs_it;
            match self.requests.look_up(request, self.meta.now_ms, is_first) {
                Seen::New => {}
                Seen::Answered(answer) => return answer,
                Seen::Expired => return self.turned_away(entry, Refusal::Forgotten, outcome),
                Seen::Full => return self.turned_away(entry, Refusal::ManyClients, outcome),
            }
        }
        let moved = self.advance_clock(entry.at_ms);
        // The command must find the leases as they are at its time.
        Commerce::close_due_sums(self);
        crate::scheduler::limits::budgets::follow_clock(self, outcome);
        Commerce::tend_leases(self, outcome);
        let replan = outcome.replan;
        let changes = self.changed_settings(entry);
        let answer = moved.and_then(|()| self.dispatch(entry, outcome));
        let answer = answer.map_err(|refusal| self.stored_refusal(refusal));
        if answer.is_err() {
            outcome.replan = Replan::No;
        } else if let Command::Tick
        | Command::SetQueue(_)
        | Command::Team(TeamCommand::Set(_))
        | Command::SetDefaults(_)
        | Command::Reserve(_)
        | Command::ExtendFabric(_)
        | Command::SetFabric(_) = entry.command
        {
            self.tend_all_soon();
        }
        outcome.replan = outcome.replan.max(replan);
        self.audit(entry, &changes, &answer, outcome);
        if let Some(request) = &entry.request {
            let Meta { version, applied, now_ms, .. } = self.meta;
            self.requests.remember(version, applied, now_ms, request, &answer);
        }
        answer
    }

    /// Rejects an entry without examining its command. The rejection is still audited.
    fn turned_away(&mut self, entry: &Entry, why: Refusal, outcome: &mut Outcome) -> Answer {
        let answer = Err(why);
        self.audit(entry, &[], &answer, outcome);
        answer
    }

    fn advance_clock(&mut self, at_ms: u64) -> Result<(), Refusal> {
        let now_ms = self.meta.now_ms;
        if now_ms > 0 && at_ms > now_ms + MAX_JUMP_MS {
            return Err(Refusal::ClockJumps { by_s: (at_ms - now_ms) / 1000 });
        }
        Commerce::credit_outage(self, at_ms);
        Commerce::waive_unserved_throughput(self, at_ms);
        Commerce::waive_missing_instances(self, at_ms);
        self.note_log_gap(at_ms);
        GuestTotals::skip_outage(self, at_ms);
        self.meta.now_ms = now_ms.max(at_ms);
        Commerce::waive_unconfirmed_hours(self, now_ms);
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
            | Command::Member(_)
            | Command::Team(
                TeamCommand::Members { .. }
                | TeamCommand::Choose { .. }
                | TeamCommand::Groups { .. },
            )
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
            | Command::Restore(RestoreCommand::Waited { .. })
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
                needs: Earlier::BatchedSubmissions.since(),
            }),
            Command::CancelJob(id) => self.cancel_job(*id, &entry.principal, outcome),
            Command::RequeueJob(id) => self.requeue_job(*id, &entry.principal, outcome),
            Command::ChangeJob { job, index, change } => {
                self.change_job((*job, *index), change, &entry.principal, outcome)
            }
            Command::Care(command) => self.care_command(command, outcome),
            Command::Trade(trade) => Commerce::trade(self, trade, &entry.principal, outcome),
            Command::Hosting(command) => Commerce::host(self, command, &entry.principal, outcome),
            Command::Vouching(command) => self.vouching(command, outcome),
            Command::Step(command) => self.step_command(command, outcome),
            Command::Hang(allocation, stage) => self.hang(*allocation, *stage, outcome),
            Command::EndsTold(number) => self.ends_told(*number),
            Command::Pods(command) => self.pod_command(command, &entry.principal, outcome),
            Command::Visit(report) => report.apply(self, outcome),
            Command::Member(command) => command.apply(self, &entry.principal, outcome),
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
            Command::Team(command) => {
                let answer = command.apply(self, &entry.principal)?;
                Commerce::follow_teams(self, command.only_user());
                Ok(answer)
            }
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
                Commerce::replace_due_peer_keys(self, outcome);
                if *to == Feature::Ledger.since() {
                    self.push_idle_thresholds(outcome);
                }
                Ok(answer)
            }
            Command::SetTiming { timing, granted } => self.set_timing(*timing, *granted),
            Command::SettleTiming { since } => self.settle_timing(*since),
            Command::SetHealth(reports) => self.set_health(reports, outcome),
            Command::SetQueue(spec) => {
                let threshold =
                    |this: &Self| this.policies(&spec.name).idle_rules().threshold_percent;
                let (before, answer) = (threshold(self), self.set_queue(spec));
                if threshold(self) != before {
                    self.push_idle_thresholds(outcome);
                }
                answer
            }
            Command::RemoveQueue(name) => self.remove_queue(name),
            Command::Reserve(spec) => self.reserve(spec, outcome),
            Command::CancelReservation(name) => self.cancel_reservation(name),
            Command::Report(reports) => self.report(reports, outcome),
            Command::Checkpoint { node, allocation, epoch } => {
                self.checkpoint(*node, *allocation, *epoch)
            }
            Command::CommitPlan(plan) => self.commit_plan(plan, outcome),
            Command::AddToken { secret, token } => {
                self.add_token(*secret, token).inspect(|_| Commerce::end_token_waiver(self, token))
            }
            Command::BindUser(binding) => self.bind_user(binding),
            Command::ReleaseUser { tenant, user } => {
                let answer = self.release_user(tenant, user)?;
                if tenant.is_none() {
                    Commerce::forget_person(self, user);
                }
                Ok(answer)
            }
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

    /// The remembered response to a request that was already applied.
    pub fn response_to(&self, request: &RequestId) -> Option<Result<Reply, Refusal>> {
        match self.requests.look_up(request, 0, false) {
            Seen::Answered(answer) => Some(answer),
            Seen::New | Seen::Expired | Seen::Full => None,
        }
    }

    /// The first remembered client whose ID starts with `prefix`.
    pub fn request_client(&self, prefix: &str) -> Option<&str> {
        self.requests.client(prefix)
    }
}
