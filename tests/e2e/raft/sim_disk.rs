//! Tests a complete replica on the simulated disk: power failures lose no acknowledged entry, a failed sync stops the
//! replica permanently, and data that one startup relied on is still present at the next.

use std::{path::Path, sync::Arc, time::Duration};

use super::common::{Keeper, config, member};
use rowen_raft::{
    OpenError, ProposeError, Replica, WalError, dial_tcp, seed_on, sim_disk::SimDisk,
};

async fn open(disk: &SimDisk, dir: &Path) -> Result<(Replica, Keeper), OpenError> {
    let keeper = Keeper::default();
    let mut config = config(1, dir);
    (config.snapshot_every, config.keep_log, config.segment_bytes) = (40, 5, 4_096);
    let disk_handle = Arc::new(disk.process());
    let opened =
        Replica::open_on(config.clone(), keeper.clone(), disk_handle.clone(), dial_tcp()).await;
    let replica = match opened {
        Err(OpenError::Log(WalError::TornTail { .. })) => {
            config.accept_torn_tail = true;
            Replica::open_on(config, keeper.clone(), disk_handle, dial_tcp()).await?
        }
        opened => opened?,
    };
    if !replica.is_initialized().await.unwrap() {
        replica.initialize(vec![member(1, "127.0.0.1:1")]).await.unwrap();
    }
    let mut leadership = replica.leadership();
    let ready = leadership.wait_for(|leadership| leadership.ready);
    tokio::time::timeout(Duration::from_secs(60), ready).await.expect("ready in time").unwrap();
    Ok((replica, keeper))
}

#[tokio::test]
async fn power_cuts_lose_no_acknowledged_entry() {
    let _slot = crate::rig::shared();
    let dir = tempfile::tempdir().unwrap();
    let disk = SimDisk::new(11);
    let mut answered: Vec<Vec<u8>> = Vec::new();
    for life in 0..25_u32 {
        let (replica, keeper) = open(&disk, dir.path()).await.unwrap();
        let held = keeper.entries();
        assert!(answered.iter().all(|entry| held.contains(entry)), "life {life}");
        assert_eq!(replica.archive().scan(b"entry/").unwrap().count(), held.len());
        disk.die_after(2 + u64::from(life * 7 % 60));
        let proposals = (0..60_u32).map(|number| {
            let (replica, entry) = (replica.clone(), format!("{life}-{number}").into_bytes());
            async move {
                tokio::time::sleep(Duration::from_millis(u64::from(number) % 7)).await;
                replica.propose(entry.clone()).await.map(|_| entry)
            }
        });
        answered.extend(futures::future::join_all(proposals).await.into_iter().flatten());
        if life % 3 == 0 {
            disk.kill_process()
        } else {
            disk.cut_power()
        }
        replica.shutdown().await;
    }
    println!("{} proposals answered over 25 lives", answered.len());
    assert!(answered.len() > 300 && answered.len() < 1_400, "some were cut off, some were not");
}

/// The process is killed after renaming a snapshot but before syncing the directory. The next process starts from that
/// snapshot, and then loses power.
#[tokio::test]
async fn a_snapshot_used_at_startup_is_not_lost() {
    let _slot = crate::rig::shared();
    let dir = Path::new("/data");
    for seed in 0..8 {
        let disk = SimDisk::new(seed);
        let (replica, _) = open(&disk, dir).await.unwrap();
        let mut answered = 0;
        for number in 0.. {
            if number == 90 {
                disk.die_after_renaming_in(&dir.join("snapshots"));
            }
            match replica.propose(format!("{number}").into_bytes()).await {
                Ok(_) => answered += 1,
                Err(_) => break,
            }
        }
        disk.kill_process();
        replica.shutdown().await;
        let (replica, _) = open(&disk, dir).await.unwrap();
        disk.cut_power();
        replica.shutdown().await;
        let (replica, keeper) = open(&disk, dir).await.unwrap();
        assert!(answered > 90 && keeper.len() >= answered, "seed {seed}");
        replica.shutdown().await;
    }
}

/// Kills a restore at each step. If a replica can nevertheless start from the directory, a power failure must not bring
/// back the `UNFINISHED` marker.
#[tokio::test]
async fn a_restored_directory_stays_usable_after_a_power_cut() {
    let _slot = crate::rig::shared();
    let dir = Path::new("/data");
    let restore = async |disk: &SimDisk| {
        let (config, member) = (config(1, dir), member(1, "127.0.0.1:1"));
        let disk = Arc::new(disk.process());
        seed_on(disk, &config, (500, b""), std::iter::empty(), &[], member).await
    };
    let mut served = 0;
    for step in 1.. {
        let mut is_whole = false;
        for seed in 0..8 {
            let disk = SimDisk::new(seed);
            disk.die_after(step);
            is_whole = restore(&disk).await.is_ok();
            disk.kill_process();
            let Ok((replica, _)) = open(&disk, dir).await else { continue };
            replica.propose(b"kept".to_vec()).await.unwrap();
            disk.cut_power();
            replica.shutdown().await;
            let again = open(&disk, dir).await;
            let (replica, keeper) = again.unwrap_or_else(|why| panic!("killed at {step}: {why}"));
            assert_eq!(keeper.entries(), [b"kept"], "killed at {step}");
            replica.shutdown().await;
            served += 1;
        }
        if is_whole {
            break;
        }
    }
    assert!(served > 8, "also one that was not quite whole");
}

#[tokio::test]
async fn a_failed_sync_stops_the_replica_permanently() {
    let _slot = crate::rig::shared();
    let dir = tempfile::tempdir().unwrap();
    let disk = SimDisk::new(3);
    let (replica, _) = open(&disk, dir.path()).await.unwrap();
    replica.propose(b"kept".to_vec()).await.unwrap();
    assert!(replica.failed().borrow().is_none());

    disk.fail_syncs(true);
    let Err(ProposeError::Stopped(why)) = replica.propose(b"lost".to_vec()).await else {
        panic!("a proposal cannot succeed without a sync");
    };
    assert!(why.contains("cannot sync") && why.contains("simulated sync error"), "{why}");
    disk.fail_syncs(false);
    assert!(matches!(replica.propose(b"again".to_vec()).await, Err(ProposeError::Stopped(_))));
    assert!(matches!(replica.read_index().await, Err(ProposeError::Stopped(_))));
    let mut failed = replica.failed();
    let failed = tokio::time::timeout(Duration::from_secs(60), failed.wait_for(Option::is_some));
    let why = failed.await.expect("reported in time").unwrap().clone().unwrap();
    assert!(why.contains("cannot sync"), "{why}");
    assert!(!replica.leadership().borrow().ready, "a failed replica plans nothing");
    replica.shutdown().await;

    disk.cut_power();
    let (replica, keeper) = open(&disk, dir.path()).await.unwrap();
    assert!(keeper.entries().contains(&b"kept".to_vec()));
    replica.shutdown().await;
}
