//! The forms that create, change and remove queues.

use rowen_api::v1::{self, guarded_request::Kind};
use rowen_rest::Error;
use rowen_spec::duration_text;
use rowen_spec::requests::QueueRequest;
use rowen_views::words;
use rowen_views::{QueueLimitsView, QueueView, some};
use tonic::Status;

use crate::{
    form::{Field, Form, review, review_with},
    visit::{Reply, Result, Visit},
};

async fn all(visit: &Visit) -> Result<Vec<v1::Queue>> {
    Ok(visit.call.queues().list_queues(v1::ListQueuesRequest {}).await?.into_inner().queues)
}

fn find<'a>(all: &'a [v1::Queue], name: &str) -> Option<&'a v1::Queue> {
    all.iter().find(|queue| queue.spec.as_ref().is_some_and(|spec| spec.name == name))
}

fn fields(queue: &v1::Queue) -> Vec<Field> {
    let (own, line) = (QueueView::new(queue), Field::line);
    let (policy, span, list) = (
        &own.policy,
        |ms: Option<u64>| ms.map(duration_text),
        |all: &[String]| Some(all.join(", ")),
    );
    let value = queue.spec.as_ref().and_then(|spec| spec.replica_value?.micros);
    let mut all = vec![
        Field::heading(
            "Capacity",
            "The queue can always reclaim its guarantee. It borrows idle GPUs up to its limit, in proportion to its weight.",
        ),
        line("Guaranteed GPUs", "guarantee", "0").editing(some(own.guarantee_gpus), "0"),
        line("GPU limit", "limit", "None").editing(own.limit_gpus, "none"),
        line("GPU limit for each user", "user-limit", "None").editing(own.user_limit_gpus, "none"),
        line("GPUs that others may borrow", "lend", "All").editing(own.lend_gpus, "all"),
        line("Fair-share weight", "weight", "1").editing(some(own.weight.into()), "1"),
        line("Guaranteed shapes", "guarantee-shape", "None, or such as 1xblock")
            .editing(list(&own.guaranteed_shapes), "none"),
        Field::heading("Access", "Who can use the queue, and on which nodes."),
        line("Parent queue", "parent", "None").editing(own.parent.as_ref(), "none"),
        line("Members", "members", "All, or such as ann, @staff, team:nlp")
            .editing(list(&own.members), "all"),
        line("Only for tenant", "tenant", "Any").editing(own.tenant.as_ref(), "none"),
        line("Only on nodes with labels", "nodes", "Any, or such as site=fra")
            .editing(list(&own.nodes), "none"),
        line("Allowed accounts", "allow-accounts", "All")
            .editing(list(&policy.allow_accounts), "all"),
        line("Denied accounts", "deny-accounts", "None")
            .editing(list(&policy.deny_accounts), "none"),
        Field::heading(
            "Order and preemption",
            "Priority comes first, and the order decides between equal priorities.",
        ),
        Field::choice("Order", "order", &["fifo", "shortest"]).editing(Some(&own.order), "fifo"),
        Field::choice("Jobs preempt each other", "preempts", &["false", "true"])
            .editing(Some(own.preempts), "false"),
        line("Run time before preemption", "min-run", "0s")
            .editing(span(some(own.min_run_ms)), "0s"),
        line("Highest priority", "max-priority", "1000").editing(own.max_priority, "none"),
        line("Value of extra replicas, $/GPU-hour", "replica-value", "2")
            .editing(value.map(words::dollars), "none"),
        Field::heading(
            "Time limits and defaults",
            "A default applies to jobs that do not set the value.",
        ),
        line("Maximum time", "max-time", "None, or such as 2d")
            .editing(span(policy.max_time_ms), "none"),
        line("Default time", "default-time", "The maximum")
            .editing(span(policy.default_time_ms), "none"),
        line("Warn idle jobs after", "idle-warn", "Half of the next value")
            .editing(span(policy.idle_warn_ms), "none"),
        line("Cancel idle jobs after", "idle-stop", "Never, or such as 2h")
            .editing(span(policy.idle_stop_ms), "none"),
        line("Idle GPU: utilization up to (%)", "idle-threshold", "0")
            .editing(policy.idle_threshold_percent, "none"),
        line("Idle job: share of its GPUs (%)", "idle-share", "100")
            .editing(policy.idle_gpus_percent, "none"),
        line("Longest idle start", "max-idle-start", "None, or such as 1h")
            .editing(span(policy.max_idle_start_ms), "none"),
        line("Jobs that checkpoint on notice: up to GPUs", "checkpoint-on-notice-gpus", "None")
            .editing(policy.checkpoint_on_notice_gpus, "none"),
        line("Default CPUs per GPU", "default-cpus-per-gpu", "None")
            .editing(policy.default_cpus_per_gpu, "none"),
        line("Default memory per GPU", "default-mem-per-gpu", "None, or such as 64GiB")
            .editing(policy.default_memory_per_gpu_mib.map(words::memory), "none"),
        Field::heading(
            "Limits on jobs and GPU-hours",
            "They include the queues below this one. With a budget, every job with GPUs needs a time limit.",
        ),
    ];
    all.extend(limit_fields(&own.limits));
    let users = Field::lines(
        "Other limits for single users, one on each line",
        "for-user",
        "Such as ann:gpus=4,budget=500/month",
    );
    all.push(users.editing(Some(own.limits.user_limits.join("\n")), "nobody:default"));
    all
}

/// The limits that queues and teams share.
pub(super) fn limit_fields(limits: &QueueLimitsView) -> Vec<Field> {
    let line = Field::line;
    vec![
        line("Running jobs in total", "max-running", "Any").editing(limits.max_running, "none"),
        line("Running jobs for each user", "user-max-running", "Any")
            .editing(limits.user_max_running, "none"),
        line("Submitted jobs in total", "max-submitted", "Any")
            .editing(limits.max_submitted, "none"),
        line("Submitted jobs for each user", "user-max-submitted", "Any")
            .editing(limits.user_max_submitted, "none"),
        line("GPUs of one job", "max-job-gpus", "Any").editing(limits.max_job_gpus, "none"),
        line("Nodes of one job", "max-job-nodes", "Any").editing(limits.max_job_nodes, "none"),
        line("GPU-hours in total", "budget", "Any, or such as 5000/month")
            .editing(limits.budget.as_ref(), "none"),
        line("GPU-hours for each user", "user-budget", "Any, or such as 500/month")
            .editing(limits.user_budget.as_ref(), "none"),
        Field::choice("Jobs over a budget", "over-budget", &["wait", "borrow"])
            .editing(Some(&limits.over_budget), "wait"),
    ]
}

pub(super) async fn create(visit: &Visit) -> Result<Reply> {
    let mut fields = fields(&v1::Queue::default());
    fields.insert(0, Field::line("Name", "name", ""));
    run(visit, Form::new("New queue", &["queues"], fields), &all(visit).await?, None).await
}

pub(super) async fn edit(visit: &Visit, name: &str) -> Result<Reply> {
    let all = all(visit).await?;
    let queue =
        find(&all, name).ok_or_else(|| Status::not_found(format!("there is no queue {name}")))?;
    run(visit, Form::new(format!("Queue {name}"), &["queues"], fields(queue)), &all, Some(name))
        .await
}

async fn run(visit: &Visit, form: Form, all: &[v1::Queue], edited: Option<&str>) -> Result<Reply> {
    let form =
        form.intro("An empty time, default or account list is inherited from the parent queue.");
    let name = edited.unwrap_or(visit.field("name"));
    form.run(
        visit,
        Box::pin(async {
            let old = find(all, name).cloned().unwrap_or_default();
            if edited.is_none() && old.spec.is_some() {
                return Err(Error::invalid(
                    "name",
                    "a queue with this name exists; edit it instead",
                )
                .into());
            }
            let (settings, mut spec) =
                (form.request::<QueueRequest>(visit)?, old.spec.unwrap_or_default());
            // The field lists all users, so those that it omits lose their limits.
            if !form.change(visit, "for-user").is_empty() {
                spec.limits.iter_mut().for_each(|limits| limits.users.clear());
            }
            let warnings = settings.warnings().into_iter().map(str::to_owned).collect();
            let spec = Some(settings.apply(name, spec));
            let request = v1::SetQueueRequest { request: visit.call.request.clone(), spec };
            review_with(visit, Kind::SetQueue(request.clone()), Vec::new(), warnings).await?;
            visit.call.queues().set_queue(request).await?;
            form.done(&[])
        }),
    )
    .await
}

pub(super) async fn remove(visit: &Visit, name: &str) -> Result<Reply> {
    let form = Form::new(format!("Remove queue {name}"), &["queues"], Vec::new()).button("Remove");
    form.run(
        visit,
        Box::pin(async {
            let request = v1::RemoveQueueRequest {
                request: visit.call.request.clone(),
                name: name.to_owned(),
            };
            review(visit, Kind::RemoveQueue(request.clone()), Vec::new()).await?;
            visit.call.queues().remove_queue(request).await?;
            form.done(&[])
        }),
    )
    .await
}
