//! The instances of served models, kept up to date from the differences between states, and a log of their changes.
//! This module performs no I/O, and does not depend on any gateway.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::RangeInclusive,
    sync::Arc,
};

use rowen_api::v1;
use rowen_state::{
    Cluster,
    model::{AllocationId, FillerId},
    scheduler::{
        fillers::{CachedFile, Serve},
        jobs::FillerSpec,
        nodes::TaskPhase,
    },
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{convert, market::keys};

/// The number of changes that the log keeps. A gateway that is further behind receives the whole catalog again.
const LOG_ENTRIES: usize = if cfg!(test) { 64 } else { 1 << 18 };

/// An instance as gateways receive it. Sharing it keeps the copy out of the time during which the models are locked.
pub(super) type Row = Arc<v1::CatalogInstance>;

#[derive(Default)]
pub(super) struct Instances {
    entries: BTreeMap<AllocationId, Entry>,
    groups: BTreeMap<Arc<Group>, Members>,
    /// The ready instances of all fillers, each with whether the leader reaches its node.
    ready: BTreeSet<(FillerId, bool, AllocationId)>,
    /// The times at which instances that are stopping become leaving instances.
    leaving: BTreeSet<(u64, AllocationId)>,
    log: VecDeque<(Arc<Group>, AllocationId)>,
    /// The position of the first change in `log`.
    log_start: u64,
}

/// The instances of a filler that serve the same model and tenant. A filler can have several groups during a rolling
/// update, so that a request never reaches an instance that was started for another model or tenant.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group {
    pub(super) model: String,
    pub(super) filler: FillerId,
    /// Empty if the group serves every tenant.
    pub(super) tenant: String,
}

#[derive(Default)]
pub(super) struct Members {
    count: usize,
    /// The instances that are starting, by their start time.
    pub(super) starting: BTreeSet<(u64, AllocationId)>,
    /// The instances that are in the catalog.
    pub(super) rows: BTreeMap<AllocationId, Row>,
    /// The number of those instances that are neither leaving nor unreached, by site.
    pub(super) sites: BTreeMap<String, u32>,
}

#[derive(PartialEq)]
struct Entry {
    group: Arc<Group>,
    starting_ms: Option<u64>,
    row: Option<Row>,
}

/// The revision of each spec by its address, so that an update encodes a spec only once.
type Revisions = BTreeMap<*const FillerSpec, u64>;

impl Instances {
    /// Applies the differences between two states, and the passing of time. `earlier` is the last call's `view`.
    pub(super) fn advance(&mut self, earlier: &Cluster, view: &Cluster, now_ms: u64) {
        let surplus = self.log.len().saturating_sub(LOG_ENTRIES);
        self.log.drain(..surplus);
        self.log_start += surplus as u64;
        let mut ids = Vec::new();
        for changed in view.changed_instances(earlier).chunk_by(|a, b| a.0 == b.0) {
            let filler = changed[0].0;
            let was_reached = self.is_reached(filler);
            for (_, id) in changed {
                self.update_readiness(view, filler, *id);
                ids.push(*id);
            }
            if was_reached != self.is_reached(filler) {
                ids.extend(self.ready.range(ready_range(filler, false)).map(|(.., id)| *id));
            }
        }
        while self.leaving.first().is_some_and(|(at_ms, _)| *at_ms <= now_ms) {
            ids.extend(self.leaving.pop_first().map(|(_, id)| id));
        }
        let mut revisions = Revisions::new();
        for id in ids {
            let entry = self.entry(view, id, now_ms, &mut revisions);
            self.replace(id, entry);
        }
    }

    /// Removes all instances, and invalidates all positions in the log.
    pub(super) fn clear(&mut self) {
        *self = Instances { log_start: self.position() + 1, ..Instances::default() };
    }

    /// The groups that have instances, ordered by model.
    pub(super) fn groups(&self) -> &BTreeMap<Arc<Group>, Members> {
        &self.groups
    }

    /// The position after the last change.
    pub(super) fn position(&self) -> u64 {
        self.log_start + self.log.len() as u64
    }

    /// The instances whose rows have changed since a position. `None` if the log no longer has those changes.
    pub(super) fn changed_since(
        &self,
        position: u64,
    ) -> Option<BTreeMap<AllocationId, &Arc<Group>>> {
        let changes = self.log.range(position.checked_sub(self.log_start)? as usize..);
        Some(changes.map(|(group, id)| (*id, group)).collect())
    }

    /// `None` unless the instance is in the catalog.
    pub(super) fn row(&self, id: AllocationId) -> Option<&Row> {
        self.entries.get(&id)?.row.as_ref()
    }

    /// Whether the leader reaches any ready instance of a filler. See [`convert::routable`].
    fn is_reached(&self, filler: FillerId) -> bool {
        self.ready.range(ready_range(filler, true)).next().is_some()
    }

    fn update_readiness(&mut self, view: &Cluster, filler: FillerId, id: AllocationId) {
        self.ready.remove(&(filler, false, id));
        self.ready.remove(&(filler, true, id));
        if let Some((instance, owner)) = view.instance_with_filler(id)
            && owner.is_ready(instance)
        {
            self.ready.insert((filler, view.reaches_all(instance), id));
        }
    }

    /// `None` unless the instance is live and serves a model.
    fn entry(
        &self,
        view: &Cluster,
        id: AllocationId,
        now_ms: u64,
        revisions: &mut Revisions,
    ) -> Option<Entry> {
        let (instance, filler) = view.instance_with_filler(id)?;
        let (spec, task) = (filler.spec_of(instance), &instance.tasks[0]);
        let serve = spec.serving.serve.as_ref()?;
        let group = Group::new(filler.id, serve);
        let known = self.groups.get_key_value(&group).map(|(known, _)| known.clone());
        let is_starting = !filler.is_ready(instance)
            && instance.stop.is_none()
            && (task.phase != TaskPhase::Ready || !instance.are_peers_up());
        let is_routable = self.ready.contains(&(filler.id, self.is_reached(filler.id), id));
        let row = || {
            let node = view.index().node_record(view.pos_of(task.node)?);
            Some(Arc::new(v1::CatalogInstance {
                id: id.0,
                endpoint: Some(convert::endpoint(view, filler, instance)?),
                is_leaving: !filler.lists(instance, now_ms)
                    || instance.service.retirement.is_some(),
                is_replaced: instance.stop.is_some() && filler.is_former(instance),
                is_unreached: !is_routable,
                must_guard: *instance.service.must_guard,
                engine: serve.engine.as_str().into(),
                engine_key: keys::engine_key(view, instance)?,
                site: view.fabric().nodes[node].site.clone(),
                concurrency: serve.concurrency,
                revision: *revisions
                    .entry(std::ptr::from_ref(spec))
                    .or_insert_with(|| revision(spec, serve)),
            }))
        };
        Some(Entry {
            group: known.unwrap_or_else(|| Arc::new(group)),
            starting_ms: is_starting.then_some(task.since_ms),
            row: filler.is_ready(instance).then(row).flatten(),
        })
    }

    fn replace(&mut self, id: AllocationId, new: Option<Entry>) {
        let old = self.entries.remove(&id);
        let [old_row, new_row] = [&old, &new].map(|entry| entry.as_ref()?.row.as_ref());
        if let Some(entry) = new.as_ref().or(old.as_ref()).filter(|_| old_row != new_row) {
            self.log.push_back((entry.group.clone(), id));
        }
        if let Some(old) = old {
            let members = self.groups.get_mut(&old.group).expect("every entry is in its group");
            members.remove(id, &old);
            if members.count == 0 {
                self.groups.remove(&old.group);
            }
        }
        let Some(new) = new else { return };
        self.groups.entry(new.group.clone()).or_default().add(id, &new);
        let endpoint =
            new.row.as_ref().filter(|row| !row.is_leaving).and_then(|row| row.endpoint.as_ref());
        self.leaving.extend(endpoint.and_then(convert::withdrawal_ms).map(|at_ms| (at_ms, id)));
        self.entries.insert(id, new);
    }
}

impl Group {
    pub(super) fn new(filler: FillerId, serve: &Serve) -> Group {
        Group {
            model: serve.model.clone(),
            filler,
            tenant: serve.tenant.clone().unwrap_or_default(),
        }
    }
}

impl Members {
    fn add(&mut self, id: AllocationId, entry: &Entry) {
        self.count += 1;
        self.starting.extend(entry.starting_ms.map(|since_ms| (since_ms, id)));
        let Some(row) = &entry.row else { return };
        self.rows.insert(id, row.clone());
        if !row.is_leaving && !row.is_unreached {
            *self.sites.entry(row.site.clone()).or_default() += 1;
        }
    }

    fn remove(&mut self, id: AllocationId, entry: &Entry) {
        self.count -= 1;
        if let Some(since_ms) = entry.starting_ms {
            self.starting.remove(&(since_ms, id));
        }
        if let Some(row) = self.rows.remove(&id).filter(|row| !row.is_leaving && !row.is_unreached)
        {
            *self.sites.get_mut(&row.site).expect("the row was counted") -= 1;
            self.sites.retain(|_, count| *count > 0);
        }
    }
}

fn ready_range(
    filler: FillerId,
    is_reached: bool,
) -> RangeInclusive<(FillerId, bool, AllocationId)> {
    (filler, is_reached, AllocationId(0))..=(filler, is_reached, AllocationId(u64::MAX))
}

/// Hashes the fields that select the weights and the tokenizer. Instance counts and time limits do not.
pub(super) fn revision(spec: &FillerSpec, serve: &Serve) -> u64 {
    let files: Vec<u128> = spec.serving.cache.iter().map(CachedFile::key).collect();
    let program = (&spec.command, &spec.env, &spec.container, files, serve.engine.as_str());
    xxh3_64(&serde_json::to_vec(&program).expect("strings and numbers can be encoded"))
}
