//! Tests the parsers of response headers and paths, and the eviction plan.

use std::{
    path::{Component, Path},
    time::{Duration, UNIX_EPOCH},
};

use proptest::{prelude::*, test_runner::RngSeed};
use reqwest::header::{HeaderMap, HeaderName};

use crate::launch::cache::{content, http, hub, room::Space};

fn retry_after(fields: &[(&'static str, &str)]) -> Option<u64> {
    let field = |(name, value): &(&'static str, &str)| {
        (HeaderName::from_static(name), value.parse().unwrap())
    };
    let headers: HeaderMap = fields.iter().map(field).collect();
    http::retry_after(&headers, UNIX_EPOCH + Duration::from_secs(20)).map(|wait| wait.as_secs())
}

#[test]
fn retry_after_is_a_duration_or_a_date() {
    let date = ("retry-after", "Thu, 01 Jan 1970 00:01:00 GMT");
    assert_eq!(retry_after(&[("retry-after", "120")]), Some(120));
    assert_eq!(retry_after(&[date]), Some(40));
    assert_eq!(retry_after(&[date, ("date", "Thu, 01 Jan 1970 00:00:55 GMT")]), Some(5));
    assert_eq!(retry_after(&[("ratelimit", "\"api\";r=0;t=55")]), Some(55));
    assert_eq!(retry_after(&[("ratelimit", "\"api\";r=7;t=55"), ("retry-after", "-1")]), None);
}

#[test]
fn the_next_page_is_found_among_other_links() {
    let links = r#"<http://h/1>; rel="prev", <http://h/?a=1,2;3>; title=x; rel="last next""#;
    assert_eq!(hub::next_link(links), Some("http://h/?a=1,2;3"));
    assert_eq!(hub::next_link("</2>;rel=next"), Some("/2"));
    assert_eq!(hub::next_link(r#"<http://h/next>; rel="prev""#), None);
}

#[test]
fn weights_that_start_like_a_tag_are_not_a_page() {
    assert_eq!(content::substitute("m", "text/html", b"<\x01\0\0\0\0\0\0{\"a\""), None);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_safe_path_stays_below_its_directory(path in r"[a./\\ ]{0,8}") {
        if hub::is_safe_path(&path) {
            let names = Path::new(&path).components().filter(|one| matches!(one, Component::Normal(_)));
            prop_assert_eq!(names.count(), path.split('/').count());
        }
    }

    #[test]
    fn a_content_range_must_lie_within_the_file(first in 0..9_u64, last in 0..9_u64, total in 0..9_u64) {
        let expected = (first <= last && last < total).then_some((first, total));
        prop_assert_eq!(http::parse_range(&format!("bytes {first}-{last}/{total}")), expected);
    }

    #[test]
    fn no_header_causes_a_panic(text in r#"(bytes |rel=|next|r=0|t=|[<>;,"/ 0-9é-]){0,24}"#) {
        http::parse_range(&text);
        retry_after(&[("retry-after", &text), ("ratelimit", &text)]);
        let link = hub::next_link(&text).map(|url| format!("<{url}>"));
        prop_assert!(link.is_none_or(|link| text.contains(&link)));
    }

    #[test]
    fn the_plan_evicts_as_little_as_possible(
        sizes in prop::collection::vec(0..9_u64, 0..5),
        (limit, in_use, free, bytes) in (0..40_u64, 0..9_u64, 0..20_u64, 1..20_u64),
    ) {
        let fits = |count: &usize| {
            let (freed, kept) = sizes.split_at(*count);
            in_use + kept.iter().sum::<u64>() + bytes <= limit && bytes <= free + freed.iter().sum::<u64>()
        };
        let unused = sizes.iter().map(|size| (String::new(), *size)).collect();
        let plan = Space { limit, in_use, free, unused }.plan(bytes);
        prop_assert_eq!(plan.ok().map(|(count, _)| count), (0..=sizes.len()).find(fits));
    }
}
