//! Formats the inventory as text and JSON.

use rowen_api::v1::{Available, Forecast, GetInventoryResponse, Offer, Sale, Surplus};
use rowen_client::Printable;
use serde::Serialize;

use super::style::Style;
use super::table::{Value, columns, number, paragraphs};
use super::words;
use crate::files::duration_text;

/// `inventory -o json`.
#[derive(Debug, Serialize)]
pub(crate) struct InventoryView {
    /// By GPU model.
    surplus: Vec<SurplusView>,
    /// How long before the end buyers of these GPUs are told to leave.
    notice_ms: u64,
    /// The cluster's clock.
    unix_ms: u64,
    /// Log index of the state that was read.
    index: u64,
}

#[derive(Debug, Serialize)]
struct SurplusView {
    gpu_model: String,
    /// GPUs in service.
    gpus: u32,
    /// How many of them gangs have or are about to get.
    used: u32,
    offers: Vec<OfferView>,
    /// How many of all its GPUs are sold, for sale and kept. Null: the price book is empty.
    sale: Option<Sale>,
}

#[derive(Debug, Serialize)]
struct OfferView {
    for_ms: u64,
    shapes: Vec<AvailableView>,
    /// Null: there is less than a day on record.
    forecast: Option<ForecastView>,
}

#[derive(Debug, Serialize)]
struct AvailableView {
    /// gpu, node, nvlink or block.
    shape: String,
    /// Not reserved in that time.
    open: u32,
    /// How many of them are left if gangs want as many as the forecast says.
    likely: u32,
}

#[derive(Debug, Serialize)]
struct ForecastView {
    /// The most GPUs that gangs will have at once.
    most_gpus: u32,
    /// For how many past hours the same forecast was made.
    trials: u32,
    /// In how many of them it was right: gangs had no more.
    held: u32,
    /// GPUs that were missing in the worst of the others.
    short_gpus: u32,
}

impl InventoryView {
    pub(crate) fn new(answer: &GetInventoryResponse, notice_ms: u64) -> InventoryView {
        InventoryView {
            surplus: answer.surplus.iter().map(SurplusView::new).collect(),
            notice_ms,
            unix_ms: answer.unix_ms,
            index: answer.index,
        }
    }
}

impl SurplusView {
    fn new(one: &Surplus) -> SurplusView {
        let shape = |one: &Available| AvailableView {
            shape: one.shape.clone(),
            open: one.open,
            likely: one.likely,
        };
        let forecast = |one: &Forecast| ForecastView {
            most_gpus: one.most_gpus,
            trials: one.trials,
            held: one.held,
            short_gpus: one.short_gpus,
        };
        let offer = |one: &Offer| OfferView {
            for_ms: one.for_ms,
            shapes: one.shapes.iter().map(shape).collect(),
            forecast: one.forecast.as_ref().map(forecast),
        };
        SurplusView {
            gpu_model: one.gpu_model.clone(),
            gpus: one.gpus,
            used: one.used,
            sale: one.sale,
            offers: one.offers.iter().map(offer).collect(),
        }
    }
}

/// `inventory`.
pub(crate) fn show(view: &InventoryView, style: Style) -> Printable {
    if view.surplus.is_empty() {
        return "There are no nodes yet.".into();
    }
    let tables = view.surplus.iter().map(|surplus| {
        let SurplusView { gpu_model, gpus, used, offers, sale } = surplus;
        let left = gpus - used;
        let gpus = words::count((*gpus).into(), "GPU");
        let head = format!("{gpu_model}: {gpus}, {used} with runs, {left} left");
        let sale = sale.map(|Sale { sold, for_sale, kept }| {
            format!("Leases: {sold} sold, {for_sale} for sale, {kept} kept")
        });
        Printable::lines([Printable::lines([head].into_iter().chain(sale)), table(offers, style)])
    });
    let forecast =
        view.surplus.iter().flat_map(|one| &one.offers).any(|one| one.forecast.is_some());
    let notice = duration_text(view.notice_ms);
    let by = if forecast {
        "RUNS WANT is what they had in these hours of the last weeks; HELD, how often that was enough."
    } else {
        "There is no forecast yet, because jobs are on record for less than a day: only GPUs that \
         are reserved or waited for are left out."
    };
    paragraphs(tables.chain([format!("With {notice} notice. {by}").into()]))
}

fn table(offers: &[OfferView], Style { wide, colour }: Style) -> Printable {
    let mut header = vec!["FREE FOR".to_owned()];
    let shapes = offers.first().map_or(&[][..], |offer| &offer.shapes);
    header.extend(shapes.iter().map(|one| match one.shape.as_str() {
        "nvlink" => "NVLINK DOMAINS".to_owned(),
        shape => format!("{}S", shape.to_uppercase()),
    }));
    header.extend(["RUNS WANT".to_owned(), "HELD".to_owned()]);
    if wide {
        header.extend(["MISSED BY".to_owned(), "UNCLAIMED".to_owned()]);
    }
    let row = |offer: &OfferView| {
        let mut row = vec![number(duration_text(offer.for_ms))];
        row.extend(offer.shapes.iter().map(|one| number(one.likely)));
        let said = |text: &dyn Fn(&ForecastView) -> String| -> Value {
            number(offer.forecast.as_ref().map_or_else(|| "-".to_owned(), text))
        };
        row.push(said(&|one| one.most_gpus.to_string()));
        row.push(said(&|one| match one.trials {
            0 => "-".to_owned(),
            trials => format!("{}/{trials}", one.held),
        }));
        if wide {
            row.push(said(&|one| one.short_gpus.to_string()));
            row.push(number(offer.shapes.first().map_or(0, |gpus| gpus.open)));
        }
        row
    };
    let header: Vec<&str> = header.iter().map(String::as_str).collect();
    columns(&header, offers.iter().map(row).collect(), colour)
}
