//! Tests that `tools/invoice_check.py` accepts a correct token invoice and rejects every change to it.

use std::fs::{self, File};
use std::process::Command;

use serde_json::{Value, json};

/// 1,000,005 input and 3 output tokens, at $0.10 and $0.40 per million.
fn record(number: u64, tenant: &str, time: &str) -> Value {
    json!({
        "id": format!("1-{number}"), "source": "/rowen/billing", "type": "rowen.billing.tokens",
        "subject": tenant, "time": time,
        "data": {
            "record": number, "model": "m", "key": 7, "tier": "flex",
            "input_tokens": 1_000_005, "cached_tokens": 0, "output_tokens": 3,
            "list_input_micros": 200_000, "list_cached_micros": 0, "list_output_micros": 800_000,
            "input_micros": 100_000, "cached_micros": 0, "output_micros": 400_000,
        },
    })
}

/// The invoice for two such records. Rounding each record instead of each row would lose a micro-dollar.
fn invoice() -> Value {
    let row = |token_type: &str, count: u64, price: u64, amount: u64| {
        json!({ "amount_micros": amount, "tokens": {
            "model": "m", "key": 7, "tier": "flex", "token_type": token_type, "count": count,
            "list_million_micros": 2 * price, "million_micros": price,
        }})
    };
    let rows = [row("input", 2_000_010, 100_000, 200_001), row("output", 6, 400_000, 2)];
    json!({ "id": "acme-2026-12", "is_final": true, "total_micros": 200_003, "rows": rows })
}

/// The printed total, or else the error.
fn check(invoice: &Value) -> Result<String, String> {
    let december = "2026-12-01T00:00:00Z";
    let records = [
        record(1, "acme", "2026-11-30T23:00:00Z"),
        record(2, "acme", december),
        record(2, "acme", december),
        record(3, "other", december),
        record(4, "acme", december),
    ];
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (input, file) = (dir.path().join("records"), dir.path().join("invoice.json"));
    fs::write(&input, records.map(|one| one.to_string()).join("\n")).expect("writable");
    fs::write(&file, invoice.to_string()).expect("writable");
    let output = Command::new("python3")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/invoice_check.py"))
        .args(["acme", "2026-12", "--invoice"])
        .arg(file)
        .stdin(File::open(input).expect("it was just written"))
        .output()
        .expect("Python is installed");
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

#[test]
fn a_correct_invoice_passes() {
    assert_eq!(check(&invoice()), Ok("0.200003\n".to_owned()));
}

#[test]
fn a_tampered_invoice_fails() {
    let changes = [
        ("/total_micros", json!(200_004), "the records give 0.200003"),
        ("/rows/0/amount_micros", json!(200_002), "do not add up"),
        ("/rows/1/tokens/count", json!(7), "bills 7 tokens"),
        ("/rows/0/tokens/million_micros", json!(200_000), "is missing"),
        ("/rows/0/tokens/key", json!(8), "is missing"),
        ("/rows/1/tokens", Value::Null, "6 tokens is missing"),
        ("/id", json!("other-2026-12"), "not 'acme-2026-12'"),
        ("/rows", json!(5), "is not an invoice"),
    ];
    for (field, value, expected) in changes {
        let mut tampered = invoice();
        *tampered.pointer_mut(field).unwrap() = value;
        let error = check(&tampered).expect_err(field);
        assert!(error.contains(expected), "{field}: {error}");
    }
}
