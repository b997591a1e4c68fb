//! Records a cluster's state over time, for the plots in a report.

use rowen_experiment::{Line, Plot};
use rowen_state::Cluster;
use rowen_topology::NodePos;

/// How many moments are kept. When there are more, every second one is dropped, and new ones come half as often.
const MOST: usize = 1_024;
const DAY_MS: f64 = 86_400_000.0;

/// The moments that were kept.
#[derive(Debug, Default)]
pub(crate) struct Curve {
    moments: Vec<Moment>,
    every_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct Moment {
    at_ms: u64,
    /// GPU time until then: idle, of gangs, of fillers, down.
    gpu_ms: [u64; 4],
    waiting: u64,
    /// Free GPUs on nodes of which others are in use.
    stray_gpus: u64,
    gpus: u64,
}

impl Curve {
    /// Keeps what the cluster looks like now, unless the last moment was just before.
    pub(crate) fn see(&mut self, cluster: &Cluster) {
        let at_ms = cluster.now_ms();
        if self.moments.last().is_some_and(|last| at_ms < last.at_ms + self.every_ms) {
            return;
        }
        self.moments.push(Moment::of(cluster));
        if self.moments.len() == MOST {
            self.every_ms = (self.moments[2].at_ms - self.moments[0].at_ms).max(2 * self.every_ms);
            let mut number = 0;
            self.moments.retain(|_| {
                number += 1;
                number % 2 == 1
            });
        }
    }

    /// Utilisation, queue and fragmentation by day.
    pub(crate) fn plots(&self) -> Vec<Plot> {
        let begun_ms = self.moments.first().map_or(0, |first| first.at_ms);
        let day = |at: &Moment| (at.at_ms - begun_ms) as f64 / DAY_MS;
        let line = |name: &str, value: &dyn Fn(&Moment, &Moment) -> f64| Line {
            name: name.to_owned(),
            points: self
                .moments
                .windows(2)
                .map(|two| (day(&two[1]), value(&two[0], &two[1])))
                .collect(),
        };
        let of_time = |which: fn([u64; 4]) -> u64| {
            move |a: &Moment, b: &Moment| {
                let all: u64 = b.gpu_ms.iter().sum::<u64>() - a.gpu_ms.iter().sum::<u64>();
                100.0 * (which(b.gpu_ms) - which(a.gpu_ms)) as f64 / all.max(1) as f64
            }
        };
        let plot = |title: &str, y, lines| Plot { title: title.to_owned(), x: "days", y, lines };
        vec![
            plot(
                "GPUs in use",
                "%",
                vec![
                    line("gangs", &of_time(|[_, gangs, _, _]| gangs)),
                    line("gangs and fillers", &of_time(|[_, gangs, fillers, _]| gangs + fillers)),
                ],
            ),
            plot("Pending gangs", "gangs", vec![line("", &|_, now| now.waiting as f64)]),
            plot(
                "Free GPUs on nodes in use",
                "% of all",
                vec![line("", &|_, now| 100.0 * now.stray_gpus as f64 / now.gpus.max(1) as f64)],
            ),
        ]
    }
}

impl Moment {
    fn of(cluster: &Cluster) -> Moment {
        let index = cluster.index();
        let nodes = (0..index.node_count()).map(NodePos);
        let (mut stray_gpus, mut gpus) = (0, 0);
        for pos in nodes {
            let (free, all) = (u64::from(index.free(pos)), u64::from(index.gpu_count(pos)));
            gpus += all;
            stray_gpus += if free < all { free } else { 0 };
        }
        Moment {
            at_ms: cluster.now_ms(),
            gpu_ms: cluster.gpu_time_ms(),
            waiting: cluster.queue().count() as u64,
            stray_gpus,
            gpus,
        }
    }
}
