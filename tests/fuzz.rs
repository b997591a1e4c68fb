//! Checks, without libFuzzer, that every fuzz target in the repository compiles and runs on its corpus. Each crate's
//! own tests cover small mutations of the corpora.

use std::{fs, path::Path};

// What the targets find under that name is the macro below.
extern crate self as libfuzzer_sys;

/// Makes a function of a target.
#[macro_export]
macro_rules! fuzz_target {
    (|$bytes:ident: &[u8]| $body:expr) => {
        pub(crate) fn run($bytes: &[u8]) {
            $body
        }
    };
    (|$text:ident: &str| $body:expr) => {
        pub(crate) fn run(bytes: &[u8]) {
            let $text: &str = &String::from_utf8_lossy(bytes);
            $body
        }
    };
}

macro_rules! targets {
    ($($name:ident $path:literal)*) => {
        $(
            #[path = $path]
            #[expect(unused_attributes, reason = "it is the root of a program elsewhere")]
            mod $name;
        )*
        const TARGETS: &[(&str, fn(&[u8]))] = &[$(($path, $name::run)),*];
    };
}

targets! {
    agent_authority "../services/agent/fuzz/fuzz_targets/authority.rs"
    agent_binding "../services/agent/fuzz/fuzz_targets/binding.rs"
    agent_check_output "../services/agent/fuzz/fuzz_targets/check_output.rs"
    agent_host_list "../services/agent/fuzz/fuzz_targets/host_list.rs"
    agent_links "../services/agent/fuzz/fuzz_targets/links.rs"
    commands_doctor "../clients/commands/fuzz/fuzz_targets/doctor.rs"
    feeder_guest "../services/feeder/fuzz/fuzz_targets/guest.rs"
    gateway_batch "../services/gateway/fuzz/fuzz_targets/batch.rs"
    gateway_events "../services/gateway/fuzz/fuzz_targets/events.rs"
    gateway_json "../services/gateway/fuzz/fuzz_targets/json.rs"
    gateway_receipts "../services/gateway/fuzz/fuzz_targets/receipts.rs"
    gateway_request "../services/gateway/fuzz/fuzz_targets/request.rs"
    gateway_responses "../services/gateway/fuzz/fuzz_targets/responses.rs"
    lab_faults "../dev/lab/fuzz/fuzz_targets/faults.rs"
    lab_sacct "../dev/lab/fuzz/fuzz_targets/sacct.rs"
    raft_codec "../raft/fuzz/fuzz_targets/codec.rs"
    raft_snapshot "../raft/fuzz/fuzz_targets/snapshot.rs"
    raft_wal_record "../raft/fuzz/fuzz_targets/wal_record.rs"
    raft_wal_segment "../raft/fuzz/fuzz_targets/wal_segment.rs"
    session_limits "../common/session/fuzz/fuzz_targets/limits.rs"
    session_pmi "../common/session/fuzz/fuzz_targets/pmi.rs"
    spec_filler "../common/spec/fuzz/fuzz_targets/filler.rs"
    spec_health "../common/spec/fuzz/fuzz_targets/health.rs"
    spec_job "../common/spec/fuzz/fuzz_targets/job.rs"
    spec_power_limit "../common/spec/fuzz/fuzz_targets/power_limit.rs"
    spec_script "../common/spec/fuzz/fuzz_targets/script.rs"
    spec_slurm_site "../common/spec/fuzz/fuzz_targets/slurm_site.rs"
    state_answer "../state/fuzz/fuzz_targets/answer.rs"
    state_archive "../state/fuzz/fuzz_targets/archive.rs"
    state_entry "../state/fuzz/fuzz_targets/entry.rs"
    state_snapshot "../state/fuzz/fuzz_targets/snapshot.rs"
    tls_join_token "../common/tls/fuzz/fuzz_targets/join_token.rs"
    topology_ibnetdiscover "../topology/fuzz/fuzz_targets/ibnetdiscover.rs"
    topology_nccl "../topology/fuzz/fuzz_targets/nccl.rs"
    topology_nvidia_smi "../topology/fuzz/fuzz_targets/nvidia_smi.rs"
    topology_slurm "../topology/fuzz/fuzz_targets/slurm.rs"
    topology_topograph "../topology/fuzz/fuzz_targets/topograph.rs"
}

#[test]
fn every_target_takes_its_corpus() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests");
    for (path, run) in TARGETS {
        let target = tests.join(path);
        let (name, fuzz) = (target.file_stem().unwrap(), target.ancestors().nth(2).unwrap());
        let corpus = fs::read_dir(fuzz.join("corpus").join(name)).unwrap();
        let inputs = corpus.map(|file| run(&fs::read(file.unwrap().path()).unwrap()));
        assert!(inputs.count() > 0, "{path} has no corpus");
    }
}

/// A new target must be in the list above, and a program of its package.
#[test]
fn no_target_is_left_out() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut found = 0;
    let parents = ["clients", "common", "dev", "services", ""].map(|dir| root.join(dir));
    for member in parents.iter().flat_map(|dir| fs::read_dir(dir).unwrap()) {
        let fuzz = member.unwrap().path().join("fuzz");
        let Ok(package) = fs::read_to_string(fuzz.join("Cargo.toml")) else { continue };
        for target in fs::read_dir(fuzz.join("fuzz_targets")).unwrap() {
            let name = target.unwrap().file_name().into_string().unwrap();
            assert!(package.contains(&format!("path = \"fuzz_targets/{name}\"")), "{name}");
            // `kube` is a separate workspace, which this test cannot link.
            found += usize::from(!fuzz.ends_with("kube/fuzz"));
        }
    }
    assert_eq!(found, TARGETS.len(), "name every target in this file");
}
