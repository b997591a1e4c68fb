//! The requests that create or change a team.

use clap::Args;
use rowen_api::v1;
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    limit_flags::with_limits,
    value::{Setting, cleared, gpus, member_list, rate, set, text_value, without_defaults},
};

text_value!(ModelLimit(v1::Quota), |text| {
    let (model, limit) = text
        .rsplit_once('=')
        .ok_or_else(|| format!("{text:?} is not MODEL=GPUS, as in H100=64"))?;
    Ok(v1::Quota {
        gpu_model: crate::one_name(model.trim())?,
        guarantee_gpus: 0,
        limit_gpus: gpus(limit.trim())?.0,
    })
});

with_limits! {
    /// Settings of a team. Omitted settings keep their values. In JSON, write null for `none`.
    #[derive(Clone, Debug, Default, Args, Deserialize, JsonSchema)]
    #[serde(default, deny_unknown_fields)]
    #[schemars(transform = without_defaults)]
    pub struct TeamRequest {
        /// Users and groups, for example ann,bob,@nlp, or `none` [default: none]
        ///
        /// A group is a Unix group or a group of the sign-in provider. The list replaces the previous one.
        #[arg(long, value_name = "MEMBER,…|none", value_delimiter = ',')]
        #[serde(deserialize_with = "cleared")]
        members: Option<Vec<String>>,
        /// Users who can add and remove users, and cancel or reprioritize the team's jobs, or `none` [default: none]
        ///
        /// They also become members. The list replaces the previous one.
        #[arg(long, visible_alias = "lead", value_name = "USER,…|none", value_delimiter = ',')]
        #[serde(deserialize_with = "cleared")]
        leads: Option<Vec<String>>,
        /// Number of GPUs guaranteed to the team's own queue, which this creates [default: 0]
        ///
        /// The queue has the team's name, accepts only the team's jobs, and becomes their default queue.
        #[arg(long = "guarantee", value_name = "GPUS")]
        #[serde(deserialize_with = "cleared")]
        guarantee_gpus: Option<u64>,
        /// Queue of the team's jobs that name none, or `none` [default: its own queue, the parent's, or `default`]
        #[arg(long, value_name = "QUEUE")]
        #[serde(deserialize_with = "cleared")]
        queue: Option<Setting<String>>,
        /// Parent team, whose limits also apply, or `none` [default: none]
        #[arg(long, value_name = "TEAM")]
        #[serde(deserialize_with = "cleared")]
        parent: Option<Setting<String>>,
        /// Fair-share weight among the teams that have the same parent [default: 1]
        #[arg(long, value_name = "N")]
        #[serde(deserialize_with = "cleared")]
        weight: Option<u32>,
        /// Maximum number of GPUs that the team's jobs may use in all queues together, or `none` [default: none]
        #[arg(long = "limit", value_name = "GPUS|none", value_parser = gpus)]
        #[serde(deserialize_with = "cleared")]
        limit_gpus: Option<Setting<u64>>,
        /// The same limit for one GPU model, for example H100=64 or H100=none (repeatable).
        #[arg(long, value_name = "MODEL=GPUS")]
        #[serde(deserialize_with = "cleared")]
        model: Option<Vec<ModelLimit>>,
        /// Maximum number of GPUs per user in this team, or `none` [default: none]
        #[arg(long = "user-limit", value_name = "GPUS|none", value_parser = gpus)]
        #[serde(deserialize_with = "cleared")]
        user_limit_gpus: Option<Setting<u64>>,
        /// Requests per minute that the members' API keys may send together, or `none` [default: none]
        #[arg(long, value_name = "N|none", value_parser = rate)]
        #[serde(deserialize_with = "cleared")]
        rpm: Option<Setting<u64>>,
        /// Tokens per minute that the members' API keys may use together, or `none` [default: none]
        #[arg(long, value_name = "N|none", value_parser = rate)]
        #[serde(deserialize_with = "cleared")]
        tpm: Option<Setting<u64>>,
        /// Allow the name of a tenant, whose Unix accounts then belong to colleagues.
        ///
        /// The tenant's tokens keep working as before, outside the team, until you remove them.
        #[arg(long)]
        replace_tenant: bool,
    }
}

impl TeamRequest {
    /// The message that sets the team `name`. `old` is the team as it is now.
    pub fn message(
        self,
        name: &str,
        old: Option<v1::Team>,
        request: Option<v1::RequestId>,
    ) -> v1::SetTeamRequest {
        let v1::Team { account, mut queue, token_limits, .. } = old.unwrap_or_default();
        let mut spec = account.and_then(|account| account.spec).unwrap_or_default();
        name.clone_into(&mut spec.name);
        self.change_limits(spec.limits.get_or_insert_default());
        set(&mut queue, self.queue, |new| new.0.unwrap_or_default());
        set(&mut spec.parent, self.parent, |new| new.0.unwrap_or_default());
        set(&mut spec.weight, self.weight, |new| new);
        set(&mut spec.quota.get_or_insert_default().limit_gpus, self.limit_gpus, |new| new.0);
        set(&mut spec.user_limit_gpus, self.user_limit_gpus, |new| new.0);
        if self.model.as_ref().is_some_and(Vec::is_empty) {
            spec.by_model.clear();
        }
        for ModelLimit(new) in self.model.into_iter().flatten() {
            spec.by_model.retain(|old| !old.gpu_model.eq_ignore_ascii_case(&new.gpu_model));
            spec.by_model.extend(new.limit_gpus.is_some().then_some(new));
        }
        let mut token_limits = token_limits.unwrap_or_default();
        set(&mut token_limits.requests_per_minute, self.rpm, |new| new.0);
        set(&mut token_limits.tokens_per_minute, self.tpm, |new| new.0);
        v1::SetTeamRequest {
            token_limits: Some(token_limits),
            request,
            account: Some(spec),
            queue,
            members: self.members.map(|names| member_list(names, "none")),
            leads: self.leads.map(|names| member_list(names, "none")),
            guarantee_gpus: self.guarantee_gpus,
            replaces_tenant: self.replace_tenant,
        }
    }
}
