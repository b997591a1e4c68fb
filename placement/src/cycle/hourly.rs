//! Keeps the jobs that are billed by the GPU-hour within the power limits. No other gang waits for power.

use rowen_state::{ShedClass, Why};

use super::{Cycle, Verdict};
use crate::{
    ask::Candidate,
    capacity::counts::Pool,
    passes::{cells, request},
};

impl Cycle<'_> {
    /// Runs the passes for one job, on the nodes that have the watts for it.
    pub(super) fn place_within_power(&mut self, job: &Candidate<'_>) -> Result<Verdict, Why> {
        let is_hourly =
            !self.ledger.view.power().is_empty() && self.ledger.view.yields_to_training(job.spec);
        let Some(spec) = is_hourly.then(|| self.watts.confine(job.spec)).flatten() else {
            return self.place(job);
        };
        let confined =
            Candidate { spec: &spec, ask: self.trial.draft.ask(&spec, job.ask.waits), ..*job };
        if request::never(&mut self.trial.draft, &confined).is_none()
            && let Ok(verdict) = self.place(&confined)
        {
            return Ok(verdict);
        }

        // The job may still fit if it replaces fillers, or if it spans several domains.
        let (ledger, draft, job) = (&self.ledger, &mut self.trial.draft, &job.smallest());
        let refusal =
            request::never(draft, job).or_else(|| ledger.queues.refuse(job.spec, job.least_gpus()));
        if let Some(why) =
            refusal.or_else(|| cells::confinement(ledger, draft, &mut self.searches.cells, job))
        {
            return Err(why);
        }
        let before = draft.checkpoint();
        let spec = self.watts.confine_after_shedding(job.spec);
        let confined = spec
            .as_ref()
            .map(|spec| Candidate { spec, ask: draft.ask(spec, job.ask.waits), ..*job }.smallest());
        let mut tries =
            confined.iter().chain([job]).flat_map(|job| [(job, Pool::Free), (job, Pool::Soon)]);
        let found = tries.find_map(|(job, pool)| request::place(ledger, draft, job, pool));
        let Some(placement) = found else { return Err(request::why_not(ledger, draft, job)) };
        let Some(why) = self.watts.request(job.spec, &placement, (ShedClass::Hourly, 0)) else {
            return Ok(self.commit(job, placement.into()));
        };
        draft.rollback(before);
        Ok(Verdict::wait(why))
    }
}
