//! Renders a report as one self-contained HTML file with plots (`--html`).

use std::fmt::Write as _;

use plotters::{coord::Shift, prelude::*};
use rowen_experiment::{Figure, Plot, Report, escape};

const SIZE: (u32, u32) = (900, 300);
/// Colours that colour-blind people can tell apart, too (Okabe and Ito).
const COLOURS: [RGBColor; 4] =
    [RGBColor(0, 114, 178), RGBColor(230, 159, 0), RGBColor(0, 158, 115), RGBColor(204, 121, 167)];
/// The points of a line are marked when there are no more than this.
const MARKED_POINTS: usize = 12;
const STYLE: &str = "body{font:15px/1.5 system-ui,sans-serif;max-width:960px;margin:2em auto;padding:0 1em;\
    color:#222}table{border-collapse:collapse}td,th{padding:.15em 1em .15em 0;text-align:left}\
    td.n{text-align:right;font-variant-numeric:tabular-nums}svg{max-width:100%;height:auto}\
    .failed{color:#b00}footer{color:#777;margin:2em 0}";

fn svg(plot: &Plot) -> String {
    let mut svg = String::new();
    draw(plot, SVGBackend::with_string(&mut svg, SIZE).into_drawing_area())
        .expect("drawing into memory cannot fail");
    svg
}

fn draw(plot: &Plot, area: DrawingArea<SVGBackend<'_>, Shift>) -> DrawResult {
    let points = || plot.lines.iter().flat_map(|line| &line.points);
    let right = points().map(|(x, _)| *x).fold(f64::MIN_POSITIVE, f64::max);
    let top = points().map(|(_, y)| *y).fold(1.0, f64::max) * 1.05;
    let mut chart = ChartBuilder::on(&area)
        .margin(8)
        .x_label_area_size(32)
        .y_label_area_size(56)
        .build_cartesian_2d(0.0..right, 0.0..top)?;
    chart.configure_mesh().x_desc(plot.x).y_desc(plot.y).light_line_style(WHITE).draw()?;
    for (line, colour) in plot.lines.iter().zip(COLOURS.iter().cycle()) {
        if line.points.len() <= MARKED_POINTS {
            let mark = |at: &(f64, f64)| Circle::new(*at, 4, colour.filled());
            chart.draw_series(line.points.iter().map(mark))?;
        }
        let drawn = chart.draw_series(LineSeries::new(line.points.iter().copied(), colour))?;
        if !line.name.is_empty() {
            let sample = |(x, y)| PathElement::new(vec![(x, y), (x + 16, y)], *colour);
            drawn.label(&line.name).legend(sample);
        }
    }
    if plot.lines.iter().any(|line| !line.name.is_empty()) {
        chart.configure_series_labels().background_style(WHITE.mix(0.8)).draw()?;
    }
    area.present()
}

type DrawResult = Result<(), DrawingAreaErrorKind<std::io::Error>>;

/// The report as a page of its own.
pub(super) fn page(report: &Report) -> String {
    let command = escape(&report.command);
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><title>rowen {command}</title>\n\
             <style>{STYLE}</style>\n<h1>rowen {command}</h1>\n"
    );
    for failure in report.failures.iter().flatten() {
        let _ = writeln!(page, "<p class=\"failed\">{}</p>", escape(failure));
    }
    for plot in &report.plots {
        let _ = writeln!(page, "<h2>{}</h2>\n{}", escape(&plot.title), svg(plot));
    }
    page += "<h2>Figures</h2>\n<table>\n";
    for Figure { name, value, unit, case, peer, peer_value, .. } in &report.figures {
        let beside =
            peer.as_ref().zip(*peer_value).map(|(peer, value)| format!("{peer}: {value:.3}"));
        let _ = writeln!(
            page,
            "<tr><td>{name}<td class=\"n\">{value:.3}<td>{unit}<td>{}<td>{}",
            escape(case),
            beside.unwrap_or_default()
        );
    }
    let _ = writeln!(
        page,
        "</table>\n<footer>rowen {}, state hash {}</footer>\n</html>",
        report.version,
        report.state_hash.as_deref().unwrap_or_default()
    );
    page
}

#[cfg(test)]
mod tests {
    use rowen_experiment::Line;

    use super::*;

    #[test]
    fn a_page_holds_its_plots_and_asks_for_nothing_else() {
        let line = Line { name: "gangs".into(), points: vec![(0.0, 10.0), (1.0, 90.0)] };
        let plot = Plot { title: "GPUs < all".into(), x: "days", y: "%", lines: vec![line] };
        let report = Report::begin("sim jobs", "", 1, Vec::new()).figure("jobs", 2.0, "jobs");
        let page = super::page(&report.plots(vec![plot]).finish());
        assert!(page.contains("<h2>GPUs &lt; all</h2>\n<svg") && page.contains("gangs"), "{page}");
        assert!(page.contains("<td>jobs<td class=\"n\">2.000"));
        let elsewhere = page.replace("http://www.w3.org/2000/svg", "");
        assert!(!elsewhere.contains("http"), "{page}");
    }
}
