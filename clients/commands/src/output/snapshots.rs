//! Snapshot tests that render each resource's samples as text, wide text and JSON. Each rendering is one file in
//! `snapshots/`.

use expect_test::expect_file;
use rowen_views::{
    CalendarView, FillerListView, FillerView, HealthView, InventoryView, JobListView, JobSpecView,
    JobView, NodeListView, NodeView, OccupancyView, PlanView, StatusView, WhatIfView, WhyView,
};

use super::job_columns;
use super::style::Style;
use super::{
    calendar, fabric, filler, health, inventory, job, node, plan, samples, status, whatif,
};

pub(super) const PLAIN: Style = Style { wide: false, colour: false };
pub(super) const WIDE: Style = Style { wide: true, colour: false };
const COLOURED: Style = Style { wide: false, colour: true };

/// Compares with `snapshots/NAME`; escape characters are written as `^`.
pub(super) fn check(name: &str, text: &str) {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/output/snapshots");
    expect_file![path.join(name)].assert_eq(&(text.replace('\x1b', "^") + "\n"));
}

fn check_json(name: &str, view: &impl serde::Serialize) {
    check(name, &serde_json::to_string_pretty(view).unwrap());
}

fn job_list() -> JobListView {
    JobListView { jobs: samples::jobs().iter().map(JobView::new).collect(), index: 42 }
}

fn node_list() -> NodeListView {
    NodeListView { nodes: samples::nodes().iter().map(NodeView::new).collect(), index: 42 }
}

fn filler_list() -> FillerListView {
    FillerListView { fillers: vec![FillerView::new(&samples::filler())], index: 42 }
}

#[test]
fn jobs() {
    let list = job_list();
    check("job-list.txt", &job_columns::list(&list.jobs, &[], samples::NOW_MS, PLAIN));
    check("job-list-wide.txt", &job_columns::list(&list.jobs, &[], samples::NOW_MS, WIDE));
    let ended: Vec<JobView> = samples::jobs()
        .iter()
        .map(JobView::new)
        .filter(|job| job.ended_unix_ms.is_some())
        .collect();
    check("job-history.txt", &job_columns::history(&ended, &[], false));
    check("job-list-colour.txt", &job_columns::list(&list.jobs, &[], samples::NOW_MS, COLOURED));
    check_json("job-list.json", &list);
    let empty = JobListView { jobs: vec![], index: 0 };
    assert_eq!(&*job_columns::list(&empty.jobs, &[], 0, WIDE), "No jobs.");
}

#[test]
fn one_job() {
    for (at, name) in ["running", "queued", "failed"].into_iter().enumerate() {
        let view = JobView::new(&samples::jobs()[at]);
        check(&format!("job-show-{name}.txt"), &job::show(&view, samples::NOW_MS, false));
    }
}

#[test]
fn a_running_array_has_the_gang_of_one_task() {
    let mut job = samples::running_job();
    job.tasks.clear();
    job.array = Some(rowen_api::v1::ArrayCounts { running: 3, ..Default::default() });
    let text = job_columns::csv(&[JobView::new(&job)], &[job_columns::Column::Gang], 0);
    assert_eq!(text.lines().nth(1), Some("2×4"));
}

#[test]
fn many_tasks_are_cut() {
    let mut job = samples::running_job();
    let task = job.tasks[0].clone();
    job.tasks = (0..100).map(|rank| rowen_api::v1::Task { rank, ..task.clone() }).collect();
    let text = job::show(&JobView::new(&job), samples::NOW_MS, false);
    assert!(text.contains("… and 36 more"), "{text}");
}

#[test]
fn plans() {
    let view = PlanView::new(&samples::plan(), JobSpecView::new(&samples::job_spec()));
    check("plan-evicts.txt", &plan::plan(&view, PLAIN));
    check("plan-evicts-wide.txt", &plan::plan(&view, WIDE));
    check_json("plan-evicts.json", &view);
    let now = rowen_api::v1::PlanJobResponse {
        fits_now: true,
        victims: vec![],
        start_in_ms: 0,
        ..samples::plan()
    };
    let view = PlanView::new(&now, JobSpecView::new(&samples::job_spec()));
    check("plan-now.txt", &plan::plan(&view, PLAIN));
    let never = rowen_api::v1::PlanJobResponse {
        reason: "no block has 8 GPUs of model H100".into(),
        ..Default::default()
    };
    let view = PlanView::new(&never, JobSpecView::new(&samples::job_spec()));
    assert!(!view.fits());
    check("plan-not.txt", &plan::plan(&view, PLAIN));
}

#[test]
fn whys() {
    let view = WhyView::new(&samples::why());
    check("why.txt", &plan::why(&view, false, samples::NOW_MS, false));
    check_json("why.json", &view);
}

#[test]
fn what_ifs() {
    let view = WhatIfView::new(&samples::what_if());
    check("whatif.txt", &whatif::show(&view, PLAIN));
    check("whatif-wide.txt", &whatif::show(&view, WIDE));
    check_json("whatif.json", &view);
    let nothing = WhatIfView::new(&Default::default());
    let text = whatif::show(&nothing, PLAIN);
    assert!(text.starts_with("No jobs would be affected."), "{text}");
}

#[test]
fn faulty_parts() {
    let view = HealthView::new(&samples::health());
    check("fabric-health.txt", &health::show(&view, false));
    check_json("fabric-health.json", &view);
    let none = HealthView::new(&Default::default());
    assert_eq!(&*health::show(&none, false), "No known faults.");
}

#[test]
fn nodes() {
    let list = node_list();
    check("node-list.txt", &node::list(&list, PLAIN));
    check("node-list-wide.txt", &node::list(&list, WIDE));
    check_json("node-list.json", &list);
    check("node-show.txt", &node::show(&NodeView::new(&samples::one_node()), false));
}

#[test]
fn fillers() {
    let list = filler_list();
    check("filler-list.txt", &filler::list(&list, PLAIN));
    check("filler-list-wide.txt", &filler::list(&list, WIDE));
    check_json("filler-list.json", &list);
    check("filler-show.txt", &filler::show(&list.fillers[0], samples::NOW_MS, false));
}

#[test]
fn what_is_left() {
    let view = InventoryView::new(&samples::inventory(), 120_000);
    check("inventory.txt", &inventory::show(&view, PLAIN));
    check("inventory-wide.txt", &inventory::show(&view, WIDE));
    check_json("inventory.json", &view);
}

#[test]
fn reservations() {
    let view = CalendarView::new(&samples::calendar());
    check("calendar.txt", &calendar::show(&view, PLAIN));
    check("calendar-wide.txt", &calendar::show(&view, WIDE));
    check_json("calendar.json", &view);
    let said = calendar::said_of(&view, "night", &jiff::tz::TimeZone::UTC).unwrap();
    assert!(
        said.contains("n[1-2] (16 GPUs)") && said.ends_with("for 8h, repeating every 1d"),
        "{said}"
    );
}

#[test]
fn cluster() {
    let view = StatusView::new(&samples::status());
    check("status.txt", &status::show(&view, false));
    check("status-colour.txt", &status::show(&view, true));
    check_json("status.json", &view);
    check("fabric-show.txt", &fabric::show(&samples::occupancy(), false));
    let view = OccupancyView::new(&samples::occupancy());
    assert_eq!(serde_json::to_value(&view).unwrap()["unix_ms"], samples::NOW_MS);
}

#[test]
fn yaml_reads_back_as_the_same() {
    let view = job_list();
    let yaml = serde_saphyr::to_string(&view).unwrap();
    let back: serde_json::Value = serde_saphyr::from_str(&yaml).unwrap();
    assert_eq!(back, serde_json::to_value(&view).unwrap());
}
