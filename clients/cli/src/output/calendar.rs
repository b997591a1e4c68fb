//! Formats reservations as a table, a timeline and JSON.

use jiff::tz::TimeZone;
use rowen_api::v1::{ListReservationsResponse, Reservation};
use rowen_client::Printable;
use rowen_topology::hostlist;
use serde::Serialize;

use super::style::Style;
use super::table::{columns, number, paragraphs, state, word};
use super::words;
use crate::files::duration_text;
use crate::moment;

/// `calendar -o json`.
#[derive(Debug, Serialize)]
pub(crate) struct CalendarView {
    /// The first to begin first.
    reservations: Vec<ReservationView>,
    /// The cluster's clock.
    unix_ms: u64,
    /// What an operator has to do about the clock; null: nothing.
    clock_task: Option<String>,
    /// Log index of the state that was read.
    index: u64,
}

/// One reservation.
#[derive(Debug, Serialize)]
struct ReservationView {
    name: String,
    /// The queue that has the nodes; null: maintenance.
    queue: Option<String>,
    /// planned, open or over.
    phase: String,
    /// Start of the open window, else of the next one, else of the last one.
    start_unix_ms: u64,
    end_unix_ms: u64,
    /// From one start to the next; null: there is one.
    every_ms: Option<u64>,
    nodes: String,
    gpus: u64,
    keep_empty_ms: u64,
    evicts: bool,
    /// How many windows have opened.
    windows: u64,
    /// How many of them lacked nodes.
    breaches: u64,
    /// What was missing the last time, or would be missing now.
    missing: Option<String>,
}

impl CalendarView {
    pub(crate) fn new(list: &ListReservationsResponse) -> CalendarView {
        let mut reservations: Vec<_> = list.reservations.iter().map(ReservationView::new).collect();
        reservations.sort_by_key(|one| one.start_unix_ms);
        let clock_task = words::some_text(&list.clock_task);
        CalendarView { reservations, unix_ms: list.unix_ms, clock_task, index: list.index }
    }

    /// `: n[1-8] (64 GPUs) from Sun 2026-12-20 22:00 UTC (23:00 in Europe/Berlin) for 8h, again every 1d`.
    pub(crate) fn said_of(&self, name: &str, zone: &TimeZone) -> Option<String> {
        let one = self.reservations.iter().find(|one| one.name == name)?;
        let again = one.every_ms.map(|ms| {
            let shift = moment::shift(one.start_unix_ms, zone);
            let shift = shift.map_or_else(String::new, |shift| format!("; {shift}"));
            format!(", again every {}{shift}", duration_text(ms))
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
}

impl ReservationView {
    fn new(one: &Reservation) -> ReservationView {
        let spec = one.spec.clone().unwrap_or_default();
        let names = one.cells.iter().flat_map(|cell| hostlist::expand(&cell.nodes));
        let names: Vec<String> = names.flatten().collect();
        ReservationView {
            name: spec.name,
            queue: words::some_text(&spec.queue),
            phase: one.phase.clone(),
            start_unix_ms: one.start_unix_ms,
            end_unix_ms: one.end_unix_ms,
            every_ms: words::some(spec.every_ms),
            nodes: hostlist::compress(&names),
            gpus: one.gpus,
            keep_empty_ms: spec.keep_empty_ms,
            evicts: spec.evicts,
            windows: one.windows,
            breaches: one.breaches,
            missing: words::some_text(&one.missing),
        }
    }

    /// Whether a window of it is open at some time from then until then.
    fn is_open(&self, from_ms: u64, until_ms: u64) -> bool {
        let length_ms = self.end_unix_ms - self.start_unix_ms;
        let late_ms = from_ms.saturating_sub(self.start_unix_ms);
        let start_ms =
            self.start_unix_ms + self.every_ms.map_or(0, |every| late_ms / every * every);
        let opens = |start_ms: u64| start_ms < until_ms && from_ms < start_ms + length_ms;
        self.phase != "over"
            && (opens(start_ms) || self.every_ms.is_some_and(|every| opens(start_ms + every)))
    }
}

/// `calendar`.
pub(crate) fn show(view: &CalendarView, Style { wide, colour }: Style) -> Printable {
    if view.reservations.is_empty() {
        return "Nothing is reserved. Reserve nodes with `rowen calendar reserve NAME`.".into();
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
            if one.is_open(from_ms, from_ms + column_ms) { '█' } else { '·' }
        };
        let bar: String = (0..columns * marks).map(column).collect();
        lines.push(format!("{:label$}  {bar}", one.name));
    }
    Printable::lines(lines)
}
