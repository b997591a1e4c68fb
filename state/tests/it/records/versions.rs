//! Tests which commands a cluster accepts at each version.

use rowen_state::{
    Cluster,
    command::{Command, Entry, Submission},
    commerce::market::Trade,
    model::{
        READS_VERSION, RELEASED_VERSION, ReplicaId, SERVED_VERSION,
        codec::{self, CodecError},
        reasons::Refusal,
    },
};

use super::{commands, entry, growth, job_spec, notebook, shaped_job, small_filler};

#[test]
fn no_version_drops_a_part_of_a_command() {
    let newer = [Command::SubmitJob(shaped_job()), growth(), notebook(), small_filler()];
    for command in commands().into_iter().map(|(_, command)| command).chain(newer) {
        let entry = entry(command);
        for version in 1..=READS_VERSION {
            match codec::encode(version, entry.clone()) {
                Ok(bytes) => assert_eq!(codec::decode(&bytes), Ok(entry.clone())),
                Err(CodecError::Older { .. }) => assert!(version < entry.command.since()),
                Err(error) => panic!("{entry:?} in version {version}: {error}"),
            }
        }
    }
}

#[test]
fn an_old_cluster_only_changes_its_replicas_and_its_version() {
    for (name, command) in commands() {
        let is_allowed = matches!(name, "admit-replica" | "remove-replica" | "raise-version");
        assert_eq!(command.since() < SERVED_VERSION, is_allowed, "{name}");
    }
    for version in 1..READS_VERSION {
        let mut cluster = Cluster::at_version(version);
        for command in [
            Command::AdmitReplica { id: Some(ReplicaId(1)), addr: "10.0.0.1:7078".into() },
            Command::AdmitReplica { id: None, addr: "10.0.0.2:7078".into() },
            Command::RemoveReplica(ReplicaId(2)),
            Command::RaiseVersion { to: version + 1, asked: vec![ReplicaId(1)] },
        ] {
            assert!(command.since() <= version, "{command:?}");
            let bytes = codec::encode(version, Entry { request: None, ..entry(command) }).unwrap();
            let outcome = cluster.apply(cluster.applied() + 1, &codec::decode(&bytes).unwrap());
            assert!(matches!(outcome.answer, Some(Ok(_))), "{version}: {outcome:?}");
        }
        assert_eq!((cluster.meta().version, cluster.verify()), (version + 1, vec![]));
    }
}

/// Replicas of the last release could not read these commands.
#[test]
fn the_released_version_rejects_the_commands_of_the_open_one() {
    let mut spec = job_spec();
    *spec.control.shares_logs = true;
    let (version, needs) = (RELEASED_VERSION, READS_VERSION);
    for command in
        [Command::SubmitJob(spec.clone()), Command::Trade(Box::new(Trade::ReplaceSecret([7; 32])))]
    {
        assert_eq!(command.since(), needs);
        let entry = Entry { request: None, ..entry(command) };
        let answer = Cluster::at_version(version).apply(1, &entry).answer;
        assert_eq!(answer, Some(Err(Refusal::OldVersion { version, needs })));
        assert_eq!(codec::encode(version, entry), Err(CodecError::Older { version, needs }));
    }
    assert_eq!(Command::SubmitJobs(vec![Submission { request: None, spec }]).since(), needs);
    let error = CodecError::Older { version: 7, needs: 8 }.to_string();
    assert_eq!(error, "cluster version is 7; upgrade every replica first (this needs version 8)");
}
