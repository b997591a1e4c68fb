//! Tests the printable invoice.

use rowen_api::v1::{Invoice, InvoiceRow, Payment};
use rowen_views::invoice::page;

#[test]
fn the_rows_add_up_in_cents_and_text_stays_text() {
    let usage = |amount_micros| InvoiceRow {
        charge: "usage".into(),
        name: "<script>alert(1)</script>".into(),
        amount_micros,
        ..InvoiceRow::default()
    };
    let html = page(&Invoice {
        rows: vec![usage(1_234_004_000), usage(4_000)],
        total_micros: 1_234_008_000,
        payments: vec![Payment {
            unix_ms: 0,
            amount_micros: 1_000_004_000,
            reference: String::new(),
            reason: "A & B".into(),
        }],
        balance_micros: 334_004_000,
        seller_address: "<b>1 Main St".into(),
        ..Invoice::default()
    });
    let amounts: Vec<&str> = html
        .lines()
        .filter_map(|line| line.strip_suffix("</td></tr>")?.rsplit_once("<td>"))
        .map(|(_, last)| last)
        .collect();
    let expected = [
        "$1,234.00",
        "$0.00",
        "$0.01",
        "$1,234.01",
        "$100.00",
        "$1,234.01",
        "-$1,000.00",
        "-$0.01",
        "$334.00",
    ];
    assert_eq!(amounts, expected);
    assert!(
        !html.contains("<script") && !html.contains("<b>") && html.contains("A &amp; B"),
        "{html}"
    );
}

#[test]
fn a_negative_payment_is_a_refund() {
    let refund = Payment { amount_micros: -25_000_000, ..Payment::default() };
    let html = page(&Invoice { payments: vec![refund], ..Invoice::default() });
    assert!(html.contains("Refund on") && !html.contains("Payment on"), "{html}");
}
