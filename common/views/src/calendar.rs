//! Reservations of nodes.

use rowen_api::v1::{ListReservationsResponse, Reservation};
use rowen_topology::hostlist;
use schemars::JsonSchema;
use serde::Serialize;

use crate::{some, some_text};

/// The reservation calendar.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CalendarView {
    /// The reservations, ordered by start time.
    pub reservations: Vec<ReservationView>,
    /// The cluster's current time.
    pub unix_ms: u64,
    /// The action that an operator must take to correct the cluster's clock. Null if none is needed.
    pub clock_task: Option<String>,
    /// The Raft log index of the state that was read.
    pub index: u64,
}

impl CalendarView {
    /// Converts the protocol message.
    pub fn new(list: &ListReservationsResponse) -> CalendarView {
        let mut reservations: Vec<_> = list.reservations.iter().map(ReservationView::new).collect();
        reservations.sort_by_key(|one| one.start_unix_ms);
        let clock_task = some_text(&list.clock_task);
        CalendarView { reservations, unix_ms: list.unix_ms, clock_task, index: list.index }
    }
}

/// A reservation of nodes for one time window or for a recurring window.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ReservationView {
    /// The reservation's name.
    pub name: String,
    /// The queue that may use the nodes. Null for a maintenance reservation.
    pub queue: Option<String>,
    /// One of `planned`, `open` or `over`.
    pub phase: String,
    /// The start of the open window, or else of the next window, or else of the last window.
    pub start_unix_ms: u64,
    /// The end of that window.
    pub end_unix_ms: u64,
    /// The interval between the starts of windows. Null if the reservation does not repeat.
    pub every_ms: Option<u64>,
    /// The reserved nodes, as a host list.
    pub nodes: String,
    /// The number of reserved GPUs.
    pub gpus: u64,
    /// How long after a window starts fillers are kept off its unused GPUs.
    pub keep_empty_ms: u64,
    /// Whether jobs without a time limit may use the nodes until a window starts, and are then evicted.
    pub evicts: bool,
    /// The number of windows that have opened.
    pub windows: u64,
    /// The number of windows in which some of the reserved capacity was unavailable.
    pub breaches: u64,
    /// The capacity that was unavailable most recently, or that would be unavailable now.
    pub missing: Option<String>,
}

impl ReservationView {
    fn new(one: &Reservation) -> ReservationView {
        let spec = one.spec.clone().unwrap_or_default();
        let names = one.cells.iter().flat_map(|cell| hostlist::expand(&cell.nodes));
        let names: Vec<String> = names.flatten().collect();
        ReservationView {
            name: spec.name,
            queue: some_text(&spec.queue),
            phase: one.phase.clone(),
            start_unix_ms: one.start_unix_ms,
            end_unix_ms: one.end_unix_ms,
            every_ms: some(spec.every_ms),
            nodes: hostlist::compress(&names),
            gpus: one.gpus,
            keep_empty_ms: spec.keep_empty_ms,
            evicts: spec.evicts,
            windows: one.windows,
            breaches: one.breaches,
            missing: some_text(&one.missing),
        }
    }
}
