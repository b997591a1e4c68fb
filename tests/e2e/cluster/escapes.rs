//! Tests that hostile text in any user-controlled field is escaped before it reaches another user's terminal.

use std::{fs, process::Output};

use serde_json::{Value, json};

use super::group::Group;
use crate::rig::{shared, wait};

/// Some fields reject control characters but accept bidirectional overrides.
const HOSTILE: [&str; 2] =
    ["EVIL\x1b[8m\x07\x7f\u{9b}\u{202e}\rFORGED\nFORGED", "EVIL\u{202e}\u{2066}"];

/// Commands that store a user's text, which replaces `@@`. `@n` is the index of the text. A command may reject the text.
const WRITES: [&str; 25] = [
    "submit --hold --name @@ -- true",
    "submit --hold --queue @@ -- true",
    "submit --hold --set tenant=@@ -- true",
    "submit --hold --name env --env A=@@ -- echo @@",
    "submit --hold --name key --env @@=a -- true",
    "submit --hold --name image --container @@ -- true",
    "submit --name model --set resources.gpu_model=@@ -- true",
    "submit --name nodes --nodes @@ -- true",
    "submit --wait --name launch@n -g 0 -- @@",
    "node cordon n2 --reason @@",
    "node drain n3 --reason @@",
    "node show @@",
    "fabric health set down gpu:n2/@n --reason @@",
    "queue set @@",
    "queue set q --tenant @@",
    "calendar reserve @@ --nodes n1 --start +9d --for 1h",
    "token create @@ --role viewer",
    "token create t@n --role viewer --user @@",
    "token create u@n --role viewer --tenant @@",
    "secret remove @@",
    "market set --seller @@",
    "price set @@ --kind on-demand --per-gpu-hour 1",
    "buyer set @@ --credit 1",
    "buyer correct acme 1 --reason @@",
    "job show @@",
];

/// Commands that display them. Each runs in every output format.
const READS: [&str; 26] = [
    "job list --all",
    "job history",
    "job show launch0",
    "job show file0",
    "job script script0",
    "why launch0",
    "filler list",
    "filler show f0",
    "filler story f0",
    "node list",
    "node show n2",
    "node show n3",
    "fabric show",
    "fabric health list",
    "queue list",
    "calendar",
    "inventory",
    "status",
    "token list",
    "price list",
    "buyer list",
    "lease list",
    "lease show 1",
    "invoice --tenant acme",
    "invoice --tenant acme --focus 1.4",
    "usage export",
];

/// Returns standard output, after checking it and standard error.
fn checked(what: &str, output: &Output) -> String {
    let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    // A script's own line breaks are kept.
    let has_own_lines = what.starts_with("job script");
    for text in [&out, &err] {
        assert_safe(what, text, has_own_lines);
    }
    out.into_owned()
}

fn assert_safe(what: &str, text: &str, has_own_lines: bool) {
    let is_raw = |c: char| c.is_control() && c != '\n' || ['\u{202e}', '\u{2066}'].contains(&c);
    assert!(!text.contains(is_raw), "{what}: {text:?}");
    assert!(has_own_lines || !text.contains("\nFORGED"), "{what}: {text:?}");
}

fn plant(group: &Group, index: usize, text: &str) {
    let run = |words: &[&str]| {
        let output = group.rowen(words);
        checked(&words[..2].join(" "), &output);
        output.status.success()
    };
    for write in WRITES {
        let fill = |word: &str| word.replace("@n", &index.to_string()).replace("@@", text);
        let words: Vec<String> = write.split(' ').map(fill).collect();
        let output = group.rowen(&words.iter().map(String::as_str).collect::<Vec<_>>());
        checked(write, &output);
    }
    let file = |name: &str, contents: String| {
        let path = group.folder.join(name);
        fs::write(&path, contents).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let job = json!({
        "name": format!("file{index}"), "hold": true, "command": ["echo", text], "env": {"A": text},
        "working_dir": format!("/{text}"),
    });
    assert!(run(&["submit", "--parsable", &file("job.json", job.to_string())]));
    for field in ["output", "error"] {
        let job =
            json!({"name": field, "hold": true, "command": ["true"], field: format!("/{text}")});
        run(&["submit", &file("job.json", job.to_string())]);
    }
    let script = format!("#!/bin/sh\n#SBATCH --hold -J script{index}\necho '{text}'\n");
    run(&["submit", &file("job.sbatch", script)]);
    let filler = json!({
        "name": format!("f{index}"), "model": text, "command": [text], "env": {"A": text},
        "working_dir": format!("/{text}"), "instances": {"max": 1},
    });
    assert!(run(&["filler", "deploy", &file("filler.json", filler.to_string())]));
    let quoted = group.json(&["quote", "--shape", "1xnode", "--for", "1h", "--start", "+2d"]);
    let (quote, tag) =
        (quoted["quote"]["body"]["quote"].as_str().unwrap(), format!("{text}={text}"));
    run(&["lease", "buy", quote, "--tenant", "acme", "--name", text, "--tag", &tag]);
}

#[test]
fn hostile_text_is_escaped_in_all_output() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(4);
    group.ok(&["price", "set", "H100", "--kind", "reserved", "--per-gpu-hour", "1"]);
    group.ok(&["buyer", "set", "acme", "--credit", "1000"]);
    for (index, text) in HOSTILE.into_iter().enumerate().rev() {
        plant(&group, index, text);
    }
    wait("the filler to fail", 20, || {
        group.poll().filler("f0")["failure"].is_object().then_some(())
    });

    let mut showing = Vec::new();
    for read in READS {
        for format in ["table", "wide", "csv", "json", "yaml"] {
            let words: Vec<&str> = read.split(' ').chain(["-o", format]).collect();
            let output = group.rowen(&words);
            let printed = checked(&words.join(" "), &output);
            assert!(output.status.success(), "{words:?}: {output:?}");
            if printed.contains("EVIL") && !showing.contains(&read) {
                showing.push(read);
            }
        }
    }
    assert!(showing.len() >= 15, "too little hostile text was stored: {showing:?}");

    let job = group.json(&["job", "show", "file0"]);
    assert_eq!(job["spec"]["command"][1], HOSTILE[0]);
    let yaml: Value =
        serde_saphyr::from_str(&group.ok(&["job", "show", "file0", "-o", "yaml"])).unwrap();
    assert_eq!(yaml, job);
    for log in ["replica-1", "n1", "n2", "n3", "n4"] {
        assert_safe(
            log,
            &fs::read_to_string(group.folder.join(format!("{log}.log"))).unwrap(),
            false,
        );
    }
}

#[test]
fn task_logs_are_not_escaped() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let job = group.submit(&["--", "printf", r"a\033[31mb\n"]);
    group.wait_state(&job, "completed");
    assert_eq!(group.ok(&["logs", &job]), "a\x1b[31mb");
}
