//! The settings with which gateways serve a filler's model, and the instance count and value that apply to a filler.
//! Requires cluster version 4.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    model::{
        FieldError, Since,
        reasons::{Problem, TeamProblem},
        rules::{Problems, model_name, name, range, time},
    },
    scheduler::{
        fillers::Filler,
        jobs::{FillerSpec, spec::DAY_MS},
    },
};

/// The variables in which a served instance receives the key that its engine must require.
const KEY_VARIABLES: [&str; 3] = ["ROWEN_API_KEY", "LLAMA_API_KEY", "VLLM_API_KEY"];

/// How gateways serve a filler's model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serve {
    /// The name that clients send as `model`.
    pub model: String,
    /// The inference engine.
    pub engine: Engine,
    /// If it is set, demand sets the number of instances.
    pub autoscale: Option<Autoscale>,
    /// The number of requests that one instance serves at once without queueing.
    pub concurrency: u32,
    /// The only tenant that the filler serves. `None` means every tenant.
    pub tenant: Option<String>,
    /// The teams whose members can call the model for free, or [`Serve::ALL_TEAMS`]. If there are any, no tenant can.
    pub teams: Since<8, Vec<String>>,
}

/// An inference engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Engine {
    /// llama.cpp.
    LlamaCpp,
    /// vLLM.
    Vllm,
    /// SGLang.
    Sglang,
}

/// The settings of autoscaling.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Autoscale {
    /// How long demand must stay low before instances are no longer needed.
    pub idle_ms: u64,
    /// Whether those instances keep running until other work wants their GPUs. `None` leaves that to the cluster's
    /// default: see [`Filler::keeps_warm`].
    pub keep_warm: Since<7, Option<bool>>,
}

/// The logged decisions of autoscaling about a filler.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Autoscaled {
    /// See [`Filler::wanted_instances`].
    pub(crate) wanted: Option<u32>,
    /// See [`Filler::measured_value_micros`].
    pub(crate) value_micros: Option<u64>,
}

impl Serve {
    /// The entry of [`Serve::teams`] that stands for every team.
    pub const ALL_TEAMS: &str = "*";

    pub(crate) fn check(&self, spec: &FillerSpec, found: &mut Problems) {
        found.check(model_name("serve.model", &self.model));
        found.check(range("serve.concurrency", self.concurrency.into(), 1, 65_536));
        if let Some(Autoscale { idle_ms, .. }) = self.autoscale {
            found.check(time("serve.autoscale.idle", idle_ms, 1_000, DAY_MS));
        }
        if let Some(tenant) = &self.tenant {
            found.check(name("serve.tenant", tenant));
        }
        found.check(range("serve.teams", self.teams.len() as u64, 0, 1_024));
        self.teams
            .iter()
            .filter(|team| *team != Serve::ALL_TEAMS)
            .for_each(|team| found.check(name("serve.teams", team)));
        if self.tenant.is_some() && !self.teams.is_empty() {
            found.check(Err(FieldError::invalid(
                "serve.teams",
                Problem::Team(TeamProblem::ModelOfTenant),
            )));
        }
        if spec.readiness.is_none() {
            found.check(Err(FieldError::invalid("readiness", Problem::ServedWithoutProbe)));
        }
        for variable in KEY_VARIABLES {
            if spec.env.contains_key(variable) || spec.serving.secrets.names.contains_key(variable)
            {
                let field = format!("env.{variable}");
                found.check(Err(FieldError::invalid(&field, Problem::EngineKeyVariable)));
            }
        }
    }

    /// The settings that cannot change for a running instance. The tenant is one of them, because an instance keeps
    /// its tenant's prompts in its cache.
    pub(crate) fn identity(&self) -> (&str, Engine, Option<&str>) {
        (&self.model, self.engine, self.tenant.as_deref())
    }
}

impl Engine {
    /// All engines.
    pub const ALL: [Engine; 3] = [Engine::LlamaCpp, Engine::Vllm, Engine::Sglang];

    /// The name that users write.
    pub fn as_str(self) -> &'static str {
        match self {
            Engine::LlamaCpp => "llama.cpp",
            Engine::Vllm => "vllm",
            Engine::Sglang => "sglang",
        }
    }

    /// The default of [`Serve::concurrency`].
    pub fn usual_concurrency(self) -> u32 {
        match self {
            Engine::LlamaCpp => 4,
            Engine::Vllm | Engine::Sglang => 32,
        }
    }
}

impl Autoscale {
    /// The default of [`Autoscale::idle_ms`].
    pub const USUAL_IDLE_MS: u64 = 300_000;
}

impl Filler {
    /// The spec whose instance counts, value, queue and `serve` settings apply. While a new revision is on trial, this
    /// is the last working spec, so that a bad revision cannot reduce service.
    pub fn settings(&self) -> &FillerSpec {
        match &self.rollout.worked {
            Some(worked) if self.is_on_trial() && self.rollout.watch.is_some() => &worked.spec,
            _ => &self.spec,
        }
    }

    /// How gateways serve the filler's model.
    pub fn serve(&self) -> Option<&Serve> {
        self.settings().serving.serve.as_ref()
    }

    /// The number of instances that demand requires. `None` without autoscaling.
    ///
    /// A new filler starts with one instance, which shows that the spec works and measures its warm-up.
    pub fn wanted_instances(&self) -> Option<u32> {
        self.serve()?.autoscale?;
        let FillerSpec { min_instances, max_instances, .. } = *self.settings();
        Some(self.autoscaled.wanted.unwrap_or(1).clamp(min_instances, max_instances))
    }

    /// The earnings per GPU-hour of a fully loaded instance. `None` without autoscaling, and until they are measured.
    pub fn measured_value_micros(&self) -> Option<u64> {
        self.autoscaled.value_micros.filter(|_| self.wanted_instances().is_some())
    }

    /// The number of instances that start before any filler gets more than its minimum.
    pub fn min_instances(&self) -> u32 {
        self.settings().min_instances
    }

    /// The number of instances that the filler gets if there are enough GPUs.
    pub fn max_instances(&self) -> u32 {
        self.wanted_instances().unwrap_or(self.settings().max_instances)
    }

    /// The value per GPU-hour with which the filler competes for GPUs.
    pub fn value_micros(&self) -> u64 {
        self.measured_value_micros().unwrap_or(self.settings().value_micros)
    }

    /// How long a GPU must have been free of gangs before an instance beyond the minimum starts on it. An autoscaled
    /// filler does not wait, because requests are waiting for its instances.
    pub fn settle_ms(&self) -> u64 {
        if self.wanted_instances().is_some() { 0 } else { self.settings().settle_ms }
    }
}
