//! The settings of an imported queue, and the conversion of Slurm's TRES limits to GPU limits.

use std::collections::BTreeMap;

use rowen_state::QueuePolicy;

use super::{entry::Entry, findings::Findings, policy};
use crate::FileError;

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
}

impl SiteQueue {
    /// The options of `rowen queue set` that apply these settings.
    pub fn options(&self) -> Vec<String> {
        let single = [
            ("--parent", self.parent.clone()),
            ("--tenant", self.tenant.clone()),
            ("--nodes", self.label.clone()),
            ("--weight", self.weight.map(|weight| weight.to_string())),
            ("--limit", self.limit_gpus.map(|gpus| gpus.to_string())),
            ("--user-limit", self.user_limit_gpus.map(|gpus| gpus.to_string())),
        ];
        let models = self.model_limits.iter();
        let models = models.map(|(model, gpus)| ("--model", Some(format!("{model}=0:{gpus}"))));
        let options = single.into_iter().chain(models).chain(policy::options(&self.policy));
        options.filter_map(|(flag, value)| Some([flag.to_owned(), value?])).flatten().collect()
    }

    /// Applies the `GrpTRES` of an account or a QOS.
    pub(super) fn limit_by(
        &mut self,
        kind: &'static str,
        entry: &Entry,
        findings: &mut Findings,
    ) -> Result<(), FileError> {
        for (resource, count) in limits(entry, "GrpTRES")? {
            match resource
                .strip_prefix("gres/gpu:")
                .filter(|model| !super::nodes::is_mig_type(model))
            {
                Some(model) => drop(
                    self.model_limits.insert(model.to_owned(), entry.number("GrpTRES", count)?),
                ),
                None if resource == "gres/gpu" => {
                    self.limit_gpus = Some(entry.number("GrpTRES", count)?);
                }
                None => findings.unsupported(kind, &entry.name, &format!("GrpTRES={resource}")),
            }
        }
        Ok(())
    }

    /// Applies the `MaxTRESPerUser` of a QOS, unless the queue already has a limit per user.
    pub(super) fn limit_users_by(
        &mut self,
        qos: &Entry,
        findings: &mut Findings,
    ) -> Result<(), FileError> {
        const KEY: &str = "MaxTRESPerUser";
        for (resource, count) in limits(qos, KEY)? {
            match resource.as_str() {
                "gres/gpu" => drop(self.user_limit_gpus.get_or_insert(qos.number(KEY, count)?)),
                _ => findings.unsupported("QOS", &qos.name, &format!("{KEY}={resource}")),
            }
        }
        Ok(())
    }
}

/// The lowercase resources of a TRES list with their limits. A limit of -1 means that there is none.
fn limits<'e>(entry: &'e Entry, key: &str) -> Result<Vec<(String, &'e str)>, FileError> {
    let items = entry.get(key).unwrap_or_default().split(',').map(str::trim);
    let parse = |item: &'e str| match item.split_once('=') {
        Some((resource, count)) => Ok((resource.to_ascii_lowercase(), count)),
        None => Err(entry.error(key, format!("{item:?} is not a limit such as gres/gpu=8"))),
    };
    items.filter(|item| !item.is_empty() && !item.ends_with("=-1")).map(parse).collect()
}
