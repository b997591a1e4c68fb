//! Tests the parser with the fuzz corpus, with generated exports in every format, and with damaged exports.

use rand_xoshiro::{
    SplitMix64,
    rand_core::{RngCore, SeedableRng},
};

use super::*;

const PARSABLE: &str = include_str!("../../../../fuzz/corpus/sacct/parsable");
const FIXED_WIDTH: &str = include_str!("../../../../fuzz/corpus/sacct/fixed-width");
const HISTORY: &str = include_str!("../../../../fuzz/corpus/sacct/history");

/// Compares the ID, GPUs, wait in seconds and run time in seconds of each run, and the skipped rows.
fn check(text: &str, runs: &[(&str, u32, u64, u64)], skipped: [u64; 4]) {
    let accounting = read_accounting(text).unwrap();
    let wait_s = |run: &Run| (run.start_ms - run.ready_ms) / 1_000;
    let found = accounting.runs.iter();
    let found = found.map(|run| (&*run.id, run.gpus, wait_s(run), run.duration_ms / 1_000));
    assert_eq!(found.collect::<Vec<_>>(), runs);
    let Skipped { steps, without_gpus, never_ran, duplicates, .. } = accounting.skipped;
    assert_eq!([steps, without_gpus, never_ran, duplicates], skipped);
    assert!(is_accounting(text));
}

#[test]
fn every_row_is_a_run_or_is_counted() {
    let runs = [("7", 8, 600, 93_600), ("9_1", 2, 0, 3_600), ("9_1", 2, 300, 1_200)];
    check(PARSABLE, &runs, [1, 1, 1, 0]);
    check(&format!("$ sacct -P\n{PARSABLE}\n{PARSABLE}"), &runs, [2, 2, 2, 3]);
    check(FIXED_WIDTH, &[("7", 8, 0, 7_200)], [1, 0, 0, 0]);
    check(HISTORY, &[("1", 8, 600, 3_600)], [0, 1, 1, 0]);
    let array = HISTORY.replace("nodes", "nodes,attempt").replace("60000,0,", "60000,9,,0");
    assert_eq!(read_accounting(&array).unwrap().skipped.arrays, 1);
    let name =
        "JobID|JobName|Submit|ElapsedRaw|AllocTRES\n1|\"a|b|1772438400|5|gres/gpu:a=1,gres/gpu:b=2";
    check(name, &[("1", 3, 0, 5)], [0; 4]);
}

#[test]
fn cells_can_contain_the_delimiter_and_line_breaks() {
    let header =
        "JobID|JobName|Submit|Constraints|ElapsedRaw|ReqTRES|AllocTRES|NodeList|SubmitLine";
    let row = "1|NAME|1772438400|CHOICE|5|cpu=1,gres/gpu=1|cpu=2,gres/gpu=4,node=2|n[1,3]|COMMAND";
    for delimiter in ["|", "|;", "||", "^|^", " | ", "@", "<sep>", ",", ";", "\t"] {
        let divided = format!("a{delimiter}b");
        let cells = [
            ["a", "a", "a"],
            [&*divided, "a", "a"],
            ["a", &*divided, "a"],
            ["a", "a", &*divided],
            [&*divided, &*divided, &*divided],
            ["a\nb", "a", "sbatch --wrap cd\n\nls"],
        ];
        // In a CSV file, a line break needs quotes.
        let count = if [";", "\t"].contains(&delimiter) { 5 } else { 6 };
        for [name, choice, command] in &cells[..count] {
            for end in ["", delimiter] {
                let line = |line: &str| line.replace('|', delimiter) + end + "\n";
                let row = line(row).replace("NAME", name).replace("CHOICE", choice);
                let row = row.replace("COMMAND", command);
                let text = format!("{}{row}2{}", line(header), &row[1..]);
                check(&text, &[("1", 4, 0, 5), ("2", 4, 0, 5)], [0; 4]);
                assert_eq!(read_accounting(&text).unwrap().runs[1].node_list, "n[1,3]", "{text}");
            }
        }
    }
    // As in `sacct -o ALL`, free text precedes the ID and ends the row.
    let line = |id: u32, choice: &str| {
        format!("{choice}|gres/gpu=1|{id}|5|1772438400|-C {choice}|/home\n")
    };
    let rows = [line(1, "a"), line(2, "a|b"), line(3, "a|b|c")].concat();
    let text = format!("Constraints|AllocTRES|JobID|ElapsedRaw|Submit|SubmitLine|WorkDir\n{rows}");
    check(&text, &[("1", 1, 0, 5), ("2", 1, 0, 5), ("3", 1, 0, 5)], [0; 4]);
    let truncated = format!("{header}\n1|a\n{row}\n");
    assert!(read_accounting(&truncated).unwrap_err().to_string().contains("line 2: row:"));
}

#[test]
fn unambiguous_time_formats_are_read() {
    let formats = [
        "2026/03/02 08:00:00",
        "02.03.2026 08:00:00",
        "2 Mar 2026 08:00:00",
        "Mon Mar  2 08:00:00 2026",
    ];
    assert_eq!(formats.map(values::time_ms), [Some(1_772_438_400_000); 4]);
    assert_eq!(["02/03/2026 08:00:00", "26/03/02 08:00:00"].map(values::time_ms), [None; 2]);
}

#[test]
fn an_error_names_the_cause() {
    let cases = [
        ("1|2026-03-02T08:00:00|00:01:00".to_owned(), "without --noheader"),
        ("JobID|Submit|Elapsed|AllocTRES".to_owned(), "no rows below the header"),
        ("JobID|Submit|Elapsed|AllocTRES\n1.0|||".to_owned(), "without decimals"),
        (PARSABLE.replace("AllocTRES", "MaxRSS"), "missing column AllocTRES"),
        (PARSABLE.replace("gres/gpu", "gres/fpga"), "AccountingStorageTRES"),
        (PARSABLE.replace("2026-03-02T08:10:00", "03/02 08:10"), "line 2: Start: \"03/02 08:10\""),
        (PARSABLE.replace("|a[01-02]", ""), "line 2: row:"),
        (FIXED_WIDTH.replace("node=2", "node=+"), "export with -P"),
    ];
    for (text, expected) in cases {
        let error = read_accounting(&text).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn all_formats_and_column_orders_give_the_same_runs() {
    let formats: [fn(&str) -> String; 5] = [
        |cell| format!("{cell}|"),
        |cell| format!("{cell:>40} "),
        |cell| format!("\"{cell}\";"),
        |cell| format!("{cell}\t"),
        |cell| format!("{cell}|~"),
    ];
    for seed in 0..100 {
        let mut random = SplitMix64::seed_from_u64(seed);
        let mut below = |bound: u64| random.next_u64() % bound;
        let (gpus, wait_s, run_s) = (1 + below(512), below(100_000), 1 + below(500_000));
        let submit_s = 1_700_000_000 + below(100_000_000);
        let time = |seconds: u64| match seed % 3 {
            0 => seconds.to_string(),
            _ => {
                jiff::Timestamp::from_second(seconds as i64).unwrap().strftime("%FT%T").to_string()
            }
        };
        let (days, hours, minutes) = (run_s / 86_400, run_s / 3_600 % 24, run_s / 60 % 60);
        let mut columns = [
            ["JobID".to_owned(), "5+1".to_owned()],
            ["Submit".to_owned(), time(submit_s)],
            ["Start".to_owned(), time(submit_s + wait_s)],
            ["Elapsed".to_owned(), format!("{days}-{hours:02}:{minutes:02}:{:02}", run_s % 60)],
            ["AllocTRES".to_owned(), format!("gres/gpu:x={gpus},gres/gpu={gpus}")],
        ];
        columns.sort_by_cached_key(|_| below(100));
        for (index, format) in formats.iter().enumerate() {
            let line =
                |row: usize| columns.iter().map(|cells| format(&cells[row])).collect::<String>();
            let ruler =
                if index == 1 { format(&"-".repeat(40)).repeat(5) + "\n" } else { String::new() };
            let text = format!("{}\n{ruler}{}\n", line(0), line(1));
            check(&text, &[("5+1", gpus as u32, wait_s, run_s)], [0; 4]);
        }
    }
}

#[test]
fn damaged_exports_are_read_or_rejected() {
    let replacements: Vec<char> = "|,:-+.=\" \n9×é".chars().collect();
    let mut random = SplitMix64::seed_from_u64(1);
    let mut below = |bound: usize| random.next_u64() as usize % bound;
    for sample in [PARSABLE, FIXED_WIDTH, HISTORY].repeat(200) {
        let mut text: Vec<char> = sample.chars().collect();
        for _ in 0..=below(4) {
            let index = below(text.len());
            text[index] = replacements[below(replacements.len())];
        }
        if let Ok(accounting) = read_accounting(&String::from_iter(text)) {
            assert!(accounting.runs.iter().all(|run| run.gpus > 0 && run.ready_ms <= run.start_ms));
        }
    }
}

#[test]
fn mig_slices_are_not_gpus() {
    let slices = "JobID|Submit|ElapsedRaw|AllocTRES\n1|1772438400|5|gres/gpu:1g.10gb=2,gres/gpu=2";
    assert_eq!(read_accounting(slices), Err(AccountingError::OnlySlices));
    let mixed = format!("{slices}\n2|1772438400|5|gres/gpu:a100_3g.40gb=1,gres/gpu:a100=1");
    check(&mixed, &[("2", 1, 0, 5)], [0; 4]);
    let accounting = read_accounting(&mixed).unwrap();
    assert_eq!(accounting.runs[0].model, "a100");
    assert!(accounting.skipped.to_string().ends_with("jobs on MIG slices: 1"));
}
