//! Handles the commands about hosted models, which manage API keys, prices and rations, bill reported tokens, and
//! record the decisions of autoscaling.

mod keys;
mod reports;

use std::sync::Arc;

use super::{Answer, probes::failure_of};
use crate::{
    Absent, Autoscaled, Cluster, Counted, FieldError, Filler, FillerId, Happened, Hosting, Market,
    Outcome, Principal, Problem, RateLimits, Refusal, Replan, Reply, Scaling, StopReason,
    TokenPrice,
    cluster::clip,
    jobs::spec::{DAY_MS, MAX_VALUE_MICROS},
    rules,
};

const TOKEN_PRICES: usize = 16_384;
const ALIASES: usize = 1_024;

impl Cluster {
    pub(super) fn host(
        &mut self,
        command: &Hosting,
        by: &Principal,
        outcome: &mut Outcome,
    ) -> Answer {
        match command {
            Hosting::CreateKey { tenant, name, sha256, hint, settings } => {
                self.create_key((tenant, name), (*sha256, hint), settings, by).map(Reply::Key)
            }
            Hosting::SetKey { key, change } => self.set_key(*key, change, by).map(Reply::Key),
            Hosting::RevokeKey(key) => self.revoke_key(*key, by).map(Reply::Key),
            Hosting::ConfirmKeys(keys) => self.confirm_keys(keys.as_deref(), by).map(Reply::Count),
            Hosting::SetPrice(price) => self.set_token_price(price),
            Hosting::Ration { model, limits } => self.ration(model, *limits),
            Hosting::Alias { name, model } => self.alias(name, model.as_deref()),
            Hosting::AwaitAnswers(all) => {
                all.iter().for_each(|(instance, is_busy)| self.await_answers(*instance, *is_busy));
                Ok(Reply::Done)
            }
            Hosting::Report(report) => {
                let reported = self.report_tokens(report)?;
                self.store_token_records(outcome);
                Ok(Reply::Count(reported))
            }
            Hosting::Batch(command) => {
                self.batch_command(command)?;
                self.store_token_records(outcome);
                Ok(Reply::Done)
            }
            Hosting::Reserve(throughput) => {
                self.reserve_throughput(throughput).map(|()| Reply::Done)
            }
            Hosting::ReplaceInstance { instance, cause } => {
                self.give_up_instance(
                    *instance,
                    StopReason::FailedTest,
                    clip(cause.clone()),
                    outcome,
                );
                outcome.replan = Replan::All;
                Ok(Reply::Done)
            }
            Hosting::RollBack { instance, cause } => {
                if let Some((one, filler)) = self.instance_with_filler(*instance)
                    && filler.is_on_probation(self.meta.now_ms)
                    && !filler.is_former(one)
                {
                    self.roll_back(
                        filler.id,
                        failure_of(one, clip(cause.clone()), self.meta.now_ms),
                        outcome,
                    );
                }
                Ok(Reply::Done)
            }
            Hosting::Scale(all) => {
                all.iter().for_each(|scaling| self.autoscale(scaling, outcome));
                Ok(Reply::Done)
            }
        }
    }

    /// Bills reserved throughput, and drops the revoked keys and idle gateways that are no longer needed.
    pub(super) fn tick_hosting(&mut self) {
        self.tick_fees();
        self.bill_throughput(self.meta.now_ms - self.meta.now_ms % DAY_MS, |_| true);
        self.forget_revoked_keys();
        self.forget_idle_gateways();
        self.tick_batches();
    }

    fn set_token_price(&mut self, price: &TokenPrice) -> Answer {
        price.validate()?;
        let now_ms = self.meta.now_ms;
        rules::time("from", price.from_ms.saturating_sub(now_ms), 0, 3_653 * DAY_MS)?;
        let prices = &self.market.token_prices;
        if price.is_withdrawn && !prices.contains_key(&price.model) {
            return Err(Absent::PricedModel(price.model.clone()).into());
        }
        if price.is_withdrawn && self.market.throughput.iter().any(|one| one.model == price.model) {
            return Err(FieldError::invalid("model", Problem::ModelReserved).into());
        }
        if prices.values().map(Vec::len).sum::<usize>() >= TOKEN_PRICES {
            return Err(Refusal::too_many(Counted::Prices, TOKEN_PRICES));
        }
        // A price that began in the past would change the cost of tokens that gateways have not reported yet.
        let price = TokenPrice { from_ms: price.from_ms.max(now_ms), ..price.clone() };
        if price.from_ms == now_ms {
            self.forget_measured_values(&price.model);
        }
        let prices = &mut Arc::make_mut(&mut self.market).token_prices;
        prices.entry(price.model.clone()).or_default().push(price);
        self.derived.market_hash = self.market.hash(self.meta.version);
        Ok(Reply::Done)
    }

    /// A filler without instances cannot measure its value at a new price, so it returns to its declared value.
    fn forget_measured_values(&mut self, model: &str) {
        let is_measured = |filler: &&Filler| {
            filler.measured_value_micros().is_some()
                && filler.serve().is_some_and(|serve| serve.model == model)
        };
        let ids: Vec<FillerId> =
            self.fillers.values().filter(is_measured).map(|one| one.id).collect();
        for id in ids {
            self.fillers.get_mut(id).expect("just listed").autoscaled.value_micros = None;
            self.refresh_rooms_of_filler(id);
        }
    }

    /// Only a model that has had a price can be rationed. This catches a mistyped name, and bounds the rations.
    fn ration(&mut self, model: &str, limits: Option<RateLimits>) -> Answer {
        rules::model_name("model", model)?;
        limits.unwrap_or_default().validate()?;
        if !self.market.token_prices.contains_key(model) {
            return Err(Absent::PricedModel(model.to_owned()).into());
        }
        let rations = &mut Arc::make_mut(&mut self.market).rations;
        match limits.filter(|limits| *limits != RateLimits::default()) {
            Some(limits) => rations.insert(model.to_owned(), limits),
            None => rations.remove(model),
        };
        self.derived.market_hash = self.market.hash(self.meta.version);
        Ok(Reply::Done)
    }

    fn alias(&mut self, name: &str, model: Option<&str>) -> Answer {
        rules::model_name("alias", name)?;
        let Market { aliases, throughput, .. } = &*self.market;
        if let Some(model) = model {
            rules::model_name("model", model)?;
            if aliases.contains_key(model) || name == model {
                return Err(Refusal::AliasChain(model.to_owned()));
            }
            if aliases.values().any(|other| other == name) {
                return Err(Refusal::AliasChain(name.to_owned()));
            }
            if self.market.token_price(model, self.meta.now_ms).is_none() {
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
        let aliases = &mut Arc::make_mut(&mut self.market).aliases;
        match model {
            Some(model) => aliases.insert(name.to_owned(), model.to_owned()),
            None => aliases.remove(name),
        };
        self.derived.market_hash = self.market.hash(self.meta.version);
        Ok(Reply::Done)
    }

    /// Ignores a decision about a filler that was removed or redeployed without autoscaling in the meantime.
    fn autoscale(&mut self, scaling: &Scaling, outcome: &mut Outcome) {
        let id = scaling.filler;
        let Some(before) = self.fillers.get(id).and_then(Filler::wanted_instances) else { return };
        let known = self.fillers.get(id).and_then(Filler::measured_value_micros);
        let measured = scaling.value_micros.map(|micros| micros.min(MAX_VALUE_MICROS));
        let value_micros = self.set_spare(scaling, measured.or(known));
        let filler = self.fillers.get_mut(id).expect("looked up above");
        *filler.autoscaled = Autoscaled { wanted: Some(scaling.wanted), value_micros };
        let has_moved = filler.sites != scaling.sites;
        filler.sites.clone_from(&scaling.sites);
        let wanted = filler.max_instances();
        if has_moved {
            super::warm::select(self, id, outcome);
        }
        if wanted != before {
            self.tell_filler(id, Happened::Autoscaled { wanted }, outcome);
            self.derived.due_fillers.insert(id);
        }
        if value_micros != known {
            self.refresh_rooms_of_filler(id);
        }
        outcome.replan = Replan::All;
    }
}
