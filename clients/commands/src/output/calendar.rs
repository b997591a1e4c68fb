//! Formats reservations as a table and a timeline.

use jiff::tz::TimeZone;
use rowen_spec::duration_text;
use rowen_terminal::Printable;
use rowen_views::{CalendarView, ReservationView};

use super::style::Style;
use super::table::{columns, number, paragraphs, state, word};
use super::words;
use crate::moment;

/// `: n[1-8] (64 GPUs) from Sun 2026-12-20 22:00 UTC (23:00 in Europe/Berlin) for 8h, repeating every 1d`.
pub(crate) fn said_of(view: &CalendarView, name: &str, zone: &TimeZone) -> Option<String> {
    let one = view.reservations.iter().find(|one| one.name == name)?;
    let again = one.every_ms.map(|ms| {
        let shift = moment::shift(one.start_unix_ms, zone);
        let shift = shift.map_or_else(String::new, |shift| format!("; {shift}"));
        format!(", repeating every {}{shift}", duration_text(ms))
    });
    Some(format!(
        ": {} ({}) from {} for {}{}",
        one.nodes,
        words::count(one.gpus, "GPU"),
        moment::said(one.start_unix_ms, zone),
        duration_text(one.end_unix_ms - one.start_unix_ms),
        again.unwrap_or_default(),
    ))
}

/// Whether any window of the reservation overlaps the interval.
fn is_open(one: &ReservationView, from_ms: u64, until_ms: u64) -> bool {
    let length_ms = one.end_unix_ms - one.start_unix_ms;
    let late_ms = from_ms.saturating_sub(one.start_unix_ms);
    let start_ms = one.start_unix_ms + one.every_ms.map_or(0, |every| late_ms / every * every);
    let opens = |start_ms: u64| start_ms < until_ms && from_ms < start_ms + length_ms;
    one.phase != "over"
        && (opens(start_ms) || one.every_ms.is_some_and(|every| opens(start_ms + every)))
}

/// `calendar`.
pub(crate) fn show(view: &CalendarView, Style { wide, colour }: Style) -> Printable {
    if view.reservations.is_empty() {
        return "No reservations. Reserve nodes with `rowen calendar reserve NAME`.".into();
    }
    let mut header = vec!["NAME", "FOR", "STATE", "FROM (UTC)", "LASTS", "EVERY", "GPUS", "NODES"];
    if wide {
        header.extend(["WINDOWS", "BREACHES", "MISSING"]);
    }
    let zone = moment::own_zone();
    let row = |one: &ReservationView| {
        let mut row = vec![
            word(&one.name),
            word(one.queue.as_deref().unwrap_or("maintenance")),
            state(&one.phase),
            word(words::minute(one.start_unix_ms) + &moment::beside(one.start_unix_ms, &zone)),
            number(duration_text(one.end_unix_ms - one.start_unix_ms)),
            number(one.every_ms.map_or_else(|| "once".to_owned(), duration_text)),
            number(one.gpus),
            word(&one.nodes),
        ];
        if wide {
            row.extend([
                number(one.windows),
                number(one.breaches),
                word(one.missing.as_deref().unwrap_or("-")),
            ]);
        }
        row
    };
    let table = columns(&header, view.reservations.iter().map(row).collect(), colour);
    let missing = view.reservations.iter().filter(|_| !wide).filter_map(|one| {
        let when = if one.phase == "planned" { "would miss" } else { "missed" };
        Some(format!("{} {when}: {}", one.name, one.missing.as_ref()?))
    });
    let clock = view.clock_task.as_ref().map(|task| format!("To do: {task}"));
    let missing = Printable::lines(missing);
    paragraphs([table, drawing(view), missing, clock.unwrap_or_default().into()])
}

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// Scales of the drawing: the time of a column, columns between two marks, and marks.
const SCALES: [(u64, usize, usize); 4] =
    [(MINUTE_MS, 15, 4), (HOUR_MS / 2, 12, 4), (3 * HOUR_MS, 8, 7), (12 * HOUR_MS, 14, 4)];

/// A drawing of the future with a line for each reservation. It is long enough to show a window of each, four weeks
/// at most.
fn drawing(view: &CalendarView) -> Printable {
    let coming = || view.reservations.iter().filter(|one| one.phase != "over");
    let Some(last_ms) = coming().map(|one| one.start_unix_ms).max() else {
        return Printable::default();
    };
    let ends_ms = |(column_ms, columns, marks): &(u64, usize, usize)| {
        view.unix_ms + column_ms * (columns * marks) as u64
    };
    let scale = SCALES.iter().find(|scale| last_ms < ends_ms(scale)).unwrap_or(&SCALES[3]);
    let (column_ms, columns, marks) = *scale;
    let label = coming().map(|one| one.name.chars().count()).max().unwrap_or(0).max(3);
    let tick = |mark: usize| duration_text(column_ms * (columns * mark) as u64);
    let ticks: String =
        (1..marks).map(|mark| format!("{:<columns$}", format!("|+{}", tick(mark)))).collect();
    let mut lines =
        vec![format!("{:label$}  {:<columns$}{ticks}", "", "|now").trim_end().to_owned()];
    for one in coming() {
        let column = |at: usize| {
            let from_ms = view.unix_ms + column_ms * at as u64;
            if is_open(one, from_ms, from_ms + column_ms) { '█' } else { '·' }
        };
        let bar: String = (0..columns * marks).map(column).collect();
        lines.push(format!("{:label$}  {bar}", one.name));
    }
    Printable::lines(lines)
}
