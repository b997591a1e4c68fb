//! Sums a month's charges by product, without reading the billing store.

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{Billed, Buyer, Fact, micros, tokens::PICOS_PER_MICRO},
    },
    model::{BuyerId, months::month_end_ms},
};

/// The charges of one buyer in one month. Their total differs from the invoice only because that rounds each row to a
/// millionth of a dollar.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Charges {
    /// Leases, less their credits.
    pub lease_micros: i128,
    /// Jobs that are billed by the GPU-hour.
    pub job_micros: i128,
    /// Tokens and reserved throughput.
    pub model_micros: i128,
    /// The operator's corrections.
    pub correction_micros: i128,
    /// The GPU time that was billed and not credited.
    pub gpu_ms: i128,
}

impl Charges {
    /// The sum of all amounts.
    pub fn total_micros(&self) -> i128 {
        self.lease_micros + self.job_micros + self.model_micros + self.correction_micros
    }
}

impl Commerce {
    /// The charges until now in the month that starts at `from_ms`, for one tenant or for every buyer.
    pub fn charges<'a>(
        view: &'a Cluster,
        tenant: Option<&str>,
        from_ms: u64,
    ) -> Vec<(&'a Buyer, Charges)> {
        let is_wanted = |name: &str| tenant.is_none_or(|tenant| tenant == name);
        let mut billed = view.clone();
        view.commerce
            .leases
            .values()
            .filter(|lease| is_wanted(&lease.tenant))
            .for_each(|lease| Commerce::bill(&mut billed, lease.id));
        Commerce::bill_throughput(&mut billed, view.meta.now_ms, |one| is_wanted(&one.tenant));
        let buyers = view.commerce.buyers.values().filter(|buyer| is_wanted(&buyer.spec.tenant));
        let sums = buyers.map(|buyer| {
            Commerce::count_hours(&mut billed, buyer.id);
            Commerce::bill_hours(&mut billed, buyer.id);
            Commerce::bill_tokens(&mut billed, buyer.id);
            (buyer, billed.commerce.recorded_charges(buyer.id, from_ms))
        });
        sums.collect()
    }

    fn recorded_charges(&self, buyer: BuyerId, from_ms: u64) -> Charges {
        let (to_ms, mut sums) = (month_end_ms(from_ms), Charges::default());
        let mut picos = self.stored_picos(buyer, from_ms) - self.stored_picos(buyer, to_ms);
        let (mut leases, mut credits, mut jobs) = (0, 0, 0);
        for record in self.billing_during(buyer, from_ms..to_ms) {
            let mut add_time = |priced_ms: &mut u128, sign: i128, gpu_ms: u64, price: u64| {
                *priced_ms += u128::from(gpu_ms) * u128::from(price);
                sums.gpu_ms += sign * i128::from(gpu_ms);
            };
            match record.fact {
                Fact::Time { billed: Billed::Credit, gpu_ms, price_micros, .. } => {
                    add_time(&mut credits, -1, gpu_ms, price_micros)
                }
                Fact::Time { gpu_ms, price_micros, .. } => {
                    add_time(&mut leases, 1, gpu_ms, price_micros)
                }
                Fact::JobTime { gpu_ms, price_micros, .. } => {
                    add_time(&mut jobs, 1, gpu_ms, price_micros)
                }
                Fact::Tokens(ref sum) => picos += sum.picos(),
                Fact::Throughput(ref charge) => sums.model_micros += charge.micros(),
                Fact::Correction(micros, _) => sums.correction_micros += i128::from(micros),
                _ => {}
            }
        }
        sums.lease_micros = micros(leases) as i128 - micros(credits) as i128;
        sums.job_micros = micros(jobs) as i128;
        sums.model_micros += (picos / PICOS_PER_MICRO) as i128;
        sums
    }
}
