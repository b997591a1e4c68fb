//! The text that cluster versions 1 to 3 store for a rejected value. Frozen: see the parent module.

use rowen_topology::{FabricProblem, FaultyLink};

use crate::{
    Cluster,
    model::{Part, reasons::Problem},
    past::text::{later, reservation},
};

/// What is wrong, and how to fix it.
pub(super) fn describe(view: &Cluster, problem: &Problem) -> (String, String) {
    match problem {
        Problem::TooLong { bytes, limit } => {
            pair(format!("has {bytes} bytes"), format!("use at most {limit}"))
        }
        Problem::EmptyCommand => pair("is empty", "name the program to run"),
        Problem::CommandTooLong { bytes, limit } => pair(
            format!("with env it is {bytes} bytes"),
            format!("stay below {limit}: put long scripts in a file"),
        ),
        Problem::NulByte => pair("holds a NUL byte", "remove it"),
        Problem::TooManyVariables { count, limit } => {
            pair(format!("has {count} variables"), format!("use at most {limit}"))
        }
        Problem::InvalidVariable { name } => {
            pair(format!("{name:?} cannot be set"), "use a name without '=' or NUL")
        }
        Problem::RelativePath { path } => {
            pair(format!("{path:?} is relative"), "give an absolute path")
        }
        Problem::RoleHasNoTenant { role } => pair(
            format!("is given beside the role {role}"),
            "leave it out, or choose viewer, submitter or buyer",
        ),
        Problem::BuyerNeedsTenant => pair("is missing", "say for which tenant the buyer buys"),
        Problem::InvalidIdentity { identity } => {
            pair(format!("{identity:?} is nobody"), "write ROLE/NAME, agent/node-7 say")
        }
        Problem::ReservationQueueMissing { queue } => {
            pair("does not exist", format!("add it with `rowen queue set {queue}`"))
        }
        Problem::StartTooSoon { earliest_s } => pair(
            "is too soon",
            format!("begin in {earliest_s} s or later: so long is the notice of who may be there"),
        ),
        Problem::ArrayOnHold => pair("its whole array is on hold", "release the array"),
        Problem::TooManyTaskChanges => {
            pair("too many tasks of its array were changed one by one", "change the whole array")
        }
        Problem::NoTimeLimitToExtend => pair("the job has none to add to", "leave out the +"),
        Problem::PaidQueueChange => {
            pair("cannot change to or from one that is paid for", "submit the job again")
        }
        Problem::UnknownFailureDomain { kind } => pair(
            format!("the fabric has no {kind:?}"),
            "write node, rack, nvlink, block, pod, site, or a key of failure_domains in the fabric",
        ),
        Problem::FillerMinimumsOverGuarantee { queue, guaranteed, needed } => pair(
            format!(
                "{queue} is guaranteed {guaranteed} GPUs, and the minimums of its fillers need {needed}"
            ),
            format!("lower instances.min, or run `rowen queue set {queue} --guarantee {needed}`"),
        ),
        Problem::PriorityOverLimit { priority, queue, limit } => pair(
            format!("is {priority}; queue {queue} allows {limit} at most"),
            format!("choose 0 to {limit}"),
        ),
        Problem::UnknownGpuModel { model } => pair(
            format!("no node has GPUs of the model {model:?}"),
            "name one that `rowen inventory` shows",
        ),
        Problem::RepeatingLease => pair("has repeated windows", "buy another lease for more"),
        Problem::OperatorsOnly => pair("is for operators", "leave it out"),
        Problem::TenantIsNotBuyer { queue, tenant } => pair(
            format!("{queue} is for leased nodes, and tenant {tenant} is no buyer"),
            "choose another queue, or say whose job it is",
        ),
        Problem::QueueOfOtherTenant { queue, tenant } => pair(
            format!("{queue} is not tenant {tenant}'s"),
            "choose another queue, or say whose job it is",
        ),
        Problem::InvalidAddress { addr } => {
            pair(format!("{addr:?} is no address"), "give host:port")
        }
        Problem::UnknownSecret { name } => pair(
            format!("you have no secret {name}"),
            format!("set it with `rowen secret set {name}`"),
        ),
        Problem::OverlappingRanges => {
            pair("has ranges that overlap", "begin each after the end of the last")
        }
        Problem::DuplicateIndex { index } => {
            pair(format!("has index {index} twice"), "name each index once")
        }
        Problem::TooManyInterleavedRanges { limit } => pair(
            format!("has ranges that interleave in over {limit} pieces"),
            "submit an array for each range",
        ),
        Problem::TooManyRanges { limit } => {
            pair("has too many commas", format!("write {limit} ranges at most"))
        }
        Problem::DescendingRange => pair("does not count upward", "write it like 1-7 or 1-7:2"),
        Problem::IndexTooHigh { limit } => {
            pair("has too high an index", format!("stay within 0 to {limit}"))
        }
        Problem::TooManyTasks { count, limit } => {
            pair(format!("has {count} tasks"), format!("submit {limit} at most"))
        }
        Problem::ZeroThrottle => pair("lets no task run", "leave out %0"),
        Problem::DuplicateShape { shape } => {
            pair(format!("names {shape} beside another of the kind"), "add them up")
        }
        Problem::LimitBelowShapes { limit, gpus } => pair(
            format!("{limit} is less than the {gpus} GPUs of the guaranteed shapes"),
            "raise the limit or guarantee fewer shapes",
        ),
        Problem::TooManyDependencies { limit } => {
            pair("names too many jobs", format!("name {limit} at most, or make an array of them"))
        }
        Problem::TooManyPairedDependencies { limit } => {
            pair("has same: too often", format!("write it {limit} times at most"))
        }
        Problem::SignalBeforeStart => pair(
            "would come before the job has started",
            "write a time behind @ that is shorter than the time limit",
        ),
        Problem::PairedJobIsNotArray => pair(
            "same: pairs the tasks of two arrays, and this job is no array",
            "write ok: to wait for all tasks",
        ),
        Problem::PairedTaskMissing { index } => {
            pair(format!("the other array has no task {index}"), "give both the same indexes")
        }
        Problem::PartCount { count, limit } => {
            pair(format!("has {count} parts"), format!("send 1 to {limit}"))
        }
        Problem::HealthAboveFull { left_milli, part } => pair(
            format!("{left_milli} of {part} is more than all", part = part_name(part)),
            "send 0 to 1000",
        ),
        Problem::PartialGpuHealth { left_milli, part } => pair(
            format!("{left_milli} of {part}: a GPU is up or down", part = part_name(part)),
            "send 0 or 1000",
        ),
        Problem::ControlCharacter => pair("has a control character", "write one line of text"),
        Problem::DuplicateNode => pair("has a node twice", "buy what a quote names"),
        Problem::ReservedLeasesOnly => pair("is only for reserved leases", "add --kind reserved"),
        Problem::InvalidSshKey => {
            pair("is no public key of SSH", "give a file such as ~/.ssh/id_ed25519.pub")
        }
        Problem::SpotLeasesOnly => pair("is only for spot leases", "leave it out"),
        Problem::InvalidHours => {
            pair("is no part of a day", "name two different hours from 0 to 23, as in 22-6")
        }
        Problem::InvalidDiscount => pair("is no part of the price", "give 0.01 to 99.99 %"),
        Problem::LabelsTooLong { bytes, limit } => pair(
            format!("have {bytes} bytes"),
            format!("say it with at most {limit}: give the nodes one label for all of it"),
        ),
        Problem::EmptyModelName => pair("has no name", "name a GPU model"),
        Problem::LimitBelowGuarantee { limit, guarantee } => pair(
            format!("{limit} is less than the guarantee of {guarantee}"),
            "raise the limit or lower the guarantee",
        ),
        Problem::TenantHasNoQueue { tenant } => pair(
            format!("{tenant} has no queue"),
            format!("give it one with `rowen queue set QUEUE --tenant {tenant}`"),
        ),
        Problem::NodesAndShape => {
            pair("are named beside a shape", "name nodes, or ask for a shape")
        }
        Problem::NoNodesOrShape => {
            pair("is missing", "ask for one, as in 2xblock:16, or name nodes")
        }
        Problem::InvalidSecretName => {
            pair("is no name of a secret", "use letters, digits, '.', '_' or '-'")
        }
        Problem::InvalidSecretVariable => pair("cannot be set", "use a name without '='"),
        Problem::ValueAndSecret => pair("has a value and a secret", "leave out one"),
        Problem::InvalidSource { source } => pair(
            format!("{source:?} cannot be fetched"),
            "write a URL with http:// or https://, or a whole path",
        ),
        Problem::InvalidFileName { name } => pair(
            format!("{name:?} is no name of a file"),
            "write one like model.gguf; of a folder, name each file",
        ),
        Problem::DuplicateFileName { name } => {
            pair(format!("two files are called {name}"), "give each its own")
        }
        Problem::InvalidChecksum => {
            pair("is no SHA-256", "write the 64 digits that sha256sum prints")
        }
        Problem::ModelAndModels => pair("stands beside resources.gpu_model", "keep one of them"),
        Problem::TooManyModels { count } => pair(format!("are {count}"), "name at most 16"),
        Problem::EmptyModelInList => pair("holds an empty name", "remove it"),
        Problem::ExclusiveLevelTooCoarse { level } => {
            pair(format!("would keep a whole {level} for one gang"), "choose node or nvlink")
        }
        Problem::TooManyRules { count } => pair(format!("are {count}"), "write at most 16"),
        Problem::RuleWithoutKey => pair("a rule names no key", "name the label it is about"),
        Problem::RuleValueCount { key, count } => {
            pair(format!("{key} has {count} values"), "name 1 to 64")
        }
        Problem::LocalityWaitWithoutPreference => {
            pair("waits for nothing", "add topology.preferred, or a preferred group")
        }
        Problem::GrowthWithoutMinimum => {
            pair("stands without min_workers", "add min_workers, or leave it out")
        }
        Problem::TooManyGroups { count } => {
            pair(format!("are {count} deep"), "use each level once")
        }
        Problem::GroupCoarserThanRequired { level } => pair(
            format!("{level} is coarser than the required level"),
            "the gang is inside one such domain already",
        ),
        Problem::GroupsOutOfOrder { level } => pair(
            format!("{level} stands inside a level as fine"),
            "list them outer to inner, each level finer",
        ),
        Problem::GroupExceedsNode { workers, gpus } => pair(
            format!("{workers} workers of {gpus} GPUs cannot share one node"),
            "choose nvlink or a coarser level",
        ),
        Problem::DuplicateSpread { level } => {
            pair(format!("says twice how many go in one {level}"), "keep one")
        }
        Problem::SpreadSplitsGroup { workers, level, group } => {
            pair(format!("{workers} in one {level} splits groups of {group}"), "allow whole groups")
        }
        Problem::SpreadInsideOneDomain { workers, level } => pair(
            format!("{workers} in one {level} cannot be all inside one"),
            "ask for a coarser level",
        ),
        Problem::UnevenGroups { workers, group } => pair(
            format!("{workers} workers are not whole groups of {group}"),
            format!("choose a number that {group} divides"),
        ),
        Problem::PreemptibleWithGpus => pair(
            "is for jobs without GPUs",
            "leave it out; queues say which jobs give up their GPUs",
        ),
        Problem::FractionAndWholeGpus { gpus } => pair(
            format!("stands beside {gpus} whole GPUs"),
            "leave out gpus for a share of one, or gpu_milli for whole ones",
        ),
        Problem::EmptyGpuModel => pair("is empty", "leave it out for any model"),
        Problem::EmptyOrNul => {
            pair("is empty or holds a NUL byte", "leave it out, or write a name")
        }
        Problem::BinaryScript => pair("is no text", "submit a script in a shell's language"),
        Problem::UnsupportedOnLease => pair(
            "has no spare nodes, and no NVLink domains for one job alone",
            "leave these out on leased nodes",
        ),
        Problem::PreferredCoarserThanRequired { preferred, required } => pair(
            format!("{preferred} is coarser than the required level {required}"),
            format!("choose {required} or a finer level"),
        ),
        Problem::JobExceedsNode { workers, gpus } => pair(
            format!("{workers} workers of {gpus} GPUs cannot share one node"),
            "require a coarser level",
        ),
        Problem::NeedsGpus => pair("is for jobs with GPUs", "leave it out, or ask for GPUs"),
        Problem::PreemptibleGang => {
            pair("is for jobs of one worker", "ask for one worker, or submit an array")
        }
        Problem::FractionForGang { workers } => pair(
            format!("is asked for by {workers} workers"),
            "ask for one worker, or for whole GPUs",
        ),
        Problem::FractionWithExclusive => {
            pair("is a share, and nodes.exclusive wants nobody beside it", "leave out one of them")
        }
        Problem::FractionWithSpares => {
            pair("is a share, and nodes.spares keeps whole nodes for it", "leave out one of them")
        }
        Problem::ModelNameTooLong => pair("is longer than 256 bytes", "shorten it"),
        Problem::RelativeProbePath => pair("is not a path", "begin it with /"),
        Problem::StoredScript => pair("is no text", "submit the script itself"),
        Problem::ScriptQuota { tenant, needed_mib, limit_mib } => pair(
            format!("of all jobs of {tenant} that wait or run would have {needed_mib} MiB"),
            format!(
                "stay below {limit_mib} MiB: let jobs share a script, or name its file in the command"
            ),
        ),
        Problem::MissingName => pair(
            "is missing",
            "use 1 to 63 lower-case letters, digits, '.', '_' or '-', with a letter or digit at both ends",
        ),
        Problem::InvalidName { name } => pair(
            format!("{name:?} is not a name"),
            "use 1 to 63 lower-case letters, digits, '.', '_' or '-', with a letter or digit at both ends",
        ),
        Problem::MissingJobName => pair(
            "is missing",
            "use 1 to 63 letters, digits and . _ - : + = @, with a letter or digit at both ends",
        ),
        Problem::InvalidJobName { name } => pair(
            format!("{name:?} is not a name"),
            "use 1 to 63 letters, digits and . _ - : + = @, with a letter or digit at both ends",
        ),
        Problem::UnknownParent { parent } => pair(
            format!("there is no queue {parent}"),
            "name a queue that exists and is not below it",
        ),
        Problem::QueueCycle { parent, queue } => pair(
            format!("{parent} is below {queue}"),
            "name a queue that exists and is not below it",
        ),
        Problem::QueuesTooDeep { limit } => pair(
            format!("more than {limit} queues would stand above one another"),
            "name a queue that exists and is not below it",
        ),
        Problem::TimingTooHigh { value, limit } => {
            pair(format!("is {value}"), format!("choose at most {limit}"))
        }
        Problem::TimingOutOfRange { value, low, high } => {
            pair(format!("is {value}"), format!("choose {low} to {high}"))
        }
        Problem::InvalidHeartbeat { value, node_lease_ms } => pair(
            format!("is {value}"),
            format!("choose 1 to a third of node_lease_ms ({node_lease_ms})"),
        ),
        Problem::UnknownQueue { queue, choices, has_more } => {
            let (choices, more) = (choices.join(", "), if *has_more { " …" } else { "" });
            pair(
                format!("there is no queue {queue}"),
                format!("choose {choices}{more}, or add it with `rowen queue set {queue}`"),
            )
        }
        Problem::AmbiguousQueue { tenant, queues } => pair(
            format!("{tenant} has {} queues", queues.len()),
            format!("name one of {}, or put them below one", queues.join(", ")),
        ),
        Problem::ShapeDoesNotFit { shape, domains, guaranteed } => {
            let mut problem =
                format!("{shape} does not fit; the fabric has {domains} of that level");
            for (at, (queue, shapes)) in guaranteed.iter().enumerate() {
                let shapes: Vec<String> = shapes.iter().map(ToString::to_string).collect();
                let separator = if at == 0 { ':' } else { ';' };
                problem +=
                    &format!("{separator} queue {queue} is guaranteed {}", shapes.join(", "));
            }
            pair(problem, "guarantee less here or there")
        }
        Problem::ShapeUnavailable { cause } => pair(
            reservation::missing(view, cause),
            "ask for less or for another time, or say that it evicts",
        ),
        Problem::NodeUnavailable { cause } => {
            pair(reservation::barred(view, cause), "choose others, or another time")
        }
        Problem::Fabric { cause } => fabric(cause),
        problem => pair(later(problem), ""),
    }
}

fn fabric(problem: &FabricProblem) -> (String, String) {
    match problem {
        FabricProblem::TooManyItems { count, limit } => {
            pair(format!("{count} of them"), format!("at most {limit} are possible"))
        }
        FabricProblem::NoNodes => pair("the fabric has no nodes", "name at least one node"),
        FabricProblem::InvalidRail { rail } => {
            pair(format!("rail {rail} is out of range"), "write 0 to 63")
        }
        FabricProblem::TooManyModels { limit } => {
            pair(format!("more than {limit} GPU models"), "spell equal models alike")
        }
        FabricProblem::NoGpuModel => pair("no GPU model", "name the GPU model, for example H100"),
        FabricProblem::GpuCount { count, limit } => pair(
            format!("{count} GPUs in a node"),
            format!("write 1 to {limit}, or leave out `gpu`"),
        ),
        FabricProblem::CpuCount { count, limit } => {
            pair(format!("{count} CPUs in a node"), format!("write 1 to {limit}"))
        }
        FabricProblem::MemorySize { mib, limit } => {
            pair(format!("{mib} MiB of memory"), format!("write 1 to {limit}"))
        }
        FabricProblem::TooManyPairs { count, limit } => {
            pair(format!("{count} entries"), format!("keep at most {limit}"))
        }
        FabricProblem::BuiltInFailureDomain { kind } => pair(
            format!("{kind} is a failure domain by itself"),
            format!("use the node's own field {kind}"),
        ),
        FabricProblem::TooManyLinks { count, limit } => {
            pair(format!("{count} of them"), format!("keep at most {limit}"))
        }
        FabricProblem::UnknownSwitch { kind, name, list } => pair(
            format!("unknown {kind} {name:?}"),
            format!("add it to {list} or correct the name"),
        ),
        FabricProblem::Duplicate { kind, name } => {
            pair(format!("{kind} {name:?} is named twice"), "keep one")
        }
        FabricProblem::EmptyName => pair("an empty name", "write a name"),
        FabricProblem::InvalidCharacter { character, name } => pair(
            format!("the character {character:?} in the name {name:?}"),
            "use letters, digits and - _ . / : @",
        ),
        FabricProblem::TooLong { bytes, limit } => {
            pair(format!("{bytes} bytes"), format!("shorten it to {limit}"))
        }
        FabricProblem::ControlCharacter { character } => {
            pair(format!("the control character {character:?}"), "leave it out")
        }
        problem => pair(later(problem), ""),
    }
}

fn part_name(part: &Part) -> String {
    match part {
        Part::Gpu { node, gpu } => format!("GPU {gpu} of {node}"),
        Part::Link(FaultyLink::NvLink { node, gpu }) => format!("NVLink of GPU {gpu} of {node}"),
        Part::Link(FaultyLink::Rail { node, leaf }) => format!("link {node} to {leaf}"),
        Part::Link(FaultyLink::Uplink { leaf, spine }) => format!("link {leaf} to {spine}"),
    }
}

fn pair(problem: impl Into<String>, fix: impl Into<String>) -> (String, String) {
    (problem.into(), fix.into())
}
