//! Tests how durations, amounts, lists and dates are formatted.

use rowen_views::words::*;

#[test]
fn spans() {
    let table = [
        (0, "0ms"),
        (999, "999ms"),
        (1_250, "1.2s"),
        (12_999, "12s"),
        (60_000, "1m00s"),
        (312_000, "5m12s"),
        (11_100_000, "3h05m"),
        (198_000_000, "2d07h"),
    ];
    for (ms, text) in table {
        assert_eq!(span(ms), text);
    }
}

#[test]
fn amounts() {
    assert_eq!(dollars(1_250_000), "1.25");
    assert_eq!(dollars(2_000_000), "2.00");
    assert_eq!(dollars(400), "0.0004");
    assert_eq!(dollars(0), "0.00");
    assert_eq!(memory(65_536), "64GiB");
    assert_eq!(memory(1_000), "1000MiB");
    assert_eq!(memory(2 << 20), "2TiB");
    assert_eq!(gpu_time(1_240), "1.2 GPU-s");
    assert_eq!(gpu_time(3_599_999), "3599 GPU-s");
    assert_eq!(gpu_time(45_000_000), "12.5 GPU-h");
    assert_eq!(count(1, "GPU"), "1 GPU");
    assert_eq!(count(0, "node"), "0 nodes");
}

#[test]
fn lists() {
    assert_eq!(ordinals(&[0, 1, 2, 3, 6]), "0-3,6");
    assert_eq!(ordinals(&[]), "");
    assert_eq!(host_list(["n1", "n1", "n2", "n4"]), "n[1-2,4]");
    assert_eq!(command(&["sh".into(), "-c".into(), "echo 'a'".into()]), r"sh -c 'echo '\''a'\'''");
    assert_eq!(shortened("a  b\nc", 10), "a b c");
    assert_eq!(shortened("abcdef", 4), "abc…");
}

#[test]
fn dates() {
    assert_eq!(utc(0), "1970-01-01T00:00:00Z");
    assert_eq!(utc(951_782_399_999), "2000-02-28T23:59:59Z");
    assert_eq!(utc(951_782_400_000), "2000-02-29T00:00:00Z");
    assert_eq!(utc(1_767_225_599_000), "2025-12-31T23:59:59Z");
    assert_eq!(utc(4_107_542_400_000), "2100-03-01T00:00:00Z");
}

#[test]
fn an_explanation_has_no_raw_milliseconds() {
    use rowen_api::v1;

    let kind = v1::MessagePartKind::Duration.into();
    let parts = vec![v1::MessagePart { text: "120000 ms".into(), kind, duration_ms: 120_000 }];
    let answer = v1::WhyJobResponse {
        summary: "evicts job 2 within 120000 ms".into(),
        why: Some(v1::Reason { parts, ..Default::default() }),
        ..Default::default()
    };
    assert_eq!(rowen_views::WhyView::new(&answer).summary, "evicts job 2 within 2m00s");
}
