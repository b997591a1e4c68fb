//! Retains a finished job's script and environment variables for a day, so that the job can be requeued. They may
//! contain secrets, so they are never written to the archive.

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{Earlier, JobId, Since},
    scheduler::jobs::{JobSpec, Text, spec::DAY_MS},
};

/// Inputs are kept only while all texts of the tenant together are within this size.
pub(crate) const KEPT_TEXT_BYTES: u64 = 32 << 20;
/// The variables of one job are kept up to this size.
const KEPT_ENV_BYTES: usize = 16 << 10;

/// The parts of a job's specification that are removed when it finishes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inputs {
    env: BTreeMap<String, String>,
    script: Option<Text>,
    environment: Option<Text>,
    env_of_roles: Since<5, Vec<BTreeMap<String, String>>>,
}

impl Inputs {
    pub(crate) fn texts(&self) -> impl Iterator<Item = &Text> {
        self.script.iter().chain(&self.environment)
    }

    pub(crate) fn put_back(&self, spec: &mut JobSpec) {
        spec.env.clone_from(&self.env);
        spec.roles_mut().zip(&*self.env_of_roles).for_each(|(role, env)| role.env.clone_from(env));
        (spec.run.script, spec.run.environment) = (self.script.clone(), self.environment.clone());
    }
}

impl Cluster {
    /// Takes a reference to the inputs of a job that is about to finish, if they are to be kept.
    pub(crate) fn take_inputs(&mut self, id: JobId) -> Option<Box<Inputs>> {
        let job =
            self.jobs.get(id).filter(|job| job.task_of.is_none() && self.has(Earlier::Reruns))?;
        let spec = job.spec.clone();
        let text_bytes = self.tenants.get(&spec.tenant).map_or(0, |tenant| tenant.text_bytes);
        let of_roles =
            || spec.roles().into_iter().flat_map(|roles| &roles.all).map(|role| &role.env);
        let env_bytes: usize =
            of_roles().chain([&spec.env]).flat_map(BTreeMap::values).map(String::len).sum();
        if env_bytes > KEPT_ENV_BYTES
            || (text_bytes > KEPT_TEXT_BYTES && spec.texts().next().is_some())
        {
            return None;
        }
        self.share_texts(&spec);
        let (script, environment) = (spec.run.script.clone(), spec.run.environment.clone());
        Some(Box::new(Inputs {
            env: spec.env.clone(),
            script,
            environment,
            env_of_roles: Since(of_roles().cloned().collect()),
        }))
    }

    /// Drops the inputs of a finished job, if they were kept.
    pub(crate) fn drop_inputs(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(id).filter(|job| job.inputs.is_some()) else { return };
        self.derived.with_inputs.remove(&(job.ended_ms.unwrap_or(0), id));
        let inputs = self.jobs.get_mut(id).and_then(|job| job.inputs.take());
        inputs.iter().flat_map(|inputs| inputs.texts()).for_each(|text| self.release_text(text));
    }

    pub(crate) fn drop_old_inputs(&mut self) {
        while let Some(&(ended_ms, id)) = self.derived.with_inputs.get_min()
            && ended_ms + DAY_MS <= self.meta.now_ms
        {
            self.drop_inputs(id);
        }
    }
}
