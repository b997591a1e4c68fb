//! Runs a pass for all required replicas of a job with roles on one draft, or for none of them.
//!
//! The replicas are placed one after another inside one domain. Nothing is undone for a later replica, so a job that only
//! a cleverer arrangement would fit waits.

use std::{borrow::Cow, cmp::Reverse, collections::BTreeSet, rc::Rc};

use rowen_state::{
    model::reasons::{Lack, RoleWhy, Why},
    scheduler::jobs::{JobSpec, Within},
};
use rowen_topology::{DomainId, Level, NodePos};

use crate::{
    ask::{Candidate, Claim},
    capacity::{counts::Pool, domains::domains, draft::Draft, occupant::Fate},
    cpu_rooms::CpuRooms,
    fit,
    grant::{Part, Placement},
    ledger::Ledger,
    passes::{
        allocate,
        coming::{self, Waits},
        cpu::{self, Rights},
    },
    reason,
    replicas::{MAX_DOMAINS, RequiredReplicas, Role, Space, covers},
};

type Pass<'p> = dyn FnMut(&mut Draft<'_>, &Candidate<'_>, bool) -> Option<Placement> + 'p;

/// One attempt to place the replicas.
struct Attempt<'t, 'a> {
    ledger: &'t Ledger<'a>,
    job: &'t Candidate<'t>,
    replicas: &'t RequiredReplicas<'t>,
    pool: Pool,
    /// If `None`, the first replica chooses the domain.
    domain: Option<DomainId>,
}

/// See [`super::request::each_gang`].
pub(super) fn place(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    job: &Candidate<'_>,
    pool: Pool,
    pass: &mut Pass<'_>,
) -> Option<Placement> {
    let level = job.spec.job_level();
    draft.count(&Claim::ONE_GPU, pool).of_level(level).least(job.spec.gpus() as u32)?;
    let replicas = &RequiredReplicas::of(draft, job.spec)?;
    let required = large_domains(draft, replicas, level, pool);
    if required.is_empty() || lacks_ports(ledger, draft, replicas) {
        return None;
    }
    let preferred = job.spec.preferred.map(|level| large_domains(draft, replicas, level, pool));
    let mut all: Vec<_> = preferred.into_iter().flatten().chain(required).map(Some).collect();
    if draft.index().domains(level).len() > 1 || job.spec.preferred.is_some() {
        // The pass knows the cheapest domain for a single gang.
        let is_single = most_gpus(job.spec) == replicas.roles[0].ask.gpus();
        all.insert(if is_single { 0 } else { all.len() }, None);
    }
    for domain in all {
        for order in replicas.orders() {
            let before = draft.checkpoint();
            let parts = Attempt { ledger, job, replicas, pool, domain }.run(draft, order, pass);
            draft.rollback(before); // The nodes that separate the roles stay open to other jobs.
            if let Ok(parts) = parts {
                let placement = combine(draft, parts);
                placement.put_on(draft, &job.ask.claim);
                return Some(placement);
            }
        }
    }
    None
}

/// The domains whose `pool` has enough resources for each role and for the job. Those in which the job can grow furthest come
/// first, and then the fullest.
fn large_domains(
    draft: &mut Draft<'_>,
    replicas: &RequiredReplicas<'_>,
    level: Level,
    pool: Pool,
) -> Vec<DomainId> {
    let mut all: Vec<DomainId> = domains(draft.index(), level).collect();
    let roles = replicas.roles.iter().filter(|role| role.has_gpus());
    let needs = roles.map(|role| (role.ask.claim, role.workers().into()));
    for (claim, workers) in needs.chain([(Claim::ONE_GPU, replicas.job.gpus())]) {
        let counts = draft.count(&claim, pool);
        all.retain(|domain| counts.within(*domain) >= workers);
    }
    let (soon, most) = (draft.count(&Claim::ONE_GPU, Pool::Soon), most_gpus(replicas.job));
    all.sort_by_key(|domain| (Reverse(soon.within(*domain).min(most)), soon.within(*domain)));
    if all.len() <= MAX_DOMAINS {
        return all;
    }
    let host_at = |pos| {
        let leaving = draft.node(pos).occupants.iter().filter(|one| match pool {
            Pool::Free => false,
            Pool::Empty => true,
            _ => one.fate != Fate::Staying,
        });
        leaving.fold(draft.room(pos).host, |host, one| {
            host.plus(one.cpus as i64, one.memory_mib as i64)
        })
    };
    let host = replicas.host();
    let has_cores = |domain: &DomainId| covers(draft.nodes_of(*domain).map(host_at), host);
    all.into_iter().filter(has_cores).take(MAX_DOMAINS).collect()
}

fn lacks_ports(ledger: &Ledger<'_>, draft: &Draft<'_>, replicas: &RequiredReplicas<'_>) -> bool {
    replicas.ports() > 1 && ledger.cpu_rooms(draft).ports() < replicas.ports()
}

/// The GPUs of a job with all its extra replicas.
fn most_gpus(job: &JobSpec) -> u64 {
    job.roles()
        .iter()
        .flat_map(|roles| &roles.all)
        .map(|role| u64::from(role.max) * role.gpus())
        .sum()
}

impl Attempt<'_, '_> {
    /// An error is the role that does not fit. The caller must roll the draft back.
    fn run<'r>(
        mut self,
        draft: &mut Draft<'_>,
        roles: impl Iterator<Item = &'r Role>,
        pass: &mut Pass<'_>,
    ) -> Result<Vec<Part>, &'r Role> {
        let (mut parts, mut is_first) = (Vec::<Part>::new(), true);
        for role in roles {
            let separate = parts.iter().filter(|_| self.job.spec.separates_roles());
            let closed: BTreeSet<NodePos> =
                separate.flat_map(|part| part.placement.nodes()).collect();
            let mut rooms = (!role.has_gpus()).then(|| self.cpu_rooms(draft, &parts));
            let mut spec = self.spec_of(draft, role, &closed);
            for _ in 0..role.replicas {
                let replica = Candidate { spec: &spec, ask: draft.ask(&spec, false), ..*self.job };
                let placement = match &rooms {
                    Some(rooms) => {
                        cpu::place(rooms, draft, &replica, Rights::of(self.job, self.pool))
                    }
                    None => pass(draft, &replica, std::mem::take(&mut is_first)),
                };
                let (placement, claim) = (placement.ok_or(role)?, replica.ask.claim);
                placement.victims.iter().for_each(|victim| draft.evict(*victim));
                rooms.iter_mut().for_each(|rooms| rooms.note(&claim, &placement.on));
                if self.domain.is_none() && self.replicas.is_bound(role) {
                    self.domain = Some(
                        draft.index().domain_of(placement.on[0].pos, self.job.spec.job_level()),
                    );
                    spec = self.spec_of(draft, role, &closed);
                }
                parts.push(Part { role: role.at, spec: spec.clone(), claim, placement });
            }
        }
        Ok(parts)
    }

    /// A replica inside the job's domain, and not on the `closed` nodes.
    fn spec_of(&self, draft: &Draft<'_>, role: &Role, closed: &BTreeSet<NodePos>) -> Rc<JobSpec> {
        // If the largest role names its GPU model, the job's request was not narrowed for the other roles.
        let is_narrowed = self.job.spec.resources.gpu_model.is_none() || !role.has_gpus();
        let gpus = u64::from(role.workers()) * u64::from(role.ask.claim.gpus);
        let book = &self.ledger.book;
        let narrowed = || book.without_full_models(&book.demand(self.job.id, &role.spec, gpus));
        let mut spec =
            (!is_narrowed).then(narrowed).flatten().unwrap_or_else(|| JobSpec::clone(&role.spec));
        let within = |domain: DomainId| Within {
            level: domain.level,
            name: draft.index().domain(domain).name.clone(),
        };
        if let Some(domain) = self.domain.filter(|_| self.replicas.is_bound(role)) {
            *spec.shape.nodes.within = Some(Box::new(within(domain)));
        }
        spec.shape
            .nodes
            .exclude
            .extend(closed.iter().map(|pos| draft.view.node_at(*pos).name.clone()));
        Rc::new(spec)
    }

    fn cpu_rooms(&self, draft: &Draft<'_>, parts: &[Part]) -> CpuRooms {
        let mut rooms = Cow::into_owned(self.ledger.cpu_rooms(draft));
        parts.iter().for_each(|part| rooms.note(&part.claim, &part.placement.on));
        rooms
    }
}

/// The whole job's placement, with the places in the order of the roles.
pub(super) fn combine(draft: &Draft<'_>, mut parts: Vec<Part>) -> Placement {
    parts.sort_by_key(|part| part.role);
    let all = || parts.iter().map(|part| &part.placement);
    let victims: BTreeSet<_> = all().flat_map(|one| &one.victims).copied().collect();
    let on: Vec<_> = all().flat_map(|one| &one.on).copied().collect();
    let at = reason::span(draft, on.iter().map(|grant| grant.pos));
    Placement {
        places: all().flat_map(|one| &one.places).copied().collect(),
        on,
        why: Why::Roles(RoleWhy::Placed {
            at,
            members: parts.len() as u32,
            victims: victims.len() as u32,
        }),
        victims: victims.into_iter().collect(),
        notice_ms: all().map(|one| one.notice_ms).max().unwrap_or(0),
        parts,
    }
}

/// Why the job would not fit even if the cluster were empty. `None` if it would, or if there is no fabric yet.
pub(super) fn never(draft: &mut Draft<'_>, mut replicas: RequiredReplicas<'_>) -> Option<Why> {
    for role in &mut replicas.roles {
        role.ask.claim = role.ask.claim.without_link_or_risk_limits();
    }
    let spaces: Vec<Space> = draft.positions().map(|pos| Space::whole(draft, pos)).collect();
    let role = replicas.pack(draft, &spaces).err().filter(|_| !spaces.is_empty())?;
    let alone = match role.has_gpus() {
        true => reason::never(draft, &role.ask),
        false => {
            let replica = draft.new_candidate(&role.spec);
            cpu::never_fits(draft, &replica).then_some(Why::NoCores(Lack::Never))
        }
    };
    Some(alone.map_or_else(|| replicas.not_together(role, true), |why| replicas.about(role, why)))
}

/// The reason for a job that would fit in the empty cluster. It names the first role that lacks resources.
pub(super) fn why_not(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    job: &Candidate<'_>,
    replicas: &RequiredReplicas<'_>,
) -> Why {
    for role @ Role { ask, .. } in replicas.roles.iter().filter(|role| role.has_gpus()) {
        draft.count(&ask.claim, Pool::Soon);
        if !fit::fits(draft, ask, draft.counted(&ask.claim, Pool::Soon)) {
            return replicas.about(role, reason::why_not(draft, ask));
        }
    }
    if lacks_ports(ledger, draft, replicas) {
        let last = replicas.roles.last().expect("a role needs ports");
        return replicas.about(last, Why::NoCores(Lack::Ports));
    }
    let domain = large_domains(draft, replicas, job.spec.job_level(), Pool::Soon).first().copied();
    let (before, attempt) =
        (draft.checkpoint(), Attempt { ledger, job, replicas, pool: Pool::Soon, domain });
    let failed =
        attempt.run(draft, replicas.roles.iter(), &mut |draft, Candidate { ask, .. }, _| {
            allocate::allocate(draft, ask).or_else(|| coming::evicting(draft, ask, Waits::ForAll))
        });
    draft.rollback(before);
    match failed.err().unwrap_or(&replicas.roles[0]) {
        role if role.has_gpus() => replicas.not_together(role, false),
        role => {
            let replica = Candidate { spec: &role.spec, ask: role.ask, ..*job };
            replicas.about(role, cpu::why_not(&ledger.cpu_rooms(draft), draft, &replica))
        }
    }
}
