//! Implements `rowen whatif`: converts hypothetical changes into commands and applies them to a copy of the current
//! state, or of a state reconstructed by replay. Nothing is written to the log.

use rowen_api::v1::{self, change::Kind};
use rowen_placement::{self as placement, Basis};
use rowen_state::{
    Cluster,
    command::Command,
    messages::{Reader, Words},
    model::{FieldError, JobId, NodeId},
    scheduler::jobs::Job,
};
use rowen_topology::{Level, NodePos, NodeRecord, hostlist};
use tonic::Status;

use crate::{
    consensus::log::refusal_status,
    convert,
    identity::{account, principal::Principal},
};

/// Most changes in one request.
const CHANGES: usize = 256;
const REASON: &str = "what if";

/// Applies the changes to a copy of the state, and plans until nothing changes any more. Nothing is waited for: the
/// time that evicted jobs have to end passes at once.
pub fn what_if(view: &Cluster, request: v1::WhatIfRequest) -> Result<v1::WhatIfResponse, Status> {
    answer(view.into(), read(view, request, None)?)
}

/// Like [`what_if`], but jobs get the tenant that they would get if `caller` submitted them.
pub(crate) fn what_if_for(
    basis: Basis<'_>,
    caller: &Principal,
    request: v1::WhatIfRequest,
) -> Result<v1::WhatIfResponse, Status> {
    let asked = read(basis.view(), request, Some(caller))?;
    answer(basis, asked)
}

fn answer(
    basis: Basis<'_>,
    Asked { commands, drained }: Asked,
) -> Result<v1::WhatIfResponse, Status> {
    let view = basis.view();
    let found = placement::what_if(basis, commands)
        .map_err(|refusal| refusal_status(&refusal, Words::new(view, Reader::Everything)))?;
    Ok(convert::what_if_to_proto(view, found, drained))
}

/// The changes as commands, and the names of the nodes that they drain.
struct Asked {
    commands: Vec<Command>,
    drained: Vec<String>,
}

fn read(
    view: &Cluster,
    request: v1::WhatIfRequest,
    caller: Option<&Principal>,
) -> Result<Asked, Status> {
    if request.changes.is_empty() || request.changes.len() > CHANGES {
        let count = request.changes.len();
        return Err(Status::invalid_argument(format!(
            "changes: has {count} entries; send 1 to {CHANGES}"
        )));
    }
    let mut asked = Asked { commands: Vec::new(), drained: Vec::new() };
    for (at, change) in request.changes.into_iter().enumerate() {
        let empty =
            || Status::invalid_argument(format!("changes[{at}]: is empty; specify a change"));
        match change.kind.ok_or_else(empty)? {
            Kind::Drain(name) => {
                for (node, name) in nodes_of(view, &name)? {
                    asked.commands.push(Command::DrainNode { node, reason: REASON.into() });
                    asked.drained.push(name);
                }
            }
            Kind::Undrain(name) => {
                let nodes = nodes_of(view, &name)?.into_iter();
                asked.commands.extend(nodes.map(|(node, _)| Command::UndrainNode(node)));
            }
            Kind::Submit(mut spec) => {
                let invalid =
                    |error: FieldError| Status::invalid_argument(format!("changes[{at}]: {error}"));
                convert::spell_job_models(view, &mut spec);
                convert::apply_defaults(view.meta(), &mut spec);
                let names_queue = !spec.queue.is_empty();
                let mut spec = convert::job_spec_from_proto(spec).map_err(invalid)?;
                if let Some(caller) = caller {
                    account::assign(view, caller, &mut spec);
                    if !names_queue {
                        spec.queue = account::default_queue(view, caller, &spec);
                    }
                }
                spec.validate().map_err(invalid)?;
                asked.commands.push(Command::SubmitJob(spec));
            }
            Kind::Cancel(job) => asked.commands.push(Command::CancelJob(find(view, &job)?)),
        }
    }
    Ok(asked)
}

/// A job that has not ended, by an ID such as `12` or `12_3`, or by a name that no other live job has.
fn find(view: &Cluster, text: &str) -> Result<JobId, Status> {
    if let Ok(id) = text.parse() {
        return Ok(JobId(id));
    }
    let words = Words::new(view, Reader::Everything);
    let is_named = |job: &&Job| match job.task_of {
        Some(_) => words.label(job) == text,
        None => job.spec.name == text,
    };
    let named = view.jobs().values().filter(|job| !job.state.ended()).filter(is_named);
    match named.collect::<Vec<_>>()[..] {
        [job] => Ok(job.id),
        [] => Err(Status::not_found(format!("no active job matches {text}"))),
        _ => Err(Status::invalid_argument(format!(
            "cancel: several active jobs are named {text}; use a job ID from `rowen job list`"
        ))),
    }
}

/// The nodes that a name stands for. It may be that of a node, a host list, a rack, a power feed, or a domain of any
/// level.
fn nodes_of(view: &Cluster, name: &str) -> Result<Vec<(NodeId, String)>, Status> {
    let node = |name: &String| view.node_named(name).map(|node| (node.id, node.name.clone()));
    let listed = hostlist::expand(name).unwrap_or_default();
    let nodes: Vec<_> = listed.iter().filter_map(node).collect();
    if !nodes.is_empty() && nodes.len() == listed.len() {
        return Ok(nodes);
    }
    let failing = fails_together(view, name)?;
    if !failing.is_empty() {
        return Ok(failing.into_iter().filter_map(node).collect());
    }
    for level in Level::ALL {
        let domains = view.index().domains(level).iter();
        if let Some(domain) = domains.into_iter().find(|domain| domain.name == name) {
            let at = |pos| view.node_at(NodePos(pos));
            let nodes = domain.nodes.clone().map(at);
            return Ok(nodes.map(|node| (node.id, node.name.clone())).collect());
        }
    }
    Err(Status::not_found(format!(
        "node, rack or domain {name} not found; run `rowen node list` to see all nodes"
    )))
}

/// The nodes that fail together, because they share the rack, the power feed or something else of that name. If several
/// sites use the same name, it has to be written as `SITE/NAME`.
fn fails_together<'v>(view: &'v Cluster, name: &str) -> Result<Vec<&'v String>, Status> {
    let of = |record: &&NodeRecord| {
        let mut domains = record.failure_domains.values().chain([&record.rack]);
        domains.any(|domain| {
            let rest = name.strip_suffix(domain.as_str()).filter(|_| !domain.is_empty());
            rest.is_some_and(|site| {
                site.is_empty() || site.strip_suffix('/') == Some(record.site.as_str())
            })
        })
    };
    let records: Vec<&NodeRecord> = view.fabric().nodes.iter().filter(of).collect();
    let mut sites = records.iter().map(|record| &record.site);
    if let Some(first) = sites.next()
        && let Some(other) = sites.find(|site| *site != first)
    {
        return Err(Status::invalid_argument(format!(
            "{name}: exists in both {first} and {other}; qualify the name, for example \
             {first}/{name}"
        )));
    }
    Ok(records.into_iter().map(|record| &record.name).collect())
}
