//! The `roles` of a job file.

use std::collections::BTreeMap;

use rowen_api::v1::{JobSpec, RoleProbe, RoleSpec};
use rowen_convert::unknown_role;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    Problem,
    control::Commas,
    empty,
    resources::ResourcesFile,
    shape::{NodesFile, TopologyFile, fill_in},
    values::{Command, Millis},
    variables::{self, EnvValue},
    zeros,
};

/// How often a replica restarts alone after it has failed, unless its role sets a number.
const DEFAULT_RESTARTS: u32 = 10;

/// A part of a job that has its own size and command. Each of its replicas is a gang.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Role")]
pub(super) struct RoleFile {
    /// Name of the role: up to 32 lowercase letters, digits and `-`, starting with a letter.
    #[schemars(regex(pattern = "^[a-z][a-z0-9-]{0,31}$"))]
    name: String,
    /// Number of replicas that the job needs. They start together with those of the other roles. Default: 1.
    #[schemars(range(max = 1024))]
    // The spec that the REST API returns has this name, and can be submitted again.
    #[serde(alias = "min_replicas")]
    replicas: Option<u32>,
    /// Maximum number of replicas. Those above `replicas` run only on idle GPUs. Default: the value of `replicas`.
    #[schemars(range(min = 1, max = 1024))]
    max_replicas: Option<u32>,
    /// What restarts if a replica fails or is preempted. Default: `replica` if `max_replicas` is set, otherwise `job`.
    restart: Option<Restart>,
    /// Number of times that one replica restarts alone after it fails. Preemptions do not count. Default: 10.
    #[schemars(range(max = 1000))]
    restarts: Option<u32>,
    /// Earlier roles that must be ready before this role's tasks are launched. Its GPUs are set aside in the meantime.
    after: Option<Commas>,
    /// Probe of each replica's first worker. By default, a replica is ready when all its tasks are running.
    readiness: Option<ProbeFile>,
    /// Number of workers in each replica. Default: 1.
    #[schemars(range(min = 1, max = 16384))]
    workers: Option<u32>,
    /// Number of processes per worker. Default: 1.
    #[schemars(range(min = 1, max = 64))]
    processes_per_worker: Option<u32>,
    /// Resources for each worker.
    #[serde(default)]
    resources: ResourcesFile,
    /// Topology constraints for each replica.
    #[serde(default)]
    topology: TopologyFile,
    /// Constraints on the role's nodes, in addition to the job's.
    #[serde(default)]
    nodes: NodesFile,
    /// Queue whose nodes a role without GPUs uses. The job's `nodes.labels` then do not apply. Default: the job's queue.
    pool: Option<String>,
    /// Command for each worker. Default: the job's command.
    command: Option<Command>,
    /// Container image. Default: the job's image.
    container: Option<String>,
    /// Environment variables, in addition to the job's.
    #[serde(default)]
    env: BTreeMap<String, EnvValue>,
}

/// What restarts if a replica stops.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Restart {
    /// The whole job.
    Job,
    /// Only that replica.
    Replica,
}

/// A readiness probe. Set exactly one of `http`, `tcp` and `exec`.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Readiness")]
struct ProbeFile {
    /// Path for which an HTTP GET must return a 2xx status.
    http: Option<String>,
    /// Check that the port accepts a TCP connection.
    tcp: bool,
    /// Command that must exit with code 0.
    exec: Option<Command>,
    /// Port for `http` and `tcp`. Default: the replica's ROWEN_PORT.
    #[schemars(range(min = 1))]
    port: Option<u16>,
    /// Interval between probes. Default: 1s.
    period: Option<Millis>,
    /// Time after which a running replica fails if it has not passed the probe. Default: no limit.
    timeout: Option<Millis>,
}

impl RoleFile {
    fn restarts_alone(&self) -> bool {
        self.restart.map_or(self.max_replicas.is_some(), |scope| scope == Restart::Replica)
    }

    fn problems(&self) -> Vec<Problem> {
        let probe = self.readiness.as_ref();
        let mut problems = zeros(&[
            ("max_replicas", self.max_replicas.map(u64::from)),
            ("replicas", self.replicas.filter(|_| self.max_replicas.is_none()).map(u64::from)),
            ("workers", self.workers.map(u64::from)),
            ("processes_per_worker", self.processes_per_worker.map(u64::from)),
            ("resources.gpu_milli", self.resources.gpu_milli.map(u64::from)),
            ("readiness.port", probe.and_then(|probe| probe.port).map(u64::from)),
            ("readiness.period", probe.and_then(|probe| probe.period).map(|period| period.0)),
            ("readiness.timeout", probe.and_then(|probe| probe.timeout).map(|timeout| timeout.0)),
        ]);
        problems.extend(empty(&[
            ("container", &self.container),
            ("pool", &self.pool),
            ("nodes.only", &self.nodes.only.as_ref().map(Commas::text)),
        ]));
        problems.extend(self.nodes.problems());
        let has_command =
            |probe: &ProbeFile| probe.exec.as_ref().is_some_and(|exec| !exec.0.is_empty());
        if probe.is_some_and(|probe| {
            [probe.http.is_some(), probe.tcp, has_command(probe)]
                .into_iter()
                .filter(|is_set| *is_set)
                .count()
                != 1
        }) {
            problems.push(Problem::new("readiness", "set exactly one of http, tcp and exec"));
        }
        if self.restarts.is_some() && !self.restarts_alone() {
            problems.push(Problem::new(
                "restarts",
                "requires `restart: replica`; add that, or move this key to the job",
            ));
        }
        problems
    }

    fn message(self, until: Option<&[String]>) -> RoleSpec {
        let (restarts_alone, min_replicas) = (self.restarts_alone(), self.replicas.unwrap_or(1));
        let text = |list: &Option<Commas>| list.as_ref().map(Commas::text).unwrap_or_default();
        let [env, secrets] = variables::split(self.env);
        let mut replica = JobSpec {
            workers: self.workers.unwrap_or(1),
            processes_per_worker: self.processes_per_worker.unwrap_or(1),
            resources: Some(self.resources.message()),
            command: self.command.map(|command| command.0).unwrap_or_default(),
            container: self.container.unwrap_or_default(),
            restarts: self.restarts.unwrap_or(if restarts_alone { DEFAULT_RESTARTS } else { 0 }),
            only_nodes: text(&self.nodes.only),
            exclude_nodes: text(&self.nodes.exclude),
            env,
            secrets,
            ..JobSpec::default()
        };
        fill_in(&mut replica, &self.topology, &self.nodes, (None, None));
        RoleSpec {
            must_finish: until.map_or(min_replicas > 0, |names| names.contains(&self.name)),
            name: self.name,
            min_replicas,
            max_replicas: self.max_replicas.unwrap_or(min_replicas),
            restarts_alone,
            after: self.after.as_ref().map(names).unwrap_or_default(),
            readiness: self.readiness.map(|probe| RoleProbe {
                http_path: probe.http.unwrap_or_default(),
                port: probe.port.unwrap_or(0).into(),
                period_ms: probe.period.map_or(0, |period| period.0),
                timeout_ms: probe.timeout.map_or(0, |timeout| timeout.0),
                exec: probe.exec.map(|exec| exec.0).unwrap_or_default(),
            }),
            pool: self.pool.unwrap_or_default(),
            replica: Some(replica),
        }
    }
}

fn names(list: &Commas) -> Vec<String> {
    list.text()
        .split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect()
}

/// The problems that the converted roles would no longer show.
pub(super) fn problems(roles: &[RoleFile], until: Option<&Commas>) -> Vec<Problem> {
    let known = Vec::from_iter(roles.iter().map(|role| role.name.as_str()));
    let unknown = |field, list: Option<&Commas>| {
        let text = names(list?).iter().find_map(|name| unknown_role(name, &known))?;
        Some(Problem::new(field, text))
    };
    let of_role = |(at, role): (usize, &RoleFile)| {
        let problems = role.problems().into_iter().chain(unknown("after", role.after.as_ref()));
        problems.map(move |problem| Problem {
            field: format!("roles[{at}].{}", problem.field),
            ..problem
        })
    };
    roles.iter().enumerate().flat_map(of_role).chain(unknown("until", until)).collect()
}

pub(super) fn messages(roles: Vec<RoleFile>, until: Option<&Commas>) -> Vec<RoleSpec> {
    let until = until.map(names);
    roles.into_iter().map(|role| role.message(until.as_deref())).collect()
}
