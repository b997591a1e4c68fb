//! Parses the parameters of the routes for receipts.

use std::ops::Range;

use jiff::{Timestamp, civil::Date, tz::TimeZone};

use crate::{
    accounts::{ledger::next_month_ms, receipt::Receipt},
    failure::{Failure, excerpt},
    request_id::RequestId,
};

/// A selection of one tenant's receipts.
#[derive(Clone, Debug)]
pub(crate) struct Query {
    /// In Unix milliseconds.
    pub(crate) range: Range<u64>,
    /// Set if `range` is one month, as `YYYY-MM`.
    pub(crate) month: Option<String>,
    pub(crate) key: Option<u64>,
    pub(crate) model: Option<String>,
    pub(crate) limit: usize,
    /// The time and the ID before which a page starts.
    pub(crate) after: Option<(u64, String)>,
    pub(crate) is_csv: bool,
}

impl Query {
    pub(crate) fn parse(text: &str) -> Result<Query, Failure> {
        let (month, key, model, after) = Default::default();
        let mut query =
            Query { range: 0..u64::MAX, month, key, model, limit: 100, after, is_csv: true };
        let mut has_range = false;
        for (name, value) in form_urlencoded::parse(text.as_bytes()) {
            let must_be = |name, what| Failure::invalid(name, format!("{name} must be {what}"));
            let a_time =
                "Unix seconds, a date such as 2027-01-31, or a time such as 2027-01-31T12:00:00Z";
            has_range |= matches!(&*name, "from" | "to");
            match &*name {
                "from" => {
                    query.range.start = time_ms(&value).ok_or_else(|| must_be("from", a_time))?
                }
                "to" => query.range.end = time_ms(&value).ok_or_else(|| must_be("to", a_time))?,
                "month" => {
                    let from_ms = time_ms(&format!("{value}-01")).filter(|_| value.len() == 7);
                    let from_ms =
                        from_ms.ok_or_else(|| must_be("month", "YYYY-MM, such as 2027-01"))?;
                    (query.range, query.month) =
                        (from_ms..next_month_ms(from_ms), Some(value.into()));
                }
                "key" => {
                    query.key = Some(
                        value
                            .parse()
                            .map_err(|_| must_be("key", "the numeric ID of an API key"))?,
                    )
                }
                "model" if value.contains(',') => return Err(must_be("model", "one name")),
                "model" => query.model = Some(value.into()),
                "limit" => {
                    let limit = value.parse().ok().filter(|limit| (1..=1_000).contains(limit));
                    query.limit = limit.ok_or_else(|| must_be("limit", "from 1 to 1000"))?;
                }
                "after" => {
                    query.after = Some(
                        cursor(&value).ok_or_else(|| must_be("after", "the `next` of a page"))?,
                    )
                }
                "format" if matches!(&*value, "csv" | "jsonl") => query.is_csv = value == "csv",
                "format" => return Err(must_be("format", "csv or jsonl")),
                name => {
                    let message = format!(
                        "the parameter {:?} is unknown; use month, from, to, key, model, limit, after or format",
                        excerpt(name)
                    );
                    return Err(Failure::new(400, "invalid_value", message));
                }
            }
        }
        if has_range && query.month.is_some() {
            return Err(Failure::invalid(
                "month",
                "month cannot be combined with from or to; remove one",
            ));
        }
        if query.range.start > query.range.end {
            return Err(Failure::invalid("from", "from must not be later than to"));
        }
        Ok(query)
    }

    pub(crate) fn covers(&self, key: u64, model: &str) -> bool {
        self.key.is_none_or(|it| it == key)
            && self.model.as_ref().is_none_or(|it| it.eq_ignore_ascii_case(model))
    }

    pub(crate) fn matches(&self, receipt: &Receipt) -> bool {
        self.range.contains(&receipt.unix_ms)
            && self.covers(receipt.key, &receipt.model)
            && self.after.as_ref().is_none_or(|(ms, id)| (receipt.unix_ms, &receipt.id) < (*ms, id))
    }
}

/// A time from 1970 to 2286.
fn time_ms(text: &str) -> Option<u64> {
    let midnight = || Some(TimeZone::UTC.to_timestamp(text.parse::<Date>().ok()?.into()));
    let time = match text.parse() {
        // As seconds, `2027`, `202701` and `20270131` would be in 1970. Only the last is a date.
        Ok(1_000..100_000_000) => midnight()?,
        Ok(seconds) => Timestamp::from_second(seconds),
        Err(_) if text.len() == 10 => midnight()?,
        Err(_) => text.parse(),
    };
    time.ok()?.as_millisecond().try_into().ok().filter(|ms| *ms < 10_u64.pow(13))
}

/// Reads `MILLISECONDS-ID`. The ID is empty after a page that has ended with a whole minute.
fn cursor(text: &str) -> Option<(u64, String)> {
    let (ms, id) = text.split_once('-')?;
    (id.is_empty() || RequestId::parse(id, "req_").is_some())
        .then_some((ms.parse().ok()?, id.into()))
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn times_are_in_utc_unless_they_have_an_offset() {
        let check = |text| Query::parse(text).ok().map(|query| query.range);
        let february = Some(1_706_745_600_000..1_709_251_200_000);
        assert_eq!(check("month=2024-02"), february);
        assert_eq!(check("from=2024-02-01&to=1709251200"), february);
        assert_eq!(check("from=2024-02-01T01:00:00%2B01:00&to=2024-03-01T00:00Z"), february);
        assert_eq!(check("from=20240201&to=20240301"), february);
        for text in [
            "from=2024",
            "from=202402",
            "to=20241301",
            "model=a,b",
            "month=2024-13",
            "month=2024-02&to=5",
            "from=-1",
            "from=9&to=8",
            "to=1709251200000",
            "modle=m",
        ] {
            assert_eq!(check(text), None, "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn an_accepted_query_is_in_range(
            text in "((from|to|month|limit|after)=(-?[0-9]{1,20}-?|[0-9]{4}-[01][0-9](-[0-3][0-9])?|.{0,4})&){1,3}",
        ) {
            if let Ok(Query { range, limit, .. }) = Query::parse(&text) {
                prop_assert!(range.start <= range.end && (1..=1_000).contains(&limit));
            }
        }
    }
}
