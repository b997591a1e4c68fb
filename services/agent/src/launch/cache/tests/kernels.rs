//! Tests the life cycle of kernel caches.

use std::{fs, os::unix::fs::symlink, path::PathBuf};

use super::{
    peers::Member,
    server::{Node, entry, until},
};
use crate::{
    core::{Epoch, TaskKey},
    launch::cache::kernels::Kernels,
};

fn task(rank: u32) -> TaskKey {
    TaskKey { allocation: 1, rank, epoch: Epoch::default() }
}

fn open(node: &Node) -> Kernels {
    let kernels = Kernels::open(node.cache.clone(), node.dir.path()).unwrap();
    tokio::spawn(kernels.clone().maintain());
    kernels
}

async fn start(kernels: &Kernels, rank: u32, key: &str) -> PathBuf {
    kernels.acquire(task(rank), key);
    kernels.fetch(task(rank)).await;
    kernels.restore(task(rank), None).await.unwrap();
    kernels.path(key)
}

#[tokio::test]
async fn kernels_of_a_ready_instance_reach_its_successors_but_no_buyer() {
    let first = Member::new(vec![]);
    let second = Member::new(vec![first.peer("a")]);
    let (kernels, name) = (open(&first.node), "k".repeat(200));
    let dir = start(&kernels, 0, "a").await;
    fs::write(dir.join("never-ready"), "x").unwrap();
    kernels.release(task(0));
    until(|| !dir.exists()).await;

    start(&kernels, 1, "a").await;
    fs::write(dir.join(&name), "code").unwrap();
    symlink(&name, dir.join("link")).unwrap();
    kernels.ready(task(1));
    kernels.release(task(1));
    until(|| !dir.exists()).await;
    for (node, kernels) in [(&first.node, kernels), (&second.node, open(&second.node))] {
        assert_eq!(
            node.files(start(&kernels, 2, "a").await),
            [(name.clone(), b"code".to_vec())].into()
        );
        assert!(node.files(start(&kernels, 3, "b").await).is_empty());
    }
    second.node.cache.seal(true);
    second.node.cache.delete_private_files().await.unwrap();
    assert!(second.node.files("cache").is_empty());
}

#[tokio::test]
async fn kernels_count_against_the_limit_and_survive_an_agent_restart() {
    let node = Node::new(Some(30_000));
    let earlier = Kernels::open(node.cache.clone(), node.dir.path()).unwrap();
    let (dir, orphan) = (start(&earlier, 0, "a").await, start(&earlier, 1, "b").await);
    fs::write(dir.join("kernel"), [1; 10_000]).unwrap();
    let kernels = open(&node);
    kernels.adopt(task(0), dir.to_str().unwrap());
    kernels.ready(task(0));
    until(|| !orphan.exists()).await;
    assert_eq!(node.cache.keys(), ["a"]);

    let source = node.dir.path().join("source");
    fs::write(&source, vec![2; 25_000]).unwrap();
    let file = entry("k", source.to_str().unwrap(), |_| ());
    assert!(node.error(&file).await.contains("10000 are in use"));
    kernels.release(task(0));
    until(|| !kernels.are_present()).await;
    node.read(&file).await;
    assert_eq!(node.cache.keys(), ["k"]);
}
