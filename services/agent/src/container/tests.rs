//! Tests the command line of each container runtime, and the detection of runtime errors.

use expect_test::{Expect, expect};

use super::*;

fn env(pairs: &[(&str, &str)]) -> Env {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// The runtime's additional variables and its command line, for a task with one GPU whose job sets PATH.
fn wrapped(runtime: &str, gpus: &[&str]) -> String {
    let container = Container {
        image: "image".into(),
        runtime: Some(Runtime::open(runtime).unwrap()),
        gpus: gpus.iter().map(|gpu| (*gpu).to_owned()).collect(),
        own: env(&[("PATH", "/opt/bin")]),
        ..Container::default()
    };
    let task = env(&[("KEY", "a {image}"), ("PATH", "/bin"), ("HOME", "/home/ann"), ("f%%", "()")]);
    let folders = vec!["/tasks/1".into(), "/home/ann/x".into()];
    let place = Place {
        dir: Path::new("/home/ann/x").into(),
        config: "/t/pyxis.conf".into(),
        folders,
        enter: "/tasks/1/enter".into(),
        home: Some("/home/ann".into()),
        devices: vec!["/dev/infiniband".into()],
        rootless: Some((1000, 100)),
    };
    let command = ["python", "a b.py"].map(str::to_owned);
    let (words, outer) = container.wrap(&command, &task, &place).unwrap();
    let more = outer.iter().filter(|(name, _)| !task.contains_key(*name));
    let more = more.map(|(name, value)| format!("{name}={value}\n")).collect::<String>();
    more + &words.join("\n") + "\n"
}

#[test]
fn each_runtime_has_a_complete_command_line() {
    let check = |runtime, gpus: &[&str], expect: Expect| expect.assert_eq(&wrapped(runtime, gpus));
    check(
        "enroot",
        &["GPU-1", "GPU-2"],
        expect![[r#"
        NVIDIA_DRIVER_CAPABILITIES=compute,utility
        NVIDIA_VISIBLE_DEVICES=GPU-1,GPU-2
        SLURM_MPI_TYPE=none
        enroot
        start
        --rc=/tasks/1/enter
        --mount=/tasks/1:/tasks/1:none:x-create=auto,rbind
        --mount=/home/ann/x:/home/ann/x:none:x-create=auto,rbind
        --env=KEY
        --env=PATH=/opt/bin
        image
        /home/ann/x
        python
        a b.py
    "#]],
    );
    check(
        "enroot",
        &[],
        expect![[r#"
        NVIDIA_DRIVER_CAPABILITIES=compute,utility
        NVIDIA_VISIBLE_DEVICES=void
        SLURM_MPI_TYPE=none
        enroot
        start
        --rc=/tasks/1/enter
        --mount=/tasks/1:/tasks/1:none:x-create=auto,rbind
        --mount=/home/ann/x:/home/ann/x:none:x-create=auto,rbind
        --env=KEY
        --env=PATH=/opt/bin
        image
        /home/ann/x
        python
        a b.py
    "#]],
    );
    check(
        "apptainer",
        &["GPU-1"],
        expect![[r#"
        APPTAINERENV_KEY=a {image}
        APPTAINERENV_PATH=/opt/bin
        apptainer
        exec
        --cleanenv
        --no-eval
        --nv
        --home=/home/ann
        --mount=type=bind,"src=/tasks/1","dst=/tasks/1"
        --mount=type=bind,"src=/home/ann/x","dst=/home/ann/x"
        --pwd=/home/ann/x
        image
        python
        a b.py
    "#]],
    );
    check(
        "podman",
        &["GPU-1", "GPU-2"],
        expect![[r#"
            _CONTAINERS_ROOTLESS_GID=100
            _CONTAINERS_ROOTLESS_UID=1000
            _CONTAINERS_USERNS_CONFIGURED=done
            unshare
            --map-root-user
            --map-auto
            --mount
            --propagation=slave
            podman
            run
            --rm
            --runtime=crun
            --entrypoint=[]
            --cgroups=disabled
            --init
            --network=host
            --ipc=host
            --user=1000:100
            --uidmap=+1000:0:1
            --gidmap=+100:0:1
            --group-add=keep-groups
            --ulimit=host
            --security-opt=label=disable
            --log-driver=none
            --interactive
            --tty=false
            --detach-keys=
            --device=nvidia.com/gpu=GPU-1
            --device=nvidia.com/gpu=GPU-2
            --device=/dev/infiniband
            --mount=type=bind,"src=/tasks/1","dst=/tasks/1"
            --mount=type=bind,"src=/home/ann/x","dst=/home/ann/x"
            --workdir=/home/ann/x
            --env=KEY
            --env=PATH=/opt/bin
            image
            python
            a b.py
        "#]],
    );
}

#[test]
fn runtime_failures_are_distinguished_from_program_failures() {
    let check = |runtime, code, err, expect: Option<&str>| {
        let said = Runtime::open(runtime).unwrap().refusal(code, err);
        assert_eq!(said.as_deref(), expect, "{err}");
    };
    check("apptainer", 255, "INFO: x\nFATAL:   no image\n", Some("no image"));
    check("apptainer", 1, "FATAL: the program's own\n", None);
    check("podman", 125, "Error: no such image\n", Some("no such image"));
    check("enroot", 1, "[ERROR] No such file: /x\n", Some("No such file: /x"));
    check("enroot", 1, "Traceback\n", None);
}

#[test]
fn a_definition_without_an_image_is_rejected() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "# ours\nchroot /image\n{command}\n").unwrap();
    let refused = |name: &str| Runtime::open(name).unwrap_err().to_string();
    assert!(refused(file.path().to_str().unwrap()).contains("must contain {image}"));
    assert!(refused("dokcer").contains("enroot, apptainer or podman"));
}

#[test]
fn syntax_that_would_become_literal_arguments_is_rejected() {
    let open = |line: &str| {
        let text = format!("# A comment.\nrun\n{line}\n{{image}} {{command}}\n");
        Runtime::open_with("file", |_| Ok(text)).map_err(|error| format!("{error:#}"))
    };
    for (line, cause) in [
        ("--nv # GPUs", "trailing comments"),
        ("! 1 Error: # failures", "trailing comments"),
        ("--nv \\", "backslash"),
        (r"--bind=/a\ b", "backslash"),
        (r#"--bind="/a b""#, "quoting"),
        ("--bind '/a'", "quoting"),
        ("--bind=$HOME", "expansion"),
        ("--bind=~/data", "expansion"),
        ("--nv 2>/dev/null", "operators"),
        ("--nv && true", "operators"),
        ("--bind={folders}", "unknown placeholder"),
        ("--bind={folder:cvs}", "unknown format"),
        ("--run={command}", "separate word"),
        ("--bind={folder} --device={gpu}", "repeated"),
        ("--bind={folder} {command}", "repeated"),
        ("! 125, 126 Error:", "failure rule"),
        ("! 125", "failure rule"),
    ] {
        let error = open(line).unwrap_err();
        assert!(error.starts_with("file:3: ") && error.contains(cause), "{line}: {error}");
    }
    for line in [
        "  # it's indented",
        "--label=a#b",
        r#"--entrypoint=["/init"]"#,
        r"--mount=/a\040b",
        "! 1 can't",
    ] {
        assert!(open(line).is_ok(), "{line}");
    }
}

#[test]
fn a_directory_is_mounted_once_and_the_working_directory_is_not_mounted() {
    let runtime = Some(Runtime::open("podman").unwrap());
    let mut container = Container { runtime, dir: "/opt".into(), ..Container::default() };
    container.mount("/data:/data:ro,/home/ann:/home/ann,/data");
    let folders = vec!["/tasks/1".into(), "/home/ann".into()];
    let place = Place {
        dir: Path::new("/home/ann").into(),
        config: "/t/pyxis.conf".into(),
        folders,
        enter: PathBuf::new(),
        home: None,
        devices: Vec::new(),
        rootless: None,
    };
    let (mut words, _) = container.wrap(&[], &Env::new(), &place).unwrap();
    assert_eq!(words[0], "podman", "root needs no user namespace");
    words.retain(|word| word.contains('/'));
    assert_eq!(words[0], r#"--mount=type=bind,"src=/tasks/1","dst=/tasks/1""#);
    let mounts = ["/home/ann:/home/ann:rw", "/data:/data:rw"];
    assert_eq!(words[1..3], mounts.map(|mount| format!("--volume={mount}")));
    assert_eq!(words[3..], ["--workdir=/opt"]);
    container.mount("tmpfs:/scratch");
    assert!(container.wrap(&[], &Env::new(), &place).unwrap_err().contains("must be a path"));
}

#[test]
fn values_are_escaped_in_the_requested_format() {
    let places = BTreeMap::from([("dir", r#"/a,"b" c\"#.to_owned())]);
    assert_eq!(fill("{dir:csv}", &places), r#"/a,""b"" c\"#);
    assert_eq!(fill("{dir:fstab}", &places), r#"/a,"b"\040c\134"#);
}

#[test]
fn every_runtime_gives_the_program_a_tmpdir() {
    let check = |runtime: &Runtime, own: &[(&str, &str)], mounts, expect: &str| {
        let mut container =
            Container { runtime: Some(runtime.clone()), own: env(own), ..Container::default() };
        container.mount(mounts);
        let is_mounted = container.use_tmp_dir(Path::new("/tmp/rowen-1"));
        assert_eq!(container.own["TMPDIR"], expect, "{}", runtime.name);
        assert_eq!(is_mounted, expect == "/tmp/rowen-1");
    };
    for (name, _) in KNOWN {
        let runtime = Runtime::open(name).unwrap();
        check(&runtime, &[], "/data", "/tmp/rowen-1");
        check(&runtime, &[("TMPDIR", "")], "", "/tmp/rowen-1");
        check(&runtime, &[("TMPDIR", "/scratch")], "", "/scratch");
        check(&runtime, &[], "/scratch:/tmp", "/tmp");
    }
    let without_mounts = Runtime::open_with("custom", |_| Ok("run {image} {command}".to_owned()));
    check(&without_mounts.unwrap(), &[], "", "/tmp");
}
