//! Keeps the jobs that are billed by the GPU-hour within the power limits. No other gang waits for power.

use rowen_state::{commerce::Commerce, model::reasons::Why, scheduler::power::ShedClass};
use rowen_topology::NodePos;

use super::{Cycle, Verdict};
use crate::{
    ask::{Ask, Candidate},
    capacity::{counts::Pool, draft::Draft},
    passes::{backfill, cells, request},
    power::Bid,
};

const BID: Bid = (ShedClass::Hourly, 0);

impl Cycle<'_> {
    /// Runs the passes for one job, on the nodes that have the watts for it.
    pub(super) fn place_within_power(&mut self, job: &Candidate<'_>) -> Result<Verdict, Why> {
        let (view, spec) = (self.ledger.view, job.spec);
        if view.power().is_empty() || !Commerce::yields_to_training(view, spec) {
            return self.place(job);
        }
        let key = job.is_one_gang().then(|| {
            (
                job.ask,
                spec.notice_ms,
                spec.time_limit_ms,
                spec.queue.clone(),
                spec.counted_user().into_owned(),
            )
        });
        let known = key.as_ref().and_then(|key| self.watts.refused.get(key)).cloned();
        let why = match known.map_or_else(|| self.place_hourly(job), Err) {
            Ok(verdict) => return Ok(verdict),
            Err(why) => why,
        };
        self.watts.refused.extend(key.map(|key| (key, why.clone())));
        // A backfill reservation would keep GPUs from others, and bring no watts.
        if matches!(why, Why::PowerLimit(_)) { Ok(Verdict::wait(why)) } else { Err(why) }
    }

    fn place_hourly(&mut self, job: &Candidate<'_>) -> Result<Verdict, Why> {
        let Some(spec) = self.watts.confine(job.spec) else { return self.place(job) };
        let confined =
            Candidate { spec: &spec, ask: self.trial.draft.ask(&spec, job.ask.waits), ..*job };
        if request::never(&mut self.trial.draft, &confined).is_none()
            && let Ok(verdict) = self.place(&confined)
        {
            return Ok(verdict);
        }

        // The job may still fit if it replaces fillers, or if it spans several domains.
        let (ledger, draft, job) = (&self.ledger, &mut self.trial.draft, &job.smallest());
        let refusal = request::never(draft, job).or_else(|| ledger.book.admit_job(job).err());
        if let Some(why) =
            refusal.or_else(|| cells::confinement(ledger, draft, &mut self.searches.cells, job))
        {
            return Err(why);
        }
        let before = draft.checkpoint();
        let usable = usable_nodes(draft, &job.ask);
        let [beside, instead] =
            [false, true].map(|sheds| self.watts.spread(job.spec, &usable, sheds));
        let specs = [beside, self.watts.confine_after_shedding(job.spec), instead];
        let confined: Vec<_> = specs
            .iter()
            .flatten()
            .map(|spec| Candidate { spec, ask: draft.ask(spec, job.ask.waits), ..*job }.smallest())
            .collect();
        let trial = &mut self.trial;
        let tries =
            || confined.iter().chain([job]).flat_map(|job| [(job, Pool::Free), (job, Pool::Soon)]);
        let found =
            tries().find_map(|(job, pool)| request::place(ledger, &mut trial.draft, job, pool));
        let is_backfilled = found.is_none();
        let found = found.or_else(|| {
            tries().find_map(|(job, pool)| {
                let gap = backfill::gap(ledger, trial, job)?;
                backfill::try_in_gap(ledger, trial, job, &gap, pool)
            })
        });
        let Some(placement) = found else {
            return Err(request::why_not(ledger, &mut trial.draft, job));
        };
        let Some(why) = self.watts.request(job.spec, &placement, BID) else {
            return Ok(self.commit(job, placement.into()));
        };
        self.trial.draft.rollback(before);
        if is_backfilled {
            self.trial.lifted.forget();
        }
        if self.watts.is_hopeless(job.spec, &placement, BID) {
            Err(why)
        } else {
            Ok(Verdict::wait(why))
        }
    }
}

/// The GPUs that a gang of several workers could have on each node, starting with the nodes that have free ones.
fn usable_nodes(draft: &mut Draft<'_>, ask: &Ask) -> Vec<(NodePos, u64)> {
    let mut nodes: Vec<_> = draft.positions().take_while(|_| ask.workers > 1).collect();
    let free = draft.count(&ask.claim, Pool::Free);
    nodes.sort_by_key(|pos| free.at(*pos) == 0);
    let soon = draft.count(&ask.claim, Pool::Soon);
    let gpus = |pos| u64::from(soon.at(pos).min(ask.workers) * ask.claim.gpus);
    nodes.into_iter().map(|pos| (pos, gpus(pos))).filter(|(_, gpus)| *gpus > 0).collect()
}
