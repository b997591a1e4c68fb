//! Tests the PMI server through its public interface. These tests never start an MPI process.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::{Action, Layout, Server, describe_missing};

const INIT: &str = "cmd=init pmi_version=2 pmi_subversion=0\n";

fn start(tasks: &[u32], node: usize) -> Server {
    let mut server =
        Server::new(Layout { name: "job 7.0".into(), tasks_per_node: tasks.into(), node });
    for local in 0..tasks[node] as usize {
        let expected = reply(local, "cmd=response_to_init rc=0 pmi_version=2 pmi_subversion=0\n");
        assert_eq!(send(&mut server, local, INIT), [expected]);
    }
    server
}

/// Adds the length to a PMI-2 body, and leaves other text unchanged.
fn frame(text: &str) -> Vec<u8> {
    if text.ends_with(';') { format!("{:<6}{text}", text.len()).into() } else { text.into() }
}

fn send(server: &mut Server, local: usize, text: &str) -> Vec<Action> {
    server.receive(local, &frame(text))
}

fn reply(local: usize, text: &str) -> Action {
    Action::Reply { local, bytes: frame(text) }
}

#[track_caller]
fn check(input: &str, expect: &str) {
    assert_eq!(send(&mut start(&[3, 3, 2], 2), 1, input), [reply(1, expect)]);
}

#[track_caller]
fn check_abort(input: impl AsRef<[u8]>, exit_code: i32, cause: &str) {
    let mut server = start(&[3, 2], 1);
    let last = server.receive(1, input.as_ref()).pop();
    let Some(Action::Abort { code, message }) = last else { panic!("no abort: {last:?}") };
    assert!(
        code == exit_code && message.starts_with("rank 4: ") && message.contains(cause),
        "{code}: {message}"
    );
    assert_eq!(send(&mut server, 0, INIT), []);
}

#[test]
fn an_exit_before_finalize_aborts() {
    let mut server = start(&[2], 0);
    send(&mut server, 0, "cmd=finalize;");
    assert_eq!(server.exited(0, 0), None);
    assert!(matches!(server.exited(1, 0), Some(Action::Abort { code: 1, .. })));
}

#[test]
fn an_early_exit_aborts_once_a_peer_waits() {
    for wait in ["cmd=kvs-fence;", "cmd=info-getnodeattr;key=a;wait=TRUE;"] {
        for (code, exits_first) in [(0, true), (0, false), (3, true), (3, false)] {
            let layout = Layout { name: "7.0".into(), tasks_per_node: vec![1, 2], node: 1 };
            let mut server = Server::new(layout);
            send(&mut server, 0, INIT);
            let actions = if exits_first {
                assert_eq!(server.exited(1, code), None);
                send(&mut server, 0, wait)
            } else {
                assert_eq!(send(&mut server, 0, wait), []);
                Vec::from_iter(server.exited(1, code))
            };
            assert_eq!(
                actions,
                [Action::Abort { code: code.max(1), message: describe_missing(2) }]
            );
        }
    }
}

#[test]
fn answers_queries() {
    check("cmd=get_my_kvsname\n", "cmd=my_kvsname rc=0 kvsname=job_7.0\n");
    check("cmd=get_universe_size\n", "cmd=universe_size rc=0 size=8\n");
    check(
        "cmd=get key=PMI_process_mapping\n",
        "cmd=get_result rc=0 value=(vector,(0,2,3),(2,1,2))\n",
    );
    check("cmd=get key=a\n", "cmd=get_result rc=-1 msg=key_not_found\n");
    check(
        "cmd=kvs-get;thrid=0x1;jobid=;key=a;",
        "cmd=kvs-get-response;thrid=0x1;rc=0;found=FALSE;",
    );
    check(
        "cmd=info-getjobattr;key=universeSize;",
        "cmd=info-getjobattr-response;rc=0;found=TRUE;value=8;",
    );
    check(
        "cmd=info-getnodeattr;key=a;wait=FALSE;",
        "cmd=info-getnodeattr-response;rc=0;found=FALSE;",
    );
}

#[test]
fn unsupported_commands_fail_without_an_abort() {
    let block = |n| format!("mcmd=spawn\ntotspawns=2\nspawnssofar={n}\nendcmd\n");
    check(&(block(1) + &block(2)), "cmd=spawn_result rc=-1 msg=not_supported_by_rowen\n");
    check("cmd=lookup_name service=a\n", "cmd=lookup_result rc=-1 msg=not_supported_by_rowen\n");
    check("cmd=ring;", "cmd=ring-response;rc=-1;errmsg=not_supported_by_rowen;");
}

#[test]
fn aborts_name_the_cause() {
    check_abort("cmd=abort exitcode=7 message=bad\x1binput file\n", 7, "bad input file");
    check_abort(frame("cmd=abort;isworld=TRUE;msg=bad input;"), 1, "bad input");
    check_abort("cmd=dance\n", 1, "`dance`");
    check_abort("cmd=put key=a\n", 1, "`value`");
    check_abort("cmd=finalize\ncmd=get_maxes\n", 1, "must be init");
    check_abort("cmd=barrier_in\n".repeat(2), 1, "twice");
    check_abort("12x   ", 1, "not a number");
    check_abort("     5cmd=a", 1, "semicolon");
    check_abort(b"cmd=\xff\n", 1, "UTF-8");
}

#[test]
fn buffers_are_bounded() {
    check_abort("999999", 1, "bytes in a message");
    check_abort("c".repeat(70_000), 1, "bytes in a message");
    check_abort(format!("cmd=put key=a value={:01025}\n", 0), 1, "bytes in a value");
    check_abort(frame("cmd=info-getnodeattr;key=a;wait=TRUE;").repeat(65), 1, "64 waits");
    check_abort(
        (0..1024).map(|n| format!("cmd=put key={n} value={n:01024}\n")).collect::<String>(),
        1,
        "1 MiB",
    );

    let mut server = start(&[1], 0);
    send(&mut server, 0, "cmd=kvs-fence;");
    server.merge([("k".repeat(257), "v".into())].into());
    assert!(matches!(server.release()[..], [Action::Abort { .. }]));
}

#[test]
fn each_program_waits_for_its_own_node_attribute() {
    let mut server = start(&[2], 0);
    for value in ["first", "second"] {
        let get = "cmd=info-getnodeattr;key=a;wait=TRUE;";
        let found =
            reply(1, &format!("cmd=info-getnodeattr-response;rc=0;found=TRUE;value={value};"));
        assert_eq!(send(&mut server, 1, get), []);
        assert_eq!(send(&mut server, 0, "cmd=info-putnodeattr;key=b;value=other;").len(), 1);
        assert_eq!(
            send(&mut server, 0, &format!("cmd=info-putnodeattr;key=a;value={value};"))[0],
            found
        );
        assert_eq!(send(&mut server, 1, get), [found]);
        for local in 0..2 {
            send(&mut server, local, "cmd=finalize;");
            send(&mut server, local, INIT);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn fences_deliver_every_pair_to_every_node(
        tasks in vec(1..4u32, 1..4),
        values in vec("[a;= é]{0,12}", 1..4),
        chunk_bytes in 1..80usize,
    ) {
        let mut servers: Vec<_> = (0..tasks.len()).map(|node| start(&tasks, node)).collect();
        for (round, value) in values.iter().enumerate() {
            let escaped = value.replace(';', ";;");
            let mut all = BTreeMap::new();
            for (node, server) in servers.iter_mut().enumerate() {
                let (mut pairs, mut actions) = (BTreeMap::new(), Vec::new());
                for local in 0..tasks[node] as usize {
                    prop_assert_eq!(server.release(), []);
                    let key = format!("{round}-{node}-{local}");
                    let put = frame(&format!("cmd=kvs-put;key={key};value={escaped};"));
                    let bytes = [put, frame("cmd=barrier_in\n")].concat();
                    actions.extend(bytes.chunks(chunk_bytes).flat_map(|chunk| server.receive(local, chunk)));
                    pairs.insert(key, value.clone());
                }
                prop_assert_eq!(&actions[pairs.len()..], [Action::Fence(pairs.clone())]);
                all.extend(pairs);
            }
            for (server, &count) in servers.iter_mut().zip(&tasks) {
                server.merge(all.clone());
                let released = (0..count as usize).map(|local| reply(local, "cmd=barrier_out rc=0\n"));
                prop_assert_eq!(server.release(), released.collect::<Vec<_>>());
                for key in all.keys() {
                    let found = reply(0, &format!("cmd=kvs-get-response;rc=0;found=TRUE;value={escaped};"));
                    prop_assert_eq!(send(server, 0, &format!("cmd=kvs-get;key={key};")), [found]);
                }
            }
        }
    }
}
