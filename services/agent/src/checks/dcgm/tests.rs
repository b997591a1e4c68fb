//! Tests the results of diagnostics, in the layouts that `dcgmi/Diag.cpp` of DCGM 3.3 and 4 prints.

use serde_json::{Value, json};

#[track_caller]
fn check(output: &str, has_failed: bool, expect: &str) {
    let verdict = super::read(output, has_failed).unwrap();
    assert_eq!(format!("{} {}", verdict.status.as_str(), verdict.message).trim(), expect);
}

fn result(gpu: Option<u32>, status: &str, error_ids: &[u64]) -> Value {
    let error = |id: &u64| json!({"error_id": id, "warning": format!("error {id}")});
    let mut result =
        json!({"status": status, "warnings": error_ids.iter().map(error).collect::<Value>()});
    if let Some(gpu) = gpu {
        (result["entity_group"], result["entity_id"]) = ("GPU".into(), gpu.into());
    }
    result
}

fn category(category: &str, name: &str, results: &[Value], summary: Value) -> Value {
    json!({"category": category, "tests": [{"name": name, "results": results, "test_summary": summary}]})
}

fn document(categories: &[Value]) -> String {
    format!("{:#}", json!({"DCGM Diagnostic": {"test_categories": categories}}))
}

/// Each line is a heading, or `NAME|CELL`. Long cells are wrapped.
fn table(lines: &[&str]) -> String {
    let mut text = "| Diagnostic | Result |\n+====+====+\n| DCGM Version | 3.3.9 |\n".to_owned();
    for line in lines {
        let Some((mut name, cell)) = line.split_once('|') else {
            text += &format!("|-----  {line}  --------+-----------|\n");
            continue;
        };
        for piece in cell.as_bytes().chunks(45) {
            text += &format!("| {name:25} | {:46} |\n", String::from_utf8_lossy(piece));
            name = "";
        }
    }
    text
}

#[test]
fn a_setting_is_a_warning_in_every_row_that_repeats_it() {
    let software = |first: &[u64], summary: &[u64]| {
        let results = [result(Some(0), "Fail", first), result(Some(1), "Fail", &[])];
        document(&[category("Deployment", "software", &results, result(None, "Fail", summary))])
    };
    for id in super::HARMLESS {
        let expect = format!("warning software on GPU 0: error {id}");
        check(&software(&[id], &[]), true, &expect);
        check(&software(&[id], &[id]), true, &expect);
    }
    check(&software(&[], &[28]), true, "warning software: error 28");
    check(&software(&[29], &[29, 58]), true, "critical software: error 58");
    check(&software(&[29, 58], &[]), true, "critical software on GPU 0: error 58");
    check(&software(&[], &[]), true, "critical software on GPU 0; software on GPU 1");
}

#[test]
fn the_error_of_a_skipped_gpu_does_not_excuse_a_failure() {
    let results = [result(Some(0), "Skip", &[55]), result(Some(1), "Fail", &[])];
    let memory = category("Hardware", "memory", &results, result(None, "Fail", &[55]));
    check(&document(&[memory]), true, "critical memory on GPU 1");
}

#[test]
fn a_gpu_whose_hardware_tests_were_all_skipped_does_not_pass() {
    let test = |kind, name, statuses: [&str; 2], summary| {
        let results = [0, 1].map(|gpu| result(Some(gpu), statuses[gpu as usize], &[]));
        category(kind, name, &results, result(None, summary, &[]))
    };
    let level_1 = || test("Deployment", "software", ["Pass"; 2], "Pass");
    let skipped = || test("Hardware", "memory", ["Skip"; 2], "Skip");
    check(&document(&[level_1()]), false, "ok");
    let expect = "unknown every hardware test was skipped";
    check(&document(&[level_1(), skipped()]), false, &format!("{expect} on GPU 0,1"));
    let pcie = |second| test("Integration", "pcie", ["Pass", second], "Pass");
    check(&document(&[level_1(), skipped(), pcie("Pass")]), false, "ok");
    check(&document(&[level_1(), skipped(), pcie("Skip")]), false, &format!("{expect} on GPU 1"));

    let setting = [result(Some(0), "Fail", &[29])];
    let setting = category("Deployment", "software", &setting, result(None, "Fail", &[]));
    check(&document(&[setting, skipped()]), true, &format!("{expect} on GPU 0,1: error 29"));

    let level_1 = ["Deployment", "Inforom|Pass", "Graphics Processes|Skip", "Hardware"];
    let with = |more: &[&str]| table(&[&level_1[..], more].concat());
    check(&with(&[]), false, "ok");
    check(
        &with(&["GPU Memory|Skip - All", "Warning|ECC is off"]),
        false,
        &format!("{expect}: ECC is off"),
    );
    check(&with(&["GPU Memory|Skip - All", "PCIe|Pass - All"]), false, "ok");
    check(
        &with(&["PCIe|Pass - GPUs: 0, 1", "|Skip - GPU: 2"]),
        false,
        &format!("{expect} on GPU 2"),
    );
    check(
        &with(&["pcie|Pass", "|GPU0: Pass", "|GPU1: Skip"]),
        false,
        &format!("{expect} on GPU 1"),
    );
    check(&with(&["pcie|Pass", "|GPU0: Pass", "cpu_eud|Skip", "|CPU0: Skip"]), false, "ok");
}

#[test]
fn a_table_reports_the_whole_cause() {
    // The shifts put a space before, at and after the end of a row.
    for shift in 0..12 {
        let cause = format!(
            "GPU {} had uncorrectable memory errors and row remapping failed, so drain it",
            "0".repeat(shift + 1)
        );
        let [warning, of_gpu, error] =
            ["Warning", "Warning: GPU0", "Error"].map(|name| format!("{name}|{cause}"));
        let dcgm_3 =
            table(&["GPU Memory|Fail - GPU: 0", "|Warn - GPU: 1", &warning, "Info|retried"]);
        check(&dcgm_3, true, &format!("critical GPU Memory: Fail - GPU: 0: {cause}"));
        let dcgm_4 = table(&["memory|Fail", "|GPU0: Fail", &of_gpu, "|GPU1: Pass"]);
        check(&dcgm_4, true, &format!("critical memory: GPU0: Fail: {cause}"));
        check(
            &table(&["Row Remap|Pass", &error]),
            false,
            &format!("unknown Row Remap: Pass: {cause}"),
        );
        check(
            &table(&["Deployment", "Row Remap|Skip", &error]),
            true,
            &format!("unknown Row Remap: Skip: {cause}"),
        );
    }
    check(&table(&["Denylist|Pass", "Inforom|Fail"]), true, "critical Inforom: Fail");
    check("| Error | GPU 0 is lost |", true, "unknown Error: GPU 0 is lost");
}
