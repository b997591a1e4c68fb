//! The drill in which a whole site is cut off.

use rowen_state::{
    command::Command,
    scheduler::{nodes::Vouching, sites::SiteRules},
};

use super::TIMEOUT_MS;
use crate::{
    checks::invariant::Invariant,
    report::coverage::Milestone,
    world::{World, net::Host},
};

impl World {
    /// A site is cut off twice in short succession, together with one replica. Its gang keeps running.
    pub(super) async fn site_cut(&mut self) -> Option<()> {
        self.set_clocks(&self.group.active(), 0);
        self.execute(Command::Sites(SiteRules::LOCAL)).await?;
        self.execute(Command::Vouching(Vouching::SetEnabled(true))).await?;
        self.go_on_for(TIMEOUT_MS).await;
        self.use_default_timing().await?.then_some(())?;
        let gang = self.start_gang(|_| {}).await?;
        self.go_on_for(3 * TIMEOUT_MS).await;
        let mut island = self.site_of(gang.machines[0]);
        let replica = self.context.rng.pick(&self.group.active())?;
        island.insert(Host::Replica(self.group.seats[replica].id));
        for (cut_ms, healed_ms) in
            [(6 * TIMEOUT_MS, TIMEOUT_MS / 2), (3 * TIMEOUT_MS, 4 * TIMEOUT_MS)]
        {
            self.count("site cut off", None);
            self.group.net().split(Some(island.clone()));
            self.go_on_for(cut_ms).await;
            self.group.net().split(None);
            self.go_on_for(healed_ms).await;
        }
        self.require(
            Invariant::OutlastsOutage,
            self.survives(&gang),
            "a job stopped in a site that was cut off",
        )?;
        self.context.reach(Milestone::SiteCutSurvived);
        Some(())
    }
}
