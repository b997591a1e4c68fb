//! Formats an invoice as CSV in FOCUS, the FinOps Open Cost and Usage Specification.
//!
//! FOCUS treats a reserved lease as a commitment, so its time appears in two rows: a purchase row with the billed cost,
//! and a usage row with the effective cost. Each kind of cost therefore adds up to the invoice total.
//!
//! The columns and properties for tokens and API keys are newer than FOCUS 1.2, so that version gets them with the `x_`
//! prefix of custom names.

use rowen_api::v1::{Invoice, InvoiceRow, ThroughputCharge, TokenCharge};
use rowen_text::{harmless, to_csv};
use serde_json::{Map, json};

use crate::{some, words};

/// The supported FOCUS versions. They use different names for the seller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// The version that most tools can load.
    V1_2,
    /// The latest version.
    V1_4,
}

/// The invoice. An empty cell is a null.
pub fn csv(invoice: &Invoice, version: Version) -> String {
    let is_committed = |row: &InvoiceRow| row.kind == "reserved" && row.charge != "credit";
    let header = cells(invoice, &InvoiceRow::default(), Part::Whole, version)
        .into_iter()
        .map(|(name, _)| name.to_owned());
    let rows = invoice.rows.iter().flat_map(|row| {
        let parts: &[Part] =
            if is_committed(row) { &[Part::Purchase, Part::Use] } else { &[Part::Whole] };
        parts.iter().map(move |part| {
            cells(invoice, row, *part, version).into_iter().map(|(_, cell)| cell).collect()
        })
    });
    to_csv(&header.collect::<Vec<_>>(), rows)
}

/// Which part of a row of the invoice a row of FOCUS is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Whole,
    Purchase,
    Use,
}

/// A number of millionths, with all six decimals.
fn decimal(millionths: i128) -> String {
    let (sign, all) = (if millionths < 0 { "-" } else { "" }, millionths.unsigned_abs());
    format!("{sign}{}.{:06}", all / 1_000_000, all % 1_000_000)
}

fn hours(ms: u64) -> String {
    format!("{}.{:012}", ms / 3_600_000, u128::from(ms % 3_600_000) * 1_000_000_000_000 / 3_600_000)
}

fn cells(
    invoice: &Invoice,
    row: &InvoiceRow,
    part: Part,
    version: Version,
) -> Vec<(&'static str, String)> {
    let only = |is_so: bool, text: &str| if is_so { text.to_owned() } else { String::new() };
    let category = match (row.charge.as_str(), part) {
        ("correction", _) => "Adjustment",
        ("credit", _) => "Credit",
        (_, Part::Purchase) => "Purchase",
        _ => "Usage",
    };
    let (is_priced, is_committed, is_time) =
        (matches!(category, "Usage" | "Purchase"), part != Part::Whole, row.charge != "correction");
    let is_consumed = category == "Usage" && row.charge == "usage";
    let amount = i128::from(row.amount_micros);
    let listed = if is_priced {
        i128::from(row.gpu_ms) * i128::from(row.list_gpu_hour_micros) / 3_600_000
    } else {
        amount
    };
    let hours = hours(row.gpu_ms);
    let (lease, name, seller) = (
        some(row.lease).map_or("jobs".into(), |id| format!("lease-{id}")),
        harmless(row.name.clone()),
        harmless(invoice.seller.clone()),
    );
    let sku = harmless(format!("{}/{}", row.gpu_model, row.kind));
    let pricing = match (part, row.kind.as_str()) {
        (Part::Use, _) => "Committed",
        (_, "spot") => "Dynamic",
        _ => "Standard",
    };
    let frequency = match category {
        "Usage" => "Usage-Based",
        "Purchase" => "Recurring",
        _ => "One-Time",
    };
    let status = if row.charge == "usage" { "Used" } else { "Unused" };
    let tags = serde_json::to_string(&row.tags).expect("a map of strings serializes to JSON");
    let records: Vec<String> = row.records.iter().map(u64::to_string).collect();
    let mut cells = vec![
        ("BilledCost", decimal(if part == Part::Use { 0 } else { amount })),
        ("EffectiveCost", decimal(if part == Part::Purchase { 0 } else { amount })),
        ("ListCost", decimal(listed)),
        ("ContractedCost", decimal(amount)),
        ("BillingAccountId", invoice.tenant.clone()),
        ("BillingAccountName", invoice.tenant.clone()),
        ("BillingAccountType", "Tenant".into()),
        ("BillingCurrency", "USD".into()),
        ("BillingPeriodStart", words::utc(invoice.from_unix_ms)),
        ("BillingPeriodEnd", words::utc(invoice.to_unix_ms)),
        ("ChargePeriodStart", words::utc(row.from_unix_ms / 1_000 * 1_000)),
        ("ChargePeriodEnd", words::utc(row.to_unix_ms.next_multiple_of(1_000))),
        ("ChargeCategory", category.into()),
        // FOCUS reserves this for corrections of a closed month, and a correction names no month.
        ("ChargeClass", String::new()),
        (
            "ChargeDescription",
            if is_time { format!("{} of {} {lease}", row.charge, row.kind) } else { name.clone() },
        ),
        ("ChargeFrequency", frequency.into()),
        ("PricingCategory", only(is_priced, pricing)),
        ("PricingQuantity", only(is_priced, &hours)),
        ("PricingUnit", only(is_priced, "GPU-Hours")),
        ("ListUnitPrice", only(is_priced, &decimal(row.list_gpu_hour_micros.into()))),
        ("ContractedUnitPrice", only(is_priced, &decimal(row.gpu_hour_micros.into()))),
        ("ConsumedQuantity", only(is_consumed, &hours)),
        ("ConsumedUnit", only(is_consumed, "GPU-Hours")),
        ("CommitmentDiscountId", only(is_committed, &lease)),
        (
            "CommitmentDiscountName",
            only(is_committed, if name.is_empty() { &lease } else { &name }),
        ),
        ("CommitmentDiscountCategory", only(is_committed, "Usage")),
        ("CommitmentDiscountType", only(is_committed, "Reserved Lease")),
        ("CommitmentDiscountStatus", only(part == Part::Use, status)),
        ("CommitmentDiscountQuantity", only(is_committed, &hours)),
        ("CommitmentDiscountUnit", only(is_committed, "GPU-Hours")),
        ("CapacityReservationId", only(is_committed, &lease)),
        ("CapacityReservationStatus", only(part == Part::Use, status)),
        ("ServiceCategory", "Compute".into()),
        ("ServiceSubcategory", "Other (Compute)".into()),
        ("ServiceName", "GPU Leases".into()),
        ("SkuId", only(is_priced, &sku)),
        ("SkuMeter", only(is_priced, "GPU Time")),
        ("SkuPriceId", only(is_priced, &format!("{sku}/{}", row.list_gpu_hour_micros))),
        ("ResourceId", only(is_time, &lease)),
        ("ResourceName", only(is_time, &name)),
        ("ResourceType", only(is_time, if row.lease > 0 { "Lease" } else { "Jobs" })),
        ("Tags", only(!row.tags.is_empty(), &tags)),
        ("InvoiceId", only(invoice.is_final, &invoice.id)),
        ("InvoiceIssuerName", seller.clone()),
    ];
    cells.extend(match version {
        Version::V1_2 => [("ProviderName", seller.clone()), ("PublisherName", seller)],
        Version::V1_4 => [("ServiceProviderName", seller.clone()), ("HostProviderName", seller)],
    });
    cells.push(("x_Records", records.join(" ")));
    cells.push(("SkuPriceDetails", String::new()));
    cells.extend(credential_columns(version).map(|name| (name, String::new())));
    let tokens = row.tokens.iter().flat_map(|one| token_cells(invoice, row, one, version));
    let fee = row.throughput.iter().flat_map(|one| fee_cells(row, one));
    let model =
        row.tokens.iter().map(|one| &one.model).chain(row.throughput.iter().map(|one| &one.model));
    for (name, text) in model.flat_map(|model| model_cells(model)).chain(tokens).chain(fee) {
        let cell = cells.iter_mut().find(|(column, _)| *column == name);
        cell.expect("every row has all columns").1 = text;
    }
    cells
}

/// The cells that all rows for a hosted model share.
fn model_cells(model: &str) -> [(&'static str, String); 6] {
    [
        ("ServiceCategory", "AI and Machine Learning".into()),
        ("ServiceSubcategory", "Generative AI".into()),
        ("ServiceName", "Hosted Models".into()),
        ("ResourceId", format!("model-{model}")),
        ("ResourceName", harmless(model.to_owned())),
        ("ResourceType", "Model".into()),
    ]
}

/// The other cells in which a row for reserved throughput differs from a row for GPU time.
fn fee_cells(row: &InvoiceRow, fee: &ThroughputCharge) -> Vec<(&'static str, String)> {
    let ThroughputCharge { model, tokens_per_minute, hour_micros, duration_ms } = fee;
    let sku = harmless(format!("{model}/throughput/{tokens_per_minute}"));
    vec![
        ("ListCost", decimal(row.amount_micros.into())),
        ("ChargeDescription", format!("{tokens_per_minute} reserved tokens per minute of {model}")),
        ("PricingQuantity", hours(*duration_ms)),
        ("PricingUnit", "Hours".into()),
        ("ListUnitPrice", decimal((*hour_micros).into())),
        ("ContractedUnitPrice", decimal((*hour_micros).into())),
        ("ConsumedQuantity", hours(*duration_ms)),
        ("ConsumedUnit", "Hours".into()),
        ("SkuMeter", "Reserved Throughput".into()),
        ("SkuPriceId", format!("{sku}/{hour_micros}")),
        ("SkuId", sku),
    ]
}

fn credential_columns(version: Version) -> [&'static str; 3] {
    match version {
        Version::V1_2 => ["x_PrincipalId", "x_CredentialId", "x_CredentialDetails"],
        Version::V1_4 => ["PrincipalId", "CredentialId", "CredentialDetails"],
    }
}

/// The other cells in which a row for tokens differs from a row for GPU time. Prices are per million tokens, as in the
/// price book, because six decimals cannot express every price per thousand.
fn token_cells(
    invoice: &Invoice,
    row: &InvoiceRow,
    tokens: &TokenCharge,
    version: Version,
) -> Vec<(&'static str, String)> {
    let TokenCharge { model, key, token_type, tier, count, list_million_micros, million_micros } =
        tokens;
    let (direction, cache_action, meter) = match token_type.as_str() {
        "input" => ("Input", Some("Uncached"), "Input Tokens"),
        "cached" => ("Input", Some("Read"), "Cached Input Tokens"),
        _ => ("Output", None, "Output Tokens"),
    };
    let x = if version == Version::V1_2 { "x_" } else { "" };
    let mut details = Map::new();
    details.insert(format!("{x}ModelId"), json!(model));
    details.insert(format!("{x}TokenDirection"), json!(direction));
    details.extend(cache_action.map(|action| (format!("{x}TokenCacheAction"), json!(action))));
    details.insert("x_ServiceTier".into(), json!(tier));
    let (sku, key) = (harmless(format!("{model}/{token_type}/{tier}")), format!("key-{key}"));
    let caller = json!({
        "Name": invoice.tenant,
        "Type": "Tenant",
        "Credential": { "Id": key, "Type": "API Key", "Name": row.name },
    });
    let [principal_id, credential_id, credential_details] = credential_columns(version);
    vec![
        ("ListCost", decimal(i128::from(*count) * i128::from(*list_million_micros) / 1_000_000)),
        ("ChargeDescription", format!("{token_type} tokens of {model} in the {tier} tier")),
        ("PricingQuantity", decimal((*count).into())),
        ("PricingUnit", "1000000 Tokens".into()),
        ("ListUnitPrice", decimal((*list_million_micros).into())),
        ("ContractedUnitPrice", decimal((*million_micros).into())),
        ("ConsumedQuantity", format!("{count}.0")),
        ("ConsumedUnit", "Tokens".into()),
        ("SkuMeter", meter.into()),
        ("SkuPriceId", format!("{sku}/{list_million_micros}")),
        ("SkuId", sku),
        ("SkuPriceDetails", json!(details).to_string()),
        (principal_id, invoice.tenant.clone()),
        (credential_id, key),
        (credential_details, caller.to_string()),
    ]
}
