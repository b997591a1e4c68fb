//! Replays the logs of released versions, and compares the state hash after each entry. A build that computes a
//! different hash would be quarantined during a rolling upgrade.
//!
//! Each file `tests/golden/logs.vN` contains several logs, and is never rewritten. A log consists of its initial
//! cluster version (u32, absent in `logs.v2`) and a count (u32), followed by each entry's index (u64), length (u32),
//! bytes and state hash (u128), all little endian. An entry that repeats the previous index replaces that entry. This
//! lets one log try many rejected commands on the same state.
//!
//! `logs.v2` was written by 0.1.0, from random sequences. `logs.v3` was written by 0.2.0, from the tests of `state` and
//! `placement` and from commands with randomly changed fields. It covers versions 2 and 3. `logs.v4` and `logs.v5`
//! have the random sequences of 0.3.0 and 0.4.0.

use std::{fs, path::PathBuf};

use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{READS_VERSION, RELEASED_VERSION, ReplicaId, codec},
};

use crate::coverage::Coverage;

struct Applied {
    index: u64,
    bytes: Vec<u8>,
    hash: u128,
}

struct Log {
    initial_version: u32,
    entries: Vec<Applied>,
}

fn logs(version: u32) -> Vec<Log> {
    let name = format!("tests/golden/logs.v{version}");
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(name);
    if !path.exists() && version == RELEASED_VERSION && std::env::var_os("UPDATE_GOLDEN").is_some()
    {
        fs::write(&path, random_logs()).expect("a writable directory");
    }
    let file = fs::read(path).expect("UPDATE_GOLDEN=1 writes the logs of a newly frozen version");
    let mut rest = &file[..];
    let mut logs = Vec::new();
    while !rest.is_empty() {
        let initial_version = if version == 2 { 1 } else { u32::from_le_bytes(take(&mut rest)) };
        let entries = (0..u32::from_le_bytes(take(&mut rest))).map(|_| {
            let index = u64::from_le_bytes(take(&mut rest));
            let length = u32::from_le_bytes(take(&mut rest)) as usize;
            let bytes = rest.split_off(..length).expect("a whole file").to_vec();
            Applied { index, bytes, hash: u128::from_le_bytes(take(&mut rest)) }
        });
        logs.push(Log { initial_version, entries: entries.collect() });
    }
    assert!(!logs.is_empty());
    logs
}

fn take<const N: usize>(rest: &mut &[u8]) -> [u8; N] {
    rest.split_off(..N).and_then(|bytes| bytes.try_into().ok()).expect("a whole file")
}

/// Random sequences in the format of a golden file. Each ends before the first entry that the release cannot write.
fn random_logs() -> Vec<u8> {
    let mut file = Vec::new();
    for seed in 0..60 {
        let (mut cluster, mut entries) = (Cluster::new(1), Vec::new());
        for (step, _) in crate::record(seed, RELEASED_VERSION, &mut Coverage::default())
            .expect("a valid sequence")
            .steps
        {
            let Ok(bytes) = codec::encode(cluster.meta().version, step.entry) else { break };
            if u32::from(bytes[2]) > RELEASED_VERSION {
                break;
            }
            let Ok(entry) = codec::decode(&bytes) else { break };
            cluster.apply(step.index, &entry);
            let (length, hash) = (bytes.len() as u32, cluster.state_hash());
            let head = [&step.index.to_le_bytes()[..], &length.to_le_bytes()].concat();
            entries.push([&head[..], &bytes, &hash.to_le_bytes()].concat());
        }
        file.extend([1, entries.len() as u32].map(u32::to_le_bytes).concat());
        file.extend(entries.concat());
    }
    file
}

#[test]
fn every_entry_of_a_release_gives_the_same_hash() {
    for released in 2..=RELEASED_VERSION {
        for (number, log) in logs(released).iter().enumerate() {
            let mut cluster = Cluster::at_version(log.initial_version);
            let mut previous = cluster.clone();
            for Applied { index, bytes, hash } in &log.entries {
                match *index == cluster.applied() {
                    true => cluster = previous.clone(),
                    false => previous = cluster.clone(),
                }
                let entry: Entry = codec::decode(bytes).unwrap();
                assert_eq!(codec::encode(cluster.meta().version, entry.clone()).unwrap(), *bytes);
                let answer = cluster.apply(*index, &entry).answer;
                let found = cluster.state_hash();
                assert_eq!(
                    found, *hash,
                    "logs.v{released}, log {number}: {entry:?} gave {answer:?}"
                );
            }
            check_snapshot(&cluster);
        }
    }
}

/// The cluster is upgraded to the newest version in the middle of each log. The state stays valid, and a snapshot from
/// before the upgrade leads to the same state.
#[test]
fn a_log_continues_after_an_upgrade() {
    for Log { initial_version, mut entries } in (2..=RELEASED_VERSION).flat_map(logs) {
        entries.reverse();
        entries.dedup_by_key(|entry| entry.index);
        entries.reverse();
        let mut cluster = Cluster::at_version(initial_version);
        let (middle, mut restored) = (entries.len() / 2, None);
        for (place, Applied { index, bytes, .. }) in entries.iter().enumerate() {
            if place == middle {
                restored = Some(Cluster::from_snapshot(&cluster.to_snapshot().unwrap()).unwrap());
            }
            let entry: Entry = codec::decode(bytes).unwrap();
            // Leave a gap in the indices for the entries of the upgrade.
            let index = if place < middle { *index } else { index + 10 };
            for cluster in [&mut cluster].into_iter().chain(&mut restored) {
                if place == middle {
                    upgrade(cluster);
                }
                cluster.apply(index, &entry);
            }
        }
        assert_eq!((cluster.meta().version, cluster.verify()), (READS_VERSION, vec![]));
        assert_eq!(restored.unwrap().state_hash(), cluster.state_hash());
        check_snapshot(&cluster);
    }
}

fn check_snapshot(cluster: &Cluster) {
    let snapshot = cluster.to_snapshot().expect("a small state");
    assert_eq!(u32::from(snapshot[2]), cluster.meta().version, "the schema");
    assert_eq!(
        Cluster::from_snapshot(&snapshot).expect("its own snapshot").state_hash(),
        cluster.state_hash()
    );
}

fn upgrade(cluster: &mut Cluster) {
    for to in cluster.meta().version + 1..=READS_VERSION {
        let asked = (1..=100).map(ReplicaId).collect();
        let (at_ms, principal) = (cluster.now_ms(), "leader".to_owned());
        let command = Command::RaiseVersion { to, asked };
        let entry = Entry { at_ms, principal: principal.into(), request: None, command };
        let bytes = codec::encode(to - 1, entry.clone()).expect("it fits");
        assert_eq!(u32::from(bytes[2]), to, "the first entry in the new schema");
        assert_eq!(codec::decode::<Entry>(&bytes), Ok(entry.clone()));
        let answer = cluster.apply(cluster.applied() + 1, &entry).answer;
        assert!(matches!(answer, Some(Ok(_))), "{answer:?}");
    }
}
