//! Builds the job or filler for a group of pods, within the rule of their namespace.

use std::{rc::Rc, sync::Arc};

use rowen_api::v1::{
    self,
    change_pods_request::{Submit, submit::Spec},
};

use crate::{
    config::{Config, Rule},
    demand::{Demand, hash},
    groups::{Membership, Set, Source},
    nodes::Nodes,
    objects::Objects,
    pod::{Pod, controller},
};

pub(crate) const KUEUE_QUEUE: &str = "kueue.x-k8s.io/queue-name";
const REQUIRED_TOPOLOGY: &str = "kueue.x-k8s.io/podset-required-topology";
const NESTED_SLICES: &str = "kueue.x-k8s.io/podset-slice-required-topology-constraints";
const TIME_LIMITS: [&str; 2] =
    ["rowen.dev/time-limit-seconds", "kueue.x-k8s.io/max-exec-time-seconds"];
pub(crate) const READY_TIMEOUT: &str = "rowen.dev/ready-timeout-seconds";
const TOLERANCE: &str = "rowen.dev/tolerance-seconds";
const FAILURE_NOTICE: &str = "rowen.dev/failure-notice-seconds";
const CHECKPOINT_ON_NOTICE: &str = "rowen.dev/checkpoint-on-notice";
const SLICE_TOPOLOGY: &str = "kueue.x-k8s.io/podset-slice-required-topology";
/// The shortest notice for pods with a controller. They must be evicted before the node stops them, or they count as failed.
const EVICTION_S: u64 = 10;
/// Added to a Job's deadline, which starts only when the Job is resumed. Kubernetes must enforce it first, so that the Job fails.
const RESUME_S: u64 = 15;
/// Shown as the command of the workload, whose tasks start no process.
const COMMAND: &str = "kubernetes-pods";
const MAX_ROLES: usize = 16;
const NAME_BYTES: usize = 63;
/// Leaves room for a suffix in the name of a role.
const SET_BYTES: usize = 28;

/// A pod that waits for a place.
#[derive(Clone)]
pub(crate) struct WaitingPod<'a> {
    pub(crate) pod: &'a Arc<Pod>,
    pub(crate) of: Membership<'a>,
    pub(crate) demand: Rc<Demand>,
}

/// The pods of one set that have equal demands.
struct Role<'a> {
    set: &'a str,
    demand: Rc<Demand>,
    /// Has only the resources and the topology.
    spec: v1::JobSpec,
    workers: u64,
}

pub(crate) struct Builder<'b, 'a> {
    pub(crate) config: &'a Config,
    pub(crate) objects: &'a Objects,
    pub(crate) nodes: &'b mut Nodes<'a>,
}

impl<'a> Builder<'_, 'a> {
    /// `members` must not be empty, and must be in the order of their ranks.
    pub(crate) fn job(
        &mut self,
        members: &[WaitingPod<'a>],
        sets: &[Set<'a>],
    ) -> Result<Submit, String> {
        let WaitingPod { pod, of, .. } = &members[0];
        let rule = self.config.rule(&pod.namespace)?;
        let get = |keys: &[&str]| members.iter().find_map(|one| one.of.get(one.pod, keys));
        let queue = rule.queue(&pod.namespace, get(&["rowen.dev/queue", KUEUE_QUEUE]))?;
        seconds(READY_TIMEOUT, get(&[READY_TIMEOUT]))?;
        let tolerance_s = seconds(TOLERANCE, get(&[TOLERANCE]))?.or(rule.tolerance_seconds);
        let least_notice_s = controller(&pod.meta).map_or(0, |_| EVICTION_S);
        let notice_s = grace_s(members).max(least_notice_s);
        let failure_notice_s = seconds(FAILURE_NOTICE, get(&[FAILURE_NOTICE]))?;
        let roles = self.roles(members, sets)?;
        let separates_roles = self.have_conflict(&roles, members);
        if separates_roles && roles.len() > self.nodes.shared().count() {
            return Err(
                "the pods of the group cannot share a node, and there are too few nodes".into()
            );
        }
        let classes = roles.iter().map(|role| role.demand.class).collect();
        let needs_one_node = self.needs_one_node(members, sets, &roles)?;
        let mut spec = v1::JobSpec {
            name: name(&format!("{}.{}", pod.namespace, of.name), NAME_BYTES),
            tenant: rule.tenant(&pod.namespace),
            team: rule.team(&pod.namespace),
            queue,
            priority: priority(rule, members),
            command: vec![COMMAND.into()],
            time_limit_ms: time_limit_s(get(&TIME_LIMITS), &members[0])?.saturating_mul(1_000),
            notice_ms: Some(notice_s.min(rule.max_grace_seconds) * 1_000),
            failure_notice_ms: failure_notice_s
                .map(|own_s| own_s.max(least_notice_s).min(rule.max_grace_seconds) * 1_000),
            tolerance_ms: tolerance_s.unwrap_or(0).saturating_mul(1_000),
            no_tolerance: tolerance_s == Some(0),
            checkpoint_on_notice: checkpoint_on_notice(&members[0], get(&[CHECKPOINT_ON_NOTICE]))?,
            ..self.layout(roles, get(&["kueue.x-k8s.io/podset-group-name"]).is_some())?
        };
        if needs_one_node {
            (spec.required_level, spec.preferred_level) = ("node".into(), String::new());
            spec.groups.clear();
        }
        let mut submit = submission(&members[0], classes, Spec::Job(spec));
        submit.group.iter_mut().for_each(|group| group.separates_roles = separates_roles);
        Ok(submit)
    }

    pub(crate) fn filler(
        &self,
        members: &[WaitingPod<'a>],
        max_instances: u32,
    ) -> Result<Submit, String> {
        let WaitingPod { pod, of, demand } = &members[0];
        let (namespace, rule) = (&pod.namespace, self.config.rule(&pod.namespace)?);
        let forbidden = || {
            format!(
                "namespace {namespace} may not run fillers; ask an operator to set filler_value"
            )
        };
        if demand.resources.gpus == 0 {
            return Err("a filler needs at least one GPU; remove rowen.dev/filler".into());
        }
        let spec = v1::FillerSpec {
            // The suffix keeps a Deployment from replacing another filler.
            name: format!(
                "{}-{:08x}",
                name(&format!("{namespace}.{}", of.name), NAME_BYTES - 9),
                hash(&of.key) as u32
            ),
            tenant: rule.tenant(namespace),
            resources: Some(demand.resources.clone()),
            value_micros: (rule.filler_value.ok_or_else(forbidden)? * 1e6).round() as u64,
            notice_ms: grace_s(members).min(rule.max_grace_seconds) * 1_000,
            command: vec![COMMAND.into()],
            ..Default::default()
        };
        // The digest leaves out the maximum, which changes with the number of pods.
        let submit = submission(&members[0], vec![demand.class], Spec::Filler(spec.clone()));
        Ok(Submit { spec: Some(Spec::Filler(v1::FillerSpec { max_instances, ..spec })), ..submit })
    }

    fn roles(&self, members: &[WaitingPod<'a>], sets: &[Set<'a>]) -> Result<Vec<Role<'a>>, String> {
        let mut roles: Vec<Role<'a>> = Vec::new();
        let mut add =
            |set: &'a str, (of, pod): (&Membership<'a>, &Pod), demand: Rc<Demand>, workers: u64| {
                let spec = v1::JobSpec {
                    resources: Some(demand.resources.clone()),
                    ..self.topology(of, pod, &demand)?
                };
                let is_full = roles.len() == MAX_ROLES;
                match roles.iter_mut().find(|role| {
                    role.set == set && role.demand.class == demand.class && role.spec == spec
                }) {
                    Some(role) => role.workers += workers,
                    None if is_full => {
                        return Err(format!(
                            "a group can have at most {MAX_ROLES} different kinds of pods"
                        ));
                    }
                    None => roles.push(Role { set, demand, spec, workers }),
                }
                Ok::<_, String>(())
            };
        for set in sets {
            let own: Vec<_> = gang(members, set).collect();
            own.iter()
                .try_for_each(|one| add(set.name, (&one.of, one.pod), one.demand.clone(), 1))?;
            match (set.size - own.len() as u64, own.first(), set.template) {
                (0, ..) => {}
                (_, _, None) => {
                    let of = if sets.len() > 1 { set.name } else { "the group" };
                    return Err(format!(
                        "waiting for the other pods of {of}: {} of {} can be scheduled",
                        own.len(),
                        set.size
                    ));
                }
                (absent, Some(one), _) => {
                    add(set.name, (&one.of, one.pod), one.demand.clone(), absent)?
                }
                (absent, None, Some(template)) => {
                    let about = |why: String| format!("the pod template of {}: {why}", set.name);
                    let pod = absent_pod(template, members[0].pod).map_err(about)?;
                    let demand =
                        Demand::of(&pod, &self.nodes.neighbors, self.objects).map_err(about)?;
                    add(set.name, (&members[0].of, &pod), demand.into(), absent)?;
                }
            }
        }
        if roles.is_empty() {
            return Err("the pod's workload needs no further pods".into());
        }
        Ok(roles)
    }

    /// Whether pods of the group share a volume that only one node can mount.
    fn needs_one_node(
        &self,
        members: &[WaitingPod<'a>],
        sets: &[Set<'a>],
        roles: &[Role<'a>],
    ) -> Result<bool, String> {
        let absent = |set: &Set<'a>| {
            let count = set.size - gang(members, set).count() as u64;
            Some((absent_pod(set.template.filter(|_| count > 0)?, members[0].pod).ok()?, count))
        };
        let absent: Vec<_> = sets.iter().filter_map(absent).collect();
        let present = sets.iter().flat_map(|set| gang(members, set)).map(|one| (&**one.pod, 1));
        let pods = present.chain(absent.iter().map(|(pod, count)| (pod, *count)));
        let Some(claim) = self.nodes.neighbors.volumes.shared_claim(pods)? else {
            return Ok(false);
        };
        let gpus =
            roles.iter().map(|one| one.workers.saturating_mul(one.demand.resources.gpus.into()));
        let gpus = gpus.fold(0, u64::saturating_add);
        match self.nodes.shared().any(|(_, node)| u64::from(node.gpus) >= gpus) {
            true => Ok(true),
            false => Err(format!(
                "the pods share the ReadWriteOnce claim {claim}, but no node has {gpus} GPUs; use ReadWriteMany or an ephemeral volume"
            )),
        }
    }

    /// Whether pods of two roles might not fit on one node because of something that Rowen's planner does not count.
    fn have_conflict(&self, roles: &[Role<'a>], members: &[WaitingPod<'a>]) -> bool {
        let all = || roles.iter().map(|role| (&*role.demand.constraints, role.workers));
        let node_gpus = || self.nodes.shared().map(|(_, node)| node.gpus).max().unwrap_or(0);
        let is_scarce = |name: &String| {
            let amounts: Vec<u64> = all()
                .filter_map(|(own, workers)| {
                    let together = node_gpus()
                        .checked_div(own.gpus)
                        .map_or(workers, |most| workers.min(most.into()));
                    Some(own.others.get(name)?.saturating_mul(together))
                })
                .collect();
            amounts.len() > 1
                && amounts.into_iter().fold(0, u64::saturating_add) > self.nodes.least(name)
        };
        roles.len() > 1
            && all().any(|(own, _)| {
                let of_others = || members.iter().filter(|one| *one.demand.constraints != *own);
                own.ports
                    .iter()
                    .any(|port| all().filter(|(other, _)| other.ports.contains(port)).count() > 1)
                    || own.mutual_terms().any(|term| {
                        all().filter(|(other, _)| other.avoids.contains(term)).count() > 1
                    })
                    || own.avoids.iter().any(|term| of_others().any(|one| term.selects(one.pod)))
                    || own.others.keys().any(is_scarce)
            })
    }

    /// A spec that has only the topology from Kueue's annotations.
    fn topology(
        &self,
        of: &Membership<'a>,
        pod: &Pod,
        demand: &Demand,
    ) -> Result<v1::JobSpec, String> {
        if of.get(pod, &[NESTED_SLICES]).is_some() {
            return Err(format!(
                "{NESTED_SLICES} is not supported; use podset-slice-required-topology"
            ));
        }
        let levels = &self.config.topology_labels;
        let level = |key: &str| {
            let unknown = |label| {
                format!(
                    "{key}: {label:?} is not a topology label; ask an operator to add it to topology_labels"
                )
            };
            of.get(pod, &[key])
                .map(|label| levels.get(label).cloned().ok_or_else(|| unknown(label)))
                .transpose()
        };
        let mut spec = v1::JobSpec {
            required_level: level(REQUIRED_TOPOLOGY)?.unwrap_or_default(),
            ..Default::default()
        };
        if demand.resources.gpus > 0 {
            spec.preferred_level = level("kueue.x-k8s.io/podset-preferred-topology")
                .ok()
                .flatten()
                .unwrap_or_default();
        }
        if let Some(level) = level(SLICE_TOPOLOGY)? {
            let size = of
                .get(pod, &["kueue.x-k8s.io/podset-slice-size"])
                .and_then(|size| size.trim().parse().ok());
            let workers =
                size.ok_or("the annotation kueue.x-k8s.io/podset-slice-size must be a number")?;
            spec.groups.push(v1::Group { workers, level, preferred: false });
        }
        Ok(spec)
    }

    /// A spec that has the workers or the roles.
    fn layout(
        &mut self,
        roles: Vec<Role<'a>>,
        shares_topology: bool,
    ) -> Result<v1::JobSpec, String> {
        let mut job = v1::JobSpec::default();
        for Role { set, demand, mut spec, workers } in roles {
            if workers > 1 && !demand.constraints.mutual_terms().all(|term| term.is_per_node()) {
                return Err("pod anti-affinity within a group is supported only with kubernetes.io/hostname".into());
            }
            spec.workers = workers.try_into().unwrap_or(u32::MAX);
            let per_node =
                self.nodes.fit(&demand, spec.workers).per_node.filter(|most| *most < spec.workers);
            self.nodes.check_supply(&demand, workers)?;
            spec.spread
                .extend(per_node.map(|workers| v1::Spread { workers, level: "node".into() }));
            let earlier = job.roles.iter().filter(|role| is_role_of(&role.name, set)).count();
            // The pods of one template stay together even if they become several roles.
            if (shares_topology || earlier > 0) && job.required_level.is_empty() {
                job.required_level.clone_from(&spec.required_level);
            }
            let name = if earlier == 0 {
                role_name(set)
            } else {
                format!("{}--{}", role_name(set), earlier + 1)
            };
            job.roles.push(v1::RoleSpec {
                name,
                min_replicas: 1,
                must_finish: true,
                replica: Some(spec),
                ..Default::default()
            });
        }
        // Only a role can use the cores of idle GPUs for several workers.
        let is_plain = |spec: &v1::JobSpec| {
            spec.workers == 1 || spec.resources.iter().any(|each| each.gpus > 0)
        };
        Ok(if job.roles.len() == 1 && job.roles[0].replica.as_ref().is_some_and(is_plain) {
            job.roles.remove(0).replica.unwrap_or_default()
        } else {
            job
        })
    }
}

impl WaitingPod<'_> {
    /// The node label that must have one value for all pods of this pod's set.
    pub(crate) fn topology_label(&self) -> Option<&str> {
        self.of.get(self.pod, &[REQUIRED_TOPOLOGY])
    }

    pub(crate) fn has_topology(&self) -> bool {
        self.of.get(self.pod, &[REQUIRED_TOPOLOGY, SLICE_TOPOLOGY]).is_some()
    }
}

/// `members` must not be empty.
pub(crate) fn priority(rule: &Rule, members: &[WaitingPod<'_>]) -> u32 {
    let class =
        members.iter().find_map(|one| one.of.get(one.pod, &["kueue.x-k8s.io/priority-class"]));
    rule.priority(class.or(members[0].pod.spec.priority_class_name.as_deref()))
}

/// The members of a set that start with the group.
pub(crate) fn gang<'m, 'a>(
    members: &'m [WaitingPod<'a>],
    set: &Set<'_>,
) -> impl Iterator<Item = &'m WaitingPod<'a>> {
    members.iter().filter(|one| one.of.set == set.name).take(set.size as usize)
}

pub(crate) fn seconds(name: &str, value: Option<&str>) -> Result<Option<u64>, String> {
    let parse = |text: &str| {
        text.trim().parse().map_err(|_| format!("{name} {text:?} is not a number of seconds"))
    };
    value.map(parse).transpose()
}

fn checkpoint_on_notice(
    first: &WaitingPod<'_>,
    value: Option<&str>,
) -> Result<Option<bool>, String> {
    match value.map(|text| (text, text.trim().to_ascii_lowercase().parse())) {
        None => Ok(None),
        Some((text, Err(_))) => {
            Err(format!("{CHECKPOINT_ON_NOTICE} {text:?} is not \"true\" or \"false\""))
        }
        Some((_, Ok(true))) if !outlives_pods(first) => match controller(&first.pod.meta) {
            // Rowen itself can split a Job, which must not leave its pods pending.
            Some(owner) if owner.kind == "Job" => Ok(Some(false)),
            _ => Err(format!(
                "{CHECKPOINT_ON_NOTICE} needs a controller that replaces a whole group of pods; use a Job"
            )),
        },
        Some((_, Ok(saves))) => Ok(Some(saves)),
    }
}

/// Whether a controller replaces the pods after an interruption, and the new pods join the same job.
fn outlives_pods(first: &WaitingPod<'_>) -> bool {
    controller(&first.pod.meta).is_some() && !first.of.key.starts_with(crate::groups::SINGLE)
}

/// Whether a role was created for the pods of a set. A job without roles has the empty role.
pub(crate) fn is_role_of(role: &str, set: &str) -> bool {
    role.is_empty()
        || role
            .strip_prefix(&role_name(set))
            .is_some_and(|rest| rest.is_empty() || rest.starts_with("--"))
}

fn role_name(set: &str) -> String {
    let prefix = if set.starts_with(|c: char| c.is_ascii_lowercase()) { "" } else { "r" };
    name(&format!("{prefix}{set}"), SET_BYTES)
}

/// Shortens a name. A hash keeps long names distinct.
fn name(whole: &str, most: usize) -> String {
    match whole.len() <= most {
        true => whole.to_owned(),
        false => {
            format!("{}-{:04x}", &whole[..whole.floor_char_boundary(most - 5)], hash(&whole) as u16)
        }
    }
}

fn submission(first: &WaitingPod<'_>, classes: Vec<u64>, spec: Spec) -> Submit {
    // Protocol Buffers omit default values, so a new field does not change the digest.
    let mut bytes = Vec::new();
    spec.encode(&mut bytes);
    let (namespace, key) = (first.pod.namespace.clone(), first.of.key.clone());
    Submit {
        group: Some(v1::PodGroup {
            namespace,
            key,
            digest: hash(&(&classes, bytes)),
            separates_roles: false,
        }),
        classes,
        spec: Some(spec),
        replaces: 0,
        outlives_pods: outlives_pods(first),
    }
}

/// A pod of `sibling`'s group that does not exist yet, without the changes that admission makes.
fn absent_pod(template: &serde_json::Value, sibling: &Pod) -> Result<Pod, String> {
    let pod = Pod::from_template(template.clone(), &sibling.namespace)
        .map_err(|error| error.to_string())?;
    match pod.spec.scheduler_name == sibling.spec.scheduler_name {
        true => Ok(pod),
        false => Err("it names another scheduler; set schedulerName in every template".into()),
    }
}

fn grace_s(members: &[WaitingPod<'_>]) -> u64 {
    members.iter().map(|one| one.pod.grace_s()).max().unwrap_or(0)
}

/// 0 means no limit.
fn time_limit_s(setting: Option<&str>, first: &WaitingPod<'_>) -> Result<u64, String> {
    Ok(match (seconds("the time limit", setting)?, first.of.source) {
        (Some(limit_s), _) => limit_s,
        (None, Source::Job { job, .. }) => job["spec"]["activeDeadlineSeconds"]
            .as_u64()
            .map_or(0, |limit_s| limit_s.saturating_add(RESUME_S)),
        (None, Source::Single) => {
            first.pod.spec.active_deadline_seconds.map_or(0, i64::unsigned_abs)
        }
        (None, _) => 0,
    })
}
