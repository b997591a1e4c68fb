//! Defines the filler file read by `rowen filler deploy`, and converts it to a `FillerSpec`.

use std::collections::BTreeMap;
use std::path::Path;

use rowen_api::v1::{FillerSpec, Probe};
use rowen_convert::filler_spec_from_proto;
use schemars::JsonSchema;
use serde::Deserialize;

use super::cache::CacheFiles;
use super::job::absolute;
use super::origin::Origin;
use super::resources::ResourcesFile;
use super::serve::ServeFile;
use super::shape::LabelFile;
use super::values::{Command, MicroDollars, Millis, NAME_PATTERN};
use super::variables::{self, EnvValue};
use super::{FileError, Kind, Problem, Source, empty, zeros};

/// A filler: a preemptible inference deployment whose instances run on GPUs that jobs leave idle.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Filler")]
pub struct FillerFile {
    /// Unique name of the filler. Deploying the same name again updates the filler.
    #[schemars(regex(pattern = NAME_PATTERN))]
    name: String,
    /// Tenant that the filler's earnings are credited to.
    #[serde(default = "default_tenant")]
    #[schemars(regex(pattern = NAME_PATTERN))]
    tenant: String,
    /// Name of the model that the filler serves, for display.
    #[serde(default)]
    model: String,
    /// Serve the filler's model through gateways. By default, gateways do not expose or scale the filler.
    #[serde(default, deserialize_with = "ServeFile::if_present")]
    serve: Option<ServeFile>,
    /// Number of workers in each instance. Each runs `command` on a different node, and worker 0 has the endpoint.
    /// Default: 1.
    #[serde(default)]
    #[schemars(range(min = 1, max = 128))]
    workers: Option<u32>,
    /// Topology constraint for the workers of an instance.
    #[serde(default)]
    topology: TopologyFile,
    /// Resources for each worker of an instance.
    #[serde(default)]
    resources: ResourcesFile,
    /// Minimum and maximum number of instances.
    instances: InstancesFile,
    /// Revenue in dollars per GPU-hour. Fillers with a higher value are scheduled first, and preempt fillers with a
    /// lower value.
    #[serde(default)]
    value_per_gpu_hour: MicroDollars,
    /// Time from an instance's start until it can serve. With a readiness probe, the measured time is used instead.
    #[serde(default = "none")]
    warm_up: Millis,
    /// Grace period between an instance's eviction and SIGKILL.
    #[serde(default = "default_notice")]
    notice: Millis,
    /// Drain delay: the part of the grace period before SIGTERM, during which an instance is removed from the endpoints
    /// but still serves. Default: one sixth of `notice`.
    #[serde(default)]
    withdraw: Option<Millis>,
    /// Which processes of an instance receive SIGTERM. SIGKILL always reaches all of them.
    #[serde(default)]
    sigterm: Sigterm,
    /// Queue whose guarantee covers the minimum number of instances. Gangs do not evict these instances.
    #[serde(default)]
    queue: Option<String>,
    /// Spread the minimum number of instances across as many of these domains as possible: node, rack, nvlink, block,
    /// pod, site, or a kind of failure domain defined in the fabric.
    #[serde(default)]
    spread: Option<String>,
    /// Constraints on the nodes that run the instances.
    #[serde(default)]
    nodes: NodesFile,
    /// Files and Hugging Face repositories that each node fetches once and caches. Instances find them in the
    /// $ROWEN_CACHE directory.
    #[serde(default)]
    cache: CacheFiles,
    /// Instances above the minimum start only on GPUs that no gang has used for this long, which trades idle time for
    /// fewer evictions. Fillers with a shorter delay may take the GPUs first. Default: one fifth of `warm_up`.
    #[serde(default)]
    settle: Option<Millis>,
    /// After this many evictions within an hour, start no instances above the minimum until the rate drops. Default: no
    /// limit.
    #[serde(default)]
    #[schemars(range(min = 1, max = 1_000))]
    evictions_per_hour: Option<u32>,
    /// Readiness probe. By default, an instance is ready as soon as it runs.
    #[serde(default)]
    readiness: Option<ReadinessFile>,
    /// Command for each instance: a list of arguments, or a string to run with `sh -c`.
    command: Command,
    /// Container image to run the instances in, in the syntax of the node's container runtime. Default: no container.
    #[serde(default)]
    container: Option<String>,
    /// Set RANK, WORLD_SIZE and related variables. Most frameworks then assume that they run as one of several
    /// processes.
    #[serde(default)]
    ranks: bool,
    /// Environment variables for each instance. Values are not expanded. Use `{secret: NAME}` for the value of a
    /// secret.
    #[serde(default)]
    env: BTreeMap<String, EnvValue>,
    /// Working directory of the instances. A relative path is resolved against the directory in which you run `rowen
    /// filler deploy`, which is also the default. A change of the default alone replaces no instances.
    #[serde(default)]
    working_dir: Option<String>,
}

/// The topology constraint for the workers of an instance.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "FillerTopology")]
struct TopologyFile {
    /// Place the workers in one domain of this level. Smaller domains are always preferred. Default: site.
    required: Option<rowen_topology::Level>,
}

/// The processes that receive SIGTERM.
#[derive(Debug, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Sigterm {
    /// Every process of the instance.
    #[default]
    All,
    /// Only the process that `command` starts. Use this for an engine that stops its own workers.
    Main,
}

/// The minimum and maximum number of instances of a filler.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Instances")]
struct InstancesFile {
    /// Minimum number of instances. They start before any other filler exceeds its minimum.
    #[serde(default)]
    #[schemars(range(max = 131_072))]
    min: u32,
    /// Maximum number of instances. It is exceeded only while replacements start before old instances stop.
    #[schemars(range(min = 1, max = 131_072))]
    max: u32,
}

/// Constraints on the nodes that run a filler's instances.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "FillerNodes")]
struct NodesFile {
    /// Node label rules, all of which must match.
    labels: Vec<LabelFile>,
}

/// A readiness probe. Set exactly one of `http`, `tcp` and `exec`.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Readiness")]
struct ReadinessFile {
    /// Path for which an HTTP GET must return a 2xx status.
    http: Option<String>,
    /// Check that the port accepts a TCP connection.
    tcp: bool,
    /// Command that must exit with code 0.
    exec: Option<Command>,
    /// Port for `http` and `tcp`. Default: the instance's ROWEN_PORT.
    #[schemars(range(min = 1))]
    port: Option<u16>,
    /// Interval between probes. Default: 1s.
    period: Option<Millis>,
    /// Timeout for one probe. Default: 5s.
    timeout: Option<Millis>,
    /// Number of consecutive failures after which an instance is removed from the endpoints. Default: 3, or one probe
    /// that hangs for three periods.
    #[schemars(range(min = 1, max = 1_000))]
    failures: Option<u32>,
    /// Replace an instance that has been out of the endpoints for this long. Default: 5m.
    replace_after: Option<Millis>,
    /// Replace an instance that is not ready this long after its start. Default: 1h, or ten times `warm_up`.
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
    pub fn spec(source: &Source, cwd: &Path) -> Result<FillerSpec, FileError> {
        let file: FillerFile = source.decode_as(Kind::Filler)?;
        let own = file.problems();
        let spec = file.message(cwd, source.origin());
        let spec = spec.map_err(|problem| source.error(vec![problem]))?;
        source.checked(own, filler_spec_from_proto(spec.clone()), |spec| spec.problems())?;
        Ok(spec)
    }

    /// What is wrong with the file, and would not be seen in what it becomes.
    fn problems(&self) -> Vec<Problem> {
        let port = self.readiness.as_ref().and_then(|probe| probe.port);
        let mut problems = zeros(&[
            ("resources.gpu_milli", self.resources.gpu_milli.map(u64::from)),
            ("workers", self.workers.map(u64::from)),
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
        problems.extend(self.serve.iter().flat_map(ServeFile::problems));
        problems
    }

    fn message(self, cwd: &Path, origin: Origin) -> Result<FillerSpec, Problem> {
        let [env, secrets] = variables::split(self.env);
        Ok(FillerSpec {
            queue: self.queue.unwrap_or_default(),
            spread: self.spread.unwrap_or_default(),
            node_labels: self.nodes.labels.iter().map(LabelFile::message).collect(),
            cache: self.cache.message(cwd, origin)?,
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
            working_dir_is_default: self.working_dir.is_none(),
            serve: self.serve.map(ServeFile::message),
            container: self.container.unwrap_or_default(),
            ranks: self.ranks,
            workers: self.workers.unwrap_or(0),
            required_level: self
                .topology
                .required
                .map(|level| level.to_string())
                .unwrap_or_default(),
            signals_main_only: self.sigterm == Sigterm::Main,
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
            problems.push(Problem::new("readiness", "set exactly one of http, tcp and exec"));
        }
        if self.exec.is_some() && self.port.is_some() {
            problems.push(Problem::new(
                "readiness.port",
                "an exec probe does not use a port; remove the key",
            ));
        }
        if self.exec.as_ref().is_some_and(|exec| exec.0.is_empty()) {
            problems.push(Problem::new(
                "readiness.exec",
                "must not be empty; specify the program to run",
            ));
        }
        if self.period == Some(Millis(0)) {
            let text = "must not be 0s; use 10ms to 10m, or remove the key";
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
