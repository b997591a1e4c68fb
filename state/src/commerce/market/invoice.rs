//! Invoices, which sum one buyer's billing records for one month by lease or API key, and by price.

use std::collections::BTreeMap;

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{
            Billed, BillingRecord, Fact, Labels, LeasePhase, MissingRecords, ReadSegment,
            ThroughputCharge, TokenCharge, micros, tokens::PICOS_PER_MICRO,
        },
    },
    model::{BuyerId, LeaseId, LeaseKind, months::month_end_ms},
};

/// A buyer's bill for one month.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invoice {
    /// The seller's name.
    pub seller: String,
    /// The lines below the seller's name.
    pub seller_address: String,
    /// The lines below the buyer's name.
    pub buyer_address: String,
    /// When payment is due, unix time.
    pub due_ms: u64,
    /// When the month ends, unix time.
    pub to_ms: u64,
    /// Whether the month is over. Until then the invoice has the time of running leases up to now, and grows.
    pub is_final: bool,
    /// The rows of leases, then those of tokens and reserved throughput, and then the corrections.
    pub rows: Vec<InvoiceRow>,
    /// The payments that were booked in the month.
    pub payments: Vec<Payment>,
    /// Everything billed less everything paid, at the end of the month.
    pub balance_micros: i128,
}

/// A payment on an invoice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Payment {
    /// When it was booked.
    pub at_ms: u64,
    /// The amount.
    pub micros: i64,
    /// The operator's text.
    pub reason: String,
    /// See [`crate::commerce::market::Remittance::reference`].
    pub reference: Option<String>,
}

impl Invoice {
    /// The sum of all rows.
    pub fn total_micros(&self) -> i128 {
        self.rows.iter().map(|row| row.amount_micros).sum()
    }
}

/// A row of an invoice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InvoiceRow {
    /// The lease, its kind, and what its time is billed as. The time of jobs has no lease. `None`: the row is for
    /// tokens or reserved throughput, or is a correction.
    pub of: Option<(Option<LeaseId>, LeaseKind, Billed)>,
    /// The GPU model.
    pub model: String,
    /// The buyer's texts. The name of a correction is its reason.
    pub labels: Labels,
    /// When the first of its records begins.
    pub from_ms: u64,
    /// When the last one ends.
    pub to_ms: u64,
    /// The GPU time.
    pub gpu_ms: u64,
    /// The price of a GPU-hour in the price book.
    pub list_micros: u64,
    /// The price after the discount.
    pub price_micros: u64,
    /// The row's amount. It is rounded once, toward zero.
    pub amount_micros: i128,
    /// The numbers of its billing records. Time that is not in a record yet has none.
    pub records: Vec<u64>,
    /// The tokens that the row bills. The name of such a row is the name of the API key.
    pub tokens: Option<TokenCharge>,
    /// The reserved throughput that the row bills.
    pub throughput: Option<ThroughputCharge>,
}

impl InvoiceRow {
    fn add(&mut self, record: &BillingRecord, gpu_ms: u64) {
        (self.to_ms, self.gpu_ms) = (record.at_ms, self.gpu_ms + gpu_ms);
        let amount = micros(u128::from(self.gpu_ms) * u128::from(self.price_micros)) as i128;
        self.amount_micros = if self.of.is_some_and(|(.., billed)| billed == Billed::Credit) {
            -amount
        } else {
            amount
        };
        self.records.push(record.number);
    }

    fn add_tokens(&mut self, record: &BillingRecord, more: TokenCharge) {
        let charge = self.tokens.get_or_insert(TokenCharge { count: 0, ..more.clone() });
        charge.count = charge.count.saturating_add(more.count);
        let picos = u128::from(charge.count) * u128::from(charge.million_micros);
        self.amount_micros = (picos / PICOS_PER_MICRO) as i128;
        // A late report puts an earlier hour in a later record.
        self.from_ms = self.from_ms.min(record.counts_ms());
        self.to_ms = self.to_ms.max(record.at_ms);
        self.records.push(record.number);
    }
}

/// Adds a record to the row that has the same model, throughput and price.
fn add_throughput(rows: &mut Vec<InvoiceRow>, record: &BillingRecord, more: &ThroughputCharge) {
    let terms = |charge: &ThroughputCharge| ThroughputCharge { duration_ms: 0, ..charge.clone() };
    let known = rows.iter().position(|row| row.throughput.as_ref().map(terms) == Some(terms(more)));
    let at = known.unwrap_or_else(|| {
        rows.push(InvoiceRow { from_ms: record.counts_ms(), ..InvoiceRow::default() });
        rows.len() - 1
    });
    let row = &mut rows[at];
    let charge = row.throughput.get_or_insert_with(|| terms(more));
    charge.duration_ms += more.duration_ms;
    (row.amount_micros, row.to_ms) = (charge.micros(), record.at_ms);
    row.records.push(record.number);
}

/// Adds a token record to the rows of its charges.
fn add_token_record(rows: &mut BTreeMap<TokenCharge, InvoiceRow>, record: &BillingRecord) {
    let Fact::Tokens(sum) = &record.fact else { return };
    for charge in sum.charges() {
        let new = || InvoiceRow {
            labels: Labels { name: sum.key_name.clone(), ..Labels::default() },
            from_ms: sum.from_ms,
            ..InvoiceRow::default()
        };
        let row = rows.entry(TokenCharge { count: 0, ..charge.clone() });
        row.or_insert_with(new).add_tokens(record, charge);
    }
}

impl Commerce {
    /// The invoice for the month that begins at `from_ms`. It reads only that month's segments from the billing store.
    pub fn invoice(
        view: &Cluster,
        buyer: BuyerId,
        from_ms: u64,
        read: ReadSegment,
    ) -> Result<Invoice, MissingRecords> {
        let (to_ms, mut billed) = (month_end_ms(from_ms), view.clone());
        view.commerce
            .leases
            .values()
            .filter(|lease| lease.buyer == buyer)
            .for_each(|lease| Commerce::bill(&mut billed, lease.id));
        Commerce::count_hours(&mut billed, buyer);
        Commerce::bill_hours(&mut billed, buyer);
        Commerce::bill_tokens(&mut billed, buyer);
        let tenant = view.commerce.buyers.get(buyer).map(|buyer| &buyer.spec.tenant);
        Commerce::bill_throughput(&mut billed, view.meta.now_ms, |one| Some(&one.tenant) == tenant);
        let (mut tokens, mut throughput) = (BTreeMap::new(), Vec::new());
        for segment in view.commerce.segments_of(buyer, from_ms) {
            let records = segment.records(Some(buyer), read)?;
            records.iter().for_each(|record| add_token_record(&mut tokens, record));
        }
        let (mut rows, mut corrections, mut payments) = (BTreeMap::new(), Vec::new(), Vec::new());
        for record in billed.commerce.billing_during(buyer, from_ms..to_ms) {
            let (lease, begins_ms) = (record.lease, record.counts_ms());
            let row = |kind, billed, model: &str, (list_micros, price_micros)| InvoiceRow {
                of: Some((lease, kind, billed)),
                model: model.to_owned(),
                from_ms: begins_ms,
                list_micros,
                price_micros,
                ..InvoiceRow::default()
            };
            match &record.fact {
                &Fact::Time { billed, gpu_ms, list_micros, price_micros, .. } => {
                    // The record of the purchase is gone if the lease lasts longer than records are kept.
                    let known = || {
                        view.commerce
                            .leases
                            .get(lease?)
                            .map(|one| (one.kind, one.model.as_str(), Some(&one.labels)))
                    };
                    let bought = match view.commerce.purchase_before(record) {
                        Some(Fact::Bought { kind, model, labels, .. }) => {
                            Some((*kind, model.as_str(), Some(&**labels)))
                        }
                        _ => None,
                    };
                    let (kind, model, labels) =
                        bought.or_else(known).unwrap_or((LeaseKind::Reserved, "", None));
                    let prices = (list_micros, price_micros);
                    let new = || InvoiceRow {
                        labels: labels.cloned().unwrap_or_default(),
                        ..row(kind, billed, model, prices)
                    };
                    rows.entry((lease, billed, model, prices))
                        .or_insert_with(new)
                        .add(record, gpu_ms);
                }
                Fact::JobTime { model, gpu_ms, price_micros, .. } => {
                    let prices = (*price_micros, *price_micros);
                    let new = || row(LeaseKind::OnDemand, Billed::Usage, model, prices);
                    rows.entry((None, Billed::Usage, model, prices))
                        .or_insert_with(new)
                        .add(record, *gpu_ms);
                }
                Fact::Tokens(_) => add_token_record(&mut tokens, record),
                Fact::Throughput(charge) => add_throughput(&mut throughput, record, charge),
                Fact::Payment(micros, reason) => {
                    let (at_ms, micros, reason) = (record.at_ms, *micros, reason.clone());
                    payments.push(Payment { at_ms, micros, reason, reference: None });
                }
                Fact::Remittance(one) => payments.push(Payment {
                    at_ms: record.at_ms,
                    micros: one.micros,
                    reason: one.reason.clone(),
                    reference: Some(one.reference.clone()),
                }),
                Fact::Correction(micros, reason) => corrections.push(InvoiceRow {
                    labels: Labels { name: reason.clone(), ..Labels::default() },
                    from_ms: record.at_ms,
                    to_ms: record.at_ms + 1,
                    amount_micros: (*micros).into(),
                    records: vec![record.number],
                    ..InvoiceRow::default()
                }),
                _ => {}
            }
        }
        let mut rows: Vec<InvoiceRow> = rows
            .into_values()
            .chain(tokens.into_values())
            .chain(throughput)
            .chain(corrections)
            .collect();
        rows.iter_mut()
            .for_each(|row| row.records.retain(|number| *number <= view.meta.last_billing));
        let balance_micros = billed.commerce.balance_micros(buyer, to_ms);
        let rules = &view.commerce.market.rules;
        Ok(Invoice {
            seller: rules.seller.clone(),
            seller_address: rules.seller_address.0.clone(),
            buyer_address: view
                .commerce
                .buyers
                .get(buyer)
                .map(|one| one.address.0.clone())
                .unwrap_or_default(),
            due_ms: to_ms.saturating_add(rules.due_after_ms()),
            to_ms,
            is_final: view.meta.now_ms >= to_ms,
            rows,
            payments,
            balance_micros,
        })
    }

    /// A buyer's balance at the end of a month. It is computed backward from today's, because old records may have expired.
    fn balance_micros(&self, buyer: BuyerId, at_ms: u64) -> i128 {
        let live =
            self.leases.values().filter(|one| one.buyer == buyer && one.phase != LeasePhase::Over);
        let unbilled: i128 =
            live.map(|one| i128::from(one.amount_micros) - one.ledger.micros()).sum();
        let cost = |gpu_ms: u64, price: u64| micros(u128::from(gpu_ms) * u128::from(price)) as i128;
        let later = self.billing_during(buyer, at_ms..u64::MAX);
        let added = later.iter().map(|record| match record.fact {
            Fact::Time { billed: Billed::Credit, gpu_ms, price_micros, .. } => {
                -cost(gpu_ms, price_micros)
            }
            Fact::Time { gpu_ms, price_micros, .. }
            | Fact::JobTime { gpu_ms, price_micros, .. } => cost(gpu_ms, price_micros),
            Fact::Throughput(ref charge) => charge.micros(),
            Fact::Correction(micros, _) => micros.into(),
            Fact::Payment(micros, _) => -i128::from(micros),
            Fact::Remittance(ref one) => -i128::from(one.micros),
            _ => 0,
        });
        let later_picos = later.iter().map(|record| match &record.fact {
            Fact::Tokens(sum) => sum.picos(),
            _ => 0,
        });
        let later_picos = later_picos.sum::<u128>() + self.stored_picos(buyer, at_ms);
        let Some(buyer) = self.buyers.get(buyer) else { return 0 };
        let tokens = (buyer.token_picos() - later_picos) / PICOS_PER_MICRO;
        buyer.owes_for_gpus_micros() - unbilled - added.sum::<i128>() + tokens as i128
    }
}
