//! Sends a node its complete desired state. Scripts and environments that tasks share are sent first, and only once.

use std::collections::BTreeSet;

use rowen_api::v1::{Desired, DesiredTask, ServerMessage, Text, server_message::Kind};
use rowen_state::{
    Allocation, AllocationId, Cluster, Engine, NodeId, Owner, Serving, TaskPhase, TextId,
};

use super::Sessions;
use crate::{auth::secrets, config::Config, consensus::shared_settings, convert, market::keys};

/// Why a task fails whose agent is too old for it.
const TOO_OLD: &str = "the agent of this node is older than the control plane, and knows no scripts, containers, \
                       output files, cached files and secrets yet; update it";

/// The variables that contain the key of a served instance. llama.cpp and vLLM read theirs without a flag.
const ENGINE_KEY_VARIABLES: [&str; 3] = ["ROWEN_API_KEY", "LLAMA_API_KEY", "VLLM_API_KEY"];

impl Sessions {
    /// Sends `desired` to the agent of a node, if that is connected.
    pub(crate) fn desire(
        &self,
        config: &Config,
        view: &Cluster,
        node: NodeId,
        mut desired: Desired,
    ) {
        desired.tasks.retain_mut(|task| add_secrets(config, view, task));
        let mut attached = self.attached();
        let Some(session) = attached.nodes.get_mut(&node) else { return };
        session.private_files.desire(&desired);
        if !session.machine.takes_texts {
            desired
                .tasks
                .iter_mut()
                .filter(|task| is_new(task))
                .for_each(|task| fail(task, TOO_OLD));
        }
        for task in desired
            .tasks
            .iter_mut()
            .filter(|task| !task.kind.is_empty() && !session.machine.has_sessions)
        {
            fail(
                task,
                "the agent of this node does not support batch and interactive jobs; upgrade it",
            );
        }
        let keys = desired.tasks.iter().flat_map(|task| [&task.script, &task.environment]);
        let named: BTreeSet<Vec<u8>> = keys.filter(|key| !key.is_empty()).cloned().collect();
        let new = named.difference(&session.texts).filter(|_| session.machine.takes_texts);
        let texts = new.filter_map(|key| {
            let id = TextId(key.as_slice().try_into().ok()?);
            Some(Kind::Text(Text { key: key.clone(), text: view.text(id)?.to_string() }))
        });
        let kinds: Vec<Kind> = texts.chain([Kind::Desired(desired)]).collect();
        session.texts = named;
        let mut sent = kinds.into_iter().map(|kind| ServerMessage { kind: Some(kind) });
        if sent.any(|message| session.sender.try_send(Ok(message)).is_err()) {
            tracing::warn!(%node, "an agent is not reading its messages; closing its connection");
            attached.nodes.remove(&node);
        }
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
    if let Some(refs) = convert::secrets_of(view, own) {
        task.secrets = secrets::values(config, view, refs)?;
    }
    let Some(serving) = serving_of(view, own) else { return Ok(()) };
    for (keyed, file) in task.cache.iter_mut().zip(&serving.cache) {
        if let Some(id) = serving.token_of(file) {
            keyed.token = secrets::Key::read(config)?.value(view, &id)?;
        }
    }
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

/// Whether the first release's agent would run something else than was asked for.
fn is_new(task: &DesiredTask) -> bool {
    let names = [&task.container, &task.output, &task.error];
    let keys = [&task.script, &task.environment];
    names.iter().any(|name| !name.is_empty())
        || keys.iter().any(|key| !key.is_empty())
        || !task.cache.is_empty()
        || !task.secrets.is_empty()
}
