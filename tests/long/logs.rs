//! Tests long logs and slow readers.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::rig::{Dev, ROWEN, alone, text};

const LINES: usize = 800_000;
/// How long a pager pauses. It is longer than the heartbeat timeout.
const PAUSE: Duration = Duration::from_secs(10);

#[test]
fn a_long_log_arrives_complete_or_says_what_is_gone() {
    let _alone = alone(); // Reading the logs saturates the CPU.
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("data"), 1);
    let script = format!("seq -f 'line %.0f' {LINES}");
    let id = dev.submit(0, &["--name", "long", "-g", "1", "--", "sh", "-c", &script]);
    dev.wait_state(&id, "completed");
    let read = |how: &[&str]| {
        let mut pager = Command::new(ROWEN);
        pager.args([&["logs", &id], how].concat()).env("ROWEN_ADDR", &dev.addr);
        let mut pager = pager.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(pager.stdout.take().unwrap()).lines().map(Result::unwrap);
        (pager, lines)
    };
    // More readers than the window of one connection has room for.
    let mut pagers = [&[][..], &["-f"], &["--stdout"], &["--tail", "800000"]].map(read);
    for (_, lines) in &mut pagers {
        assert_eq!(lines.next().unwrap(), "line 1");
    }
    std::thread::sleep(PAUSE);
    let last = dev.rowen(&["logs", &id, "--tail", "1"]);
    assert_eq!(text(&last.stdout), format!("line {LINES}"), "others read meanwhile");
    assert_eq!(dev.json(&["node", "show", "node1"])["state"], "up", "heartbeats go on");
    for (mut pager, lines) in pagers {
        let mut count = 1;
        for line in lines {
            count += 1;
            assert_eq!(line, format!("line {count}"));
        }
        let mut said = String::new();
        pager.stderr.take().unwrap().read_to_string(&mut said).unwrap();
        assert_eq!((count, said.as_str()), (LINES, ""));
        assert!(pager.wait().unwrap().success());
    }
    says_what_is_gone(&dev);
    dev.stop();
}

/// This log is longer than what is kept of it.
fn says_what_is_gone(dev: &Dev) {
    let script = format!("seq -f '%.0f {}' {LINES}", "x".repeat(140));
    let id = dev.submit(0, &["--name", "longer", "-g", "1", "--", "sh", "-c", &script]);
    dev.wait_state(&id, "completed");
    let all = dev.rowen(&["logs", &id]);
    assert!(all.status.success());
    let number = |line: &str| line.split(' ').next().unwrap().parse::<usize>().unwrap();
    let kept: Vec<usize> = text(&all.stdout).lines().map(number).collect();
    let seam = kept.windows(2).position(|two| two[1] != two[0] + 1).unwrap();
    let (before, after) = (kept[seam], kept[seam + 1]);
    assert_eq!((kept[0], kept.last()), (1, Some(&LINES)));
    assert_eq!(kept.len(), before + LINES + 1 - after, "there is one gap");
    let gone = after - before - 1;
    let said = text(&all.stderr);
    assert!(
        said.starts_with(&format!("rowen: {gone} lines of stdout were truncated here")),
        "{said}"
    );
    let tail = dev.rowen(&["logs", &id, "--tail", "1000"]);
    assert_eq!((text(&tail.stdout).lines().count(), text(&tail.stderr)), (1_000, String::new()));
    let json = text(&dev.rowen(&["logs", &id, "-o", "json"]).stdout);
    let place = json.lines().nth(seam + 1).unwrap();
    let place: serde_json::Value = serde_json::from_str(place).unwrap();
    assert_eq!((&place["stream"], &place["gone"]["lines"]), (&"rowen".into(), &gone.into()));
}
