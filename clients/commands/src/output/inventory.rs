//! Formats the inventory of surplus GPUs.

use rowen_api::v1::Sale;
use rowen_spec::duration_text;
use rowen_terminal::Printable;
use rowen_views::{ForecastView, InventoryView, OfferView, SurplusView};

use super::style::Style;
use super::table::{Value, columns, number, paragraphs};
use super::words;

/// `inventory`.
pub(crate) fn show(view: &InventoryView, style: Style) -> Printable {
    if view.surplus.is_empty() {
        return "There are no nodes yet.".into();
    }
    let tables = view.surplus.iter().map(|surplus| {
        let SurplusView { gpu_model, gpus, used, offers, sale } = surplus;
        let left = gpus - used;
        let gpus = words::count((*gpus).into(), "GPU");
        let head = format!("{gpu_model}: {gpus}, {used} used by jobs, {left} left");
        let sale = sale.map(|Sale { sold, for_sale, kept }| {
            format!("Leases: {sold} sold, {for_sale} for sale, {kept} kept")
        });
        Printable::lines([Printable::lines([head].into_iter().chain(sale)), table(offers, style)])
    });
    let forecast =
        view.surplus.iter().flat_map(|one| &one.offers).any(|one| one.forecast.is_some());
    let notice = duration_text(view.notice_ms);
    let by = if forecast {
        "FORECAST is the peak GPU demand of jobs at the same hours in recent weeks. \
         RELIABILITY shows how often that forecast was sufficient."
    } else {
        "There is no forecast yet because there is less than a day of job history. \
         Only GPUs that are reserved or requested by queued jobs are excluded."
    };
    paragraphs(tables.chain([
        super::power::first_limits(&view.power_limits, style.colour),
        format!("Assumes a grace period of {notice}. {by}").into(),
    ]))
}

fn table(offers: &[OfferView], Style { wide, colour }: Style) -> Printable {
    let mut header = vec!["FREE FOR".to_owned()];
    let shapes = offers.first().map_or(&[][..], |offer| &offer.shapes);
    header.extend(shapes.iter().map(|one| match one.shape.as_str() {
        "nvlink" => "NVLINK DOMAINS".to_owned(),
        shape => format!("{}S", shape.to_uppercase()),
    }));
    let is_limited = offers.iter().any(|offer| offer.powered_gpus.is_some());
    header.extend(is_limited.then(|| "GPUS WITH POWER".to_owned()));
    header.extend(["FORECAST".to_owned(), "RELIABILITY".to_owned()]);
    if wide {
        header.extend(["MISSED BY".to_owned(), "UNCLAIMED".to_owned()]);
    }
    let row =
        |offer: &OfferView| {
            let mut row = vec![number(duration_text(offer.for_ms))];
            row.extend(offer.shapes.iter().map(|one| number(one.likely)));
            row.extend(is_limited.then(|| {
                number(offer.powered_gpus.map_or("all".to_owned(), |gpus| gpus.to_string()))
            }));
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
