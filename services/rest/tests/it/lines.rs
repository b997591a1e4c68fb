//! Tests the lines of streamed responses.

use rowen_rest::internals::text;

#[test]
fn a_line_contains_no_line_separator() {
    let value = "a\n\u{85}\u{2028}\u{2029}";
    let line = text(&value);
    assert!(line.chars().all(|c| c.is_ascii_graphic()), "{line}");
    assert_eq!(serde_json::from_str::<String>(&line).unwrap(), value);
}
