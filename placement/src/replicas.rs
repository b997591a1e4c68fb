//! Lists the required gangs of a job with roles, and packs them onto nodes whose capacity the caller describes: those of
//! the empty cluster, or those at a future time. It never changes a draft's resources.

use std::{cmp::Reverse, rc::Rc};

use rowen_planted::{Bug, planted};
use rowen_state::{
    model::reasons::{RoleWhy, Why},
    scheduler::{
        index::{CpuRoom, Host},
        jobs::JobSpec,
    },
};
use rowen_topology::{DomainId, Level, NodePos};

use crate::{
    ask::{Ask, Claim},
    capacity::{counts::Counts, domains::domains, overlay::Overlay},
    fit,
};

/// The most domains of one level that are tried for a job. Each attempt counts the capacity of all nodes again.
pub(crate) const MAX_DOMAINS: usize = 16;
/// A role with more replicas is packed as one gang if its layout allows that.
const MAX_SINGLY: u32 = 16;

/// The required replicas of a job.
pub(crate) struct RequiredReplicas<'j> {
    pub(crate) job: &'j JobSpec,
    /// The roles that are the hardest to place come first.
    pub(crate) roles: Vec<Role>,
}

/// The required replicas of one role.
pub(crate) struct Role {
    /// The role's position in the job.
    pub(crate) at: usize,
    pub(crate) replicas: u32,
    /// A replica in any domain.
    pub(crate) spec: Rc<JobSpec>,
    pub(crate) ask: Ask,
}

/// The capacity of one node.
#[derive(Clone, Copy, Default)]
pub(crate) struct Space {
    pub(crate) gpus: u32,
    pub(crate) host: Host,
    /// The most workers without GPUs.
    pub(crate) tasks: u32,
    /// The rendezvous ports for replicas without GPUs.
    pub(crate) ports: u32,
    pub(crate) is_empty: bool,
}

/// The number of workers with a claim on a node.
pub(crate) type Packed = (Claim, NodePos, u32);

impl Space {
    /// A node on which nothing runs.
    pub(crate) fn whole(draft: &Overlay<'_>, pos: NodePos) -> Space {
        let node = draft.view.node_at(pos);
        let room = CpuRoom::at_best(node);
        Space {
            gpus: draft.index().gpu_count(pos).into(),
            host: room.unclaimed,
            tasks: room.tasks,
            // A node reports its ports only when its agent first connects.
            ports: if node.ports.is_empty() { room.tasks } else { room.ports },
            is_empty: true,
        }
    }

    fn holds(&self, role: &Role) -> u32 {
        let claim = &role.ask.claim;
        match claim.times_in(self.gpus, self.host) {
            _ if claim.exclusive.is_some() && !self.is_empty => 0,
            workers if claim.gpus == 0 => {
                workers.min(self.tasks).min(self.ports.saturating_mul(role.ask.workers))
            }
            workers => workers,
        }
    }

    fn without(self, role: &Role, workers: u32) -> Space {
        let (claim, tasks) = (&role.ask.claim, if role.has_gpus() { 0 } else { workers });
        if claim.exclusive.is_some() {
            return Space::default();
        }
        let less = |each: u64| -(each as i64) * i64::from(workers);
        Space {
            gpus: self.gpus - claim.gpus * workers,
            host: self.host.plus(less(claim.cpus), less(claim.memory_mib)),
            tasks: self.tasks - tasks,
            ports: self.ports - tasks / role.ask.workers,
            is_empty: false,
        }
    }
}

impl Role {
    pub(crate) fn has_gpus(&self) -> bool {
        self.ask.claim.gpus > 0
    }

    /// The workers of all replicas.
    pub(crate) fn workers(&self) -> u32 {
        self.ask.workers * self.replicas
    }

    /// One request for all replicas inside a domain of `level`, if their layout allows that.
    fn merged(&self, level: Level) -> Option<Ask> {
        let ask = self.ask;
        let is_divisible = (ask.workers == 1 || ask.required == level)
            && ask.is_formless()
            && ask.claim.exclusive.is_none();
        match self.replicas {
            1 => Some(ask),
            _ => is_divisible.then(|| ask.inside(level, ask.claim).with(self.workers())),
        }
    }
}

impl<'j> RequiredReplicas<'j> {
    /// Returns `None` for a job without roles.
    pub(crate) fn of(draft: &mut Overlay<'_>, job: &'j JobSpec) -> Option<Self> {
        let all = &job.roles()?.all;
        let role = |at: usize| {
            let mut spec = job.replica(at, None);
            spec.required = spec.required.max(job.required);
            spec.preferred =
                spec.preferred.or(job.preferred).filter(|level| Some(*level) >= spec.required);
            Role { at, replicas: all[at].min, ask: draft.ask(&spec, false), spec: Rc::new(spec) }
        };
        let mut roles: Vec<Role> = (0..all.len()).filter(|at| all[*at].min > 0).map(role).collect();
        roles.sort_by_key(|Role { at, spec, .. }| {
            let each = &spec.resources;
            let selects_nodes =
                each.gpu_model.is_some() || all[*at].shape.nodes != Default::default();
            Reverse((
                each.gpus > 0,
                selects_nodes,
                spec.required,
                each.gpus,
                spec.workers,
                each.cpus,
            ))
        });
        Some(RequiredReplicas { job, roles })
    }

    /// The orders in which the roles are tried. In the second, the roles without GPUs choose their nodes first.
    pub(crate) fn orders(&self) -> impl Iterator<Item = impl Iterator<Item = &Role>> {
        let with_gpus = self.roles.partition_point(Role::has_gpus);
        let second = (1..self.roles.len()).contains(&with_gpus).then_some(with_gpus);
        [0].into_iter()
            .chain(second)
            .map(|first| self.roles[first..].iter().chain(&self.roles[..first]))
    }

    /// Whether a role must be in the job's domain.
    pub(crate) fn is_bound(&self, role: &Role) -> bool {
        role.has_gpus() || self.job.required.is_some()
    }

    /// The cores and memory that the replicas need inside the job's domain.
    pub(crate) fn host(&self) -> Host {
        let bound = self.roles.iter().filter(|role| self.is_bound(role));
        bound.fold(Host { cpus: 0, memory_mib: 0 }, |sum, role| {
            let all = |each: u64| (each as i64).saturating_mul(role.workers().into());
            sum.plus(all(role.ask.claim.cpus), all(role.ask.claim.memory_mib))
        })
    }

    /// The rendezvous ports that the replicas without GPUs need.
    pub(crate) fn ports(&self) -> u32 {
        self.roles.iter().filter(|role| !role.has_gpus()).map(|role| role.replicas).sum()
    }

    /// One request for all GPUs of the job, if there is one.
    pub(crate) fn as_one_request(&self) -> Option<Ask> {
        let [role] = &self.roles[..self.roles.partition_point(Role::has_gpus)] else { return None };
        role.merged(self.job.job_level())
    }

    /// Packs all replicas onto the nodes, whose capacity `spaces` has by position. An error is a role that does not fit.
    pub(crate) fn pack(&self, draft: &Overlay<'_>, spaces: &[Space]) -> Result<Vec<Packed>, &Role> {
        let mut all: Vec<DomainId> = domains(draft.index(), self.job.job_level()).collect();
        for role in self.roles.iter().filter(|role| self.is_bound(role)) {
            let claim = &role.ask.claim;
            let counts = Counts::count(draft, claim, |pos| spaces[pos.0 as usize].holds(role));
            all.retain(|domain| counts.within(*domain) >= role.workers().into());
            all.first().ok_or(role)?;
        }
        let gpus = |domain| {
            draft.nodes_of(domain).map(|pos| u64::from(spaces[pos.0 as usize].gpus)).sum::<u64>()
        };
        let (mut failed, host) = (None, self.host());
        all.sort_by_cached_key(|one| {
            !covers(draft.nodes_of(*one).map(|pos| spaces[pos.0 as usize].host), host)
        });
        for domain in all.into_iter().filter(|one| gpus(*one) >= self.job.gpus()).take(MAX_DOMAINS)
        {
            for order in self.orders() {
                match self.pack_in(draft, spaces.to_vec(), domain, order) {
                    Ok(packed) => return Ok(packed),
                    Err(role) => failed = failed.or(Some(role)),
                }
            }
        }
        Err(failed.or(self.roles.iter().rfind(|role| role.has_gpus())).unwrap_or(&self.roles[0]))
    }

    fn pack_in<'r>(
        &self,
        draft: &Overlay<'_>,
        mut spaces: Vec<Space>,
        domain: DomainId,
        roles: impl Iterator<Item = &'r Role>,
    ) -> Result<Vec<Packed>, &'r Role> {
        let (nodes, mut packed) = (&draft.index().domain(domain).nodes, Vec::<Packed>::new());
        for role in roles.filter(|role| role.has_gpus() || !planted(Bug::HeadNotCounted)) {
            if self.job.separates_roles() {
                packed.iter().for_each(|(_, pos, _)| spaces[pos.0 as usize] = Space::default());
            }
            let claim = &role.ask.claim;
            let count = |is_wanted: &dyn Fn(NodePos, &Space) -> bool| {
                Counts::count(draft, claim, |pos| {
                    let space = &spaces[pos.0 as usize];
                    let is_open =
                        is_wanted(pos, space) && (nodes.contains(&pos.0) || !self.is_bound(role));
                    if is_open { space.holds(role) } else { 0 }
                })
            };
            // Workers without GPUs prefer the nodes without GPUs, and then those that are in use.
            let mut counts = Vec::new();
            if !role.has_gpus() {
                counts.push(count(&|pos, _| draft.index().gpu_count(pos) == 0));
                counts.push(count(&|_, space| !space.is_empty));
            }
            counts.push(count(&|_, _| true));
            let merged = role.merged(domain.level).filter(|_| role.replicas > MAX_SINGLY);
            let (ask, times) = merged.map_or((role.ask, role.replicas), |ask| (ask, 1));
            for _ in 0..times {
                let on = counts.iter().find_map(|counts| tightest(draft, &ask, counts));
                for (pos, workers) in on.ok_or(role)? {
                    let space = &mut spaces[pos.0 as usize];
                    *space = space.without(role, workers);
                    counts.iter_mut().for_each(|counts| {
                        counts.replace(draft.index(), pos, space.holds(role) as u16)
                    });
                    packed.push((*claim, pos, workers));
                }
            }
        }
        Ok(packed)
    }

    /// Attributes a reason to a role.
    pub(crate) fn about(&self, role: &Role, why: Why) -> Why {
        Why::Roles(RoleWhy::Member { role: self.name(role), replica: None, why: Box::new(why) })
    }

    pub(crate) fn not_together(&self, role: &Role, is_never: bool) -> Why {
        Why::Roles(RoleWhy::NotTogether { role: self.name(role), is_never })
    }

    fn name(&self, role: &Role) -> String {
        self.job.roles().expect("the job has roles").all[role.at].name.clone()
    }
}

/// Whether nodes have enough cores and memory in total.
pub(crate) fn covers(mut nodes: impl Iterator<Item = Host>, mut needed: Host) -> bool {
    nodes.any(|host| {
        needed.cpus = needed.cpus.saturating_sub(host.cpus.max(0));
        needed.memory_mib = needed.memory_mib.saturating_sub(host.memory_mib.max(0));
        needed.cpus <= 0 && needed.memory_mib <= 0
    })
}

/// The workers on each node in the best fit. Unlike [`fit::spot`], it does not break ties by the GPUs that are free now,
/// so that fillers and backfilled jobs do not move a reservation.
fn tightest(draft: &Overlay<'_>, ask: &Ask, counts: &Counts) -> Option<Vec<(NodePos, u32)>> {
    if !ask.is_formless() {
        return fit::spot(draft, ask, counts).map(|spot| spot.on);
    }
    let domain = ask.levels().find_map(|level| {
        let row = counts.of_level(level);
        Some(DomainId { level, ordinal: row.equal_to(row.least(ask.workers)?).next()? })
    })?;
    let (mut nodes, mut missing) = (draft.nodes_of(domain).collect::<Vec<_>>(), ask.workers);
    nodes.sort_by_key(|pos| Reverse(counts.at(*pos)));
    let take = |pos| {
        let workers = counts.at(pos).min(missing);
        missing -= workers;
        (workers > 0).then_some((pos, workers))
    };
    Some(nodes.into_iter().map_while(take).collect())
}
