//! Tests that a command says so if it is accepted, but will not do what its user expects.

use super::{
    causes::{PRELUDE, start},
    slurm::check,
};
use crate::rig::shared;

#[test]
fn a_spot_lease_that_a_limit_will_end_and_a_job_that_outlasts_it_are_announced() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let script = r#"
        rowen price set H100 --kind spot --per-gpu-hour 1 --notice 1m >/dev/null
        rowen power declare H100 --host 1kW --idle-gpu 10W --busy-gpu 1000W >/dev/null
        quote=$(buyer rowen quote --shape 1xnode --kind spot --for 3h -o json | sed -n 's/.*"quote": "\(.*\)".*/\1/p')
        buyer rowen lease buy "$quote" >/dev/null
        buyer sbatch -Q -G 1 -p @leased -t 10 --wrap 'sleep 600'
        until_is RUNNING state 1
        for time in 1h 4h; do
          buyer rowen submit -g 1 --queue @leased --time-limit $time -- true 2>&1 | grep -c 'last lease ends'
        done
        for limit in 1MW 1.5kW; do
          rowen power set site=default $limit --start +1h --dry-run | grep -c 'spot lease 1 at'
          rowen power set site=default $limit --start +1h >/dev/null
          buyer rowen lease show 1 | grep -c 'expected to reclaim'
        done
        rowen power set site=default 1kW --start +1d --dry-run | grep -c 'spot lease'
        rowen power set site=default 1kW --start 2020-01-01T16:00 --for 1h 2>&1 | grep -c 'period ended'"#;
    check(&start(folder.path()), &format!("{PRELUDE}{script}"), "0\n1\n0\n0\n1\n1\n0\n1");
}

#[test]
fn names_that_nearly_match_and_withheld_values_are_pointed_out() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let script = r#"
        rowen model price Chat --input 1 --output 2 >/dev/null 2>&1
        rowen key create app --tenant acme --model Chat 2>&1 | grep -o 'Models: Chat\|warning'
        for name in chat None; do rowen key set app --tenant acme --model $name 2>&1 | grep -o 'mean .*'; done
        for id in wire-1 wire-1 WIRE-1; do rowen buyer paid acme 5 --reference $id 2>&1 | grep -c 'letter case'; done
        rowen submit --wait --env LR=3e-4 -- true >/dev/null 2>&1
        rowen job show 1 -o json | grep -o '"LR": "[^"]*"'
        rowen context set two --addr 'a:1;b:2' 2>&1 | grep -c 'not HOST:PORT'"#;
    let expected = "Models: Chat\nmean Chat?\nmean none?\n0\n0\n1\n\"LR\": \"(hidden)\"\n1";
    check(&start(folder.path()), &format!("{PRELUDE}{script}"), expected);
}
