//! `ModelService`: hosted models, their prices and rations, API keys and batches.

use std::sync::Arc;

use rowen_api::v1;
use rowen_state::{
    Cluster,
    commerce::{
        batches::BatchCommand,
        hosting::{ApiKey, Hosting, KeyState, TeamModels},
        market::{Throughput, TokenPrice},
    },
    model::{FieldError, KeyId, Reply},
};
use tonic::{Request, Response, Status};

use super::{
    market::{buyer, one_tenant, tenant_of},
    shared::{invalid, limited, sent},
};
use crate::{
    consensus::log::Done,
    convert,
    hosting::{batches, price_warnings},
    identity::principal::{Principal, Right, principal},
    leader::market_secret,
    mutex::lock,
    questions::pool::Cost,
    server::Server,
    system_time::boot_ms,
};

pub(crate) struct ModelApi(pub(crate) Arc<Server>);

type Answer<T> = Result<Response<T>, Status>;

impl ModelApi {
    async fn propose(
        &self,
        principal: &Principal,
        id: Option<v1::RequestId>,
        command: Hosting,
    ) -> Result<Done, Status> {
        let id = convert::request_id(id).map_err(invalid)?;
        self.0.log.propose(principal, id, command.into()).await
    }

    async fn trade(
        &self,
        principal: &Principal,
        id: Option<v1::RequestId>,
        command: Hosting,
    ) -> Answer<v1::Traded> {
        let index = principal.shown_index(self.propose(principal, id, command).await?.index);
        Ok(Response::new(v1::Traded { index, ..Default::default() }))
    }

    /// Proposes a command about one key, and returns the key afterward with the cluster's time.
    async fn change_key(
        &self,
        principal: &Principal,
        id: Option<v1::RequestId>,
        command: Hosting,
    ) -> Result<(ApiKey, u64), Status> {
        let Done { index, reply: Reply::Key(key) } = self.propose(principal, id, command).await?
        else {
            return Err(Status::internal("unexpected reply when changing the key"));
        };
        self.0.log.caught_up(index).await?;
        let view = self.0.log.view();
        let key = view.commerce().keys().get(key).ok_or_else(|| no_key(&key.0.to_string()))?;
        Ok((key.clone(), view.now_ms()))
    }
}

fn may_have_been_applied(status: &Status) -> bool {
    matches!(status.code(), tonic::Code::Unavailable | tonic::Code::DeadlineExceeded)
}

/// Whether the caller has no tenant, and may use hosted models only with personal keys.
fn is_colleague(principal: &Principal) -> bool {
    principal.is_limited()
        && principal.tenant().is_none()
        && !principal.rights.contains(&Right::ReadMarket)
}

/// The tenant name of a colleague's personal keys. Without any, it is a name that nothing has.
fn own_keys(view: &Cluster, principal: &Principal) -> String {
    let key = principal.member().and_then(|user| view.commerce().personal_keys(&user).next());
    key.map_or("_nobody", |key| &key.tenant).to_owned()
}

/// The tenant to whose keys, batches and files a request is confined. A colleague reaches only personal ones.
fn reach(view: &Cluster, principal: &Principal, named: &str) -> Result<Option<String>, Status> {
    match is_colleague(principal) {
        false => tenant_of(principal, named),
        true if named.is_empty() => Ok(Some(own_keys(view, principal))),
        true => Err(rowen_api::field_error(
            tonic::Code::PermissionDenied,
            "tenant",
            "you can use only your personal keys",
        )),
    }
}

/// The key that a selector names. Another tenant's key is reported as not found.
fn select<'v>(
    view: &'v Cluster,
    principal: &Principal,
    selector: Option<v1::KeySelector>,
) -> Result<&'v ApiKey, Status> {
    let v1::KeySelector { id, tenant, name } = sent("key", selector)?;
    let tenant = reach(view, principal, &tenant)?;
    if id > 0 {
        let is_visible = |key: &&ApiKey| tenant.as_ref().is_none_or(|own| *own == key.tenant);
        return view
            .commerce()
            .keys()
            .get(KeyId(id))
            .filter(is_visible)
            .ok_or_else(|| no_key(&id.to_string()));
    }
    if let Some(tenant) = tenant {
        return view.commerce().key_named(&tenant, &name).ok_or_else(|| no_key(&name));
    }
    let named = view
        .commerce()
        .buyers()
        .values()
        .filter_map(|one| view.commerce().key_named(&one.spec.tenant, &name))
        .chain(view.commerce().key_named(&own_keys(view, principal), &name));
    match named.take(2).collect::<Vec<_>>()[..] {
        [] => Err(no_key(&name)),
        [key] => Ok(key),
        _ => Err(Status::invalid_argument(format!(
            "key: several tenants have a key named {name}; use the key's ID, or specify the tenant"
        ))),
    }
}

/// The buyer of a new key, or `None` for a personal key. Where no model is open to teams, an operator who names neither
/// a tenant nor a team has more likely forgotten the tenant.
fn key_tenant(
    view: &Cluster,
    principal: &Principal,
    tenant: &str,
    team: &str,
) -> Result<Option<String>, Status> {
    let may_buy = !is_colleague(principal);
    let tenant = if may_buy {
        tenant_of(principal, tenant)?
    } else {
        reach(view, principal, tenant).map(|_| None)?
    };
    match (tenant, team) {
        (None, "") if may_buy && !TeamModels::exist(view) => one_tenant(principal, "").map(Some),
        (Some(_), team) if !team.is_empty() => {
            Err(invalid(FieldError::new("team", "a buyer's key has no team", "omit the team")))
        }
        (tenant, _) => Ok(tenant),
    }
}

/// Warnings about the models that a personal key's team cannot call.
fn unreachable_models(view: &Cluster, key: &ApiKey) -> Vec<String> {
    let Some(team) = key.team.as_ref().map(|team| team.name()) else { return Vec::new() };
    if !TeamModels::serve(view, team, None) {
        return vec![format!(
            "no model is open to team {team} yet; an operator opens one with `serve.teams` in its filler"
        )];
    }
    let is_closed = |name: &&String| {
        let model = TeamModels::resolve(view, name);
        !TeamModels::teams(view, model).is_empty() && !TeamModels::serve(view, team, Some(model))
    };
    let closed = key.models.iter().filter(is_closed);
    closed
        .map(|name| format!("team {team} cannot call {name}; choose another team with --team"))
        .collect()
}

/// A warning if a scheduled price ends a withdrawal.
fn sold_again(view: &Cluster, withdrawal: &TokenPrice) -> Option<String> {
    let later =
        view.commerce().market().token_price_list(view.now_ms()).filter(|(price, state)| {
            (&price.model, *state, price.is_withdrawn) == (&withdrawal.model, "coming", false)
                && price.from_ms > withdrawal.from_ms
        });
    let from_ms = later.map(|(price, _)| price.from_ms).min()?;
    let from = jiff::Timestamp::from_millisecond(from_ms.try_into().ok()?).ok()?;
    Some(format!(
        "a scheduled price puts the model on sale again at {from}; to cancel it, withdraw the model \
         with `--from {from}`"
    ))
}

fn no_key(key: &str) -> Status {
    let mut status =
        Status::not_found(format!("there is no key {key:.80}; run `rowen key list` to list keys"));
    let reason = tonic::metadata::MetadataValue::from_static("no_such_key");
    status.metadata_mut().insert(rowen_api::REASON_KEY, reason);
    status
}

impl v1::model_service_server::ModelService for ModelApi {
    async fn list_models(
        &self,
        request: Request<v1::ListModelsRequest>,
    ) -> Answer<v1::ListModelsResponse> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        // Gateways wait for the same lock, so this does not run at the low priority of other questions.
        let (models, state) = (self.0.models.clone(), Arc::<Cluster>::clone(&view));
        let sees_market = !is_colleague(&principal);
        let list = move || lock(&models).for_user(state, principal.tenant());
        let mut models = rowen_raft::task::blocking(list)
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        models.retain(|model| sees_market || !model.teams.is_empty());
        Ok(view.answer(v1::ListModelsResponse { models }))
    }

    async fn set_token_price(
        &self,
        request: Request<v1::SetTokenPriceRequest>,
    ) -> Answer<v1::Traded> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let price = convert::token_price_from_proto(sent("price", request.price)?);
        let command = Hosting::SetPrice(price.clone());
        let mut traded = self.trade(&principal, request.request, command).await?;
        let (view, warnings) = (self.0.log.view(), &mut traded.get_mut().warnings);
        warnings.extend(price_warnings::about_hidden(&view, &price.model));
        match price.is_withdrawn {
            true => warnings.extend(sold_again(&view, &price)),
            false => warnings.extend(price_warnings::warnings(&view, &price)),
        }
        Ok(traded)
    }

    async fn ration_model(&self, request: Request<v1::RationModelRequest>) -> Answer<v1::Traded> {
        let principal = principal(&request)?;
        let v1::RationModelRequest { request, model, limits } = request.into_inner();
        let limits = limits.map(convert::limits_from_proto);
        let warnings = Vec::from_iter(price_warnings::about_hidden(&self.0.log.view(), &model));
        let traded = self.trade(&principal, request, Hosting::Ration { model, limits }).await?;
        Ok(traded.map(|traded| v1::Traded { warnings, ..traded }))
    }

    async fn set_alias(&self, request: Request<v1::SetAliasRequest>) -> Answer<v1::Traded> {
        let (principal, view) = (principal(&request)?, self.0.log.read().await?);
        let v1::SetAliasRequest { request, alias, model } = request.into_inner();
        let warnings = price_warnings::about_alias(&view, &alias, model.as_deref());
        let traded = self.trade(&principal, request, Hosting::Alias { name: alias, model }).await?;
        Ok(traded.map(|traded| v1::Traded { warnings, ..traded }))
    }

    async fn reserve_throughput(
        &self,
        request: Request<v1::ReserveThroughputRequest>,
    ) -> Answer<v1::Traded> {
        let (principal, view) = (principal(&request)?, self.0.log.read().await?);
        let v1::ReserveThroughputRequest { request, tenant, throughput, filler } =
            request.into_inner();
        let v1::Throughput { model, tokens_per_minute, instances, hour_micros } =
            throughput.unwrap_or_default();
        let mut new = Throughput {
            tenant,
            model,
            filler,
            instances,
            tokens_per_minute,
            hour_micros,
            billed_ms: 0,
        };
        let mut warnings =
            Vec::from_iter(price_warnings::about_throughput(tokens_per_minute, instances));
        if tokens_per_minute > 0 {
            warnings.extend(price_warnings::about_hidden(&view, &new.model));
            let specs = view.fillers().values().map(|filler| filler.settings());
            let is_named = |name: &str| new.filler.is_empty() || new.filler == name;
            let specs: Vec<_> =
                specs.filter(|spec| new.is_served_by(spec) && is_named(&spec.name)).collect();
            if specs.len() > 1 {
                return Err(Status::invalid_argument(
                    "filler: several fillers serve this model; choose one with --filler",
                ));
            }
            if let Some(spec) = specs.first() {
                new.filler.clone_from(&spec.name);
                warnings.extend(spec.serving.queue.is_none().then(|| {
                    format!(
                        "jobs can preempt the reserved instances; set `queue` in the spec of filler {}",
                        spec.name
                    )
                }));
            }
        }
        let mut traded = self.trade(&principal, request, Hosting::Reserve(new)).await?;
        traded.get_mut().warnings = warnings;
        Ok(traded)
    }

    async fn create_key(&self, request: Request<v1::CreateKeyRequest>) -> Answer<v1::CreatedKey> {
        let principal = principal(&request)?;
        let v1::CreateKeyRequest { request, tenant, name, settings, team } = request.into_inner();
        let tenant = key_tenant(&*self.0.log.read().await?, &principal, &tenant, &team)?;
        let settings = convert::key_change_from_proto(settings).map_err(invalid)?;
        market_secret::ensure_secret(&self.0.log).await?;
        let leading = self.0.leader.require_leading()?;
        let generated = lock(&leading.key_secrets).generate(boot_ms());
        let new = generated.map_err(|_| Status::internal("cannot generate random bytes"))?;
        let (sha256, hint, team) = (new.sha256, new.hint(), convert::given(team));
        let command = match tenant {
            Some(tenant) => Hosting::CreateKey { tenant, name, sha256, hint, settings },
            None => Hosting::CreatePersonalKey { team, name, sha256, hint, settings },
        };
        let created = self.change_key(&principal, request, command).await;
        // Rejected requests must not displace the secrets that other callers' retries need.
        if created.as_ref().is_err_and(|status| !may_have_been_applied(status)) {
            lock(&leading.key_secrets).forget(&new.sha256);
        }
        let (key, now_ms) = created?;
        // The response to a repeated request is the key that the first attempt created.
        let secret = Some(new).filter(|new| new.sha256 == key.sha256);
        let secret = secret.or_else(|| lock(&leading.key_secrets).find(&key.sha256));
        let Some(secret) = secret.filter(|_| key.revoked_ms.is_none()) else {
            return Err(Status::failed_precondition(format!(
                "an earlier attempt of this request created key {id}, and its secret cannot be \
                 shown again; if you did not receive it, run `rowen key revoke {id}` and create a \
                 new key",
                id = key.id.0
            )));
        };
        let warnings = unreachable_models(&self.0.log.view(), &key);
        let key = Some(convert::key_to_proto(&key, now_ms));
        Ok(Response::new(v1::CreatedKey { key, secret: secret.text, warnings }))
    }

    async fn list_keys(
        &self,
        request: Request<v1::ListKeysRequest>,
    ) -> Answer<v1::ListKeysResponse> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let v1::ListKeysRequest { tenant, all } = request.into_inner();
        let only = reach(&view, &principal, &tenant)?;
        if let Some(tenant) = only.as_ref().filter(|_| !is_colleague(&principal)) {
            buyer(&view, tenant)?;
        }
        let state = Arc::clone(&view);
        let list = move || {
            let now_ms = state.now_ms();
            let mut keys: Vec<&ApiKey> = match &only {
                Some(tenant) => state.commerce().keys_of_tenant(tenant).collect(),
                None => state.commerce().keys().values().collect(),
            };
            keys.retain(|key| {
                all || matches!(key.state(now_ms), KeyState::Active | KeyState::Suspended)
            });
            keys.sort_by_key(|key| key.id);
            keys.into_iter().map(|key| convert::key_to_proto(key, now_ms)).collect()
        };
        Ok(view.answer(v1::ListKeysResponse {
            keys: limited(&self.0, &principal, Cost::Short, list).await?,
        }))
    }

    async fn get_key(&self, request: Request<v1::GetKeyRequest>) -> Answer<v1::ApiKey> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let key = select(&view, &principal, request.into_inner().key)?;
        Ok(view.answer(convert::key_to_proto(key, view.now_ms())))
    }

    async fn get_key_usage(&self, request: Request<v1::GetKeyRequest>) -> Answer<v1::KeyUsage> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let key = select(&view, &principal, request.into_inner().key)?;
        let days = key.recent_days(view.now_ms()).map(|day| v1::KeyDay {
            unix_ms: day.start_ms,
            requests: day.requests,
            tokens: day.tokens,
            amount_micros: (day.picos / 1_000_000).try_into().unwrap_or(u64::MAX),
        });
        Ok(view.answer(v1::KeyUsage { days: days.collect() }))
    }

    async fn set_key(&self, request: Request<v1::SetKeyRequest>) -> Answer<v1::ApiKey> {
        let principal = principal(&request)?;
        let v1::SetKeyRequest { request, key, settings } = request.into_inner();
        let change = convert::key_change_from_proto(settings).map_err(invalid)?;
        let key = select(&*self.0.log.read().await?, &principal, key)?.id;
        let (key, now_ms) =
            self.change_key(&principal, request, Hosting::SetKey { key, change }).await?;
        Ok(Response::new(convert::key_to_proto(&key, now_ms)))
    }

    async fn revoke_key(&self, request: Request<v1::RevokeKeyRequest>) -> Answer<v1::ApiKey> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let key = select(&*self.0.log.read().await?, &principal, request.key)?.id;
        let (key, now_ms) =
            self.change_key(&principal, request.request, Hosting::RevokeKey(key)).await?;
        Ok(Response::new(convert::key_to_proto(&key, now_ms)))
    }

    async fn list_batches(
        &self,
        request: Request<v1::ListBatchesRequest>,
    ) -> Answer<v1::ListBatchesResponse> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let (mut request, state) = (request.into_inner(), Arc::clone(&view));
        request.tenant = reach(&view, &principal, &request.tenant)?.unwrap_or_default();
        let server = self.0.clone();
        let list = move || super::batches::list(&server, &state, &request);
        Ok(view.answer(limited(&self.0, &principal, Cost::Short, list).await??))
    }

    async fn cancel_batch(&self, request: Request<v1::CancelBatchRequest>) -> Answer<v1::Batch> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let view = self.0.log.read().await?;
        let tenant = &reach(&view, &principal, "")?.unwrap_or_default();
        let id = batches::find(&view, tenant, &request.id)?.id;
        let command = Hosting::Batch(BatchCommand::Cancel(id));
        self.0
            .log
            .caught_up(self.propose(&principal, request.request, command).await?.index)
            .await?;
        let view = self.0.log.view();
        let batch = batches::find(&view, tenant, &request.id)?;
        Ok(Response::new(batches::convert::batch_to_proto(&view, batch)))
    }

    async fn list_stored_files(
        &self,
        request: Request<v1::ListStoredFilesRequest>,
    ) -> Answer<v1::ListStoredFilesResponse> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let (mut request, state) = (request.into_inner(), Arc::clone(&view));
        request.tenant = reach(&view, &principal, &request.tenant)?.unwrap_or_default();
        let list = move || batches::files::list(&state, &request);
        Ok(view.answer(limited(&self.0, &principal, Cost::Short, list).await??))
    }

    async fn delete_stored_file(
        &self,
        request: Request<v1::DeleteStoredFileRequest>,
    ) -> Answer<v1::StoredFile> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let view = self.0.log.read().await?;
        let tenant = &reach(&view, &principal, "")?.unwrap_or_default();
        let (id, file) = batches::files::find(&view, tenant, &request.id)?;
        self.propose(&principal, request.request, Hosting::Batch(BatchCommand::DeleteFile(id)))
            .await?;
        Ok(Response::new(file))
    }

    async fn export_batch_files(
        &self,
        request: Request<v1::ListBatchFilesRequest>,
    ) -> Answer<v1::ListBatchFilesResponse> {
        let (principal, view) = (principal(&request)?, self.0.log.read().await?);
        let mut request = request.into_inner();
        request.tenant = one_tenant(&principal, &request.tenant)?;
        let list = move || batches::files::with_keys(&view, &request);
        limited(&self.0, &principal, Cost::Short, list).await?.map(Response::new)
    }

    async fn confirm_keys(
        &self,
        request: Request<v1::ConfirmKeysRequest>,
    ) -> Answer<v1::ConfirmKeysResponse> {
        let principal = principal(&request)?;
        let v1::ConfirmKeysRequest { request, keys, all } = request.into_inner();
        if all != keys.is_empty() {
            return Err(Status::invalid_argument("keys: specify either a list of keys or `all`"));
        }
        let view = self.0.log.read().await?;
        let ids =
            keys.into_iter().map(|key| select(&view, &principal, Some(key)).map(|key| key.id));
        let ids: Vec<KeyId> = ids.collect::<Result<_, _>>()?;
        let command = Hosting::ConfirmKeys((!all).then_some(ids));
        let Reply::Count(confirmed) = self.propose(&principal, request, command).await?.reply
        else {
            return Err(Status::internal("unexpected reply when confirming keys"));
        };
        Ok(Response::new(v1::ConfirmKeysResponse { confirmed }))
    }
}
