//! Handles a tick, the log entry that drives time-based work. A tick:
//!
//! - Warns, mails and stops jobs at their time limits, and unblocks jobs whose start time has arrived.
//! - Releases pending placements whose victims have not stopped in time, and GPUs that were kept for too long.
//! - Ends the failed attempts that have waited for evidence.
//! - Returns recovered GPUs and links to service, and moves cells off nodes that are out of service.
//! - Advances the repairs and probations of nodes, and starts idle checks.
//! - Opens and closes calendar windows, and updates leased nodes.
//! - Stops filler instances whose probes have failed for too long.
//! - Drops the expired inputs of finished jobs, old revoked API keys, idle gateways and ended power limits.
//! - Moves closed token records to the billing store.

use crate::{
    Cluster,
    commerce::Commerce,
    model::{Answer, Outcome, Reply},
    scheduler::power::Power,
};

impl Cluster {
    pub(super) fn tick(&mut self, outcome: &mut Outcome) -> Answer {
        self.mend_parts(outcome);
        self.drop_old_inputs();
        self.tick_care(outcome);
        self.tick_outage();
        self.reseat();
        self.advance_calendar(outcome);
        Commerce::tick_leases(self, outcome);
        self.give_up_instances(outcome);
        Commerce::tick_hosting(self);
        Power::tick(self);
        Commerce::store_token_records(self, outcome);
        self.tick_jobs(outcome);
        Ok(Reply::Done)
    }
}
