//! Builds a node's complete desired state. Scripts, environments and host lists are sent separately, and only once.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use rowen_api::v1::{Desired, DesiredTask, Rendezvous, Text, server_message::Kind};
use rowen_state::{
    Cluster,
    access::AccountClaim,
    commerce::Commerce,
    model::AllocationId,
    scheduler::{
        fillers::{Engine, Serving},
        jobs::TextId,
        nodes::{Allocation, Owner, TaskPhase},
        secrets::SecretId,
    },
};

use super::{Connection, pacer};
use crate::{
    config::Config,
    consensus::shared_settings,
    convert,
    leader::{gangs::Gang, leading::Leading},
    market::keys,
    secrets,
};

/// The variables that contain the key of a served instance. llama.cpp and vLLM read theirs without a flag.
const ENGINE_KEY_VARIABLES: [&str; 3] = ["ROWEN_API_KEY", "LLAMA_API_KEY", "VLLM_API_KEY"];

/// The keys of the shared data that an agent has.
#[derive(Default)]
pub(super) struct SentData {
    texts: BTreeSet<Vec<u8>>,
    host_lists: BTreeSet<Vec<u8>>,
}

/// A desired state without its host lists.
pub(super) struct Draft<'a> {
    view: &'a Cluster,
    desired: Desired,
    /// The tasks that need their gang's host list, by position.
    launches: Vec<(usize, Arc<Gang>)>,
    /// The accounts that must be in the log before this state is sent.
    pub(super) claims: BTreeSet<AccountClaim>,
}

impl<'a> Draft<'a> {
    pub(super) fn new(
        config: &Config,
        leading: &Leading,
        view: &'a Cluster,
        Connection { node, machine, .. }: &'a Connection,
    ) -> Self {
        let mut desired = convert::desired(view, *node, leading.fence, leading.clock.now_ms());
        let mut last_key = None;
        for task in &mut desired.tasks {
            convert::cache::add_keys(view, task, machine.resolves_sources, &mut last_key);
        }
        let assign = |task| leading.claims.assign(view, machine, task).err();
        let claims = desired.tasks.iter_mut().filter_map(assign).collect();
        desired.tasks.retain_mut(|task| add_secrets(config, view, task));
        let (mut launches, mut gangs) = (Vec::new(), BTreeMap::new());
        for (at, task) in desired.tasks.iter_mut().enumerate() {
            let own = view.allocations().get(AllocationId(task.allocation));
            let Some(own) = own.filter(|_| task.rendezvous.is_some()) else { continue };
            let gang: &Arc<Gang> =
                gangs.entry(own.id).or_insert_with(|| leading.gangs.get(view, own));
            task.hints.extend(gang.hints.clone());
            // Agents use these variables and the lists only to launch a task.
            let is_new = own.tasks[task.rank as usize].phase == TaskPhase::Bound;
            if is_new {
                task.hints.extend(convert::role_variables(view, own, task.rank));
            }
            if gang.host_list.is_none() || is_new {
                launches.push((at, gang.clone()));
            }
        }
        Draft { view, desired, launches, claims }
    }

    /// The cost of the parts that grow with the size of a gang or a lease.
    pub(super) fn cost(&self, sent: &SentData) -> Duration {
        let leases = self.desired.tasks.iter().filter_map(|task| task.lease_access.as_ref());
        let mut names: usize = leases.map(|access| 3 * access.peers.len()).sum();
        let (mut new_lists, mut bytes) = (BTreeMap::new(), 0);
        for (_, gang) in &self.launches {
            let Rendezvous { hosts, nodes, distinct_hosts, .. } = &gang.rendezvous;
            match &gang.host_list {
                Some(list) if sent.host_lists.contains(&list.key) => {}
                Some(list) => drop(new_lists.insert(&list.key, list.deflated.len())),
                None => {
                    names += hosts.len() + nodes.len() + distinct_hosts.len();
                    bytes += gang.bytes;
                }
            }
        }
        pacer::cost_of_names(names)
            + pacer::cost_of_bytes(bytes + new_lists.values().sum::<usize>())
    }

    /// Adds the shared data that the agent lacks to `messages`, and returns the desired state, which must follow them.
    pub(super) fn finish(mut self, sent: &mut SentData, messages: &mut VecDeque<Kind>) -> Desired {
        let known_lists = std::mem::take(&mut sent.host_lists);
        for (at, gang) in &self.launches {
            let rendezvous = self.desired.tasks[*at].rendezvous.get_or_insert_default();
            let Some(list) = &gang.host_list else {
                rendezvous.clone_from(&gang.rendezvous);
                continue;
            };
            rendezvous.host_list.clone_from(&list.key);
            if sent.host_lists.insert(list.key.clone()) && !known_lists.contains(&list.key) {
                messages.push_back(Kind::HostList(list.clone()));
            }
        }
        let keys = self.desired.tasks.iter().flat_map(|task| [&task.script, &task.environment]);
        let named: BTreeSet<Vec<u8>> = keys.filter(|key| !key.is_empty()).cloned().collect();
        let new = named.difference(&sent.texts);
        messages.extend(new.filter_map(|key| {
            let id = TextId(key.as_slice().try_into().ok()?);
            Some(Kind::Text(Text { key: key.clone(), text: self.view.text(id)?.to_string() }))
        }));
        sent.texts = named;
        self.desired
    }
}

/// Gives a task that is still to be launched the values of its secrets. Returns false if the task has to wait for a
/// leader that has the right key.
fn add_secrets(config: &Config, view: &Cluster, task: &mut DesiredTask) -> bool {
    let own = view.allocations().get(AllocationId(task.allocation));
    let own = own.filter(|own| own.tasks[task.rank as usize].phase == TaskPhase::Bound);
    let Some(own) = own else { return true };
    match fill_secrets(config, view, own, task) {
        Ok(()) => {}
        Err(_) if shared_settings::differs(view, "secret_key") => return false,
        Err(why) => fail(task, &why),
    }
    true
}

fn fill_secrets(
    config: &Config,
    view: &Cluster,
    own: &Allocation,
    task: &mut DesiredTask,
) -> Result<(), String> {
    // The secrets of a removed member are deleted, and its jobs continue without them.
    if let Owner::Gang { job, .. } = own.owner
        && view.jobs().get(job).is_some_and(|job| Commerce::is_orphaned(view, job))
    {
        return Ok(());
    }
    if let Some(refs) = convert::secrets_of(view, own) {
        task.secrets = secrets::values(config, view, refs)?;
    }
    for (keyed, token) in task.cache.iter_mut().zip(tokens_of(view, own).unwrap_or_default()) {
        if let Some(id) = token {
            keyed.token = secrets::Key::read(config)?.value(view, &id)?;
        }
    }
    let Some(serving) = serving_of(view, own) else { return Ok(()) };
    if let Some(serve) = &*serving.serve {
        let key = keys::engine_key(view, own)
            .ok_or("the cluster has no secret for engine keys; deploy the filler again")?;
        task.secrets.extend(ENGINE_KEY_VARIABLES.map(|name| (name.to_owned(), key.clone())));
        // llama.cpp ignores cache salts, and drops a request's `cache_prompt` on `/v1/messages`.
        if serve.engine == Engine::LlamaCpp && serve.tenant.is_none() {
            task.secrets.insert("LLAMA_ARG_CACHE_PROMPT".into(), "false".into());
        }
    }
    Ok(())
}

/// The secret of each cached file.
fn tokens_of(view: &Cluster, own: &Allocation) -> Option<Vec<Option<SecretId>>> {
    if let Owner::Gang { job, .. } = own.owner {
        let run = &view.jobs().get(job)?.spec.run;
        return Some(run.cache.iter().map(|file| run.token_of(file)).collect());
    }
    let serving = serving_of(view, own)?;
    Some(serving.cache.iter().map(|file| serving.token_of(file)).collect())
}

fn serving_of<'a>(view: &'a Cluster, own: &Allocation) -> Option<&'a Serving> {
    let Owner::Instance { filler, .. } = own.owner else { return None };
    Some(&view.fillers().get(filler)?.spec_of(own).serving)
}

/// Makes a task say in its log why it cannot run, and end as one does that could not be launched.
fn fail(task: &mut DesiredTask, why: &str) {
    task.command =
        ["sh", "-c", r#"echo "rowen: $0" >&2; exit 125"#, why].map(str::to_owned).to_vec();
    (task.script, task.container, task.cache, task.secrets) = Default::default();
    task.kind.clear();
}
