//! The requests that gateways have reported in the last hour. Time is passed as an argument.

use std::collections::BTreeMap;

use rowen_api::{LATENCY_BUCKETS, latency_bound_ms, v1};

const MINUTES: u64 = 60;

#[derive(Debug, Default)]
struct Minute {
    rejected: u64,
    tokens: u64,
    latencies: Vec<u64>,
}

/// The sums by minute and model.
#[derive(Debug, Default)]
pub(crate) struct Traffic(BTreeMap<u64, BTreeMap<String, Minute>>);

impl Traffic {
    pub(crate) fn record(&mut self, demand: &v1::ModelDemand, now_ms: u64) {
        let minute = now_ms / 60_000;
        self.0.retain(|earlier, _| earlier + MINUTES > minute);
        let sums = self.0.entry(minute).or_default().entry(demand.model.clone()).or_default();
        sums.rejected += u64::from(demand.rejected);
        sums.tokens = sums.tokens.saturating_add(demand.tokens);
        sums.latencies.resize(LATENCY_BUCKETS, 0);
        sums.latencies
            .iter_mut()
            .zip(&demand.latencies)
            .for_each(|(sum, count)| *sum += u64::from(*count));
    }

    pub(crate) fn summary(&self, now_ms: u64) -> Vec<v1::ModelTraffic> {
        let now = now_ms / 60_000;
        let mut all: BTreeMap<&String, (v1::ModelTraffic, [u64; LATENCY_BUCKETS])> =
            BTreeMap::new();
        for (minute, models) in self.0.range((now + 1).saturating_sub(MINUTES)..=now) {
            for (name, sums) in models {
                let (model, latencies) = all.entry(name).or_insert_with(|| {
                    let requests = vec![0; MINUTES as usize];
                    (
                        v1::ModelTraffic { model: name.clone(), requests, ..Default::default() },
                        [0; LATENCY_BUCKETS],
                    )
                });
                model.requests[(minute + MINUTES - 1 - now) as usize] = sums.latencies.iter().sum();
                model.rejected += sums.rejected;
                model.tokens = model.tokens.saturating_add(sums.tokens);
                latencies.iter_mut().zip(&sums.latencies).for_each(|(sum, count)| *sum += count);
            }
        }
        let finish =
            |(model, latencies): (v1::ModelTraffic, [u64; LATENCY_BUCKETS])| v1::ModelTraffic {
                median_ms: percentile_ms(&latencies, 50),
                p95_ms: percentile_ms(&latencies, 95),
                ..model
            };
        all.into_values().map(finish).collect()
    }
}

fn percentile_ms(counts: &[u64], percent: u64) -> u64 {
    let (wanted, mut seen) = ((counts.iter().sum::<u64>() * percent).div_ceil(100).max(1), 0);
    let reaches = |count: &u64| {
        seen += count;
        seen >= wanted
    };
    counts.iter().position(reaches).map_or(0, latency_bound_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_covers_the_last_hour() {
        let demand = |ms, count| {
            let mut latencies = vec![0; LATENCY_BUCKETS];
            latencies[rowen_api::latency_bucket(ms)] = count;
            v1::ModelDemand { model: "chat".into(), tokens: 10, latencies, ..Default::default() }
        };
        let mut traffic = Traffic::default();
        traffic.record(&demand(9_000, 500), 0);
        traffic.record(&demand(30, 90), 60_000);
        traffic.record(&demand(1_000, 10), 3_600_000);
        let [chat] = &traffic.summary(3_600_000)[..] else { panic!("expected one model") };
        assert_eq!((chat.requests[0], chat.requests[59], chat.tokens), (90, 10, 20));
        assert_eq!((chat.median_ms, chat.p95_ms), (32, 1_024));
    }
}
