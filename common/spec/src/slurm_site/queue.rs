//! The settings of an imported queue.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{
    model::LimitKind,
    scheduler::{
        limits::{Limit, LimitSet, QueueLimits},
        queues::{QueuePolicy, QueueSpec},
    },
};

use super::{limits::Limits, policy};

/// A queue that replaces a partition or an account. A setting is `None` if Slurm's files do not determine it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteQueue {
    /// The name of the queue.
    pub name: String,
    /// The Slurm object that the queue replaces, such as `partition GPU`.
    pub source: String,
    /// The parent queue.
    pub parent: Option<String>,
    /// The only tenant that may submit jobs.
    pub tenant: Option<String>,
    /// The only groups that may submit jobs, each as `@NAME`.
    pub members: BTreeSet<String>,
    /// The key of the label that the queue's nodes have.
    pub label: Option<String>,
    /// The limit for all GPU models together.
    pub limit_gpus: Option<u64>,
    /// The limits for single GPU models.
    pub model_limits: BTreeMap<String, u64>,
    /// The limit for each user.
    pub user_limit_gpus: Option<u64>,
    /// The fair-share weight.
    pub weight: Option<u32>,
    /// The limits and defaults for jobs.
    pub policy: QueuePolicy,
    /// The limits on the number, size and GPU-hours of jobs.
    pub limits: QueueLimits,
    /// The partition's restrictions that Rowen cannot enforce.
    pub restriction: Option<Restriction>,
}

/// The restrictions of a partition that its queue cannot enforce.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restriction {
    /// The settings as they are written in `slurm.conf`.
    pub(super) settings: String,
    /// The accounts that the partition allows, or none if it allows all.
    pub(super) accounts: BTreeSet<String>,
}

impl SiteQueue {
    /// The options of `rowen queue set` that apply these settings.
    pub fn options(&self) -> Vec<String> {
        self.options_with(|model, gpus| format!("{model}=0:{gpus}"))
    }

    /// The limits of an existing queue or team that these settings would not replace.
    pub fn kept_from(&self, old: &QueueSpec) -> SiteQueue {
        let mut limits = QueueLimits::clone(&old.limits);
        let without =
            |old: &mut LimitSet, new: &LimitSet| old.retain(|kind, _| !new.contains_key(kind));
        without(&mut limits.total, &self.limits.total);
        without(&mut limits.each_user, &self.limits.each_user);
        limits.users.retain(|user, old| {
            self.limits.users.get(user).into_iter().for_each(|new| without(old, new));
            !old.is_empty()
        });
        let is_replaced =
            |model: &str| self.model_limits.keys().any(|new| new.eq_ignore_ascii_case(model));
        let models = old.by_model.iter().filter(|(model, _)| !is_replaced(model));
        SiteQueue {
            limit_gpus: old.quota.limit_gpus.filter(|_| self.limit_gpus.is_none()),
            user_limit_gpus: old.user_limit_gpus.filter(|_| self.user_limit_gpus.is_none()),
            model_limits: models
                .filter_map(|(model, quota)| Some((model.clone(), quota.limit_gpus?)))
                .collect(),
            limits,
            ..SiteQueue::default()
        }
    }

    /// Whether only some users may use the queue's nodes.
    pub fn is_restricted(&self) -> bool {
        self.restriction.is_some()
            || !self.members.is_empty()
            || !self.policy.allow_accounts.is_empty()
    }

    pub(super) fn options_with(&self, model_limit: impl Fn(&str, u64) -> String) -> Vec<String> {
        let members = Vec::from_iter(self.members.iter().cloned()).join(",");
        let single = [
            ("--parent", self.parent.clone()),
            ("--tenant", self.tenant.clone()),
            ("--members", Some(members).filter(|list| !list.is_empty())),
            ("--nodes", self.label.clone()),
            ("--weight", self.weight.map(|weight| weight.to_string())),
            ("--limit", self.limit_gpus.map(|gpus| gpus.to_string())),
            ("--user-limit", self.user_limit_gpus.map(|gpus| gpus.to_string())),
        ];
        let models = self.model_limits.iter();
        let models = models.map(|(model, gpus)| ("--model", Some(model_limit(model, *gpus))));
        let options = single
            .into_iter()
            .chain(models)
            .chain(policy::options(&self.policy))
            .chain(self.limit_options());
        options.filter_map(|(flag, value)| Some([flag.to_owned(), value?])).flatten().collect()
    }

    fn limit_options(&self) -> impl Iterator<Item = (&'static str, Option<String>)> {
        let QueueLimits { total, each_user, users, .. } = &self.limits;
        let flags = |set: &LimitSet, of_user| {
            Vec::from_iter(
                set.iter().map(|(kind, limit)| (kind.flag(of_user), Some(text(*kind, limit)))),
            )
        };
        let users = users.iter().map(|(user, own)| {
            let own =
                own.iter().map(|(kind, limit)| format!("{}={}", kind.as_str(), text(*kind, limit)));
            ("--for-user", Some(format!("{user}:{}", own.collect::<Vec<_>>().join(","))))
        });
        flags(total, false).into_iter().chain(flags(each_user, true)).chain(users)
    }

    /// Applies the `Grp` limits of an account or a QOS.
    pub(super) fn limit_all(&mut self, limits: &Limits) {
        self.limits.total.clone_from(&limits.group);
        self.limit_gpus = self.limits.total.remove(&LimitKind::Gpus).and_then(|limit| limit.most);
        self.model_limits.extend(limits.models.iter().cloned());
    }

    /// Applies the `MaxNodes` of a partition, which no user's own limit exceeds.
    pub(super) fn limit_nodes(&mut self, nodes: u64) {
        self.limits.each_user.entry(LimitKind::JobNodes).or_default();
        let sets = self.limits.users.values_mut().chain([&mut self.limits.each_user]);
        for limit in sets.filter_map(|set| set.get_mut(&LimitKind::JobNodes)) {
            limit.most = Some(limit.most.map_or(nodes, |most| most.min(nodes)));
        }
    }

    pub(super) fn limit_each_user(&mut self, limits: &LimitSet) {
        self.limits.each_user.clone_from(limits);
        self.user_limit_gpus =
            self.limits.each_user.remove(&LimitKind::Gpus).and_then(|limit| limit.most);
    }
}

fn text(kind: LimitKind, limit: &Limit) -> String {
    let (name, period) = (kind.as_str().to_owned(), limit.period.as_str().to_owned());
    let text = rowen_views::limit_text(&rowen_api::v1::JobLimit { name, most: limit.most, period });
    // Without a period, a repeated import keeps the one that the operator has chosen.
    text.trim_end_matches("/total").to_owned()
}
