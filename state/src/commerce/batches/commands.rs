//! Executes the commands about batches, and stops the batches that can no longer run.

use crate::{
    Cluster,
    commerce::{
        Commerce,
        batches::{
            Batch, BatchCommand, BatchCommit, BatchFile, BatchStop, NewBatch, file::KEPT_MS,
        },
        hosting::{KeyState, TeamModels, TokenUse},
        market::TokenRates,
    },
    model::{
        Earlier, FieldError, KeyId,
        reasons::{Absent, Problem, Refusal},
        rules::{self, clip},
    },
};

/// The most rows of one tenant, and of the cluster.
const FILES: [usize; 2] = [10_000, 65_536];
/// The most files of one tenant while the cluster has three quarters of its limit, so that a few cannot use all of it.
const CROWDED_FILES: usize = 256;
const ACTIVE: [usize; 2] = [100, 4_096];
const ENDED: [usize; 2] = [1_000, 16_384];
/// The [`Batch::price`] of a personal key's batch.
const NO_PRICE: u32 = u32::MAX;
const TENANT_GIB: u64 = 100;
/// How long a stopped batch waits for a gateway to list its unfinished lines in the error file.
const STOP_MS: u64 = 600_000;

impl Commerce {
    /// The prices of a batch's tokens, which were fixed when it was created.
    pub fn batch_rates(&self, batch: &Batch) -> TokenRates {
        let prices = self.market.token_prices.get(&batch.input.model);
        prices
            .and_then(|all| all.get(batch.price as usize))
            .map(|price| price.rates_of(true))
            .unwrap_or_default()
    }

    /// The batches whose lines may start.
    pub fn runnable_batches(view: &Cluster) -> impl Iterator<Item = &Batch> {
        view.commerce
            .batches()
            .active
            .values()
            .filter(|batch| batch.stop.is_none() && batch.wait_reason(view).is_none())
    }

    pub(crate) fn batch_command(
        cluster: &mut Cluster,
        command: &BatchCommand,
    ) -> Result<(), Refusal> {
        let (now_ms, all) = (cluster.meta.now_ms, &mut cluster.commerce.hosted.batches);
        match command {
            BatchCommand::AddFile(file) => Self::add_batch_file(cluster, file)?,
            BatchCommand::DeleteFile(id) => {
                if let Some(file) = all.files.get_mut(*id) {
                    file.kept_ms = 0;
                }
            }
            BatchCommand::ForgetFiles(ids) => {
                for id in ids {
                    if all.files.get(*id).is_some_and(|file| all.is_garbage(file, now_ms)) {
                        all.files.remove(*id);
                    }
                }
            }
            BatchCommand::Create(new) => Self::create_batch(cluster, new)?,
            BatchCommand::Cancel(id) => Self::stop_batch(cluster, *id, BatchStop::Cancelled),
            BatchCommand::Abandon(id) => {
                Self::stop_batch(cluster, *id, BatchStop::InputLost);
                Self::end_batch(cluster, *id);
            }
            BatchCommand::Claim { batch, runner } => {
                if let Some(batch) = all.active.get_mut(*batch) {
                    (batch.runner, *batch.needs_micros) = (*runner, 0);
                }
            }
            BatchCommand::Commit(commit) => Self::commit_results(cluster, commit),
            BatchCommand::AdoptStore(id) if *cluster.meta.batch_store == 0 => {
                *cluster.meta.batch_store = *id
            }
            BatchCommand::AdoptStore(_) => {}
            BatchCommand::AwaitFunds { batch, micros } => {
                if let Some(batch) = all.active.get_mut(*batch) {
                    *batch.needs_micros = *micros;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn tick_batches(cluster: &mut Cluster) {
        let (now_ms, before) = (cluster.meta.now_ms, cluster.commerce.batches().clone());
        for batch in before.active.values() {
            match (batch.stop, Self::cause_to_stop(cluster, batch)) {
                (None, Some(stop)) => Self::stop_batch(cluster, batch.id, stop),
                (Some((_, since_ms)), _) if since_ms + STOP_MS <= now_ms => {
                    Self::end_batch(cluster, batch.id)
                }
                _ => {}
            }
        }
        for old in before.ended.values().filter(|one| one.ended_ms <= now_ms.checked_sub(KEPT_MS)) {
            cluster.commerce.hosted.batches.ended.remove(old.id);
        }
        Self::forget_spares(cluster);
    }

    /// Removes all batches of a tenant, and lets its files expire.
    pub(crate) fn delete_batches(cluster: &mut Cluster, tenant: &str) {
        let own = cluster.commerce.batches().all().filter(|batch| batch.tenant == tenant);
        for id in own.map(|batch| batch.id).collect::<Vec<_>>() {
            Self::end_batch(cluster, id);
            cluster.commerce.hosted.batches.ended.remove(id);
        }
        let own = cluster.commerce.batches().files.values().filter(|file| file.tenant == tenant);
        for id in own.map(|file| file.id).collect::<Vec<_>>() {
            cluster.commerce.hosted.batches.files.get_mut(id).expect("just listed").kept_ms = 0;
        }
    }

    fn cause_to_stop(view: &Cluster, batch: &Batch) -> Option<BatchStop> {
        let (now_ms, model) = (view.meta.now_ms, &batch.input.model);
        let has_key = view.commerce.keys().get(batch.key).is_some_and(|key| {
            (matches!(key.state(now_ms), KeyState::Active | KeyState::Suspended)
                || *key.finishes_batches)
                && key.allows(batch.alias.as_ref().unwrap_or(model), model)
        });
        if !has_key {
            Some(BatchStop::KeyInvalid)
        } else if !Self::is_offered_to(view, batch.key, model) {
            Some(BatchStop::ModelWithdrawn)
        } else {
            (batch.expires_ms() <= now_ms).then_some(BatchStop::Expired)
        }
    }

    /// Whether the model has a price, or for a personal key, whether it is open to the key's team.
    fn is_offered_to(view: &Cluster, key: KeyId, model: &str) -> bool {
        match view.commerce.keys().get(key).and_then(|key| key.team.as_deref()) {
            Some(team) => TeamModels::serve(view, team.name(), Some(model)),
            None => view.commerce.market.token_price(model, view.meta.now_ms).is_some(),
        }
    }

    fn add_batch_file(cluster: &mut Cluster, file: &BatchFile) -> Result<(), Refusal> {
        file.validate()?;
        let commerce = &cluster.commerce;
        if commerce.buyer_named(&file.tenant).is_none()
            && commerce.key_of_person(&file.tenant).is_none()
        {
            return Err(Absent::Buyer(clip(file.tenant.clone())).into());
        }
        if !cluster.commerce.batches().files.contains(file.id) {
            Self::check_storage(cluster, &file.tenant, file.bytes)?;
            let file = BatchFile { created_ms: cluster.meta.now_ms, ..file.clone() };
            cluster.commerce.hosted.batches.files.insert(file.id, file);
        }
        Ok(())
    }

    fn check_storage(view: &Cluster, tenant: &str, more_bytes: u64) -> Result<(), FieldError> {
        let limits =
            view.commerce.buyer_named(tenant).map(|it| *it.token_limits).unwrap_or_default();
        if *limits.batches_are_off || view.commerce.check_buyer(tenant).is_err() {
            return Err(FieldError::invalid("account", Problem::BatchesOff));
        }
        let (all, is_shared) = (view.commerce.batches(), view.has(Earlier::SharedBatches));
        let counts = |file: &&BatchFile| {
            file.tenant == tenant && !(is_shared && all.is_garbage(file, view.meta.now_ms))
        };
        let own = || all.files.values().filter(counts);
        let bytes = own().map(|file| file.bytes).sum::<u64>() + more_bytes;
        let (needed_mib, limit_mib) =
            (bytes.div_ceil(1 << 20), limits.storage_mib.unwrap_or(TENANT_GIB << 10));
        if !is_shared {
            rules::range("GiB in the account's files", bytes.div_ceil(1 << 30), 0, TENANT_GIB)?;
        } else if needed_mib > limit_mib {
            return Err(FieldError::invalid(
                "file",
                Problem::StorageQuota { needed_mib, limit_mib },
            ));
        }
        let is_crowded = is_shared && all.files.len() >= FILES[1] / 4 * 3;
        let most = if is_crowded { [CROWDED_FILES, FILES[1]] } else { FILES };
        check_room("files", [own().count(), all.files.len()], most)
    }

    fn create_batch(cluster: &mut Cluster, new: &NewBatch) -> Result<(), Refusal> {
        new.validate(cluster.meta.version)?;
        let (now_ms, all) = (cluster.meta.now_ms, cluster.commerce.batches());
        let tenant =
            cluster.commerce.keys().get(new.key).ok_or(Absent::Key(new.key))?.tenant.clone();
        let file = all.files.get(new.input_file);
        let file = file.filter(|file| file.tenant == tenant && now_ms < file.expires_ms());
        let (Some(mut input), None) = (file.and_then(|file| file.input.clone()), all.get(new.id))
        else {
            return Ok(());
        };
        let model = TeamModels::resolve(cluster, &input.model).to_owned();
        let alias = (model != input.model).then(|| std::mem::replace(&mut input.model, model));
        let price = match cluster.commerce.key_of_person(&tenant) {
            Some(_) => Self::is_offered_to(cluster, new.key, &input.model).then_some(NO_PRICE),
            None => {
                cluster.commerce.market.billed_price(&input.model, now_ms).map(|(at, _)| at as u32)
            }
        };
        let price = price.ok_or_else(|| Absent::PricedModel(input.model.clone()))?;
        let own = all.active.values().filter(|batch| batch.tenant == tenant).count();
        check_room("active batches", [own, all.active.len()], ACTIVE)?;
        Self::check_storage(cluster, &tenant, 0)?;
        let results = [(1, "output"), (2, "error")].map(|(offset, kind)| BatchFile {
            id: new.id.wrapping_add(offset),
            tenant: tenant.clone(),
            name: format!("batch_{:032x}_{kind}.jsonl", new.id),
            secret: new.secret,
            kept_ms: new.kept_ms,
            key: cluster.has(Earlier::MemberLimits).then_some(new.key).into(),
            ..BatchFile::default()
        });
        let batch = Batch {
            id: new.id,
            tenant,
            key: new.key,
            input_file: new.input_file,
            done: vec![0; input.lines.div_ceil(8) as usize],
            input,
            metadata: new.metadata.clone(),
            price,
            created_ms: now_ms,
            results,
            alias: alias.into(),
            ..Batch::default()
        };
        cluster.commerce.hosted.batches.active.insert(new.id, batch);
        Ok(())
    }

    fn commit_results(cluster: &mut Cluster, commit: &BatchCommit) {
        let Some(batch) = cluster.commerce.hosted.batches.active.get_mut(commit.batch) else {
            return;
        };
        if !batch.append(commit) {
            return;
        }
        let line = TokenUse {
            key: batch.key,
            tenant: batch.tenant.clone(),
            model: batch.input.model.clone(),
            is_flex: false,
            counts: commit.used,
            priced_ms: Default::default(),
        };
        let (price, is_complete) = (batch.price as usize, batch.remaining() == 0);
        Self::bill_lines(cluster, &[line], cluster.meta.now_ms, cluster.meta.now_ms, Some(price));
        if is_complete {
            Self::end_batch(cluster, commit.batch);
        }
    }

    fn stop_batch(cluster: &mut Cluster, id: u128, stop: BatchStop) {
        if let Some(batch) = cluster.commerce.hosted.batches.active.get_mut(id) {
            batch.stop.get_or_insert((stop, cluster.meta.now_ms));
        }
    }

    /// Publishes the result files. An empty file expires at once, so that uncommitted segments are deleted.
    fn end_batch(cluster: &mut Cluster, id: u128) {
        let (now_ms, all) = (cluster.meta.now_ms, &mut cluster.commerce.hosted.batches);
        let Some(mut batch) = all.active.remove(id) else { return };
        for result in &mut batch.results {
            let file = std::mem::take(result);
            let kept_ms = if file.runs.is_empty() { 0 } else { file.kept_ms };
            result.id = file.id;
            all.files.insert(file.id, BatchFile { created_ms: now_ms, kept_ms, ..file });
        }
        for (tenant, limit) in [Some(&batch.tenant), None].into_iter().zip(ENDED) {
            let kept =
                || all.ended.values().filter(|one| tenant.is_none_or(|it| *it == one.tenant));
            let oldest = kept().min_by_key(|one| one.ended_ms).map(|one| one.id);
            if let Some(oldest) = oldest.filter(|_| kept().count() >= limit) {
                all.ended.remove(oldest);
            }
        }
        all.ended.insert(id, Batch { ended_ms: Some(now_ms), done: Vec::new(), ..batch });
    }
}

fn check_room(what: &str, counts: [usize; 2], limits: [usize; 2]) -> Result<(), FieldError> {
    ["account", "cluster"].into_iter().enumerate().try_for_each(|(at, owner)| {
        rules::range(&format!("{what} of the {owner}"), counts[at] as u64 + 1, 0, limits[at] as u64)
    })
}
