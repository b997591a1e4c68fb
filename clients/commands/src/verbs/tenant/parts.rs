//! Lists the kinds of data in a tenant's export, and reads each of them.
//!
//! Every record is matched against the tenant here, even if the request has a filter. For example, the server's filter
//! for jobs also selects other tenants' jobs that merely use the name as an accounting label.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result};
use jiff::{ToSpan as _, civil::Date};
use rowen_api::v1::{self, WhoAmIResponse};
use rowen_client::{CallError, Client};
use rowen_gateway::batches::store::Store;
use rowen_state::{model::AuditLine, scheduler::accounting::speaks_for};
use rowen_views::{CalendarView, FillerView, JobView, QueueListView, StatusView};
use serde_json::{Value, json};

use super::{batch_files, sink::Sink};
use crate::verbs::batch;

/// One kind of data.
pub(super) struct Part {
    pub(super) kind: Kind,
    pub(super) name: &'static str,
    /// The permission that is needed to read it, as `rowen whoami` prints it.
    right: &'static str,
    pub(super) contents: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Jobs,
    Fillers,
    FillerEvents,
    Queues,
    Reservations,
    Usage,
    Account,
    Members,
    Leases,
    Keys,
    Batches,
    BatchFiles,
    Billing,
    Invoices,
    Secrets,
    Tokens,
    Users,
    Audit,
}

const fn part(kind: Kind, name: &'static str, right: &'static str, contents: &'static str) -> Part {
    Part { kind, name, right, contents }
}

/// The parts that the cluster can export.
#[rustfmt::skip]
pub(super) const PARTS: [Part; 18] = [
    part(Kind::Jobs, "jobs", "read-jobs", "active and archived jobs and array tasks, with their recent events; only an operator sees other users' scripts and environment values"),
    part(Kind::Fillers, "fillers", "read-cluster", "the fillers whose earnings are credited to the tenant"),
    part(Kind::FillerEvents, "filler-events", "read-cluster", "the last 10,000 events of each filler"),
    part(Kind::Queues, "queues", "read-usage", "the queues that are restricted to the tenant"),
    part(Kind::Reservations, "reservations", "read-usage", "the reservations of these queues"),
    part(Kind::Usage, "usage", "read-usage", "the GPU time that is accounted to the tenant, by workload class and GPU model"),
    part(Kind::Account, "account", "read-market", "the buyer's credit limit, balance and address"),
    part(Kind::Members, "members", "read-market", "the buyer's members and their roles"),
    part(Kind::Leases, "leases", "read-market", "current and recent leases; earlier leases appear only in the billing records"),
    part(Kind::Keys, "keys", "read-market", "API keys with their usage, including revoked keys"),
    part(Kind::Batches, "batches", "read-market", "active and recent batches, with their usage"),
    part(Kind::BatchFiles, "batch-files", "operate", "the list of batch files; each is decrypted to file-ID.jsonl"),
    part(Kind::Billing, "billing-records", "read-market", "all retained billing records, as CloudEvents; the most recent usage is only on the current invoice"),
    part(Kind::Invoices, "invoices", "read-market", "the invoice of every month whose billing records are completely retained"),
    part(Kind::Secrets, "secrets", "submit-jobs", "the names of the exporting user's secrets; each user can list only their own"),
    part(Kind::Tokens, "tokens", "operate", "the access tokens that are restricted to the tenant"),
    part(Kind::Users, "users", "operate", "the tenant's users at the login provider"),
    part(Kind::Audit, "audit", "read-audit", "the retained audit log entries of requests by the tenant; as an excerpt, it fails `rowen audit verify`"),
];

/// The name, status and explanation of the data that no export contains.
#[rustfmt::skip]
pub(super) const NOT_INCLUDED: [(&str, &str, &str); 6] = [
    ("task-logs", "not-exported", "logs are stored on the nodes; read them with `rowen logs JOB`"),
    ("secret-values", "not-exported", "only tasks can read the values of secrets"),
    ("key-and-token-secrets", "not-stored", "the cluster stores only their hashes"),
    ("prompts-and-answers", "not-stored", "except for batch files and stored Responses, gateways store only the numbers of tokens"),
    ("stored-responses", "not-exported", "if gateways store Responses, read each with GET /v1/responses/ID"),
    ("receipts", "not-exported", "download them from a gateway with GET /v1/receipts/export"),
];

impl Part {
    /// Why the caller cannot read this part.
    pub(super) fn denial(&self, caller: &WhoAmIResponse) -> Option<String> {
        if !caller.rights.iter().any(|right| right == self.right) {
            return Some(format!("requires the {} permission; ask an operator", self.right));
        }
        // For any other caller, the list would contain that caller's own secrets.
        (self.kind == Kind::Secrets && caller.tenant.is_empty())
            .then(|| "only a secret's owner can list it; export as a user of the tenant".to_owned())
    }
}

/// Copies one tenant's records from the cluster to a file.
pub(super) struct Reader<'a> {
    pub(super) client: &'a mut Client,
    pub(super) tenant: &'a str,
    pub(super) sink: &'a mut Sink,
    /// The batch store, and the directory for its files.
    pub(super) files: Option<(&'a Store, &'a Path)>,
}

impl Reader<'_> {
    pub(super) async fn read(&mut self, kind: Kind) -> Result<()> {
        let tenant = self.tenant;
        match kind {
            Kind::Jobs => self.jobs().await?,
            Kind::Fillers => {
                let fillers = self.fillers().await?;
                self.sink.records(fillers)?;
            }
            Kind::FillerEvents => self.filler_events().await?,
            Kind::Queues => {
                let queues = self.queues().await?.queues;
                self.sink.records(queues)?;
            }
            Kind::Reservations => self.reservations().await?,
            Kind::Usage => {
                let request = v1::GetStatusRequest { skip_invariants: true, ..Default::default() };
                let usage = StatusView::new(&self.client.get_status(request).await?).usage;
                self.sink.records(usage.iter().filter(|line| line.tenant == tenant))?;
            }
            Kind::Account => {
                let buyers = self.client.list_buyers(v1::ListBuyersRequest {}).await?.buyers;
                self.sink.records(buyers.iter().filter(|buyer| buyer.tenant == tenant))?;
            }
            Kind::Members => {
                let request = v1::ListMembersRequest { tenant: tenant.to_owned() };
                let listed = found(self.client.list_members(request).await)?.unwrap_or_default();
                self.sink.records(listed.members.iter().filter(|one| one.tenant == tenant))?;
            }
            Kind::Leases => self.leases().await?,
            Kind::Keys => {
                let request = v1::ListKeysRequest { tenant: tenant.to_owned(), all: true };
                let keys = found(self.client.list_keys(request).await)?.unwrap_or_default().keys;
                self.sink.records(keys.iter().filter(|key| key.tenant == tenant))?;
            }
            Kind::Batches => {
                let batches = batch::list(self.client, tenant, true).await?.batches;
                self.sink.records(batches.iter().filter(|batch| batch.tenant == tenant))?;
            }
            Kind::BatchFiles => {
                let files = self.files.context("--batch-store is missing")?;
                batch_files::export(self.client, tenant, files, self.sink).await?;
            }
            Kind::Billing => self.billing().await?,
            Kind::Invoices => self.invoices().await?,
            Kind::Secrets => {
                let secrets = self.client.list_secrets(v1::ListSecretsRequest {}).await?.secrets;
                self.sink.records(secrets)?;
            }
            Kind::Tokens => {
                let tokens = self.client.list_tokens(v1::ListTokensRequest {}).await?.tokens;
                self.sink.records(tokens.iter().filter(|token| token.tenant == tenant))?;
            }
            Kind::Users => {
                let users = self.client.list_users(v1::ListUsersRequest {}).await?.users;
                self.sink.records(users.iter().filter(|user| user.tenant == tenant))?;
            }
            Kind::Audit => self.audit().await?,
        }
        Ok(())
    }

    /// Reads the active jobs first, so that a job that ends during the export is in at least one of the lists.
    async fn jobs(&mut self) -> Result<()> {
        let tenant = self.tenant.to_owned();
        let mut written = BTreeSet::new();
        let request = v1::ListJobsRequest {
            all: true,
            tasks: true,
            tenant: tenant.clone(),
            ..Default::default()
        };
        for job in self.client.list_jobs(request).await?.jobs {
            self.job(job, &mut written).await?;
        }
        // The history lists either arrays or their tasks.
        for tasks in [false, true] {
            let request =
                v1::ListEndedJobsRequest { tasks, tenant: tenant.clone(), ..Default::default() };
            let mut ended = self.client.list_ended_jobs(request).await?;
            while let Some(job) = ended.message().await.map_err(CallError::from)? {
                self.job(job, &mut written).await?;
            }
        }
        Ok(())
    }

    async fn job(&mut self, listed: v1::Job, written: &mut BTreeSet<u64>) -> Result<()> {
        let is_own = listed.spec.as_ref().is_some_and(|spec| spec.tenant == self.tenant);
        if !is_own || !written.insert(listed.id) {
            return Ok(());
        }
        // Lists omit the events.
        let request = v1::GetJobRequest { id: listed.id.to_string(), at_leader: false };
        let job = found(self.client.get_job(request).await)?.unwrap_or(listed);
        Ok(self.sink.records([JobView::new(&job)])?)
    }

    async fn fillers(&mut self) -> Result<Vec<FillerView>> {
        let all = self.client.list_fillers(v1::ListFillersRequest::default()).await?.fillers;
        Ok(all.iter().map(FillerView::new).filter(|one| one.spec.tenant == self.tenant).collect())
    }

    async fn filler_events(&mut self) -> Result<()> {
        for filler in self.fillers().await? {
            let name = filler.spec.name;
            let request = v1::ReadFillerStoryRequest {
                name: name.clone(),
                lines: 10_000,
                ..Default::default()
            };
            let story = found(self.client.read_filler_story(request).await)?.unwrap_or_default();
            self.sink
                .records(story.events.iter().map(|one| json!({ "filler": name, "event": one })))?;
        }
        Ok(())
    }

    /// The queues of the tenant, including those that inherit the tenant from a parent.
    async fn queues(&mut self) -> Result<QueueListView> {
        let mut list =
            QueueListView::new(&self.client.list_queues(v1::ListQueuesRequest {}).await?);
        let named = |name: &str| list.queues.iter().find(|queue| queue.name == name);
        let own = list.queues.iter().filter(|queue| {
            let mut ancestors =
                std::iter::successors(Some(*queue), |one| named(one.parent.as_ref()?));
            ancestors.find_map(|one| one.tenant.as_deref()) == Some(self.tenant)
        });
        let own: BTreeSet<String> = own.map(|queue| queue.name.clone()).collect();
        list.queues.retain(|queue| own.contains(&queue.name));
        Ok(list)
    }

    async fn reservations(&mut self) -> Result<()> {
        let queues = self.queues().await?.queues;
        let is_own = |name: &String| queues.iter().any(|queue| queue.name == *name);
        let all = self.client.list_reservations(v1::ListReservationsRequest {}).await?;
        let all = CalendarView::new(&all).reservations;
        Ok(self.sink.records(all.iter().filter(|one| one.queue.as_ref().is_some_and(is_own)))?)
    }

    async fn leases(&mut self) -> Result<()> {
        let request = v1::ListLeasesRequest { tenant: self.tenant.to_owned(), all: true };
        let leases = self.client.list_leases(request).await?.leases;
        for listed in leases.into_iter().filter(|lease| lease.tenant == self.tenant) {
            // Lists omit the nodes.
            let lease = self.client.get_lease(v1::GetLeaseRequest { id: listed.id }).await;
            self.sink.records([found(lease)?.unwrap_or(listed)])?;
        }
        Ok(())
    }

    /// One page of billing records. It is empty after the last record, and for a tenant that is not a buyer.
    async fn billing_page(&mut self, after: u64) -> Result<v1::ReadBillingResponse> {
        let request = v1::ReadBillingRequest { tenant: self.tenant.to_owned(), after };
        Ok(found(self.client.read_billing(request).await)?.unwrap_or_default())
    }

    async fn billing(&mut self) -> Result<()> {
        let mut page = self.billing_page(0).await?;
        while !page.events.is_empty() {
            page.events.iter().try_for_each(|event| self.sink.line(event))?;
            page = self.billing_page(page.last).await?;
        }
        Ok(())
    }

    async fn invoice(&mut self, month: String) -> Result<Option<v1::Invoice>> {
        let request = v1::GetInvoiceRequest { tenant: self.tenant.to_owned(), month };
        Ok(found(self.client.get_invoice(request).await)?)
    }

    /// Reads every month from that of the earliest billing record to the current one.
    async fn invoices(&mut self) -> Result<()> {
        let Some(current) = self.invoice(String::new()).await? else { return Ok(()) };
        let last = first_day(&crate::output::words::utc(current.from_unix_ms))?;
        let mut first = last;
        // A record of usage is written afterward, so the first record is not always the earliest.
        for event in self.billing_page(0).await?.events {
            let event: Value = serde_json::from_str(&event)?;
            first = first.min(first_day(event["time"].as_str().unwrap_or_default())?);
        }
        for day in first.series(1.month()).take_while(|day| *day < last) {
            let invoice = self.invoice(day.strftime("%Y-%m").to_string()).await?;
            self.sink.records(invoice)?;
        }
        Ok(self.sink.records([current])?)
    }

    async fn audit(&mut self) -> Result<()> {
        let mut pages = self.client.read_audit(v1::ReadAuditRequest { after: 0 }).await?;
        while let Some(page) = pages.message().await.map_err(CallError::from)? {
            for line in page.lines {
                if speaks_for(&serde_json::from_str::<AuditLine>(&line)?.who, self.tenant) {
                    self.sink.line(&line)?;
                }
            }
        }
        Ok(())
    }
}

/// The first day of the month of an RFC 3339 time.
fn first_day(time: &str) -> Result<Date> {
    let month = time.get(..7).unwrap_or_default();
    format!("{month}-01").parse().with_context(|| format!("{time:?} is not a valid time"))
}

/// Converts "not found" to `None`: the tenant is not a buyer, or the record is no longer retained.
fn found<T>(answer: Result<T, CallError>) -> Result<Option<T>, CallError> {
    match answer {
        Err(error) if error.is_not_found() => Ok(None),
        answer => answer.map(Some),
    }
}
