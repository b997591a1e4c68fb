//! Tests named contexts with two clusters, and the file that stores them.

use std::{fs, os::unix::process::CommandExt as _, path::Path, process::Command};

use crate::rig::{Dev, ROWEN, free_addr, shared, text};

/// Runs a line such as `A=b squeue -h` with its contexts in `home`, checks the exit code, and returns all output.
fn run(home: &Path, code: i32, line: &str) -> String {
    let mut command = Command::new(ROWEN);
    command.current_dir(home).env_clear().env("HOME", home).env("PATH", "/usr/bin:/bin");
    command.envs(line.split(' ').map_while(|word| word.split_once('=')));
    let mut words = line.split(' ').skip_while(|word| word.contains('='));
    let output = command.arg0(words.next().unwrap()).args(words).output().unwrap();
    let all = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{line}: {all}");
    all
}

#[test]
fn contexts_switch_between_clusters() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let home = folder.path();
    let ok = |line: &str| run(home, 0, line);
    let a = Dev::start(&home.join("a"), 1);
    ok(&format!("rowen context set a --addr {}", a.addr));
    ok("rowen context use a");
    let config = home.join(".config").display().to_string();
    let b = Dev::start_with_env(&home.join("b"), 1, &[("XDG_CONFIG_HOME", config.as_str())]);
    ok(&format!("rowen context set b --addr {}", b.addr));

    run(home, 3, "rowen submit --name in-a --workers 99 -- true");
    assert_eq!(ok("sbatch -M b --parsable --hold -J in-b --wrap true"), "1;b");
    let list_in_task = format!("--env XDG_CONFIG_HOME={config} -- {ROWEN} queue");
    for (line, job) in [
        ("rowen queue", "in-a"),
        ("squeue", "in-a"),
        ("squeue -M all", "in-a"),
        ("squeue -M b", "in-b"),
        ("SLURM_CLUSTERS=b squeue", "in-b"),
        ("ROWEN_CONTEXT=b squeue", "in-b"),
        (&format!("ROWEN_ADDR={} rowen queue", b.addr), "in-b"),
        (&format!("ROWEN_ADDR={} ROWEN_TOKEN=x rowen queue --context b", a.addr), "in-b"),
        (&format!("ROWEN_ADDR={} salloc -M b {ROWEN} queue", a.addr), "in-b"),
        (&format!("srun -M b {ROWEN} queue"), "in-b"),
        (&format!("rowen submit --context b --follow {list_in_task}"), "in-b"),
    ] {
        let output = ok(line);
        assert!(output.contains(job) && !output.contains("ignored"), "{line}: {output}");
    }
    run(home, 1, "scancel -M typo 1");
    let script = home.join("for-b.sh");
    fs::write(&script, "#!/bin/sh\n#SBATCH --clusters=b\ntrue\n").unwrap();
    let submit = format!("rowen submit --hold {}", script.display());
    run(home, 2, &submit);
    ok(&format!("{submit} --context b"));
    ok(&format!("ROWEN_CONTEXT=b {submit}"));
    assert!(!ok("rowen queue").contains("for-b"));
    run(home, 2, "rowen cancel 1 --context typo");

    // The clusters reject this login, which shows where it is sent.
    let logins = home.join(".config/rowen/logins.json");
    let login = r#"{"token": "rowen_x", "expires_unix_ms": 99999999999999, "by_tls": false}"#;
    fs::write(&logins, format!(r#"{{"a@{}": {login}}}"#, a.addr)).unwrap();
    ok(&format!("rowen context set twin --addr {}", a.addr));
    run(home, 4, "rowen queue");
    ok("rowen queue --context twin");
    ok(&format!("rowen queue --addr {}", a.addr));
    ok(&format!("rowen context set a --addr {}", b.addr));
    assert_eq!(fs::read_to_string(&logins).unwrap(), "{}");
    a.stop();
    b.stop();
}

#[test]
fn the_file_keeps_no_foreign_credentials_and_is_not_overwritten_when_damaged() {
    let folder = tempfile::tempdir().unwrap();
    let home = folder.path();
    let set = format!("rowen context set a --addr {}", free_addr());
    run(home, 2, "rowen context set a");
    run(home, 2, &format!("{set} --tls missing"));
    run(home, 2, &format!("{set} --token-file old-token"));
    fs::write(home.join("old-token"), "rowen_x\n").unwrap();
    assert!(run(home, 0, &format!("{set} --token-file old-token")).contains("/old-token"));
    assert!(!run(home, 0, &format!("ROWEN_TLS=old-tls {set}")).contains("old-"));
    run(home, 1, "rowen context use b");
    run(home, 0, "rowen context use a");
    run(home, 0, "rowen context remove a");
    assert!(!run(home, 0, &set).contains('*'));

    let file = home.join(".config/rowen/contexts.json");
    let (target, content) = (home.join("dotfile"), fs::read_to_string(&file).unwrap());
    fs::remove_file(&file).unwrap();
    std::os::unix::fs::symlink(&target, &file).unwrap();
    fs::write(&target, format!("\u{feff}{content}")).unwrap();
    run(home, 0, "rowen context use a");
    assert!(fs::read_to_string(&target).unwrap().contains(r#""current": "a""#));
    fs::write(&file, content.replace("token_file", "token-file")).unwrap();
    assert!(run(home, 2, "rowen queue --context a").contains("token-file"));
    fs::write(&file, "{").unwrap();
    assert!(run(home, 2, "rowen queue --context a").contains("contexts.json"));
    run(home, 1, &set);
    run(home, 0, "rowen version");
    assert_eq!(fs::read_to_string(&file).unwrap(), "{");
}
