//! Moves closed token records from the state to the billing store, and finds them there. The state keeps only a
//! description of each segment and each buyer's monthly total. Requires cluster version 5.
//!
//! The store itself is outside the state: apply returns each new segment, and queries take a function that reads one.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{BillingRecord, Fact, MissingRecords, ReadSegment, Segment},
    },
    model::{
        BuyerId, Earlier, Outcome,
        months::{month_end_ms, month_start_ms},
    },
};

/// The number of token records that fill a segment. The state keeps them until there are this many.
pub const SEGMENT_RECORDS: usize = 8_192;

/// The stored token records of one month.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredMonth {
    pub(crate) from_ms: u64,
    /// The cost of each buyer's records, in trillionths of a dollar.
    picos: BTreeMap<BuyerId, u128>,
    /// Ordered by number. An open sum never outlasts its month, so later months have higher numbers.
    segments: Vec<Segment>,
}

impl Commerce {
    /// The segments that every replica's billing store must have, ordered by number.
    pub fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.stored_months.values().flat_map(|month| &month.segments)
    }

    /// Segments whose [`Segment::first`] is below this number have expired. No later state lists them.
    pub fn first_kept_segment(view: &Cluster) -> u64 {
        let stored = view.commerce.segments().next().map(|segment| segment.first);
        let next = || view.commerce.listed.billing.tokens.get_min().copied();
        stored.or_else(next).unwrap_or(view.meta.last_billing + 1)
    }

    /// The first `limit` billing records with numbers above `after`, from both the state and the billing store.
    pub fn billing_page(
        view: &Cluster,
        buyer: Option<BuyerId>,
        after: u64,
        limit: usize,
        read: ReadSegment,
    ) -> Result<Vec<BillingRecord>, MissingRecords> {
        let mut page: Vec<_> = view.commerce.billing(buyer, after).take(limit).cloned().collect();
        let months = view.commerce.stored_months.values();
        let months = months.filter(|month| buyer.is_none_or(|id| month.picos.contains_key(&id)));
        let segments = months.flat_map(|month| {
            &month.segments[month.segments.partition_point(|segment| segment.last <= after)..]
        });
        for segment in segments {
            if page.len() == limit && page.last().is_none_or(|last| last.number < segment.first) {
                break;
            }
            // A segment is kept until its newest record expires.
            let is_wanted =
                |one: &BillingRecord| one.number > after && !Self::is_expired(view, one.at_ms);
            page.extend(segment.records(buyer, read)?.into_iter().filter(is_wanted));
            page.sort_by_key(|record| record.number);
            page.truncate(limit);
        }
        Ok(page)
    }

    /// The segments that may contain records of a buyer for the month of `at_ms`.
    pub(super) fn segments_of(&self, buyer: BuyerId, at_ms: u64) -> &[Segment] {
        let month = self.stored_months.get(month_start_ms(at_ms));
        month.filter(|month| month.picos.contains_key(&buyer)).map_or(&[], |month| &month.segments)
    }

    /// The cost of a buyer's stored records, from the month that starts at `from_ms` on.
    pub(super) fn stored_picos(&self, buyer: BuyerId, from_ms: u64) -> u128 {
        self.stored_months.values_from(from_ms).filter_map(|month| month.picos.get(&buyer)).sum()
    }

    /// Moves the oldest token records to a new segment, if there are enough.
    ///
    /// Each call writes at most one segment, so the records of an upgraded cluster are migrated over many entries.
    pub(crate) fn store_token_records(cluster: &mut Cluster, outcome: &mut Outcome) {
        let numbers = &cluster.commerce.listed.billing.tokens;
        if numbers.len() < SEGMENT_RECORDS || !cluster.has(Earlier::BillingStore) {
            return;
        }
        let oldest = numbers.iter().take(SEGMENT_RECORDS);
        let mut oldest =
            oldest.filter_map(|number| cluster.commerce.billing.get(*number)).peekable();
        let from_ms = month_start_ms(oldest.peek().expect("counted above").counts_ms());
        let span = from_ms..month_end_ms(from_ms);
        let numbers: Vec<u64> = oldest
            .take_while(|one| span.contains(&one.counts_ms()))
            .map(|one| one.number)
            .collect();
        let records: Vec<_> =
            numbers.into_iter().map(|one| cluster.commerce.remove_record(one)).collect();

        let mut month = cluster.commerce.stored_months.remove(from_ms).unwrap_or_default();
        for record in &records {
            if let Fact::Tokens(sum) = &record.fact {
                *month.picos.entry(record.buyer).or_default() += sum.picos();
            }
        }
        let (segment, file) = Segment::write(cluster.meta.version, records);
        month.segments.push(segment);
        cluster.commerce.stored_months.insert(from_ms, StoredMonth { from_ms, ..month });
        outcome.segment = Some(file);
    }

    /// Forgets the segments whose records have all expired. The totals of their month are not reduced: they are used
    /// only for the invoices of earlier months, which have expired too.
    pub(super) fn forget_segments(cluster: &mut Cluster) {
        loop {
            let Some(month) = cluster.commerce.stored_months.values().next() else { return };
            let expired =
                month.segments.iter().take_while(|one| Self::is_expired(cluster, one.newest_ms));
            let (from_ms, expired) = (month.from_ms, expired.count());
            if expired < month.segments.len() {
                if expired > 0 {
                    let month =
                        cluster.commerce.stored_months.get_mut(from_ms).expect("looked up above");
                    month.segments.drain(..expired);
                }
                return;
            }
            cluster.commerce.stored_months.remove(from_ms);
        }
    }
}
