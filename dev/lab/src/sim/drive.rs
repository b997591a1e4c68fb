//! `rowen sim drive`: lets another program run a workload on the production planner in virtual time, one request at a time.
//!
//! Each line of standard input is a [`Request`] in JSON, and each is answered with one line. The caller decides when
//! jobs end, so that it can apply the same rules to other schedulers.

use std::{
    collections::BTreeMap,
    io::{BufRead, Write},
    path::Path,
};

use anyhow::{Context as _, Result, ensure};
use rowen_spec::{Format, JobFile, Source};
use rowen_state::{
    command::Command,
    model::{AllocationId, JobId, NodeId},
    scheduler::nodes::Allocation,
};
use rowen_topology::FabricRecord;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Pace, World};

/// A duration that no workload reaches.
const FOREVER_MS: u64 = 1 << 40;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// A job file. The response has the job's ID.
    Submit(Value),
    /// Ends a job now.
    Finish(u64),
    Cordon(String),
    Uncordon(String),
    /// Advances the clock, but only until the first attempt starts, receives its notice or ends.
    RunUntilMs(u64),
}

/// Answers requests until the input ends.
pub(super) fn run(fabric: FabricRecord, input: impl BufRead, mut output: impl Write) -> Result<()> {
    // A task uses its whole grace period.
    let pace = Pace { launch_ms: 0, stop_ms: FOREVER_MS, ..Pace::default() };
    let mut driven = Driven { world: World::new(fabric, pace), attempts: BTreeMap::new() };
    for (number, line) in (1..).zip(input.lines()) {
        let response = driven.answer(&line?).with_context(|| format!("line {number}"))?;
        writeln!(output, "{response}")?;
        output.flush()?;
    }
    driven.world.run_for(driven.world.elapsed_ms());
    driven.check()
}

struct Driven {
    world: World,
    /// The attempts that the caller knows, each with its job and whether it is stopping.
    attempts: BTreeMap<AllocationId, (JobId, bool)>,
}

impl Driven {
    fn answer(&mut self, line: &str) -> Result<Value> {
        let mut response = json!({});
        match serde_json::from_str(line)? {
            Request::Submit(file) => {
                let source = Source::from_bytes("job", file.to_string().as_bytes(), Format::Json)?;
                let spec = JobFile::spec(&source, Path::new("/"))?;
                let spec = rowen_server::convert::job_spec_from_proto(spec)?;
                response["job"] = json!(self.world.submit_now(spec, FOREVER_MS).map(|id| id.0));
            }
            Request::Finish(id) => {
                self.attempts.retain(|_, (job, _)| job.0 != id);
                self.world.end_now(JobId(id));
            }
            Request::Cordon(name) => {
                let node = self.node(&name)?;
                self.world.ask_now(Command::CordonNode { node, reason: String::new() });
            }
            Request::Uncordon(name) => self.world.ask_now(Command::UndrainNode(self.node(&name)?)),
            Request::RunUntilMs(until_ms) => {
                response["changes"] = self.run_until(until_ms).into();
                response["now_ms"] = self.world.elapsed_ms().into();
            }
        }
        self.check()?;
        Ok(response)
    }

    fn check(&self) -> Result<()> {
        let failures = self.world.failures();
        ensure!(failures.is_empty(), "{}", failures.join("; "));
        Ok(())
    }

    fn node(&self, name: &str) -> Result<NodeId> {
        let node = self.world.cluster().node_named(name);
        node.map(|node| node.id).with_context(|| format!("the fabric has no node {name:?}"))
    }

    fn run_until(&mut self, until_ms: u64) -> Vec<Value> {
        let until_ms = until_ms.max(self.world.elapsed_ms());
        loop {
            let changes = self.changes();
            let next_ms = self.world.next_event_ms().filter(|next_ms| *next_ms <= until_ms);
            if !changes.is_empty() {
                return changes;
            }
            self.world.advance_to(next_ms.unwrap_or(until_ms));
            if next_ms.is_none() {
                return self.changes();
            }
        }
    }

    /// The changes since the previous call, with the releases first.
    fn changes(&mut self) -> Vec<Value> {
        let cluster = self.world.cluster();
        let ended = self.attempts.extract_if(.., |id, _| !cluster.allocations().contains(*id));
        let mut changes: Vec<Value> =
            ended.map(|(_, (job, _))| json!({"stopped": {"job": job.0}})).collect();
        let names = |own: &Allocation| -> Vec<&str> {
            let nodes = own.tasks.iter().filter_map(|task| cluster.nodes().get(task.node));
            nodes.map(|node| node.name.as_str()).collect()
        };
        for own in cluster.allocations().values() {
            let Some(job) = own.owner.job() else { continue };
            let before = self.attempts.insert(own.id, (job, own.stop.is_some()));
            if before.is_none() {
                changes.push(json!({"started": {"job": job.0, "nodes": names(own)}}));
            }
            if own.stop.is_some() && before != Some((job, true)) {
                changes.push(json!({"stopping": {"job": job.0}}));
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_provisional_attempt_keeps_its_node_for_its_grace_period() {
        let job = |workers: u32, limit: &str| {
            json!({"submit": {"name": "x", "command": ["x"], "workers": workers, "resources": {"gpus": 4}, "time_limit": limit,
                "notice": "120s", "checkpoint_on_notice": workers == 1}})
        };
        let run_on = || json!({"run_until_ms": 1_000_000});
        let requests = [job(1, "1h"), run_on(), job(2, "1h"), job(1, "9h"), run_on(), run_on()];
        let requests = requests
            .into_iter()
            .chain([json!({"finish": 1})])
            .chain([json!({"run_until_ms": 2_000_000}), json!({"run_until_ms": 2_000_000})]);
        let input: String = requests.map(|request| format!("{request}\n")).collect();
        let (fabric, mut output) =
            (rowen_topology::drawing::parse("block b: n[1-2] x4").unwrap(), Vec::new());
        run(fabric, input.as_bytes(), &mut output).unwrap();
        let expect = r#"{"job":1}
{"changes":[{"started":{"job":1,"nodes":["n1"]}}],"now_ms":10}
{"job":2}
{"job":3}
{"changes":[{"started":{"job":3,"nodes":["n2"]}}],"now_ms":20}
{"changes":[],"now_ms":1000000}
{}
{"changes":[{"stopping":{"job":3}}],"now_ms":1000010}
{"changes":[{"stopped":{"job":3}},{"started":{"job":2,"nodes":["n1","n2"]}}],"now_ms":1120010}
"#;
        assert_eq!(String::from_utf8(output).unwrap(), expect);
    }
}
