//! Caches the monthly sums, so that clients that poll a job or a console page do not each visit every job.

use std::{sync::Arc, time::Duration};

use rowen_state::scheduler::goodput::GoodputRow;
use tokio::time::Instant;

const MAX_AGE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct RecentGoodput(Option<(Instant, Arc<[GoodputRow]>)>);

impl RecentGoodput {
    /// The rows, oldest month first, unless they have expired.
    pub(crate) fn rows(&self) -> Option<Arc<[GoodputRow]>> {
        self.0.as_ref().filter(|(at, _)| at.elapsed() < MAX_AGE).map(|(_, rows)| rows.clone())
    }

    pub(crate) fn store(&mut self, rows: Vec<GoodputRow>) -> Arc<[GoodputRow]> {
        self.0.insert((Instant::now(), rows.into())).1.clone()
    }
}
