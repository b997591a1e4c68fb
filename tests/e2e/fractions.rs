//! Tests real processes that share a GPU, and a gang that preempts all of them.

use std::path::Path;

use serde_json::Value;

use crate::rig::{Dev, IDLE, lives, shared, text, wait};

/// Each of a node's 8 GPUs has two instances with half of it. A gang of one GPU evicts two of them, and starts when
/// both are gone. Later a notebook takes the place of one instance.
#[test]
fn a_gang_takes_a_gpu_back_from_its_sharers() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("data"), 1);
    let notes = folder.path().join("notes");
    std::fs::create_dir(&notes).unwrap();
    deploy(&dev, &notes);
    wait("two sharers on each GPU", 60, || (instances(&dev) == 16).then_some(()));
    let pids = wait("all of them to run", 30, || {
        let pids: Vec<u32> = (1..=16).filter_map(|number| pid(&notes, number)).collect();
        (pids.len() == 16).then_some(pids)
    });
    assert!(pids.iter().all(|pid| lives(*pid)));
    let node = dev.json(&["node", "list"])["nodes"][0].clone();
    for gpu in node["gpus"].as_array().unwrap() {
        let shares = gpu["shares"].as_array().unwrap();
        assert_eq!(shares.len(), 2, "{gpu}");
        assert!(shares.iter().all(|share| share["milli"] == 500), "{gpu}");
    }
    let told = std::fs::read_to_string(notes.join("env-1")).unwrap();
    assert!(told.trim_end().ends_with(" 500 50 0.500"), "{told}");
    let drawn = text(&dev.rowen(&["fabric", "show"]).stdout);
    assert!(drawn.contains("99999999") && drawn.contains("filler half: 8 GPUs"), "{drawn}");

    // The gang itself checks that no earlier process is left on its GPU.
    let script = format!(
        "for note in {0}/env-*; do read gpu rest < $note; [ $gpu = $ROWEN_GPUS ] || continue; \
         kill -0 $(cat {0}/pid-${{note##*-}}) 2>/dev/null && exit 9; done; \
         echo alone on $ROWEN_GPUS with ${{ROWEN_GPU_MILLI-all}}; sleep 1",
        notes.display()
    );
    let gang = ["submit", "--follow", "--name", "gang", "-g", "1", "--", "sh", "-c", &script];
    let said = dev.rowen(&gang);
    assert_eq!(said.status.code(), Some(0), "{} {}", text(&said.stdout), text(&said.stderr));
    assert!(text(&said.stdout).contains("with all"), "{}", text(&said.stdout));
    assert_eq!(filler(&dev)["evictions"], 2, "both sharers of one GPU, and nobody else");

    wait("the sharers to be back", 30, || (instances(&dev) == 16).then_some(()));
    let script = "echo $ROWEN_GPU_MILLI; sleep 1";
    let share = ["submit", "--follow", "--name", "notebook", "--gpu-milli", "250"];
    let said = dev.rowen(&[&share[..], &["--", "sh", "-c", script]].concat());
    assert_eq!(said.status.code(), Some(0), "{}", text(&said.stderr));
    assert!(text(&said.stdout).contains("250"), "{}", text(&said.stdout));
    assert_eq!(filler(&dev)["evictions"], 3, "one half is enough for a quarter");
    let status = dev.json(&["status"]);
    assert_eq!(status["violations"].as_array().map_or(0, Vec::len), 0, "{status}");
    dev.stop();
}

/// Each instance leaves a note of its GPU, of its share and of its process.
fn deploy(dev: &Dev, notes: &Path) {
    let script = format!(
        "echo $ROWEN_GPUS $ROWEN_GPU_MILLI $CUDA_MPS_ACTIVE_THREAD_PERCENTAGE \
         $XLA_PYTHON_CLIENT_MEM_FRACTION > {0}/env-$ROWEN_INSTANCE; \
         echo $$ > {0}/pid-$ROWEN_INSTANCE; trap 'exit 0' TERM; {IDLE}",
        notes.display()
    );
    let file = format!(
        "name = \"half\"\nnotice = \"2s\"\ncommand = [\"sh\", \"-c\", {script:?}]\n\
         resources = {{ gpu_milli = 500 }}\ninstances = {{ max = 16 }}\n"
    );
    let path = notes.join("half.toml");
    std::fs::write(&path, file).unwrap();
    let said = dev.rowen(&["filler", "deploy", path.to_str().unwrap()]);
    assert!(said.status.success(), "{}", text(&said.stderr));
}

fn filler(dev: &Dev) -> Value {
    dev.json(&["filler", "show", "half"])
}

fn instances(dev: &Dev) -> usize {
    let filler = filler(dev);
    let instances = filler["instances"].as_array().unwrap().iter();
    instances.filter(|instance| instance["state"] == "ready").count()
}

fn pid(notes: &Path, number: u64) -> Option<u32> {
    std::fs::read_to_string(notes.join(format!("pid-{number}"))).ok()?.trim().parse().ok()
}
