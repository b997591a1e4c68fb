//! Tests containerized tasks with the real shim. The runtime is bubblewrap, which works on machines where other
//! runtimes do not. The image is a directory with the few programs that the tasks need.
//!
//! Set `ROWEN_TEST_RUNTIMES="apptainer enroot"` to also run the tests with those runtimes, if they are on the PATH.
//! They do not start as root on every machine, so the tasks run as the user `nobody`.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use nix::unistd::Uid;
use rowen_agent::{
    container::{Container, Runtime},
    json_file,
    spec::{NOTICE_FILE, Notice, Spec, Status},
    user,
};
use tempfile::TempDir;

use super::task::{LONG_MS, start};

/// A runtime file, as an operator would write it.
const BUBBLEWRAP: &str = "
! 1 bwrap:
bwrap --bind {image} / --proc /proc --dev /dev
--bind {folder} {folder}
--chdir {dir} --clearenv
--setenv PATH /bin
--setenv {name} {value}
{command}
";

struct Image {
    folder: TempDir,
    runtimes: Vec<Runtime>,
}

impl Image {
    /// Returns `None` if this machine has no runtime that a test can use.
    fn new() -> Option<Self> {
        let is_there = |name: &str| Command::new(name).arg("--version").output().is_ok();
        let folder = TempDir::new().unwrap();
        open(folder.path());
        let mut runtimes = Vec::new();
        if is_there("bwrap") {
            let file = folder.path().join("bubblewrap");
            fs::write(&file, BUBBLEWRAP).unwrap();
            runtimes.push(Runtime::open(file.to_str().unwrap()).unwrap());
        }
        let more = std::env::var("ROWEN_TEST_RUNTIMES").unwrap_or_default();
        runtimes.extend(more.split_whitespace().map(|name| Runtime::open(name).unwrap()));
        if runtimes.is_empty() {
            crate::rig::skip("containers", "bwrap is not installed (Debian: bubblewrap)");
            return None;
        }
        fill(&folder.path().join("image"));
        Some(Image { folder, runtimes })
    }

    fn path(&self) -> PathBuf {
        self.folder.path().join("image")
    }

    /// Runs `check` for each runtime, with a function that changes a spec to run in the image.
    fn each(&self, check: impl Fn(&dyn Fn(&mut Spec))) {
        for runtime in &self.runtimes {
            check(&|spec| {
                let mut image = self.path().display().to_string();
                if runtime.name == "enroot" {
                    // enroot identifies an image directory by its name alone.
                    image = "image".to_owned();
                    let folder = self.folder.path().display();
                    let set = [
                        ("ENROOT_DATA_PATH", format!("{folder}")),
                        ("ENROOT_RUNTIME_PATH", format!("{folder}/run")),
                    ];
                    spec.processes[0].extend(set.map(|(name, value)| (name.to_owned(), value)));
                }
                let (runtime, gpus) = (Some(runtime.clone()), Vec::new());
                let own = [("PATH".into(), "/bin".into())].into();
                spec.container =
                    Some(Container { image, runtime, gpus, own, ..Container::default() });
                if Uid::effective().is_root() {
                    let nobody = user::find(&user::Name::of("nobody", "", "").unwrap()).unwrap();
                    let dir = spec.lease_file.parent().unwrap();
                    spec.user = Some(user::prepare(&nobody, dir, &mut spec.processes).unwrap());
                }
            });
        }
    }
}

/// Makes a path writable for the user `nobody`, because runtimes create mount points in the image.
fn open(folder: &Path) {
    fs::set_permissions(folder, Permissions::from_mode(0o777)).unwrap();
}

/// Copies programs and their libraries.
fn fill(image: &Path) {
    for folder in ["bin", "proc", "dev", "sys", "tmp", "var/tmp", "etc", "root"] {
        fs::create_dir_all(image.join(folder)).unwrap();
        image.join(folder).ancestors().take(2).for_each(open);
    }
    for file in ["etc/passwd", "etc/group", "etc/hosts", "etc/resolv.conf", "etc/localtime"] {
        fs::write(image.join(file), "").unwrap();
        open(&image.join(file));
    }
    fs::write(image.join("etc/inside"), "the image\n").unwrap();
    for name in ["sh", "bash", "cat", "sleep", "id", "env"] {
        let program = ["/usr/bin", "/bin"].map(|folder| Path::new(folder).join(name));
        let program = program.iter().find(|program| program.exists()).unwrap();
        fs::copy(program, image.join("bin").join(name)).unwrap();
        let libraries = Command::new("ldd").arg(program).output().unwrap();
        let libraries = String::from_utf8(libraries.stdout).unwrap();
        for library in libraries.split_whitespace().filter(|word| word.starts_with('/')) {
            let copy = image.join(library.trim_start_matches('/'));
            fs::create_dir_all(copy.parent().unwrap()).unwrap();
            fs::copy(library, copy).unwrap();
        }
    }
}

#[test]
fn a_task_in_an_image_has_its_directories_environment_and_user() {
    let Some(image) = Image::new() else { return };
    let work = TempDir::new().unwrap();
    open(work.path());
    fs::write(work.path().join("data"), "the node's\n").unwrap();
    image.each(|put| {
        let script = "cat /etc/inside data; echo \"$WORDS\"; id -u; pwd; echo >&2 err; exit 7";
        let mut task = start(script, LONG_MS, |spec| {
            put(spec);
            spec.working_dir = work.path().display().to_string();
            spec.processes[0].insert("WORDS".into(), "$HOME 'a'  b".into());
        });
        let (status, _) = task.end();
        let own = if Uid::effective().is_root() { 65_534 } else { Uid::effective().as_raw() };
        let expect =
            format!("the image\nthe node's\n$HOME 'a'  b\n{own}\n{}\n", work.path().display());
        assert_eq!(task.read("stdout.log"), expect, "{}", task.read("stderr.log"));
        assert!(task.read("stderr.log").ends_with("err\n"));
        assert_eq!((status.exit_code, status.message.as_str()), (7, ""));
    });
}

#[test]
fn a_hidden_device_stays_hidden_in_an_image() {
    if !Uid::effective().is_root() {
        return crate::rig::skip("root", "only root can hide device files");
    }
    let Some(image) = Image::new() else { return };
    image.each(|put| {
        let script = ": </dev/zero && echo zero; : </dev/full && echo full";
        let mut task = start(script, LONG_MS, |spec| {
            put(spec);
            spec.hidden = vec!["/dev/full".into()];
        });
        task.end();
        assert_eq!(task.read("stdout.log"), "zero\n");
        assert!(task.read("stderr.log").contains("/dev/full: Permission denied"));
    });
}

/// The runtime waits for the program, so SIGTERM must not end it first, and must reach the program once.
#[test]
fn a_program_in_an_image_saves_its_work() {
    let Some(image) = Image::new() else { return };
    let script = "trap 'echo term; sleep 0.5; cat $ROWEN_NOTICE_FILE; exit 3' TERM; echo up; \
                  while :; do sleep 0.05; done";
    image.each(|put| {
        let mut task = start(script, LONG_MS, |spec| {
            put(spec);
            let notice = spec.lease_file.with_file_name(NOTICE_FILE);
            let notice = notice.display().to_string();
            spec.processes[0].insert("ROWEN_NOTICE_FILE".into(), notice);
        });
        task.says("stdout.log", "up");
        task.stop(0, LONG_MS);
        let (status, _) = task.end();
        assert_eq!((status.exit_code, status.message.as_str()), (3, "a test"));
        let notice: Notice = json_file::read(&task.dir().join(NOTICE_FILE)).unwrap();
        let said = task.read("stdout.log");
        assert_eq!(said, format!("up\nterm\n{}\n", serde_json::to_string(&notice).unwrap()));
    });
}

#[test]
fn a_program_that_ignores_sigterm_is_killed() {
    let Some(image) = Image::new() else { return };
    let script = "trap '' TERM; sleep 300 & (sleep 300 &); echo up; while :; do sleep 0.05; done";
    image.each(|put| {
        let mut task = start(script, LONG_MS, put);
        task.says("stdout.log", "up");
        task.stop(0, 300);
        let (status, took) = task.end();
        assert_eq!(status.exit_code, 137, "{}", status.message);
        assert!(took < Duration::from_secs(200), "{took:?}");
    });
}

#[test]
fn the_error_explains_why_an_image_cannot_run() {
    let no_runtime = |spec: &mut Spec| {
        spec.container = Some(Container { image: "ubuntu:24.04".into(), ..Container::default() });
    };
    let check = |change: &dyn Fn(&mut Spec), expect: &str| {
        let (Status { exit_code, message, .. }, _) = start("true", LONG_MS, change).end();
        assert_eq!(exit_code, 125, "{message}");
        assert!(message.contains(expect), "{message}");
    };
    check(
        &no_runtime,
        "this node has no container runtime; start its agent with --container-runtime",
    );
    let with = |name: &str, image: &str| {
        let runtime = Runtime::open(name).unwrap();
        let image = image.to_owned();
        move |spec: &mut Spec| {
            no_runtime(spec);
            let container = spec.container.as_mut().unwrap();
            (container.image, container.runtime) = (image.clone(), Some(runtime.clone()));
            spec.processes[0].insert("PATH".into(), "/nowhere".into());
        }
    };
    check(&with("enroot", "ubuntu"), "container: enroot is not installed on this node");
    check(
        &with("apptainer", "/no/such.sif"),
        "container: /no/such.sif does not exist on this node",
    );
    let Some(image) = Image::new() else { return };
    image.each(|put| {
        let gone = |spec: &mut Spec| {
            put(spec);
            spec.command = vec!["no-such-program".to_owned()];
        };
        check(&gone, "no-such-program");
        let words = "echo step 1; echo >&2 '[ERROR] bwrap: FATAL: the loss is NaN'; exit 1";
        let (status, _) = start(words, LONG_MS, put).end();
        assert_eq!((status.exit_code, status.message.as_str()), (1, ""), "the program's own words");
    });
}
