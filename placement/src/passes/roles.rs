//! Places all required members of a job with roles on one draft, or none of them.
//!
//! The members are placed one after another with the passes for single gangs, the most constrained first, inside one
//! domain. Nothing is undone for a later member, so a job that only a cleverer arrangement would fit waits.

mod reserve;

use std::{cmp::Reverse, collections::BTreeSet, rc::Rc};

use rowen_state::{JobSpec, RoleWhy, Roles, Why, Within};
use rowen_topology::{Level, NodePos};

pub(crate) use self::reserve::reserve;
use crate::{
    ask::{Ask, Candidate, Claim},
    capacity::{counts::Pool, domains::domains, draft::Draft},
    fit,
    grant::{Given, Placement},
    ledger::Ledger,
    passes::{
        allocate, backfill,
        coming::{self, Waits},
        cpu::CpuRooms,
        elsewhere,
    },
    reason,
    trial::Trial,
};

/// The most domains of one level that are tried for a job. Each attempt counts the capacity of all nodes again.
const MAX_DOMAINS: usize = 16;

/// The placement of one member.
pub(crate) struct Part {
    pub(crate) role: usize,
    pub(crate) spec: Rc<JobSpec>,
    pub(crate) placement: Placement,
}

impl Part {
    /// The member as a candidate on this draft. It has the ID of its job.
    pub(crate) fn candidate<'p>(
        &'p self,
        draft: &mut Draft<'_>,
        job: &Candidate<'p>,
    ) -> Candidate<'p> {
        Candidate { spec: &self.spec, ask: draft.ask(&self.spec, false), ..*job }
    }

    /// Applies a placement that was found on another draft, or before a rollback.
    pub(crate) fn put_on(&self, draft: &mut Draft<'_>, job: &Candidate<'_>) {
        Given::of(&self.candidate(draft, job), &self.placement, 0).put_on(draft);
    }
}

/// The whole job's placement, with the places in the order of the roles.
pub(crate) fn combine(draft: &Draft<'_>, parts: &[Part]) -> Placement {
    let mut by_role: Vec<&Part> = parts.iter().collect();
    by_role.sort_by_key(|part| part.role);
    let all = || by_role.iter().map(|part| &part.placement);
    let victims: BTreeSet<_> = all().flat_map(|one| &one.victims).copied().collect();
    let notice_ms = all().map(|one| one.notice_ms).max().unwrap_or(0);
    let at = reason::span(draft, all().flat_map(Placement::nodes).collect::<Vec<_>>().into_iter());
    Placement {
        places: all().flat_map(|one| &one.places).copied().collect(),
        on: all().flat_map(|one| &one.on).copied().collect(),
        why: Why::Roles(RoleWhy::Placed {
            at,
            members: parts.len() as u32,
            victims: victims.len() as u32,
        }),
        victims: victims.into_iter().collect(),
        notice_ms,
    }
}

/// Places the job on free GPUs, or by preempting fillers and extra replicas. A job with a time limit can be backfilled.
pub(crate) fn place<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    job: &Candidate<'_>,
    rooms: Option<&CpuRooms>,
) -> Option<Vec<Part>> {
    if job.spec.gpus() > ledger.open().max_gpus && ledger.evicted.is_empty() {
        return None;
    }
    let gap = backfill::lifted_for(ledger, trial, job.spec);
    for evicts in [false, true] {
        if let Some(parts) = in_any_domain(ledger, &mut trial.draft, job, evicts, rooms) {
            return Some(parts);
        }
        let Some(lifted) = gap.filter(|_| rooms.is_none()).map(|at| trial.lifted.at(at)) else {
            continue;
        };
        let before = lifted.draft.checkpoint();
        if let Some(parts) = in_any_domain(ledger, &mut lifted.draft, job, evicts, None) {
            lifted.draft.rollback(before); // It receives the grants when the cycle has recorded them.
            parts.iter().for_each(|part| part.put_on(&mut trial.draft, job));
            return Some(parts);
        }
    }
    None
}

/// Leaves the members on the draft if all of them fit. `rooms` has the capacity for a job without any GPUs.
pub(crate) fn in_any_domain(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    job: &Candidate<'_>,
    evicts: bool,
    rooms: Option<&CpuRooms>,
) -> Option<Vec<Part>> {
    let pool = if evicts { Pool::Soon } else { Pool::Free };
    let levels = job.spec.preferred.into_iter().chain([job.spec.job_level()]);
    let all: Vec<Within> = levels
        .flat_map(|level| {
            let mut large = large_domains(draft, job.spec, level, pool);
            large.truncate(MAX_DOMAINS);
            large
        })
        .collect();
    all.iter().find_map(|within| {
        let before = draft.checkpoint();
        let parts = in_domain(ledger, draft, (job, within), evicts, rooms);
        if parts.is_none() {
            draft.rollback(before);
        }
        parts
    })
}

/// The domains whose `pool` has enough GPUs for the job, those with the fewest available GPUs first.
fn large_domains(draft: &mut Draft<'_>, spec: &JobSpec, level: Level, pool: Pool) -> Vec<Within> {
    let one = Claim::ONE_GPU;
    draft.count(&one, pool);
    draft.count(&one, Pool::Soon);
    let (counts, soon, index) =
        (draft.counted(&one, pool), draft.counted(&one, Pool::Soon), draft.index());
    let mut all: Vec<_> =
        domains(index, level).filter(|domain| counts.within(*domain) >= spec.gpus()).collect();
    all.sort_by_key(|domain| soon.within(*domain));
    all.into_iter()
        .map(|domain| Within { level, name: index.domain(domain).name.clone() })
        .collect()
}

fn in_domain(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    (job, within): (&Candidate<'_>, &Within),
    evicts: bool,
    rooms: Option<&CpuRooms>,
) -> Option<Vec<Part>> {
    let (mut parts, mut rooms): (Vec<Part>, _) = (Vec::new(), rooms.cloned());
    let separates = job.spec.run.pods.as_ref().is_some_and(|group| group.separates_roles);
    let before = draft.checkpoint();
    for (role, replicas, spec) in by_constraint(job.spec, Some(within)) {
        let closed: BTreeSet<NodePos> =
            parts.iter().filter(|_| separates).flat_map(|part| part.placement.nodes()).collect();
        closed.iter().for_each(|pos| draft.close(*pos));
        let member = Candidate { spec: &spec, ask: draft.ask(&spec, false), ..*job };
        for _ in 0..replicas {
            let placement = if spec.resources.is_cpu_only() {
                let rooms = rooms.get_or_insert_with(|| {
                    CpuRooms::new(draft, &exclusive_nodes(ledger, &parts)).after(&ledger.given)
                });
                rooms.close(closed.iter().copied());
                rooms.place(draft, &member).ok()?
            } else {
                let avoiding = if evicts {
                    elsewhere::elsewhere(draft, &member, &member.ask, &[])
                } else {
                    None
                };
                let free = avoiding.or_else(|| allocate::allocate(draft, &member.ask));
                free.or_else(|| {
                    evicts.then(|| coming::evicting(draft, &member.ask, Waits::ForAll))?
                })?
            };
            placement.victims.iter().for_each(|victim| draft.evict(*victim));
            parts.push(Part { role, spec: spec.clone(), placement });
        }
    }
    if separates {
        draft.rollback(before); // The nodes stay open to other jobs.
        parts.iter().for_each(|part| part.put_on(draft, job));
    }
    Some(parts)
}

/// The nodes that this plan gives to a gang for its exclusive use.
fn exclusive_nodes(ledger: &Ledger<'_>, parts: &[Part]) -> BTreeSet<NodePos> {
    let own = parts
        .iter()
        .filter(|part| part.spec.shape.nodes.exclusive.is_some())
        .flat_map(|part| &part.placement.on);
    let others = ledger
        .given
        .iter()
        .filter(|given| given.claim.exclusive.is_some())
        .flat_map(|given| &given.on);
    own.chain(others).map(|grant| grant.pos).collect()
}

/// Each required role with its number of replicas and their spec, those that are the hardest to place first.
fn by_constraint(job: &JobSpec, within: Option<&Within>) -> Vec<(usize, u32, Rc<JobSpec>)> {
    let required = roles(job).all.iter().enumerate().filter(|(_, role)| role.min > 0);
    let mut all: Vec<_> =
        required.map(|(at, role)| (at, role.min, Rc::new(job.member(at, within)))).collect();
    all.sort_by_key(|(at, _, spec)| {
        let (each, nodes) = (&spec.resources, &roles(job).all[*at].shape.nodes);
        let selects_nodes = each.gpu_model.is_some() || *nodes != Default::default();
        Reverse((each.gpus > 0, selects_nodes, spec.required, each.gpus, spec.workers, each.cpus))
    });
    all
}

fn roles(job: &JobSpec) -> &Roles {
    job.roles().expect("the job has roles")
}

/// One request for all replicas of a role, if their layout allows that. Otherwise, the request of each replica.
fn requests(ask: Ask, replicas: u32) -> impl Iterator<Item = Ask> {
    let is_divisible = ask.workers == 1 || (ask.is_formless() && ask.required == Level::Site);
    match is_divisible && ask.is_formless() && ask.claim.exclusive.is_none() {
        true => {
            std::iter::repeat_n(ask.inside(Level::Site, ask.claim).with(ask.workers * replicas), 1)
        }
        false => std::iter::repeat_n(ask, replicas as usize),
    }
}

fn about(job: &JobSpec, role: usize, why: Why) -> Why {
    Why::Roles(RoleWhy::Member {
        role: roles(job).all[role].name.clone(),
        replica: None,
        why: Box::new(why),
    })
}

fn not_together(job: &JobSpec, role: usize, is_never: bool) -> Why {
    Why::Roles(RoleWhy::NotTogether { role: roles(job).all[role].name.clone(), is_never })
}

/// Why the job would not fit even if the cluster were empty. `None` if it might.
pub(crate) fn never(draft: &mut Draft<'_>, job: &JobSpec) -> Option<Why> {
    let all = by_constraint(job, None);
    for (role, replicas, spec) in all.iter().filter(|(.., spec)| !spec.resources.is_cpu_only()) {
        let ask = draft.ask(spec, false);
        if let Some(why) = reason::never(draft, &ask) {
            return Some(about(job, *role, why));
        }
        if requests(ask, *replicas).next().is_some_and(|all| reason::never(draft, &all).is_some()) {
            return Some(not_together(job, *role, true));
        }
    }
    let is_too_large = draft.index().node_count() > 0
        && large_domains(draft, job, job.job_level(), Pool::Empty).is_empty();
    let last = all.iter().rfind(|(.., spec)| !spec.resources.is_cpu_only());
    last.filter(|_| is_too_large).map(|(role, ..)| not_together(job, *role, true))
}

/// The reason for a job that could not be placed, and whether GPUs are what it lacks.
pub(crate) fn why_not(draft: &mut Draft<'_>, job: &Candidate<'_>) -> (Why, bool) {
    if let Some(why) = never(draft, job.spec) {
        return (why, false);
    }
    let all = by_constraint(job.spec, None);
    let (with_gpus, without): (Vec<_>, Vec<_>) =
        all.iter().partition(|(.., spec)| !spec.resources.is_cpu_only());
    for (role, _, spec) in &with_gpus {
        let ask = draft.ask(spec, false);
        draft.count(&ask.claim, Pool::Evicted);
        if !fit::fits(draft, &ask, draft.counted(&ask.claim, Pool::Evicted)) {
            return (about(job.spec, *role, reason::why_not(draft, &ask)), true);
        }
    }
    let has_gpus = !large_domains(draft, job.spec, job.spec.job_level(), Pool::Evicted).is_empty();
    let before = draft.checkpoint();
    let mut rooms = None;
    let lacks_cores = without.iter().filter(|_| has_gpus).find_map(|(role, replicas, spec)| {
        let rooms = rooms.get_or_insert_with(|| CpuRooms::new(draft, &BTreeSet::new()));
        let member = Candidate { spec, ask: draft.ask(spec, false), ..*job };
        (0..*replicas)
            .find_map(|_| rooms.place(draft, &member).err())
            .map(|wait| about(job.spec, *role, wait.why))
    });
    draft.rollback(before);
    let last = with_gpus.last().or(without.last()).map_or(0, |(role, ..)| *role);
    lacks_cores.map_or_else(
        || (not_together(job.spec, last, false), !with_gpus.is_empty()),
        |why| (why, false),
    )
}
