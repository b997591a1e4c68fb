//! The `what` field of the audit log.
//!
//! This text is a stored format, not a message: it is part of the state hash, and programs filter on it. Changing it for
//! an existing command needs a [`crate::model::Feature`].

use crate::{
    access::Binding,
    command::Command,
    commerce::{
        hosting::Hosting,
        market::{Adjustment, BuyerChange, Trade},
    },
    model::{JobChange, NewLimit, Settings, tenure::step_name},
    scheduler::{
        care::Care, fillers::FillerEdit, nodes::Vouching, pods::PodCommand, steps::StepCommand,
    },
};

impl Command {
    /// The command as the audit log records it. A job's environment is omitted, because it may contain secrets.
    pub fn summary(&self) -> String {
        match self {
            Command::Tick => "move the clock".into(),
            Command::SetFabric(_) | Command::ExtendFabric(_) => "set the fabric".into(),
            Command::Joining(command) => command.summary(),
            Command::SubmitJob(spec) => format!("submit job {}", spec.name),
            Command::SubmitJobs(jobs) => format!("submit {} jobs", jobs.len()),
            Command::CancelJob(id) => format!("cancel job {id}"),
            Command::RequeueJob(id) => format!("requeue job {id}"),
            Command::RerunJob { job, .. } => format!("run job {job} again"),
            Command::SetReplicaSettings { id, .. } => {
                format!("record the settings of replica {id}")
            }
            Command::DeployFiller(spec) => format!("deploy filler {}", spec.name),
            Command::DrainFiller(id) => format!("drain filler {id}"),
            Command::RemoveFiller(id) => format!("remove filler {id}"),
            Command::CordonNode { node, reason } => format!("cordon node {node}: {reason}"),
            Command::DrainNode { node, reason } => format!("drain node {node}: {reason}"),
            Command::UndrainNode(node) => format!("undrain node {node}"),
            Command::NodeUp(report) => format!("node {} is up", report.node),
            Command::Nodes(changes) => format!("change the liveness of {} nodes", changes.len()),
            Command::NodeSilent { node, .. } => format!("node {node} is silent"),
            Command::NodeLost { node, .. } => format!("node {node} is lost"),
            Command::Report(reports) => format!("report of {} tasks", reports.len()),
            Command::CommitPlan(plan) => format!("plan of {} decisions", plan.decisions.len()),
            Command::AdmitReplica { addr, .. } => format!("admit replica {addr}"),
            Command::RemoveReplica(id) => format!("remove replica {id}"),
            Command::ForgetNode(node) => format!("forget node {node}"),
            Command::RaiseVersion { to, .. } => format!("raise the cluster version to {to}"),
            Command::SetTiming { timing, .. } => {
                format!("set the timing: node lease {} ms", timing.node_lease_ms)
            }
            Command::SettleTiming { .. } => "settle the timing".into(),
            Command::SetHealth(reports) => format!("set the health of {} parts", reports.len()),
            Command::SetQueue(spec) => format!("set queue {}", spec.name),
            Command::RemoveQueue(name) => format!("remove queue {name}"),
            Command::Reserve(spec) => format!("reserve {}", spec.name),
            Command::CancelReservation(name) => format!("cancel reservation {name}"),
            Command::Checkpoint { allocation, .. } => format!("checkpoint of {allocation}"),
            Command::Sources(report) => format!("resolve the sources of {}", report.allocation),
            Command::Hang(allocation, _) => format!("hang of {allocation}"),
            Command::AddToken { token, .. } => {
                let tenant = token.tenant.as_deref().unwrap_or_default();
                format!("add token {} for {} {tenant}", token.name, token.role.as_str())
            }
            Command::RemoveToken(name) => format!("remove token {name}"),
            Command::RevokeCertificates { identity, .. } => format!("revoke {identity}"),
            Command::ChangeJob { job, index, change } => {
                let task = index.map_or_else(String::new, |index| format!("_{index}"));
                format!("change job {job}{task}: {}", job_change(change))
            }
            Command::ChangeFiller { filler, edit } => match edit {
                FillerEdit::Canary(_) => format!("deploy a canary of filler {filler}"),
                FillerEdit::Promote => format!("promote filler {filler}"),
                FillerEdit::Rollback => format!("roll back filler {filler}"),
                FillerEdit::Restart | FillerEdit::RestartWith(_) => {
                    format!("restart filler {filler}")
                }
                FillerEdit::Scale { max, .. } => format!("scale filler {filler} to {max}"),
            },
            Command::SetSecret { name, .. } => format!("set secret {name}"),
            Command::RemoveSecret(name) => format!("remove secret {name}"),
            Command::BindUser(Binding { user, subject, issuer, .. }) => {
                format!("bind user {user} to subject {subject} of {issuer}")
            }
            Command::ReleaseUser { tenant: None, user } => format!("release user {user}"),
            Command::ReleaseUser { tenant: Some(tenant), user } => {
                format!("release user {user} of tenant {tenant}")
            }
            Command::Care(command) => care(command),
            Command::Trade(trade) => self::trade(trade),
            Command::Hosting(command) => hosting(command),
            Command::EndsTold(number) => format!("ends of jobs are told up to {number}"),
            Command::Pods(command) => match command {
                PodCommand::SetNodes(all) => format!("update {} nodes from Kubernetes", all.len()),
                PodCommand::Assign(all) => format!("assign {} pods", all.len()),
                PodCommand::Complete { job, .. } => format!("job {job} has new pods"),
                PodCommand::Replace(job, _) => format!("change the pods of job {job}"),
                PodCommand::Block { job, .. } => format!("job {job} exceeds a ResourceQuota"),
                PodCommand::Mark(all) => format!("update the pods of {} allocations", all.len()),
                PodCommand::Finish { job, .. } => format!("finish job {job}"),
                PodCommand::Resize { filler, max, .. } => format!("scale filler {filler} to {max}"),
            },
            Command::Visit(report) => format!("advance the visit of node {}", report.node),
            Command::Member(command) => command.summary(),
            Command::Partitions(command) => command.summary(),
            Command::Sites(rules) => rules.summary(),
            Command::ShareLogs(change) => change.summary(),
            Command::Accounts(command) => command.summary(),
            Command::Team(command) => command.summary(),
            Command::SetDefaults(new) => new.summary(),
            Command::Restore(command) => command.summary().into(),
            Command::Power(command) => command.summary(),
            Command::Idle(report) => format!("report job {} as idle", report.job),
            Command::MailSent(number) => format!("mail is sent up to {number}"),
            Command::Vouching(Vouching::SetEnabled(true)) => "turn witnesses on".into(),
            Command::Vouching(Vouching::SetEnabled(false)) => "turn witnesses off".into(),
            Command::Vouching(Vouching::Update(all)) => {
                format!("update the witnesses of {} nodes", all.len())
            }
            Command::Vouching(Vouching::Unreachable { node, .. }) => {
                format!("node {node} is unreachable")
            }
            Command::Step(StepCommand::Start { job, spec, .. }) => {
                format!("enter job {job}: step {}", spec.name)
            }
            Command::Step(StepCommand::Signal(id, signal)) => {
                format!("send signal {signal} to step {}.{}", id.job, id.number)
            }
            Command::Step(StepCommand::End(id, _) | StepCommand::EndMeasured(id, ..)) => {
                format!("end step {}.{}", id.job, id.number)
            }
            Command::Witness(all) => format!("witness {} requests", all.len()),
        }
    }
}

fn care(command: &Care) -> String {
    match command {
        Care::SetPolicy(policy) => {
            let names: Vec<&str> = policy.checks.iter().map(|check| &*check.name).collect();
            format!("set the health policy with the checks [{}]", names.join(", "))
        }
        Care::ResetBreaker => "reset the circuit breaker".into(),
        Care::Report(report) => format!("report checks of node {}", report.node),
        Care::Repair { node, reason, .. } => format!("repair node {node}: {reason}"),
        Care::Test(node) => format!("test node {node}"),
        Care::Trust(node) => format!("trust node {node}"),
        Care::BeginRepair(node) => format!("begin the repair of node {node}"),
        Care::EndRepair { node, .. } => format!("end the repair of node {node}"),
    }
}

fn job_change(change: &JobChange) -> String {
    let Settings {
        name,
        queue,
        priority,
        time_limit,
        throttle,
        after,
        begin_ms,
        exclude,
        nice,
        comment,
        any_site,
        restarts,
        hang_restarts,
        replicas,
    } = match change {
        JobChange::Cancel => return "cancel".into(),
        JobChange::Requeue => return "requeue".into(),
        JobChange::Hold => return "hold".into(),
        JobChange::Release => return "release".into(),
        JobChange::Signal(signal) => return format!("signal {}", signal.number),
        JobChange::Set(settings) => settings,
    };
    let limit = time_limit.map(|limit| match limit {
        NewLimit::To(None) => "no time limit".to_owned(),
        NewLimit::To(Some(ms)) => format!("time limit {} s", ms / 1_000),
        NewLimit::More(ms) => format!("time limit +{} s", ms / 1_000),
        NewLimit::Less(ms) => format!("time limit -{} s", ms / 1_000),
    });
    let parts = [
        name.as_ref().map(|name| format!("name {name}")),
        queue.as_ref().map(|queue| format!("queue {queue}")),
        priority.map(|priority| format!("priority {priority}")),
        limit,
        throttle.map(|tasks| format!("throttle {tasks}")),
        after.as_ref().map(|new| format!("dependencies ({})", new.parents.len())),
        begin_ms.map(|ms| format!("start time {ms}")),
        exclude.as_ref().map(|names| format!("excluded nodes ({})", names.len())),
        nice.map(|nice| format!("nice {nice}")),
        comment.as_ref().map(|_| "comment".to_owned()),
        any_site.map(|is_on| format!("any site {is_on}")),
        restarts.map(|limit| format!("restarts {limit}")),
        hang_restarts.map(|limit| format!("restarts after hangs {limit}")),
        replicas
            .as_ref()
            .map(|range| format!("replicas {}={}-{}", range.role, range.min, range.max)),
    ];
    format!("set {}", parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
}

fn trade(trade: &Trade) -> String {
    match trade {
        Trade::SetPrice(price) => {
            let (model, kind) = (&price.model, price.kind.as_str());
            let site =
                if price.site.is_empty() { String::new() } else { format!(" in {}", *price.site) };
            format!("set the {kind} price of {model}{site} to {} micro-dollars", price.micros)
        }
        Trade::SetRules(rules) if rules.sales.is_closed => {
            "set the rules of the market, which is closed".into()
        }
        Trade::SetRules(_) => "set the rules of the market".into(),
        Trade::SetBuyer(spec) => {
            format!("set buyer {} with {} micro-dollars of credit", spec.tenant, spec.credit_micros)
        }
        Trade::Adjust(Adjustment { tenant, micros, is_payment, .. }) => {
            let what = if *is_payment { "payment" } else { "correction" };
            format!("book a {what} of {micros} micro-dollars for {tenant}")
        }
        Trade::Remit(tenant, one) => {
            format!("book payment {} of {} micro-dollars for {tenant}", one.reference, one.micros)
        }
        Trade::Refer(tenant, one) => {
            format!("refer refund {} of {} micro-dollars for {tenant}", one.reference, one.micros)
        }
        Trade::SetStatus { tenant, status, ends_leases } => {
            let leases = if *ends_leases { ", and end its leases" } else { "" };
            format!("set buyer {tenant} to {}{leases}", status.as_str())
        }
        Trade::Exhaust(tenant) => format!("stop the running charges of {tenant}"),
        Trade::Buy(order) => format!("lease {} nodes to {}", order.nodes.len(), order.tenant),
        Trade::Extend { lease, more_ms, .. } => format!("extend lease {lease} by {more_ms} ms"),
        Trade::End { lease, waive: false } => format!("end lease {lease}"),
        Trade::End { lease, waive: true } => format!("end lease {lease} and waive the rest"),
        Trade::SetAccount { tenant, approved_micros: Some(micros), .. } => {
            format!("approve a purchase of {micros} micro-dollars for {tenant}")
        }
        Trade::SetAccount { tenant, .. } => format!("set the address of buyer {tenant}"),
        Trade::ChangeKeys { lease, add, revoke } => {
            format!("add {} and revoke {} SSH keys of lease {lease}", add.len(), revoke.len())
        }
        Trade::ChangeBuyer(BuyerChange { spec, approved_micros, address, limits, low_micros }) => {
            let approval = approved_micros
                .map(|micros| format!(", approve a purchase of {micros} micro-dollars"));
            format!(
                "set buyer {} with {} micro-dollars of credit{}{}{}{}",
                spec.tenant,
                spec.credit_micros,
                approval.unwrap_or_default(),
                if address.is_some() { ", set its address" } else { "" },
                if limits.is_some() { ", set its token limits" } else { "" },
                if low_micros.is_some() { ", set its low-credit threshold" } else { "" },
            )
        }
        Trade::ReplaceSecret(_) => "replace the secret of the market".into(),
        Trade::SetSecret(_) => "set the secret of the market".into(),
        Trade::EventsDelivered(number) => format!("lease events are delivered up to {number}"),
        Trade::Handed { lease, step, .. } => format!("{} of lease {lease}", step_name(*step)),
    }
}

fn hosting(command: &Hosting) -> String {
    match command {
        Hosting::CreateKey { tenant, name, .. } => format!("create key {name} for {tenant}"),
        Hosting::CreatePersonalKey { name, .. } => format!("create personal key {name}"),
        Hosting::SetKey { key, .. } => format!("change key {key}"),
        Hosting::RevokeKey(key) => format!("revoke key {key}"),
        Hosting::ConfirmKeys(None) => "confirm all keys".into(),
        Hosting::ConfirmKeys(Some(keys)) => {
            let keys: Vec<String> = keys.iter().map(ToString::to_string).collect();
            format!("confirm keys {}", keys.join(", "))
        }
        Hosting::SetPrice(price) if price.is_withdrawn => format!("withdraw model {}", price.model),
        Hosting::SetPrice(price) => format!(
            "set the price of model {} to {} input, {} cached and {} output micro-dollars per million tokens",
            price.model,
            price.rates.input_micros,
            price.rates.cached_micros,
            price.rates.output_micros
        ),
        Hosting::Ration { model, limits: Some(_) } => format!("ration model {model}"),
        Hosting::Ration { model, limits: None } => format!("stop rationing model {model}"),
        Hosting::Report(report) => {
            format!("report {} of gateway {}", report.number, report.gateway)
        }
        Hosting::Reserve(one) => format!(
            "reserve {} tokens per minute of model {} for {} at {} micro-dollars per hour",
            one.tokens_per_minute, one.model, one.tenant, one.hour_micros
        ),
        Hosting::Alias { name, model: Some(model) } => format!("make {name} an alias of {model}"),
        Hosting::Alias { name, model: None } => format!("remove alias {name}"),
        Hosting::AwaitAnswers(all) => format!("await the answers of {} instances", all.len()),
        Hosting::Batch(command) => command.summary(),
        Hosting::ReplaceInstance { instance, .. } => {
            format!("replace failed instance {}", instance.0)
        }
        Hosting::RollBack { instance, .. } => {
            format!("roll back the revision of failed instance {}", instance.0)
        }
        Hosting::Scale(all) => format!("autoscale {} fillers", all.len()),
    }
}
