//! Caches the monthly sums, so that clients that poll a job or a console page do not each visit every job.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use rowen_state::{Cluster, GoodputRow};
use tokio::time::Instant;

const MAX_AGE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct RecentGoodput(Mutex<Option<(Instant, Arc<[GoodputRow]>)>>);

impl RecentGoodput {
    /// The rows, oldest month first.
    pub(crate) fn rows(&self, view: &Cluster) -> Arc<[GoodputRow]> {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|(at, _)| at.elapsed() >= MAX_AGE);
        last.get_or_insert_with(|| (Instant::now(), view.goodput_rows().into())).1.clone()
    }
}
