//! Scripted tests of the agent's decisions. Each test supplies events and checks the resulting actions.

use std::collections::BTreeMap;

use expect_test::{Expect, expect};

use super::*;
use crate::cause::StopKind;

mod causes;
mod failure_notice;
mod peers;
mod random;
mod tolerance;
mod witnesses;

/// `a7.1@5` is rank 1 of allocation 7, bound at index 5 (of incarnation 1).
fn key(text: &str) -> TaskKey {
    let (name, index) = text.split_once('@').unwrap();
    let (allocation, rank) = name[1..].split_once('.').unwrap_or((&name[1..], "0"));
    TaskKey {
        allocation: allocation.parse().unwrap(),
        rank: rank.parse().unwrap(),
        epoch: Epoch { incarnation: 1, index: index.parse().unwrap() },
    }
}

fn show(key: &TaskKey) -> String {
    format!("a{}.{}@{}", key.allocation, key.rank, key.epoch.index)
}

/// Parses a desired task such as `a7@5[0,1]`. The suffix `!100-200` orders SIGTERM at 100 and SIGKILL at 200.
/// `a7@5[0=250]` has a share of 250, `a7@5~6[0]` is in peer group 6, and `a7@5[ssh]` is the SSH server of a lease.
fn wanted(text: &str) -> (TaskKey, Wanted) {
    let (task, stop) = text.split_once('!').unwrap_or((text, ""));
    let (name, gpus) = task.trim_end_matches(']').split_once('[').unwrap();
    let (name, group) = name.split_once('~').unwrap_or((name, ""));
    let peer_group = group.parse().ok();
    let (gpus, share_milli) = gpus.split_once('=').unwrap_or((gpus, "0"));
    let share_milli = share_milli.parse().unwrap();
    let is_ssh = gpus == "ssh";
    let gpus = gpus.split(',').filter(|gpu| !gpu.is_empty() && !is_ssh);
    let gpus = gpus.map(|gpu| Ordinal(gpu.parse().unwrap())).collect();
    let stop = stop.split_once('-').map(|(term, kill)| StopAt {
        term_at_ms: term.parse().unwrap(),
        kill_at_ms: kill.parse().unwrap(),
        reason: "told to".to_string(),
        cause: StopKind::Requeue.into(),
    });
    (
        key(name),
        Wanted {
            gpus,
            share_milli,
            notice_ms: 50,
            failure_notice_ms: 50,
            stop_grace_ms: None,
            tolerance_ms: 0,
            is_firm: false,
            is_ssh,
            peer_group,
            stop,
        },
    )
}

fn show_action(action: &Action) -> String {
    match action {
        Action::Persist => "persist".to_string(),
        Action::Launch(key) => format!("launch {}", show(key)),
        Action::Refuse(key, Phase::Lost { message, .. }) => {
            format!("refuse {} as lost: {message}", show(key))
        }
        Action::Refuse(key, Phase::Exited { message, .. }) => {
            format!("refuse {}: {message}", show(key))
        }
        Action::Refuse(_, phase) => panic!("a refused task is {phase:?}"),
        Action::Stop(key, stop) => {
            let StopAt { term_at_ms, kill_at_ms, reason, .. } = stop;
            format!("stop {} {term_at_ms}-{kill_at_ms}: {reason}", show(key))
        }
    }
}

fn step(core: &mut Core, line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    let number = |at: usize| words[at].parse::<u64>().unwrap();
    let lines = |items: Vec<String>| items.join("; ");
    match words[0] {
        "welcome" => format!("{:?}", core.welcome(number(1), number(2)).map_err(|e| e.to_string())),
        "beat" => format!("{:?}", core.heartbeat(number(1))),
        "ack" => {
            format!("{:?}", core.heartbeat_ack(number(1), number(2)).map_err(|e| e.to_string()))
        }
        "want" => {
            let tasks = words[3..].iter().map(|text| wanted(text)).collect();
            let desired = Desired { term: number(1), generation: number(2), tasks };
            format!("{:?}", core.desire(desired).map_err(|e| e.to_string()))
        }
        "running" => {
            core.observe(key(words[1]), Phase::Running);
            String::new()
        }
        "exited" => {
            let code = words[2].parse().unwrap();
            core.observe(key(words[1]), Phase::exited(code, ""));
            String::new()
        }
        "suspect" => {
            core.suspect([Ordinal(words[1].parse().unwrap())]);
            String::new()
        }
        "look" => {
            let gpus = core.suspected();
            gpus.iter().for_each(|gpu| core.clean(*gpu));
            lines(gpus.iter().map(|gpu| format!("clean {}", gpu.0)).collect())
        }
        "at" => lines(core.reconcile(number(1)).iter().map(show_action).collect()),
        "report" => match core.report(number(1), 1000) {
            None => "nothing".to_string(),
            Some((seq, keys)) => {
                let lost = |key| matches!(core.task(key).unwrap().phase, Phase::Lost { .. });
                let said = |key| show(key) + if lost(key) { " lost" } else { "" };
                format!("{seq}: {}", lines(keys.iter().map(said).collect()))
            }
        },
        "reported" => lines(core.report_ack(number(1)).iter().map(show).collect()),
        "restart" => {
            *core = Core::new(core.fence(), core.tasks().clone(), core.lease_expires_ms());
            String::new()
        }
        other => panic!("no such step: {other}"),
    }
}

#[expect(clippy::needless_pass_by_value, reason = "reads better where it is called")]
fn check(script: &str, expect: Expect) {
    let mut core = Core::new(Fence::default(), BTreeMap::new(), 0);
    let mut out = String::new();
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let said = step(&mut core, line);
        out.push_str(format!("{line} → {said}").trim_end());
        out.push('\n');
    }
    expect.assert_eq(&out);
}

/// A script in which the leader of term 1 accepts the agent, and grants a lease until 1000.
const UP: &str = "welcome 1 1000\n beat 0\n ack 1 1\n";

fn check_up(script: &str, expect: Expect) {
    check(&format!("{UP}{script}"), expect);
}

#[test]
fn launches_only_with_a_lease() {
    check(
        "welcome 1 1000
         want 1 1 a7@5[0,1]
         at 10
         beat 20
         ack 1 1
         at 30
         at 31",
        expect![[r#"
            welcome 1 1000 → Ok(())
            want 1 1 a7@5[0,1] → Ok(true)
            at 10 → persist
            beat 20 → (1, 1)
            ack 1 1 → Ok(Some(1020))
            at 30 → launch a7.0@5
            at 31 →
        "#]],
    );
}

#[test]
fn the_lease_counts_from_when_the_heartbeat_was_sent() {
    check(
        "welcome 1 1000
         beat 100
         beat 200
         ack 2 1
         ack 1 1
         beat 300
         ack 9 1
         want 1 1 a7@5[0]
         at 1199
         running a7@5
         at 1200
         at 1300
         ack 3 1
         at 1301
         exited a7@5 143
         report 1302",
        expect![[r#"
            welcome 1 1000 → Ok(())
            beat 100 → (1, 0)
            beat 200 → (2, 0)
            ack 2 1 → Ok(Some(1200))
            ack 1 1 → Ok(None)
            beat 300 → (3, 0)
            ack 9 1 → Ok(None)
            want 1 1 a7@5[0] → Ok(true)
            at 1199 → persist; launch a7.0@5
            running a7@5 →
            at 1200 → stop a7.0@5 1200-1250: the node lease ran out
            at 1300 →
            ack 3 1 → Ok(Some(1300))
            at 1301 →
            exited a7@5 143 →
            report 1302 → 1: a7.0@5 lost
        "#]],
    );
}

#[test]
fn stops_an_undesired_task_and_waits_for_its_gpus() {
    check_up(
        "want 1 1 a7@5[0,1]
         at 10
         running a7@5
         want 1 2 a8@9[1,2]
         at 20
         at 21
         exited a7@5 0
         at 30",
        expect![[r#"
            welcome 1 1000 → Ok(())
            beat 0 → (1, 0)
            ack 1 1 → Ok(Some(1000))
            want 1 1 a7@5[0,1] → Ok(true)
            at 10 → persist; launch a7.0@5
            running a7@5 →
            want 1 2 a8@9[1,2] → Ok(true)
            at 20 → persist; stop a7.0@5 20-70: no longer assigned to this node
            at 21 →
            exited a7@5 0 →
            at 30 → launch a8.0@9
        "#]],
    );
}

/// No task starts on a GPU that may have leftovers, unless it shares the GPU with a running task.
#[test]
fn a_launch_waits_until_the_gpu_has_been_checked() {
    check_up(
        "want 1 1 a7@5[0=400]
         at 10
         suspect 0
         want 1 2 a7@5[0=400] a8@9[0=400]
         at 20
         look
         exited a7@5 0
         exited a8@9 0
         want 1 3 a9@12[0]
         at 30
         look
         at 40",
        expect![[r#"
            welcome 1 1000 → Ok(())
            beat 0 → (1, 0)
            ack 1 1 → Ok(Some(1000))
            want 1 1 a7@5[0=400] → Ok(true)
            at 10 → persist; launch a7.0@5
            suspect 0 →
            want 1 2 a7@5[0=400] a8@9[0=400] → Ok(true)
            at 20 → persist; launch a8.0@9
            look →
            exited a7@5 0 →
            exited a8@9 0 →
            want 1 3 a9@12[0] → Ok(true)
            at 30 → persist
            look → clean 0
            at 40 → launch a9.0@12
        "#]],
    );
}

#[test]
fn gpus_are_checked_before_ssh_starts_but_not_while_it_runs() {
    check_up(
        "suspect 0
         want 1 1 a7@5[ssh]
         at 10
         look
         at 20
         suspect 0
         look
         want 1 2 a7@5[ssh] a8@9[0]
         at 30",
        expect![[r#"
            welcome 1 1000 → Ok(())
            beat 0 → (1, 0)
            ack 1 1 → Ok(Some(1000))
            suspect 0 →
            want 1 1 a7@5[ssh] → Ok(true)
            at 10 →
            look → clean 0
            at 20 → persist; launch a7.0@5
            suspect 0 →
            look →
            want 1 2 a7@5[ssh] a8@9[0] → Ok(true)
            at 30 → persist; launch a8.0@9
        "#]],
    );
}

#[test]
fn a_task_that_waits_too_long_for_its_gpus_is_lost() {
    // The limit is one minute plus the grace period of 50 ms. The lease stays valid throughout.
    check(
        "welcome 1 1000000
         beat 0
         ack 1 1
         want 1 1 a7@5[0]
         at 10
         running a7@5
         want 1 2 a8@9[0]
         at 20
         at 60069
         report 60069
         at 60070
         report 60071
         exited a7@5 137
         at 60080
         report 60081",
        expect![[r#"
            welcome 1 1000000 → Ok(())
            beat 0 → (1, 0)
            ack 1 1 → Ok(Some(1000000))
            want 1 1 a7@5[0] → Ok(true)
            at 10 → persist; launch a7.0@5
            running a7@5 →
            want 1 2 a8@9[0] → Ok(true)
            at 20 → persist; stop a7.0@5 20-70: no longer assigned to this node
            at 60069 →
            report 60069 → 1: a7.0@5
            at 60070 →
            report 60071 → 2: a8.0@9 lost
            exited a7@5 137 →
            at 60080 →
            report 60081 → 3: a7.0@5
        "#]],
    );
}

/// Tasks that share a GPU start in any order until the GPU is full. Further tasks wait.
#[test]
fn sharers_start_until_the_gpu_is_full() {
    check_up(
        "want 1 1 a7@5[0=600]
         at 10
         running a7@5
         want 1 2 a7@5[0=600] a8@6[0=400] a9@7[0=100]
         at 20
         restart
         welcome 1 1000
         want 1 3 a7@5[0=600]!30-80 a8@6[0=400] a9@7[0=100]
         at 30
         exited a7@5 143
         at 40",
        expect![[r#"
            welcome 1 1000 → Ok(())
            beat 0 → (1, 0)
            ack 1 1 → Ok(Some(1000))
            want 1 1 a7@5[0=600] → Ok(true)
            at 10 → persist; launch a7.0@5
            running a7@5 →
            want 1 2 a7@5[0=600] a8@6[0=400] a9@7[0=100] → Ok(true)
            at 20 → persist; launch a8.0@6
            restart →
            welcome 1 1000 → Ok(())
            want 1 3 a7@5[0=600]!30-80 a8@6[0=400] a9@7[0=100] → Ok(true)
            at 30 → stop a7.0@5 30-80: told to
            exited a7@5 143 →
            at 40 → launch a9.0@7
        "#]],
    );
}

/// A task with a share waits for an owner of the whole GPU, and for a task that is no longer desired. A task that needs
/// the whole GPU waits for all others.
#[test]
fn no_task_shares_a_gpu_with_an_undesired_task() {
    check_up(
        "want 1 1 a7@5[0]
         at 10
         running a7@5
         want 1 2 a8@6[0=100]
         at 20
         exited a7@5 143
         at 30
         running a8@6
         want 1 3 a9@7[0=100]
         at 40
         exited a8@6 143
         at 50
         running a9@7
         want 1 4 a9@7[0=100]!60-70 a10@8[0]
         at 60
         exited a9@7 143
         at 70",
        expect![[r#"
            welcome 1 1000 → Ok(())
            beat 0 → (1, 0)
            ack 1 1 → Ok(Some(1000))
            want 1 1 a7@5[0] → Ok(true)
            at 10 → persist; launch a7.0@5
            running a7@5 →
            want 1 2 a8@6[0=100] → Ok(true)
            at 20 → persist; stop a7.0@5 20-70: no longer assigned to this node
            exited a7@5 143 →
            at 30 → launch a8.0@6
            running a8@6 →
            want 1 3 a9@7[0=100] → Ok(true)
            at 40 → persist; stop a8.0@6 40-90: no longer assigned to this node
            exited a8@6 143 →
            at 50 → launch a9.0@7
            running a9@7 →
            want 1 4 a9@7[0=100]!60-70 a10@8[0] → Ok(true)
            at 60 → persist; stop a9.0@7 60-110: told to
            exited a9@7 143 →
            at 70 → launch a10.0@8
        "#]],
    );
}

/// An owner of the whole GPU fences all older tasks on it. A task with a share fences only older owners of the whole
/// GPU.
#[test]
fn a_share_is_fenced_by_the_last_owner_of_the_whole_gpu() {
    check_up(
        "want 1 1 a8@8[0]
         at 10
         exited a8@8 0
         report 11
         reported 1
         want 1 2 a9@9[0=100] a7@7[0=100]
         at 20
         running a9@9
         want 1 3 a9@9[0=100] a6@8[0=100]
         at 30
         want 1 4 a9@9[0=100] a6@8[0=100] a5@8[0]
         at 40",
        expect![[r#"
            welcome 1 1000 → Ok(())
            beat 0 → (1, 0)
            ack 1 1 → Ok(Some(1000))
            want 1 1 a8@8[0] → Ok(true)
            at 10 → persist; launch a8.0@8
            exited a8@8 0 →
            report 11 → 1: a8.0@8
            reported 1 → a8.0@8
            want 1 2 a9@9[0=100] a7@7[0=100] → Ok(true)
            at 20 → persist; refuse a7.0@7 as lost: GPU 0 has a newer owner; launch a9.0@9
            running a9@9 →
            want 1 3 a9@9[0=100] a6@8[0=100] → Ok(true)
            at 30 → launch a6.0@8
            want 1 4 a9@9[0=100] a6@8[0=100] a5@8[0] → Ok(true)
            at 40 → refuse a5.0@8 as lost: GPU 0 has a newer owner
        "#]],
    );
}

#[test]
fn a_stop_is_never_postponed() {
    check_up(
        "want 1 1 a7@5[0]
         at 10
         want 1 2 a7@5[0]!100-200
         at 20
         want 1 3 a7@5[0]!95-195
         at 21
         want 1 4 a7@5[0]!150-300
         at 22
         want 1 5 a7@5[0]!30-60
         at 23
         want 1 6 a7@5[0]
         at 24",
        expect![[r#"
            welcome 1 1000 → Ok(())
            beat 0 → (1, 0)
            ack 1 1 → Ok(Some(1000))
            want 1 1 a7@5[0] → Ok(true)
            at 10 → persist; launch a7.0@5
            want 1 2 a7@5[0]!100-200 → Ok(true)
            at 20 → stop a7.0@5 100-200: told to
            want 1 3 a7@5[0]!95-195 → Ok(true)
            at 21 →
            want 1 4 a7@5[0]!150-300 → Ok(true)
            at 22 →
            want 1 5 a7@5[0]!30-60 → Ok(true)
            at 23 → stop a7.0@5 30-73: told to
            want 1 6 a7@5[0] → Ok(true)
            at 24 →
        "#]],
    );
}

#[test]
fn a_delayed_stop_order_gives_the_full_grace_period() {
    check_up(
        "want 1 1 a7@5[0]
         at 10
         want 1 2 a7@5[0]!5-15
         at 20
         want 1 3 a7@5[0]!21-21
         at 40",
        expect![[r#"
            welcome 1 1000 → Ok(())
            beat 0 → (1, 0)
            ack 1 1 → Ok(Some(1000))
            want 1 1 a7@5[0] → Ok(true)
            at 10 → persist; launch a7.0@5
            want 1 2 a7@5[0]!5-15 → Ok(true)
            at 20 → stop a7.0@5 5-70: told to
            want 1 3 a7@5[0]!21-21 → Ok(true)
            at 40 →
        "#]],
    );
}

#[test]
fn an_exit_is_final_and_reported_until_acknowledged() {
    check_up(
        "want 1 1 a7@5[0]
         at 10
         report 11
         running a7@5
         report 12
         exited a7@5 3
         report 13
         report 14
         reported 1
         report 1012
         report 1013
         reported 2
         reported 3
         report 3000
         want 1 2 a7@5[0]
         at 3001
         report 3002
         reported 4
         want 1 3
         report 9000",
        expect![[r#"
            welcome 1 1000 → Ok(())
            beat 0 → (1, 0)
            ack 1 1 → Ok(Some(1000))
            want 1 1 a7@5[0] → Ok(true)
            at 10 → persist; launch a7.0@5
            report 11 → nothing
            running a7@5 →
            report 12 → 1: a7.0@5
            exited a7@5 3 →
            report 13 → 2: a7.0@5
            report 14 → nothing
            reported 1 →
            report 1012 → nothing
            report 1013 → 3: a7.0@5
            reported 2 →
            reported 3 → a7.0@5
            report 3000 → nothing
            want 1 2 a7@5[0] → Ok(true)
            at 3001 →
            report 3002 → 4: a7.0@5
            reported 4 → a7.0@5
            want 1 3 → Ok(true)
            report 9000 → nothing
        "#]],
    );
}

/// A cluster may be restored from a backup that predates the stop. It would otherwise assume that the task exited by
/// itself.
#[test]
fn a_task_is_lost_if_the_leader_has_no_record_of_its_stop() {
    check_up(
        "want 1 1 a7@5[0] a8@6[1]
         at 10
         want 1 2 a7@5[0]!20-70 a8@6[1]!20-70
         at 20
         restart
         welcome 2 1000
         exited a7@5 0
         exited a8@6 143
         report 30
         want 2 1 a7@5[0] a8@6[1]!20-70
         report 40",
        expect![[r#"
            welcome 1 1000 → Ok(())
            beat 0 → (1, 0)
            ack 1 1 → Ok(Some(1000))
            want 1 1 a7@5[0] a8@6[1] → Ok(true)
            at 10 → persist; launch a7.0@5; launch a8.0@6
            want 1 2 a7@5[0]!20-70 a8@6[1]!20-70 → Ok(true)
            at 20 → stop a7.0@5 20-70: told to; stop a8.0@6 20-70: told to
            restart →
            welcome 2 1000 → Ok(())
            exited a7@5 0 →
            exited a8@6 143 →
            report 30 → nothing
            want 2 1 a7@5[0] a8@6[1]!20-70 → Ok(true)
            report 40 → 1: a7.0@5 lost; a8.0@6
        "#]],
    );
}

#[test]
fn older_epochs_terms_and_generations_are_refused() {
    check_up(
        "want 2 7 a8@9[0]
         at 10
         exited a8@9 0
         want 1 8 a7@5[0]
         welcome 1 1000
         ack 1 1
         want 2 6
         want 2 8 a7@5[0] a9@9[0]
         at 20
         report 21",
        expect![[r#"
            welcome 1 1000 → Ok(())
            beat 0 → (1, 0)
            ack 1 1 → Ok(Some(1000))
            want 2 7 a8@9[0] → Ok(true)
            at 10 → persist; launch a8.0@9
            exited a8@9 0 →
            want 1 8 a7@5[0] → Err("term 1 is older than this node's latest term, 2")
            welcome 1 1000 → Err("term 1 is older than this node's latest term, 2")
            ack 1 1 → Err("term 1 is older than this node's latest term, 2")
            want 2 6 → Ok(false)
            want 2 8 a7@5[0] a9@9[0] → Ok(true)
            at 20 → refuse a7.0@5 as lost: GPU 0 has a newer owner; launch a9.0@9
            report 21 → 1: a7.0@5 lost; a8.0@9
        "#]],
    );
}

/// The exit of a worker does not change the generation while another worker of its gang is still running on the node.
#[test]
fn a_repeated_generation_does_not_restart_an_ended_task() {
    check_up(
        "want 1 1 a7.0@5[0] a7.1@5[1]
         at 10
         exited a7.1@5 0
         report 11
         reported 1
         want 1 1 a7.0@5[0]
         want 1 1 a7.0@5[0] a7.1@5[1]
         at 20
         want 1 2 a7.0@5[0]
         at 21",
        expect![[r#"
            welcome 1 1000 → Ok(())
            beat 0 → (1, 0)
            ack 1 1 → Ok(Some(1000))
            want 1 1 a7.0@5[0] a7.1@5[1] → Ok(true)
            at 10 → persist; launch a7.0@5; launch a7.1@5
            exited a7.1@5 0 →
            report 11 → 1: a7.1@5
            reported 1 → a7.1@5
            want 1 1 a7.0@5[0] → Ok(false)
            want 1 1 a7.0@5[0] a7.1@5[1] → Ok(false)
            at 20 →
            want 1 2 a7.0@5[0] → Ok(true)
            at 21 →
        "#]],
    );
}

#[test]
fn the_newer_owner_of_a_gpu_wins() {
    check_up(
        "want 1 1 a7@5[0,1]
         at 10
         running a7@5
         want 1 2 a7@5[0,1] a8@6[1]
         at 20
         exited a7@5 143
         at 30",
        expect![[r#"
            welcome 1 1000 → Ok(())
            beat 0 → (1, 0)
            ack 1 1 → Ok(Some(1000))
            want 1 1 a7@5[0,1] → Ok(true)
            at 10 → persist; launch a7.0@5
            running a7@5 →
            want 1 2 a7@5[0,1] a8@6[1] → Ok(true)
            at 20 → persist; stop a7.0@5 20-70: its GPUs have a newer owner
            exited a7@5 143 →
            at 30 → launch a8.0@6
        "#]],
    );
}

#[test]
fn a_task_that_is_stopped_before_its_launch_never_starts() {
    check_up(
        "want 1 1 a7@5[0]!100-200\n at 10\n report 11",
        expect![[r#"
        welcome 1 1000 → Ok(())
        beat 0 → (1, 0)
        ack 1 1 → Ok(Some(1000))
        want 1 1 a7@5[0]!100-200 → Ok(true)
        at 10 → persist; refuse a7.0@5: stopped before it started
        report 11 → 1: a7.0@5
    "#]],
    );
}

#[test]
fn a_restarted_agent_keeps_its_tasks_until_it_receives_a_desired_state() {
    check_up(
        "want 1 1 a7@5[0] a8@6[1]
         at 10
         running a7@5
         running a8@6
         restart
         at 20
         report 21
         want 1 1 a7@5[0]
         at 22
         restart
         at 1000",
        expect![[r#"
            welcome 1 1000 → Ok(())
            beat 0 → (1, 0)
            ack 1 1 → Ok(Some(1000))
            want 1 1 a7@5[0] a8@6[1] → Ok(true)
            at 10 → persist; launch a7.0@5; launch a8.0@6
            running a7@5 →
            running a8@6 →
            restart →
            at 20 →
            report 21 → 1: a7.0@5; a8.0@6
            want 1 1 a7@5[0] → Ok(true)
            at 22 → stop a8.0@6 22-72: no longer assigned to this node
            restart →
            at 1000 → stop a7.0@5 1000-1050: the node lease ran out
        "#]],
    );
}

#[test]
fn a_task_without_gpus_is_launched_once_even_if_the_agent_has_forgotten_it() {
    let actions = |core: &mut Core, want| {
        step(core, want);
        core.reconcile(0).iter().map(show_action).collect::<Vec<_>>().join("; ")
    };
    let mut core = Core::new(Fence::default(), BTreeMap::new(), 1_000);
    assert_eq!(
        actions(&mut core, "want 1 1 a1@5[] a2@6[]"),
        "persist; launch a1.0@5; launch a2.0@6"
    );
    let mut next = Core::new(core.fence(), BTreeMap::new(), 1_000);
    assert_eq!(
        actions(&mut next, "want 2 1 a2@6[] a3@7[]"),
        "persist; refuse a2.0@6 as lost: the task was already started on this node; launch a3.0@7"
    );
}
