//! Forecasts the GPU demand of gangs from the peak usage in the same hours of recent weeks, or of recent days if there
//! are fewer than two weeks of history. It also reports how often the forecast would have been correct in the past.

const DAY: usize = 24;
const WEEK: usize = 7 * DAY;
/// Weeks that are looked back on; days, before there are two weeks.
const BACK: usize = 4;
/// Past hours that are asked.
const TRIALS: usize = WEEK;

/// What gangs will want for some hours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forecast {
    /// GPUs that gangs will have at once, at most.
    pub most_gpus: u32,
    /// Past hours for which the same forecast can be checked.
    pub trials: u32,
    /// In how many of them gangs had no more than the forecast said.
    pub held: u32,
    /// By how many GPUs the worst of the other forecasts was too low.
    pub short_gpus: u32,
}

impl Forecast {
    /// [`Forecast::most_gpus`] alone, without the trials.
    pub(crate) fn peak_gpus(load_milli: &[u64], hours: usize) -> Option<u32> {
        expected(load_milli, hours, season(load_milli)).map(|milli| milli.div_ceil(1_000) as u32)
    }

    /// For so many hours from now on. `load_milli`: what gangs had at most in each hour until now, in
    /// thousandths of GPUs. `None`: there is less than a day of it.
    pub fn of(load_milli: &[u64], hours: usize) -> Option<Forecast> {
        let season = season(load_milli);
        let most_milli = expected(load_milli, hours, season)?;
        let gpus = |milli: u64| milli.div_ceil(1_000) as u32;
        let mut forecast =
            Forecast { most_gpus: gpus(most_milli), trials: 0, held: 0, short_gpus: 0 };
        let known = load_milli.len().saturating_sub(hours);
        for then in known.saturating_sub(TRIALS)..known {
            let (past, future) = load_milli.split_at(then);
            let Some(said) = expected(past, hours, season) else { continue };
            let had = future.iter().take(hours).max().copied().unwrap_or(0);
            forecast.trials += 1;
            forecast.held += u32::from(had <= said);
            forecast.short_gpus = forecast.short_gpus.max(gpus(had.saturating_sub(said)));
        }
        Some(forecast)
    }
}

/// The period in hours with which demand is assumed to repeat.
fn season(load_milli: &[u64]) -> usize {
    if load_milli.len() >= 2 * WEEK { WEEK } else { DAY }
}

/// The most that gangs have in the last hour of `past`, which is not over, and had in that hour and the
/// next ones of earlier weeks or days.
fn expected(past: &[u64], hours: usize, season: usize) -> Option<u64> {
    let now = past.len();
    let begins = (1..=BACK).filter_map(|back| now.checked_sub(back * season + 1));
    let same = begins.map(|from| &past[from..now.min(from + 1 + hours)]);
    let most = same.flatten().max()?;
    Some(*most.max(past.last()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs have 100 GPUs on the first two days of each week, 40 otherwise.
    fn weeks(count: usize) -> Vec<u64> {
        (0..count * WEEK).map(|hour| if hour % WEEK < 2 * DAY { 100_000 } else { 40_000 }).collect()
    }

    #[test]
    fn what_comes_back_every_week_is_expected() {
        let load = &weeks(5)[..4 * WEEK + 3 * DAY];
        let most = |hours| Forecast::of(load, hours).unwrap().most_gpus;
        assert_eq!([DAY, 4 * DAY, 4 * DAY + 1].map(most), [40, 40, 100]);
        let held = Forecast::of(load, DAY).unwrap();
        assert_eq!((held.trials, held.held, held.short_gpus), (168, 168, 0));
    }

    #[test]
    fn a_first_time_is_a_miss_that_is_told() {
        let mut load = vec![10_000; 3 * WEEK];
        load[3 * WEEK - 10..].fill(64_000);
        let forecast = Forecast::of(&load, 6).unwrap();
        assert_eq!(forecast.most_gpus, 64, "as much as there is now");
        // Each of the six hours before saw it come, and said 10.
        assert_eq!((forecast.trials - forecast.held, forecast.short_gpus), (6, 54));
    }

    #[test]
    fn a_young_record_goes_by_days_and_a_younger_one_says_nothing() {
        assert_eq!(Forecast::of(&[5_000; DAY], 1), None);
        let mut load = vec![8_000; 2 * DAY + 1]; // it is some minutes past midnight
        load[DAY + 5] = 16_500; // at five yesterday
        assert_eq!(Forecast::of(&load, 4).unwrap().most_gpus, 8);
        assert_eq!(Forecast::of(&load, 5).unwrap().most_gpus, 17);
    }
}
