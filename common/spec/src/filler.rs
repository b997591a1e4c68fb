//! Defines the filler file read by `rowen filler deploy`, and converts it to a `FillerSpec`.

use std::collections::BTreeMap;
use std::path::Path;

use rowen_api::v1::{FillerSpec, Probe};
use rowen_server::convert::filler_spec_from_proto;
use schemars::JsonSchema;
use serde::Deserialize;

use super::cache::CacheFiles;
use super::job::absolute;
use super::resources::ResourcesFile;
use super::shape::LabelFile;
use super::values::{Command, MicroDollars, Millis, NAME_PATTERN};
use super::variables::{self, EnvValue};
use super::{FileError, Kind, Problem, Source, empty, zeros};

/// A preemptible inference deployment: instances that run on what the gangs leave over.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Filler")]
pub(crate) struct FillerFile {
    /// Unique among fillers; deploying the same name again changes it.
    #[schemars(regex(pattern = NAME_PATTERN))]
    name: String,
    /// Who earns.
    #[serde(default = "default_tenant")]
    #[schemars(regex(pattern = NAME_PATTERN))]
    tenant: String,
    /// The model it serves, a label.
    #[serde(default)]
    model: String,
    /// What each instance needs.
    #[serde(default)]
    resources: ResourcesFile,
    /// How many instances there may be.
    instances: InstancesFile,
    /// Dollars that a GPU of it earns an hour; who earns more goes first, and takes GPUs from who earns less.
    #[serde(default)]
    value_per_gpu_hour: MicroDollars,
    /// From an instance's start until it earns. With a readiness probe it is measured, and that counts.
    #[serde(default = "none")]
    warm_up: Millis,
    /// From the eviction of an instance to its SIGKILL.
    #[serde(default = "default_notice")]
    notice: Millis,
    /// The part of the notice before SIGTERM in which an instance is out of the ready list, but still
    /// answers. Left out: a sixth of the notice.
    #[serde(default)]
    withdraw: Option<Millis>,
    /// The minimum counts against the guarantee of this queue, and no gang evicts it.
    #[serde(default)]
    queue: Option<String>,
    /// The minimum stands in as many of these as possible: node, rack, nvlink, block, pod, site, or a kind of failure
    /// domain of the fabric.
    #[serde(default)]
    spread: Option<String>,
    /// Which nodes will do.
    #[serde(default)]
    nodes: NodesFile,
    /// Files that a node fetches once and keeps. An instance finds them in the folder $ROWEN_CACHE.
    #[serde(default)]
    cache: CacheFiles,
    /// Beyond the minimum, an instance starts only on GPUs that no gang has had for so long: fewer
    /// evictions, for some idle time. Fillers that wait for less may take them first. Left out: a
    /// fifth of the warm-up.
    #[serde(default)]
    settle: Option<Millis>,
    /// Evicted as often within an hour, it starts no more than its minimum until it has been long enough.
    /// Left out: no matter how often.
    #[serde(default)]
    #[schemars(range(min = 1, max = 1_000))]
    evictions_per_hour: Option<u32>,
    /// How an instance says that it serves. Left out: it does as soon as it runs.
    #[serde(default)]
    readiness: Option<ReadinessFile>,
    /// What each instance runs: a list of words, or one line for `sh -c`.
    command: Command,
    /// The image of the container in which the instances run, as the node's container runtime names
    /// it. Left out: none.
    #[serde(default)]
    container: Option<String>,
    /// Set RANK, WORLD_SIZE and the like, which most frameworks take as a sign that there are other
    /// processes.
    #[serde(default)]
    ranks: bool,
    /// Added to the environment of each instance. `{secret: NAME}` is the value of a secret.
    #[serde(default)]
    env: BTreeMap<String, EnvValue>,
    /// Where the instances run; a relative one starts at the folder `rowen filler deploy` ran in,
    /// which is also the default.
    #[serde(default)]
    working_dir: Option<String>,
}

/// How many instances of a filler there may be.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Instances")]
struct InstancesFile {
    /// Started before any other filler gets more.
    #[serde(default)]
    #[schemars(range(max = 131_072))]
    min: u32,
    /// Never more, but for successors that start before old instances leave.
    #[schemars(range(min = 1, max = 131_072))]
    max: u32,
}

/// The nodes of a filler's instances.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "FillerNodes")]
struct NodesFile {
    /// Rules about the labels of nodes; each must hold.
    labels: Vec<LabelFile>,
}

/// A readiness probe: exactly one of `http`, `tcp` and `exec`.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Readiness")]
struct ReadinessFile {
    /// GET of this path answers 2xx.
    http: Option<String>,
    /// A connection to the port opens.
    tcp: bool,
    /// A command that ends with 0.
    exec: Option<Command>,
    /// For `http` and `tcp`. Left out: the port that the instance finds in ROWEN_PORT.
    #[schemars(range(min = 1))]
    port: Option<u16>,
    /// Between two tries. Left out: 1s.
    period: Option<Millis>,
    /// A try has failed after so long. Left out: 5s.
    timeout: Option<Millis>,
    /// So many failed tries in a row take an instance off the ready list. Left out: 3, or one that hangs for three periods.
    #[schemars(range(min = 1, max = 1_000))]
    failures: Option<u32>,
    /// An instance that has been off the list for so long is replaced. Left out: 5m.
    replace_after: Option<Millis>,
    /// An instance that is not ready so long after its start is replaced. Left out: 1h, or ten times the warm-up.
    start_limit: Option<Millis>,
}

fn default_tenant() -> String {
    "default".to_owned()
}

fn default_notice() -> Millis {
    Millis(30_000)
}

fn none() -> Millis {
    Millis(0)
}

impl FillerFile {
    /// The filler that `source` describes, every limit checked. Relative folders start at `cwd`.
    pub(crate) fn spec(source: &Source, cwd: &Path) -> Result<FillerSpec, FileError> {
        let file: FillerFile = source.decode_as(Kind::Filler)?;
        let own = file.problems();
        let spec = file.message(cwd).map_err(|problem| source.error(vec![problem]))?;
        source.checked(own, filler_spec_from_proto(spec.clone()), |spec| spec.problems())?;
        Ok(spec)
    }

    /// What is wrong with the file, and would not be seen in what it becomes.
    fn problems(&self) -> Vec<Problem> {
        let port = self.readiness.as_ref().and_then(|probe| probe.port);
        let mut problems = zeros(&[
            ("resources.gpu_milli", self.resources.gpu_milli.map(u64::from)),
            ("evictions_per_hour", self.evictions_per_hour.map(u64::from)),
            ("readiness.port", port.map(u64::from)),
        ]);
        problems.extend(empty(&[
            ("container", &self.container),
            ("queue", &self.queue),
            ("spread", &self.spread),
        ]));
        problems.extend(LabelFile::problems("labels", &self.nodes.labels));
        problems.extend(self.readiness.iter().flat_map(ReadinessFile::problems));
        problems
    }

    fn message(self, cwd: &Path) -> Result<FillerSpec, Problem> {
        let [env, secrets] = variables::split(self.env);
        Ok(FillerSpec {
            queue: self.queue.unwrap_or_default(),
            spread: self.spread.unwrap_or_default(),
            node_labels: self.nodes.labels.iter().map(LabelFile::message).collect(),
            cache: self.cache.message(cwd)?,
            resources: Some(self.resources.message()),
            name: self.name,
            tenant: self.tenant,
            model: self.model,
            min_instances: self.instances.min,
            max_instances: self.instances.max,
            value_micros: self.value_per_gpu_hour.0,
            warm_up_ms: self.warm_up.0,
            notice_ms: self.notice.0,
            withdraw_ms: self.withdraw.map_or(self.notice.0 / 6, |withdraw| withdraw.0),
            settle_ms: self.settle.map(|settle| settle.0),
            evictions_per_h: self.evictions_per_hour.unwrap_or(0),
            readiness: self.readiness.map(ReadinessFile::message),
            command: self.command.0,
            env,
            secrets,
            working_dir: absolute(self.working_dir.as_deref(), cwd)?,
            container: self.container.unwrap_or_default(),
            ranks: self.ranks,
        })
    }
}

impl ReadinessFile {
    fn problems(&self) -> Vec<Problem> {
        let ms = |value: Option<Millis>| value.map(|ms| ms.0);
        let mut problems = zeros(&[
            ("readiness.timeout", ms(self.timeout)),
            ("readiness.failures", self.failures.map(u64::from)),
            ("readiness.replace_after", ms(self.replace_after)),
            ("readiness.start_limit", ms(self.start_limit)),
        ]);
        let ways = [self.http.is_some(), self.tcp, self.exec.is_some()];
        if ways.into_iter().filter(|&way| way).count() != 1 {
            problems.push(Problem::new("readiness", "write exactly one of http, tcp and exec"));
        }
        if self.exec.is_some() && self.port.is_some() {
            problems.push(Problem::new("readiness.port", "exec has no port; remove it"));
        }
        if self.exec.as_ref().is_some_and(|exec| exec.0.is_empty()) {
            problems.push(Problem::new("readiness.exec", "is empty; name the program to run"));
        }
        if self.period == Some(Millis(0)) {
            let text = "is 0s; write 10ms to 10m, or leave it out";
            problems.push(Problem::new("readiness.period", text));
        }
        problems
    }

    fn message(self) -> Probe {
        let ms = |value: Option<Millis>| value.map_or(0, |ms| ms.0);
        Probe {
            failures: self.failures.unwrap_or(0),
            timeout_ms: ms(self.timeout),
            replace_after_ms: ms(self.replace_after),
            start_limit_ms: ms(self.start_limit),
            http_path: self.http.unwrap_or_default(),
            port: self.port.unwrap_or(0).into(),
            period_ms: self.period.map_or(1_000, |period| period.0),
            exec: self.exec.map(|exec| exec.0).unwrap_or_default(),
        }
    }
}
