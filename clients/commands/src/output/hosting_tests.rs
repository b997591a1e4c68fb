//! Snapshot tests of the output for hosted models: keys, prices, served fillers and token invoices.

use std::collections::BTreeMap;

use rowen_api::v1::*;
use rowen_views::{FillerListView, FillerView};

use rowen_views::invoice::{FocusVersion as Version, focus, page};

use super::snapshots::{PLAIN, WIDE, check};
use super::{csv, filler, invoice, key, market, model, samples};

const RATES: RateLimits =
    RateLimits { requests_per_minute: Some(60), tokens_per_minute: Some(100_000) };

fn price() -> TokenPrice {
    TokenPrice {
        model: "smollm2".into(),
        input_micros: 100_000,
        cached_micros: 12_500,
        output_micros: 400_000,
        flex_discount_basis_points: 5_000,
        from_unix_ms: samples::NOW_MS,
        state: "current".into(),
        ..TokenPrice::default()
    }
}

/// One lease row and three token rows. The key's name is a formula in a spreadsheet and a tag in HTML.
fn token_invoice() -> Invoice {
    let tokens = |token_type: &str, count: u64, list_million_micros: u64| InvoiceRow {
        charge: "usage".into(),
        kind: "tokens".into(),
        name: "=<b>app".into(),
        amount_micros: (count * list_million_micros / 2_000_000) as i64,
        records: vec![4, 9],
        tokens: Some(TokenCharge {
            model: "smollm2".into(),
            key: 7,
            token_type: token_type.into(),
            tier: "flex".into(),
            count,
            list_million_micros,
            million_micros: list_million_micros / 2,
        }),
        ..InvoiceRow::default()
    };
    let lease = InvoiceRow {
        charge: "usage".into(),
        lease: 3,
        kind: "spot".into(),
        gpu_model: "H100".into(),
        gpu_ms: 7_200_000,
        list_gpu_hour_micros: 1_500_000,
        gpu_hour_micros: 1_500_000,
        amount_micros: 3_000_000,
        ..InvoiceRow::default()
    };
    let rows = vec![
        lease,
        tokens("input", 12_345_679, 100_000),
        tokens("cached", 2_000_000, 12_500),
        tokens("output", 501, 400_000),
    ];
    Invoice {
        id: "acme-1970-01".into(),
        tenant: "acme".into(),
        seller: "Rowen".into(),
        total_micros: rows.iter().map(|row| row.amount_micros).sum(),
        rows,
        ..Invoice::default()
    }
}

fn rows(text: &str) -> Vec<BTreeMap<String, String>> {
    ::csv::Reader::from_reader(text.as_bytes()).deserialize().map(Result::unwrap).collect()
}

#[test]
fn keys() {
    let limited = ApiKey {
        id: 7,
        name: "app".into(),
        tenant: "acme".into(),
        state: "suspended".into(),
        hint: "9f3c".into(),
        models: vec!["smollm2".into()],
        limits: Some(RATES),
        budget: Some(Budget { amount_micros: 50_000_000, period: "day".into() }),
        created_unix_ms: samples::NOW_MS,
        expires_unix_ms: Some(samples::NOW_MS + 86_400_000),
        spent_today_micros: 1_234,
        spent_month_micros: 2_500_000,
        used: Some(TokenCounts {
            requests: 3,
            input_tokens: 90,
            cached_tokens: 10,
            output_tokens: 40,
        }),
        ..ApiKey::default()
    };
    let limits = "Rate limits: 60 requests and 100000 tokens per minute. Budget: $50.00/day.";
    assert!(key::created(&limited).to_string().contains(limits));
    check("key-show.txt", &key::show(&limited, false));
    check("key-list-wide.txt", &key::list(&[limited], WIDE));
}

#[test]
fn models_and_prices() {
    let served = HostedModel {
        name: "smollm2".into(),
        state: "ready".into(),
        price: Some(price()),
        ration: Some(RATES),
        ready_instances: Some(2),
        ..HostedModel::default()
    };
    let unpriced =
        HostedModel { name: "new".into(), state: "unpriced".into(), ..Default::default() };
    check("model-list.txt", &model::list(&[served, unpriced], PLAIN));
    let book = ListPricesResponse { token_prices: vec![price()], ..Default::default() };
    check("price-list-tokens.txt", &model::price_book(&book, false));
    let table = rows(&csv::csv(&market::price_rows(&book)).unwrap());
    assert_eq!(table[0]["cached_micros"], "12500");
}

#[test]
fn a_served_filler() {
    let mut served = samples::filler();
    served.spec.as_mut().unwrap().serve = Some(Serve {
        teams: Vec::new(),
        model: "smollm2".into(),
        engine: "llama.cpp".into(),
        autoscale: Some(Autoscale { idle_ms: 300_000, keep_warm: None }),
        concurrency: 4,
        tenant: "acme".into(),
    });
    served.wanted_instances = Some(3);
    served.measured_value_micros = Some(2_100_000);
    served.outdated_secrets = vec!["hub".into()];
    served.rolled_back = true;
    let list = FillerListView { fillers: vec![FillerView::new(&served)], index: 1 };
    check("filler-show-served.txt", &filler::show(&list.fillers[0], samples::NOW_MS, false));
    check("filler-list-served.txt", &filler::list(&list, PLAIN));
}

#[test]
fn tokens_are_on_the_invoice_in_every_format() {
    let sample = token_invoice();
    check("invoice-tokens.txt", &invoice::show(&sample, WIDE));
    let table = rows(&csv::csv(&sample).unwrap());
    assert_eq!((&*table[1]["tokens.count"], &*table[1]["name"]), ("12345679", "'=<b>app"));
    let html = page(&sample);
    for text in ["12,345,679 tokens", "$0.05 per million", "2.000 GPU-hours", "&lt;b&gt;app"] {
        assert!(html.contains(text), "{text}: {html}");
    }
}

#[test]
fn focus_token_rows_add_up() {
    let sample = token_invoice();
    for (version, x) in [(Version::V1_2, "x_"), (Version::V1_4, "")] {
        let table = rows(&focus(&sample, version));
        let micros = |row: &BTreeMap<String, String>, column: &str| {
            rowen_spec::millionths(&row[column]).unwrap()
        };
        let total: u64 = table.iter().map(|row| micros(row, "BilledCost")).sum();
        assert_eq!(total as i64, sample.total_micros);
        for row in &table[1..] {
            let cost = |price| micros(row, "PricingQuantity") * micros(row, price) / 1_000_000;
            assert_eq!(cost("ListUnitPrice"), micros(row, "ListCost"));
            assert_eq!(cost("ContractedUnitPrice"), micros(row, "BilledCost"));
            assert_eq!(row["ServiceCategory"], "AI and Machine Learning");
            assert_eq!(row[&format!("{x}CredentialId")], "key-7");
        }
        assert_eq!(table[0]["ServiceCategory"], "Compute");
        assert_eq!(table[0]["SkuPriceDetails"], "");
        let detail = |row: usize, key: &str| {
            let details: serde_json::Value =
                serde_json::from_str(&table[row]["SkuPriceDetails"]).unwrap();
            details[format!("{x}{key}")].as_str().map(str::to_owned)
        };
        assert_eq!(detail(1, "TokenCacheAction").as_deref(), Some("Uncached"));
        assert_eq!(detail(2, "TokenCacheAction").as_deref(), Some("Read"));
        assert_eq!(detail(3, "TokenCacheAction"), None);
        assert_eq!(detail(3, "TokenDirection").as_deref(), Some("Output"));
    }
}
