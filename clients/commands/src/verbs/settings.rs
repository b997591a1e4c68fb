//! Reads an object's settings before and after a command changes them, and prints the old and the new values.
//!
//! The values are only for people. A read that fails or takes long omits them, and never fails the command.

use std::process::ExitCode;
use std::time::Duration;

use rowen_api::v1;
use rowen_client::{CallError, Client};
use rowen_terminal::{Printable, line};
use rowen_views::{ClusterView, FillerView, JobView, QueueView, TeamView};
use serde_json::{Value, json};

use super::session::Session;
use crate::exit::{DONE, Outcome};
use crate::output::changes;

/// The longest wait for each of the two reads.
const READ_LIMIT: Duration = Duration::from_secs(5);

/// The object whose settings a command changes.
pub(super) enum Subject {
    Queue(String),
    Team(String),
    Job(String),
    Filler(String),
    Buyer(String),
    Key(v1::KeySelector),
    Member {
        tenant: String,
        name: String,
    },
    Market,
    /// The price that this price supersedes.
    Price(v1::Price),
    TokenPrice(v1::TokenPrice),
    Ration(String),
    Alias(String),
    Timing,
    Power,
}

/// The settings before a change. It is empty if they will not be printed.
#[derive(Default)]
pub(super) struct Before(Option<Box<(Subject, Value)>>);

impl Subject {
    /// Reads the settings. Call this before the change.
    pub(super) async fn before(self, session: &mut Session) -> Before {
        if !session.out.is_text() || session.guard.is_dry_run() {
            return Before::default();
        }
        Before(self.read(&mut session.client).await.map(|old| Box::new((self, old))))
    }

    async fn read(&self, client: &mut Client) -> Option<Value> {
        tokio::time::timeout(READ_LIMIT, Box::pin(settings(self, client))).await.ok()?.ok()
    }
}

impl Before {
    /// Prints the settings that have changed. Call this after the command's own result.
    pub(super) async fn print(self, session: &mut Session) -> Outcome {
        if let Some((subject, old)) = self.0.as_deref()
            && let Some(new) = subject.read(&mut session.client).await
        {
            let lines = changes::lines(old, &new);
            if !lines.is_empty() {
                line(&Printable::lines(lines))?;
            }
        }
        Ok(ExitCode::from(DONE))
    }
}

/// Null if the object does not exist.
async fn settings(subject: &Subject, client: &mut Client) -> Result<Value, CallError> {
    Ok(match subject {
        Subject::Queue(name) => {
            let all = client.list_queues(Default::default()).await?.queues;
            json!(all.iter().find_map(|queue| queue_settings(queue, name)))
        }
        Subject::Team(name) => {
            let request = v1::ListTeamsRequest { name: name.clone(), ..Default::default() };
            json!(client.list_teams(request).await?.teams.pop().map(TeamView::new))
        }
        Subject::Job(id) => {
            let job =
                client.get_job(v1::GetJobRequest { id: id.clone(), at_leader: false }).await?;
            job_settings(&job)
        }
        Subject::Filler(name) => {
            let filler = client.get_filler(v1::GetFillerRequest { name: name.clone() }).await?;
            json!(FillerView::new(&filler).spec)
        }
        Subject::Buyer(name) => {
            let all = client.list_buyers(Default::default()).await?.buyers;
            json!(all.iter().find(|buyer| buyer.tenant == *name))
        }
        Subject::Key(key) => {
            json!(client.get_key(v1::GetKeyRequest { key: Some(key.clone()) }).await?)
        }
        Subject::Member { tenant, name } => {
            let all =
                client.list_members(v1::ListMembersRequest { tenant: tenant.clone() }).await?;
            json!(all.members.iter().find(|member| member.name == *name))
        }
        Subject::Market => json!(client.get_rules(Default::default()).await?),
        Subject::Price(new) => {
            let all = client.list_prices(Default::default()).await?.prices;
            let applies = |price: &&v1::Price| {
                price.gpu_model.eq_ignore_ascii_case(&new.gpu_model)
                    && price.site.eq_ignore_ascii_case(&new.site)
                    && (&price.kind, price.notice_ms, price.hours)
                        == (&new.kind, new.notice_ms, new.hours)
                    && (price.state == "current" || price.from_unix_ms <= new.from_unix_ms)
            };
            let price = all.iter().filter(applies).max_by_key(|price| price.from_unix_ms);
            json!(price.map(|price| json!({"per_gpu_hour_micros": price.gpu_hour_micros, "discounts": price.discounts})))
        }
        Subject::TokenPrice(new) => {
            let all = client.list_prices(Default::default()).await?.token_prices;
            let applies = |price: &&v1::TokenPrice| {
                price.model == new.model
                    && (price.state == "current" || price.from_unix_ms <= new.from_unix_ms)
            };
            json!(all.iter().filter(applies).max_by_key(|price| price.from_unix_ms))
        }
        Subject::Ration(name) => {
            let all = client.list_models(Default::default()).await?.models;
            json!({"ration": all.iter().find(|model| model.name == *name).and_then(|model| model.ration)})
        }
        Subject::Alias(name) => {
            let all = client.list_models(Default::default()).await?.models;
            json!({"model": all.iter().find(|model| model.aliases.contains(name)).map(|model| &model.name)})
        }
        Subject::Timing => {
            let request = v1::GetStatusRequest { skip_invariants: true, ..Default::default() };
            json!(ClusterView::new(&client.get_status(request).await?).timing)
        }
        Subject::Power => {
            let power = client.get_power(Default::default()).await?;
            json!({"power_limits": power.limits, "ratings": power.ratings})
        }
    })
}

fn queue_settings(queue: &v1::Queue, name: &str) -> Option<Value> {
    let spec = queue.spec.as_ref().filter(|spec| spec.name == name)?;
    let mut settings = json!(QueueView::new(queue));
    // The view has 0 both for no limit and for a limit of 0.
    settings["max_tolerance_ms"] = json!(spec.max_tolerance_ms);
    Some(settings)
}

fn job_settings(job: &v1::Job) -> Value {
    let spec = JobView::new(job).spec;
    let mut settings = json!(spec);
    let range = |name: &str, min: u32, max: u32| format!("{name}={min}-{max}");
    settings["roles"] = spec
        .roles
        .iter()
        .map(|role| range(&role.name, role.min_replicas, role.max_replicas))
        .collect();
    settings
}
