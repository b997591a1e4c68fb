//! Handles the commands about hosted models, which manage API keys, prices and rations, bill reported tokens, and
//! record the decisions of autoscaling.

use std::sync::Arc;

use crate::{
    Cluster,
    commerce::{
        Commerce,
        hosting::{Hosting, Scaling, TeamModels},
        market::{Market, RateLimits, TokenPrice},
    },
    model::{
        Answer, FieldError, FillerId, Outcome, Principal, Replan, Reply,
        reasons::{Absent, Counted, Problem, Refusal, TeamProblem},
        rules::{self, clip},
    },
    scheduler::{
        fillers::{Autoscaled, Filler, Happened, probes::failure_of},
        jobs::spec::{DAY_MS, MAX_VALUE_MICROS},
        nodes::StopReason,
    },
};

const TOKEN_PRICES: usize = 16_384;
const ALIASES: usize = 1_024;

impl Commerce {
    pub(crate) fn host(
        cluster: &mut Cluster,
        command: &Hosting,
        by: &Principal,
        outcome: &mut Outcome,
    ) -> Answer {
        match command {
            Hosting::CreateKey { tenant, name, sha256, hint, settings } => {
                Self::create_key(cluster, (tenant, name), (*sha256, hint), settings, by)
                    .map(Reply::Key)
            }
            Hosting::CreatePersonalKey { team, name, sha256, hint, settings } => {
                Self::create_personal_key(
                    cluster,
                    (team.as_deref(), name),
                    (*sha256, hint),
                    settings,
                    by,
                )
                .map(Reply::Key)
            }
            Hosting::SetKey { key, change } => {
                Self::set_key(cluster, *key, change, by).map(Reply::Key)
            }
            Hosting::RevokeKey(key) => Self::revoke_key(cluster, *key, by).map(Reply::Key),
            Hosting::ConfirmKeys(keys) => {
                Self::confirm_keys(cluster, keys.as_deref(), by).map(Reply::Count)
            }
            Hosting::SetPrice(price) => Self::set_token_price(cluster, price),
            Hosting::Ration { model, limits } => Self::ration(cluster, model, *limits),
            Hosting::Alias { name, model } => Self::alias(cluster, name, model.as_deref()),
            Hosting::AwaitAnswers(all) => {
                all.iter()
                    .for_each(|(instance, is_busy)| cluster.await_answers(*instance, *is_busy));
                Ok(Reply::Done)
            }
            Hosting::Report(report) => {
                let reported = Self::report_tokens(cluster, report)?;
                Self::store_token_records(cluster, outcome);
                Ok(Reply::Count(reported))
            }
            Hosting::Batch(command) => {
                Self::batch_command(cluster, command)?;
                Self::store_token_records(cluster, outcome);
                Ok(Reply::Done)
            }
            Hosting::Reserve(throughput) => {
                Self::reserve_throughput(cluster, throughput).map(|()| Reply::Done)
            }
            Hosting::ReplaceInstance { instance, cause } => {
                cluster.give_up_instance(
                    *instance,
                    StopReason::FailedTest,
                    clip(cause.clone()),
                    outcome,
                );
                outcome.replan = Replan::All;
                Ok(Reply::Done)
            }
            Hosting::RollBack { instance, cause } => {
                if let Some((one, filler)) = cluster.instance_with_filler(*instance)
                    && filler.is_on_probation(cluster.meta.now_ms)
                    && !filler.is_former(one)
                {
                    cluster.roll_back(
                        filler.id,
                        failure_of(one, clip(cause.clone()), cluster.meta.now_ms),
                        outcome,
                    );
                }
                Ok(Reply::Done)
            }
            Hosting::Scale(all) => {
                all.iter().for_each(|scaling| Self::autoscale(cluster, scaling, outcome));
                Ok(Reply::Done)
            }
        }
    }

    /// Bills reserved throughput, and drops the revoked keys and idle gateways that are no longer needed.
    pub(crate) fn tick_hosting(cluster: &mut Cluster) {
        Self::tick_fees(cluster);
        Self::bill_throughput(cluster, cluster.meta.now_ms - cluster.meta.now_ms % DAY_MS, |_| {
            true
        });
        Self::forget_revoked_keys(cluster);
        Self::forget_idle_gateways(cluster);
        Self::tick_batches(cluster);
    }

    fn set_token_price(cluster: &mut Cluster, price: &TokenPrice) -> Answer {
        price.validate()?;
        if !price.is_withdrawn && !TeamModels::teams(cluster, &price.model).is_empty() {
            let problem = TeamProblem::ModelOfTeams { model: price.model.clone() };
            return Err(FieldError::invalid("model", Problem::Team(problem)).into());
        }
        let now_ms = cluster.meta.now_ms;
        rules::time("from", price.from_ms.saturating_sub(now_ms), 0, 3_653 * DAY_MS)?;
        let prices = &cluster.commerce.market.token_prices;
        if price.is_withdrawn && !prices.contains_key(&price.model) {
            return Err(Absent::PricedModel(price.model.clone()).into());
        }
        if price.is_withdrawn
            && cluster.commerce.market.throughput.iter().any(|one| one.model == price.model)
        {
            return Err(FieldError::invalid("model", Problem::ModelReserved).into());
        }
        if prices.values().map(Vec::len).sum::<usize>() >= TOKEN_PRICES {
            return Err(Refusal::too_many(Counted::Prices, TOKEN_PRICES));
        }
        // A price that began in the past would change the cost of tokens that gateways have not reported yet.
        let price = TokenPrice { from_ms: price.from_ms.max(now_ms), ..price.clone() };
        if price.from_ms == now_ms {
            Self::forget_measured_values(cluster, &price.model);
        }
        let prices = &mut Arc::make_mut(&mut cluster.commerce.market).token_prices;
        prices.entry(price.model.clone()).or_default().push(price);
        cluster.commerce.market_hash = cluster.commerce.market.hash(cluster.meta.version);
        Ok(Reply::Done)
    }

    /// A filler without instances cannot measure its value at a new price, so it returns to its declared value.
    fn forget_measured_values(cluster: &mut Cluster, model: &str) {
        let is_measured = |filler: &&Filler| {
            filler.measured_value_micros().is_some()
                && filler.serve().is_some_and(|serve| serve.model == model)
        };
        let ids: Vec<FillerId> =
            cluster.fillers.values().filter(is_measured).map(|one| one.id).collect();
        for id in ids {
            cluster.fillers.get_mut(id).expect("just listed").autoscaled.value_micros = None;
            cluster.refresh_rooms_of_filler(id);
        }
    }

    /// Only a model that has had a price can be rationed. This catches a mistyped name, and bounds the rations.
    fn ration(cluster: &mut Cluster, model: &str, limits: Option<RateLimits>) -> Answer {
        rules::model_name("model", model)?;
        limits.unwrap_or_default().validate()?;
        if !cluster.commerce.market.token_prices.contains_key(model) {
            return Err(Absent::PricedModel(model.to_owned()).into());
        }
        let rations = &mut Arc::make_mut(&mut cluster.commerce.market).rations;
        match limits.filter(|limits| *limits != RateLimits::default()) {
            Some(limits) => rations.insert(model.to_owned(), limits),
            None => rations.remove(model),
        };
        cluster.commerce.market_hash = cluster.commerce.market.hash(cluster.meta.version);
        Ok(Reply::Done)
    }

    fn alias(cluster: &mut Cluster, name: &str, model: Option<&str>) -> Answer {
        rules::model_name("alias", name)?;
        let Market { aliases, throughput, .. } = &*cluster.commerce.market;
        if let Some(model) = model {
            rules::model_name("model", model)?;
            if aliases.contains_key(model) || name == model {
                return Err(Refusal::AliasChain(model.to_owned()));
            }
            if aliases.values().any(|other| other == name) {
                return Err(Refusal::AliasChain(name.to_owned()));
            }
            if !TeamModels::is_offered(cluster, model) {
                return Err(Absent::PricedModel(model.to_owned()).into());
            }
            // The buyer would pay for throughput that its requests no longer reach.
            if throughput.iter().any(|one| one.model == name) {
                return Err(FieldError::invalid("alias", Problem::ModelReserved).into());
            }
            if aliases.len() >= ALIASES && !aliases.contains_key(name) {
                return Err(Refusal::too_many(Counted::Aliases, ALIASES));
            }
        } else if !aliases.contains_key(name) {
            return Err(Absent::Alias(name.to_owned()).into());
        }
        let aliases = &mut Arc::make_mut(&mut cluster.commerce.market).aliases;
        match model {
            Some(model) => aliases.insert(name.to_owned(), model.to_owned()),
            None => aliases.remove(name),
        };
        cluster.commerce.market_hash = cluster.commerce.market.hash(cluster.meta.version);
        Ok(Reply::Done)
    }

    /// Ignores a decision about a filler that was removed or redeployed without autoscaling in the meantime.
    fn autoscale(cluster: &mut Cluster, scaling: &Scaling, outcome: &mut Outcome) {
        let id = scaling.filler;
        let Some(before) = cluster.fillers.get(id).and_then(Filler::wanted_instances) else {
            return;
        };
        let known = cluster.fillers.get(id).and_then(Filler::measured_value_micros);
        let measured = scaling.value_micros.map(|micros| micros.min(MAX_VALUE_MICROS));
        let value_micros = cluster.commerce.set_spare(scaling, measured.or(known));
        let filler = cluster.fillers.get_mut(id).expect("looked up above");
        *filler.autoscaled = Autoscaled { wanted: Some(scaling.wanted), value_micros };
        let has_moved = filler.sites != scaling.sites;
        filler.sites.clone_from(&scaling.sites);
        let wanted = filler.max_instances();
        if has_moved {
            crate::scheduler::fillers::warm::selection::select(cluster, id, outcome);
        }
        if wanted != before {
            cluster.tell_filler(id, Happened::Autoscaled { wanted }, outcome);
            cluster.derived.due_fillers.insert(id);
        }
        if value_micros != known {
            cluster.refresh_rooms_of_filler(id);
        }
        outcome.replan = Replan::All;
    }
}
