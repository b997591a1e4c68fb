//! Checks that no command prints without escaping. Clippy already rejects `println!` and `eprintln!`.

use std::{fs, path::Path};

/// Calls that can print unescaped text.
const CALLS: [&str; 5] = ["io::stdout", "io::stderr", "stdout()", "stderr()", "already_escaped("];

/// The files that may use them, and why that is safe.
const REVIEWED: [(&str, &str); 12] = [
    ("clients/commands/src/demo/mod.rs", "it only tests for a terminal"),
    ("clients/commands/src/demo/screen.rs", "it shows only the demo's own cluster"),
    ("clients/commands/src/guard/flags.rs", "it only tests for a terminal"),
    ("clients/commands/src/logging.rs", "its formatters escape each event"),
    ("clients/commands/src/output/bypasses.rs", "this test"),
    ("clients/commands/src/output/cells.rs", "it escapes the names in each row"),
    ("clients/commands/src/output/ledger.rs", "it appends bars to the lines of an escaped table"),
    ("clients/commands/src/output/mod.rs", "it only tests for a terminal"),
    ("clients/commands/src/output/table.rs", "it escapes each cell"),
    ("clients/commands/src/verbs/log_sink.rs", "task logs are printed unchanged"),
    ("clients/commands/src/verbs/report.rs", "it only tests for a terminal"),
    ("clients/terminal/src/print.rs", "it accepts only escaped text"),
];

fn find(root: &Path, directory: &Path, found: &mut Vec<String>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            find(root, &path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path).unwrap();
            let uses = CALLS.iter().any(|call| source.contains(call));
            if uses && !path.ends_with("clients/terminal/src/printable.rs") {
                found.push(path.strip_prefix(root).unwrap().display().to_string());
            }
        }
    }
}

#[test]
fn only_reviewed_files_bypass_the_escaper() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
    let mut found = Vec::new();
    for directory in [
        "clients/commands/src",
        "clients/client/src",
        "clients/terminal/src",
        "common/spec/src",
        "common/views/src",
    ] {
        find(root, &root.join(directory), &mut found);
    }
    found.sort();
    assert_eq!(
        found,
        REVIEWED.map(|(file, _)| file),
        "print with `Output::emit`, `line` or `note`"
    );
}
