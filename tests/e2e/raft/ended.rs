//! Tests a replica whose core stops under load: every caller immediately receives an error, and the replica can still
//! be shut down.

use std::{sync::Arc, time::Duration};

use super::{
    common::{Keeper, config, member},
    lone::ready,
};
use rowen_raft::{ProposeError, RaftError, Replica, dial_tcp, sim_disk::SimDisk};

const ROUNDS: u64 = 40;
const CLIENTS: u64 = 8;
/// A timeout that is much longer than a replica needs to stop.
const AT_ONCE: Duration = Duration::from_secs(20);

async fn open(disk: &SimDisk) -> Replica {
    let (config, disk) = (config(1, "/data".as_ref()), Arc::new(disk.process()));
    let replica = Replica::open_on(config, Keeper::default(), disk, dial_tcp()).await.unwrap();
    replica.initialize(vec![member(1, "127.0.0.1:1")]).await.unwrap();
    ready(&replica).await;
    replica
}

/// Sends requests until one fails because the replica has stopped.
async fn ask(replica: Replica, client: u64) {
    for number in 0.. {
        let stopped = match client % 4 {
            0 | 1 => {
                let proposed = replica.propose(format!("{client}-{number}").into_bytes()).await;
                matches!(proposed, Err(ProposeError::Stopped(_)))
            }
            2 => matches!(replica.is_initialized().await, Err(RaftError::Stopped(_))),
            // Repeatedly cancel a request, after varying delays.
            _ => {
                let patience = Duration::from_micros(number % 50);
                let read = tokio::time::timeout(patience, replica.read_index()).await;
                matches!(read, Ok(Err(ProposeError::Stopped(_))))
            }
        };
        if stopped {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_caller_gets_an_error_when_the_core_stops() {
    let _slot = crate::rig::shared();
    for round in 0..ROUNDS {
        let disk = SimDisk::new(round);
        let replica = open(&disk).await;
        let clients: Vec<_> =
            (0..CLIENTS).map(|client| tokio::spawn(ask(replica.clone(), client))).collect();
        disk.die_after(10 + round * 7 % 50);
        for (client, asking) in clients.into_iter().enumerate() {
            let told = tokio::time::timeout(AT_ONCE, asking).await;
            told.unwrap_or_else(|_| panic!("round {round}: client {client} waits")).unwrap();
        }
        let mut failed = replica.failed();
        let failed = tokio::time::timeout(AT_ONCE, failed.wait_for(Option::is_some)).await;
        let why = failed.expect("it says so").unwrap().clone().unwrap();
        assert!(why.contains("the simulated process is dead"), "{why}");
        tokio::time::timeout(AT_ONCE, replica.shutdown()).await.expect("it can be shut down");
    }
}
