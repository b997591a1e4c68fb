//! The message for each rejected value.

use crate::{
    messages::Words,
    model::{Unit, guard::assert_outside_apply, reasons::Problem},
};

/// What is wrong, and how to fix it. With `words`, the message also names the nodes and jobs that are in the way.
pub(crate) fn describe(problem: &Problem, words: Option<&Words<'_>>) -> (String, String) {
    assert_outside_apply();
    match problem {
        Problem::TooLong { bytes, limit } => {
            pair(format!("is {bytes} bytes long"), format!("use at most {limit} bytes"))
        }
        Problem::EmptyCommand => pair("is empty", "specify the program to run"),
        Problem::CommandTooLong { bytes, limit } => pair(
            format!("is {bytes} bytes long, including env"),
            format!("use at most {limit} bytes, or put the script in a file"),
        ),
        Problem::NulByte => pair("contains a NUL byte", "remove it"),
        Problem::TooManyVariables { count, limit } => {
            pair(format!("has {count} variables"), format!("use at most {limit}"))
        }
        Problem::InvalidVariable { name } if name.is_empty() || name.contains(['=', '\0']) => pair(
            format!("{name:?} is not a valid variable name"),
            "use a non-empty name without '=' or NUL",
        ),
        // The stored problem does not distinguish the name from the value. The name is valid, so the value is not.
        Problem::InvalidVariable { name } => {
            pair(format!("the value of {name:?} contains a NUL byte"), "remove the NUL byte")
        }
        Problem::RelativePath { path } => {
            pair(format!("{path:?} is a relative path"), "use an absolute path")
        }
        Problem::RoleHasNoTenant { role } => pair(
            format!("cannot be set for the {role} role"),
            "omit it, or use the viewer, submitter or buyer role",
        ),
        Problem::BuyerNeedsTenant => {
            pair("is required for the buyer role", "specify the buyer's tenant")
        }
        Problem::InvalidIdentity { identity } => pair(
            format!("{identity:?} is not a valid identity"),
            "use ROLE/NAME, for example agent/node-7",
        ),
        Problem::ReservationQueueMissing { queue } => {
            pair("does not exist", format!("create it with `rowen queue set {queue}`"))
        }
        Problem::StartTooSoon { earliest_s } => pair(
            "is too soon",
            format!(
                "start at least {earliest_s} s from now, so that running work gets its grace period"
            ),
        ),
        Problem::ArrayOnHold => pair("the task's whole array is on hold", "release the array"),
        Problem::TooManyTaskChanges => pair(
            "too many tasks of this array have been changed individually",
            "change the whole array instead",
        ),
        Problem::NotAnArray => {
            pair("applies only to a whole array", "specify the array without a task index")
        }
        Problem::InputsDropped => pair(
            "the script and variables of the finished job are no longer kept",
            "submit the job again",
        ),
        Problem::NoFailedTasks => {
            pair("is not an array with failed or cancelled tasks", "omit --failed")
        }
        Problem::OnlySpotShrinks => pair("only a spot lease can shrink", "omit it"),
        Problem::KeysNotManaged => {
            pair("Rowen does not run the SSH server of this lease", "change the keys on the nodes")
        }
        Problem::NoTimeLimitToExtend => {
            pair("the job has no time limit to extend", "omit the + to set one")
        }
        Problem::BatchesOff => pair("batches are turned off", "ask the operator to turn them on"),
        Problem::StorageQuota { needed_mib, limit_mib } => pair(
            format!(
                "the account's files would use {needed_mib} MiB, above its quota of {limit_mib} MiB"
            ),
            "delete files, or ask the operator to raise the quota",
        ),
        Problem::RunsPods => pair("the job runs Kubernetes pods", "use kubectl instead"),
        Problem::ReductionExceedsLimit => pair(
            "the job has no time limit that is longer than the reduction",
            "set the new limit instead",
        ),
        Problem::DependencyCycle => pair(
            "the job would wait for itself (circular job dependency)",
            "depend only on jobs that do not wait for this job",
        ),
        Problem::Roles(problem) => crate::messages::roles::problem(*problem),
        Problem::OnlyWholeArray => pair(
            "all tasks of an array have the same dependencies and start time",
            "omit the task index",
        ),
        Problem::NotSlurmJob => pair(
            "applies only to jobs that were submitted with Slurm's options",
            "change the job's priority or name instead",
        ),
        Problem::PaidQueueChange => pair(
            "cannot move a job to or from a paid queue",
            "submit the job again in the other queue",
        ),
        Problem::UnknownFailureDomain { kind } => pair(
            format!("the fabric has no failure domain {kind:?}"),
            "use node, rack, nvlink, block, pod, site, or a key of the fabric's failure_domains",
        ),
        Problem::FillerMinimumsOverGuarantee { queue, guaranteed, needed } => pair(
            format!(
                "{queue} is guaranteed {guaranteed} GPUs, but its fillers need {needed} for their minimum instances"
            ),
            format!("lower instances.min, or run `rowen queue set {queue} --guarantee {needed}`"),
        ),
        Problem::PriorityOverLimit { priority, queue, limit } => pair(
            format!("{priority} exceeds the maximum of {limit} for queue {queue}"),
            format!("use a value from 0 to {limit}"),
        ),
        Problem::UnknownGpuModel { model } => pair(
            format!("no node has GPU model {model:?}"),
            "run `rowen inventory` to list the models",
        ),
        Problem::RepeatingLease => pair("has recurring windows", "buy another lease instead"),
        Problem::OperatorsOnly => pair("can be set only by operators", "omit it"),
        Problem::TenantIsNotBuyer { queue, tenant } => pair(
            format!("{queue} is for leased nodes, and tenant {tenant} is not a buyer"),
            "use another queue or another tenant",
        ),
        Problem::QueueOfOtherTenant { queue, tenant } => pair(
            format!("{queue} does not belong to tenant {tenant}"),
            "use another queue or another tenant",
        ),
        Problem::InvalidAddress { addr } => {
            pair(format!("{addr:?} is not a valid address"), "use HOST:PORT")
        }
        // The name is not repeated, because users type the secret's value there by mistake.
        Problem::UnknownSecret { .. } => pair(
            "you have no secret with this name",
            "use a name from `rowen secret list`, or store the value with `rowen secret set NAME`",
        ),
        Problem::OverlappingRanges => {
            pair("has overlapping ranges", "start each range after the end of the previous one")
        }
        Problem::DuplicateIndex { index } => {
            pair(format!("lists index {index} twice"), "list each index once")
        }
        Problem::TooManyInterleavedRanges { limit } => pair(
            format!("has interleaved ranges that split into more than {limit} pieces"),
            "submit a separate array for each range",
        ),
        Problem::TooManyRanges { limit } => {
            pair("has too many ranges", format!("use at most {limit}"))
        }
        Problem::DescendingRange => {
            pair("has a range that is not ascending", "use a form such as 1-7 or 1-7:2")
        }
        Problem::IndexTooHigh { limit } => {
            pair("has an index that is too large", format!("use indexes from 0 to {limit}"))
        }
        Problem::TooManyTasks { count, limit } => {
            pair(format!("has {count} tasks"), format!("submit at most {limit}"))
        }
        Problem::ZeroThrottle => pair("a throttle of 0 allows no task to run", "omit %0"),
        Problem::DuplicateShape { shape } => pair(
            format!("{shape} duplicates another shape of the same kind"),
            "combine them into one",
        ),
        Problem::LimitBelowShapes { limit, gpus } => pair(
            format!("{limit} is less than the {gpus} GPUs of the guaranteed shapes"),
            "raise the limit or guarantee fewer shapes",
        ),
        Problem::TooManyDependencies { limit } => {
            pair("lists too many jobs", format!("list at most {limit}, or submit them as an array"))
        }
        Problem::TooManyPairedDependencies { limit } => {
            pair("has too many same: dependencies", format!("use at most {limit}"))
        }
        Problem::SignalBeforeStart => pair(
            "would be sent before the job starts",
            "use a time after @ that is shorter than the time limit",
        ),
        Problem::PairedJobIsNotArray => pair(
            "same: pairs the tasks of two arrays, but this job is not an array",
            "use ok: to wait for all tasks",
        ),
        Problem::PairedTaskMissing { index } => pair(
            format!("the other array has no task {index}"),
            "use the same indexes in both arrays",
        ),
        Problem::PartCount { count, limit } => {
            pair(format!("lists {count} parts"), format!("list 1 to {limit}"))
        }
        Problem::HealthAboveFull { left_milli, part } => pair(
            format!("health {left_milli} is out of range for {part}"),
            "use a value from 0 to 1000",
        ),
        Problem::PartialGpuHealth { left_milli, part } => pair(
            format!(
                "health {left_milli} is not valid for {part}, because a GPU is either up or down"
            ),
            "use 0 or 1000",
        ),
        Problem::ControlCharacter => {
            pair("contains a control character", "use a single line of text")
        }
        Problem::DuplicateNode => pair("lists a node twice", "use the nodes of a quote"),
        Problem::ReservedLeasesOnly => {
            pair("applies only to reserved leases", "add --kind reserved")
        }
        Problem::InvalidSshKey => {
            pair("is not an SSH public key", "use a file such as ~/.ssh/id_ed25519.pub")
        }
        Problem::SpotLeasesOnly => pair("applies only to spot leases", "omit it"),
        Problem::InvalidHours => pair(
            "is not a valid range of hours",
            "use two different hours from 0 to 23, for example 22-6",
        ),
        Problem::InvalidDiscount => pair("is out of range", "use a percentage from 0.01 to 99.99"),
        Problem::LabelsTooLong { bytes, limit } => pair(
            format!("are {bytes} bytes long"),
            format!("use at most {limit} bytes, for example by giving the nodes one common label"),
        ),
        Problem::EmptyModelName => pair("has an empty model name", "specify a GPU model"),
        Problem::LimitBelowGuarantee { limit, guarantee } => pair(
            format!("{limit} is less than the guarantee of {guarantee}"),
            "raise the limit or lower the guarantee",
        ),
        Problem::TenantHasNoQueue { tenant } => pair(
            format!("tenant {tenant} has no queue"),
            format!("create one with `rowen queue set QUEUE --tenant {tenant}`"),
        ),
        Problem::NodesAndShape => {
            pair("cannot be combined with a shape", "specify either nodes or a shape")
        }
        Problem::NoNodesOrShape => {
            pair("is missing", "specify nodes, or a shape such as 2xblock:16")
        }
        Problem::InvalidSecretName => {
            pair("is not a valid secret name", "use letters, digits, '.', '_' or '-'")
        }
        Problem::InvalidSecretVariable => {
            pair("is not a valid variable name", "use a name without '='")
        }
        Problem::ValueAndSecret => pair("has both a value and a secret", "remove one of them"),
        Problem::InvalidSource { source } => pair(
            format!("{source:?} is not a valid source"),
            "use an http:// or https:// URL, hf://OWNER/NAME, or an absolute path",
        ),
        Problem::InvalidFileName { name } => {
            pair(format!("{name:?} is not a valid file name"), "use a name such as model.gguf")
        }
        Problem::DuplicateFileName { name } => {
            pair(format!("two files are named {name}"), "give each file a unique name")
        }
        Problem::InvalidChecksum => {
            pair("is not a SHA-256 checksum", "use the 64 hex digits that sha256sum prints")
        }
        Problem::ModelAndModels => {
            pair("cannot be combined with resources.gpu_model", "remove one of them")
        }
        Problem::TooManyModels { count } => {
            pair(format!("lists {count} models"), "list at most 16")
        }
        Problem::EmptyModelInList => pair("contains an empty name", "remove it"),
        Problem::ExclusiveLevelTooCoarse { level } => {
            pair(format!("cannot reserve a whole {level} for one job"), "use node or nvlink")
        }
        Problem::TooManyRules { count } => pair(format!("has {count} rules"), "use at most 16"),
        Problem::RuleWithoutKey => pair("a rule has no key", "specify the label to match"),
        Problem::RuleValueCount { key, count } => {
            pair(format!("{key} has {count} values"), "list 1 to 64")
        }
        Problem::LocalityWaitWithoutPreference => pair(
            "has no effect without a preferred level",
            "set topology.preferred, or add a preferred group",
        ),
        Problem::GrowthWithoutMinimum => {
            pair("requires min_workers", "set min_workers, or omit this field")
        }
        Problem::TooManyGroups { count } => {
            pair(format!("are nested {count} levels deep"), "use each level at most once")
        }
        Problem::GroupCoarserThanRequired { level } => pair(
            format!("{level} is coarser than the required level"),
            "use a finer level, or remove the group",
        ),
        Problem::GroupsOutOfOrder { level } => pair(
            format!("{level} is not finer than the level of the enclosing group"),
            "list groups from the coarsest level to the finest",
        ),
        Problem::GroupExceedsNode { workers, gpus } => pair(
            format!("{workers} workers with {gpus} GPUs each do not fit on one node"),
            "use nvlink or a coarser level",
        ),
        Problem::DuplicateSpread { level } => {
            pair(format!("limits the workers per {level} twice"), "remove one of the limits")
        }
        Problem::SpreadSplitsGroup { workers, level, group } => pair(
            format!("a limit of {workers} workers per {level} would split groups of {group}"),
            "raise the limit to fit whole groups",
        ),
        Problem::SpreadInsideOneDomain { workers, level } => pair(
            format!(
                "a limit of {workers} workers per {level} conflicts with placing the whole job in one {level}"
            ),
            "require or prefer a coarser level",
        ),
        Problem::UnevenGroups { workers, group } => pair(
            format!("{workers} workers cannot be divided into groups of {group}"),
            format!("use a multiple of {group}"),
        ),
        Problem::PreemptibleWithGpus => pair(
            "applies only to jobs without GPUs",
            "omit it, because queues control the preemption of GPU jobs",
        ),
        Problem::FractionAndWholeGpus { gpus } => pair(
            format!("cannot be combined with {gpus} whole GPUs"),
            "omit gpus for a fraction of a GPU, or omit gpu_milli for whole GPUs",
        ),
        Problem::EmptyGpuModel => pair("is empty", "omit it to allow any model"),
        Problem::EmptyOrNul => {
            pair("is empty or contains a NUL byte", "specify a name, or omit it")
        }
        Problem::BinaryScript => pair("is not a text file", "submit a shell script"),
        Problem::UnsupportedOnLease => pair(
            "does not support spare nodes or exclusive NVLink domains",
            "omit these options on leased nodes",
        ),
        Problem::PreferredCoarserThanRequired { preferred, required } => pair(
            format!("{preferred} is coarser than the required level {required}"),
            format!("use {required} or a finer level"),
        ),
        Problem::JobExceedsNode { workers, gpus } => pair(
            format!("{workers} workers with {gpus} GPUs each do not fit on one node"),
            "require a coarser level",
        ),
        Problem::NeedsGpus => pair("applies only to jobs with GPUs", "omit it, or request GPUs"),
        Problem::PreemptibleGang => {
            pair("applies only to jobs with one worker", "request one worker, or submit an array")
        }
        Problem::FractionForGang { workers } => pair(
            format!("a GPU fraction cannot be used with {workers} workers"),
            "request one worker, or whole GPUs",
        ),
        Problem::FractionWithExclusive => {
            pair("a GPU fraction cannot be combined with nodes.exclusive", "remove one of them")
        }
        Problem::FractionWithSpares => {
            pair("a GPU fraction cannot be combined with nodes.spares", "remove one of them")
        }
        Problem::ModelNameTooLong => pair("is longer than 256 bytes", "shorten it"),
        Problem::RelativeProbePath => pair("is not an absolute URL path", "start it with /"),
        Problem::StoredScript => pair("refers to a stored script", "submit the text of the script"),
        Problem::ScriptQuota { tenant, needed_mib, limit_mib } => pair(
            format!(
                "the queued and running jobs of tenant {tenant} would use {needed_mib} MiB, above the limit of \
                 {limit_mib} MiB"
            ),
            "reuse one script across jobs, or run a script file as the command",
        ),
        Problem::MissingName => pair(
            "is missing",
            "use 1 to 63 lowercase letters, digits, '.', '_' or '-', starting and ending with a letter or digit",
        ),
        Problem::InvalidName { name } => pair(
            format!("{name:?} is not a valid name"),
            "use 1 to 63 lowercase letters, digits, '.', '_' or '-', starting and ending with a letter or digit",
        ),
        Problem::MissingJobName => pair(
            "is missing",
            "use 1 to 63 letters, digits or . _ - : + = @, starting and ending with a letter or digit",
        ),
        Problem::InvalidJobName { name } => pair(
            format!("{name:?} is not a valid name"),
            "use 1 to 63 letters, digits or . _ - : + = @, starting and ending with a letter or digit",
        ),
        Problem::UnknownParent { parent } => {
            pair(format!("there is no queue {parent}"), "use an existing queue as the parent")
        }
        Problem::QueueCycle { parent, queue } => pair(
            format!("{parent} is a descendant of {queue}"),
            "use a parent that does not create a cycle",
        ),
        Problem::QueuesTooDeep { limit } => pair(
            format!("queues would be nested more than {limit} levels deep"),
            "use a parent closer to the top level",
        ),
        Problem::TimingTooHigh { value, limit } => {
            pair(format!("{value} is too large"), format!("use at most {limit}"))
        }
        Problem::TimingOutOfRange { value, low, high } => {
            pair(format!("{value} is out of range"), format!("use a value from {low} to {high}"))
        }
        Problem::InvalidHeartbeat { value, node_lease_ms } => pair(
            format!("{value} is out of range"),
            format!("use a value from 1 to a third of node_lease_ms ({node_lease_ms})"),
        ),
        Problem::UnknownQueue { queue, choices, .. } if choices.is_empty() => pair(
            format!("there is no queue {queue}"),
            format!("create it with `rowen queue set {queue}`"),
        ),
        Problem::UnknownQueue { queue, choices, has_more } => {
            let (choices, more) = (choices.join(", "), if *has_more { " …" } else { "" });
            pair(
                format!("there is no queue {queue}"),
                format!("use one of {choices}{more}, or create it with `rowen queue set {queue}`"),
            )
        }
        Problem::AmbiguousQueue { tenant, queues } => pair(
            format!("tenant {tenant} has {} queues", queues.len()),
            format!("specify one of {}, or give them a common parent", queues.join(", ")),
        ),
        Problem::ShapeDoesNotFit { shape, domains, guaranteed } => {
            let mut problem =
                format!("{shape} does not fit; the fabric has {domains} domains at that level");
            for (at, (queue, shapes)) in guaranteed.iter().enumerate() {
                let shapes: Vec<String> = shapes.iter().map(ToString::to_string).collect();
                let separator = if at == 0 { ':' } else { ';' };
                problem +=
                    &format!("{separator} queue {queue} is guaranteed {}", shapes.join(", "));
            }
            pair(problem, "guarantee fewer shapes to this queue or to others")
        }
        Problem::ShapeUnavailable { cause } => pair(
            words.map_or("is not available at that time".into(), |words| {
                words.missing(cause).sentence
            }),
            "request fewer nodes or another time, or allow the reservation to evict jobs",
        ),
        Problem::NodeUnavailable { cause } => pair(
            words.map_or("are not available at that time".into(), |words| {
                words.barred(cause).sentence
            }),
            "choose other nodes or another time",
        ),
        Problem::Fabric { cause } => cause.describe(),
        Problem::InvalidModelName { name } if name.is_empty() => {
            pair("is empty", "specify the name that clients send as `model`")
        }
        Problem::InvalidModelName { name } => pair(
            format!("{name:?} is not a valid model name"),
            "use letters, digits and . _ - : / @ +, and start with a letter or digit",
        ),
        Problem::ExpiryInPast => pair("is in the past", "use a later time, or revoke the key"),
        Problem::NumericKeyName => {
            pair("would be mistaken for the ID of a key", "include a letter")
        }
        Problem::UnknownSite { site } => pair(
            format!("there is no site {site:?}"),
            "use a site that `rowen model list` or `rowen offers` shows",
        ),
        Problem::ServedWithoutProbe => {
            pair("is required for a served model", "add a probe, such as `http: /health`")
        }
        Problem::EngineKeyVariable => pair(
            "cannot be set for a served model, because Rowen sets it to a generated key",
            "remove the variable",
        ),
        Problem::InvalidRepository { source } => pair(
            format!("{source:?} is not a valid Hugging Face repository"),
            "use hf://OWNER/NAME or hf://OWNER/NAME@REVISION, and select files with `include`",
        ),
        Problem::DuplicateCheck => pair("another check has this name", "give each check its own"),
        Problem::DoesNotServeBuyer => pair(
            "no active filler with this name serves the model to the buyer",
            "see `rowen model list`",
        ),
        Problem::CapAndRole => pair(
            "is required for the role payments, and allowed for no other role",
            "use --role payments together with --daily-cap",
        ),
        Problem::PositiveRefund => pair("is positive in a refund", "use a negative amount"),
        Problem::EmptyPeriod => pair("is not after the start", "use a later time"),
        Problem::UnknownPowerDomain { domain } => pair(
            format!("no node is in {domain:?}"),
            "use site=NAME, or a key and a value of the fabric's failure_domains",
        ),
        Problem::NoPowerRating { model } => pair(
            format!("the watts of its {model} nodes are not declared"),
            "run `rowen power declare` first",
        ),
        Problem::RefundWithoutPayment => {
            pair("is missing", "specify the reference of the payment that this amount refunds")
        }
        Problem::IsGuest => pair(
            "is a guest, which Rowen neither tests nor repairs",
            "use `rowen node drain`, and report the fault to the site's operators",
        ),
        Problem::RunsOnGuests => pair(
            "runs on guests, which never serve reserved throughput",
            "move it to your own nodes by excluding the label `guest`, or deploy a second filler",
        ),
        Problem::NoThroughputReserved => {
            pair("the buyer has no reserved throughput for this model", "see `rowen buyer list`")
        }
        Problem::ThroughputReserved { instances } => pair(
            format!("reserved throughput needs a minimum of {instances} for the filler's model"),
            "raise the minimum, or change the reservation with `rowen model reserve`",
        ),
        Problem::ModelReserved => pair(
            "a buyer pays for reserved throughput of this model",
            "end the reservation with `rowen model reserve --off` first",
        ),
        Problem::UnpaidGpus => pair(
            "a job that is billed by the GPU-hour cannot keep GPUs that it does not request",
            "request all GPUs that the job needs, or lease whole nodes",
        ),
        Problem::HourlyWithoutGpus => pair(
            "a job that is billed by the GPU-hour needs a GPU",
            "request a GPU or a share of one",
        ),
        Problem::AboveGpuShare { most, is_memory } => pair(
            format!(
                "the GPUs of a worker that is billed by the GPU-hour include at most {most} {}",
                if *is_memory { "MiB" } else { "cores" }
            ),
            "request less, more GPUs, or a specific GPU model",
        ),
        Problem::NoticeAboveLimit { most_ms } => pair(
            format!("a job that is billed by the GPU-hour can have at most {} s", most_ms / 1_000),
            "set a shorter grace period",
        ),
        Problem::ToleranceOverLimit { queue, limit_ms } => pair(
            format!("queue {queue} allows at most {} s", limit_ms / 1_000),
            format!(
                "request less, or ask an operator to run `rowen queue set {queue} --max-tolerance TIME`"
            ),
        ),
        Problem::TimeOverLimit { queue, limit_ms } => pair(
            format!("queue {queue} allows at most {}", Unit::Ms.words(*limit_ms)),
            "request a shorter time limit, or use another queue",
        ),
        Problem::IdleStartOverLimit { queue, limit_ms } => pair(
            match limit_ms {
                0 => format!("queue {queue} allows no longer start"),
                ms => format!("queue {queue} allows at most {}", Unit::Ms.words(*ms)),
            },
            "request less, or ask an operator to raise the queue's --max-idle-start",
        ),
        Problem::InvalidLimitedUser => pair(
            "a user's name is empty, or has a space or a second /",
            "use NAME, TENANT/NAME or TENANT/*",
        ),
        Problem::MisplacedLimit => pair(
            "this limit, period or exemption does not exist for these users",
            "see `rowen queue set --help` for the limits",
        ),
        Problem::OverJobLimit { queue, kind, of_user, most, needs, left } => {
            crate::messages::limits::refusal(
                ("queue", queue),
                (*kind, *of_user),
                [*most, *needs, *left],
            )
        }
        Problem::BudgetNeedsTimeLimit { queue } => {
            crate::messages::limits::needs_time_limit("queue", queue)
        }
        Problem::Team(problem) => crate::messages::teams::problem(problem),
        Problem::AccountNotAllowed { queue, account } => pair(
            format!("queue {queue} does not accept jobs of account {account}"),
            "use another queue, or submit for a team or tenant that the queue allows",
        ),
        Problem::NoProgressDeadline => pair(
            "the job has no progress timeout, so it is never treated as hung",
            "submit it with --progress-timeout",
        ),
        Problem::BelowUsedRestarts { used } => {
            pair(format!("the job has already used {used}"), format!("use at least {used}"))
        }
        Problem::CannotBeRequeued => pair(
            "an interactive or --no-requeue job cannot continue after an interruption",
            "remove it",
        ),
        Problem::ToleranceForBuyer => pair("a buyer's job cannot have a tolerance", "remove it"),
        Problem::NoTrigger => pair("the check would never run", "list a trigger such as periodic"),
        Problem::RepositoriesOnly => pair("applies only to an hf:// repository", "remove it"),
        Problem::SingleFilesOnly => pair(
            "does not apply to a repository",
            "remove it, and pin the contents with hf://OWNER/NAME@COMMIT",
        ),
        Problem::InvalidPattern { pattern } => pair(
            format!("{pattern:?} is not a valid pattern"),
            "use a pattern such as *.safetensors",
        ),
        Problem::TokenForPath => pair("does not apply to a local path", "remove it"),
    }
}

fn pair(problem: impl Into<String>, fix: impl Into<String>) -> (String, String) {
    (problem.into(), fix.into())
}
