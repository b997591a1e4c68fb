//! Defines the injected faults, their frequencies and their effects.
//!
//! To add a fault:
//!
//! 1. Write a method here, and assign it part of the range that `machine_fault`, `network_fault`, `replica_fault` or
//!    `disk_fault` samples from. This changes the simulation that each seed produces.
//! 2. Take all randomness from the `rng` argument. It is specific to this fault, so `--drop` can omit the fault without
//!    affecting the others.
//! 3. Call `count` to add the fault to the report and the timeline, and `context.note` to add it to the trace.
//! 4. If the fault has a duration, end it with an `Event` in `message.rs`, and also repair it in `World::heal`.
//! 5. If the fault can make a replica lose acknowledged entries, check `may_weaken` first. Raft tolerates such a loss
//!    only on a minority of replicas.
//!
//! The proportions of machine faults follow the Llama 3 training run, which had 419 unexpected interruptions in 54 days
//! on 16,384 GPUs. GPUs and their memory caused 58.7%, the network and its cables 8.4%, and hosts, software and other
//! causes the rest (Grattafiori et al., "The Llama 3 Herd of Models", 2024, section 3.3.4). The simulation injects them
//! about 10^5 times as often. No failure rates are published for replicas, so their rates are chosen to make every kind
//! of fault occur in every phase.

use std::collections::BTreeSet;

use rowen_state::{
    command::Command,
    model::{GpuMask, Part},
    scheduler::{
        nodes::{PartReport, Seer},
        sites::SiteRules,
    },
};
use rowen_topology::FaultyLink;

use crate::{
    report::timeline::Lane,
    world::{
        World,
        draws::Drawn,
        group::{SNAPSHOTS, WALL_MS},
        message::{Event, MachineAt, ReplicaAt},
        net::Host,
        rng::Rng,
    },
};

/// The number of small jobs that are submitted at once. Each job requests a share of a GPU.
const NOTEBOOKS: usize = 16;

impl World {
    pub(crate) fn fault(&mut self) {
        if self.healed {
            return;
        }
        let (_, mut rng, on) = self.draws.next(Drawn::Fault);
        let in_ms = rng.between(500, 15_000);
        self.context.later(in_ms, Event::Fault);
        if !on {
            return;
        }
        if self.has_guests && rng.chance(25) {
            return self.guest_fault(&mut rng);
        }
        if self.timing.has_repairs && rng.chance(15) {
            return self.health_fault(&mut rng);
        }
        match rng.between(0, 99) {
            0..=39 => self.machine_fault(&mut rng),
            40..=64 => self.network_fault(&mut rng),
            65..=89 => self.replica_fault(&mut rng),
            _ => self.disk_fault(&mut rng),
        }
    }

    fn machine_fault(&mut self, rng: &mut Rng) {
        let machine = rng.between(0, self.machines.len() as u64 - 1) as usize;
        match rng.between(0, 999) {
            // GPUs: XID errors, ECC errors, GPUs that fell off the bus, and their NVLink.
            0..=229 => self.sicken(machine, rng),
            270..=349 => self.hang_tasks(machine, rng),
            350..=399 => self.flap(machine, true, rng),
            230..=269 => self.stall_node_disk(machine, rng),
            // Software faults.
            400..=549 => self.kill_agent(machine, "killed agent", rng),
            550..=594 => self.freeze_agent(machine, rng),
            595..=609 => self.loop_agent(machine, rng),
            610..=679 => self.freeze_machine(machine, rng),
            680..=699 => {
                self.count("broken stream", Some(machine));
                let session = self.machines[machine].agent.as_ref().and_then(|a| a.session);
                if let Some(session) = session {
                    self.machines[machine].hangup(session, &mut self.context);
                }
            }
            // Cables and switches. Links are cut nearly as often as hosts fail, because leases and fences exist for
            // cut links.
            700..=799 => self.cut_machine(machine, rng),
            // InfiniBand carries the traffic of gangs. Agents stay connected without it.
            800..=839 => self.flap(machine, false, rng),
            840..=849 => self.lose_leaf(machine, rng),
            // Hosts. Occasionally, half of them fail at once, as when a rack loses power.
            850..=969 => self.reboot(machine, rng),
            _ => {
                self.count("rack lost", None);
                for machine in 0..self.machines.len().div_ceil(2) {
                    self.reboot(machine, rng);
                }
            }
        }
    }

    pub(crate) fn some_gpu(&self, machine: MachineAt, rng: &mut Rng) -> Option<u32> {
        let last = self.machines[machine].gpus.checked_sub(1)?;
        Some(rng.between(0, last.into()) as u32)
    }

    fn sicken(&mut self, machine: MachineAt, rng: &mut Rng) {
        let Some(gpu) = self.some_gpu(machine, rng) else { return };
        self.count("GPU lost", Some(machine));
        self.machines[machine].sick = GpuMask::one(gpu);
        self.context.note(format_args!("m{machine}: GPU {gpu} is lost"));
        let in_ms = rng.between(5_000, 60_000);
        self.context.later(in_ms, Event::Repaired { machine });
        match rng.chance(50) {
            true => self.machines[machine].say_health(&mut self.context),
            false => self.rediscover(machine),
        }
    }

    /// Blocks tasks in the GPU driver, where even SIGKILL cannot terminate them. Usually, the link is also cut for
    /// longer than the fencing delay. The leader then declares the node lost, and only the agent still tracks the
    /// tasks.
    fn hang_tasks(&mut self, machine: MachineAt, rng: &mut Rng) {
        let mut sharing = (0..self.machines.len()).filter(|at| self.machines[*at].shares_gpus());
        let machine = sharing.next().filter(|_| rng.chance(50)).unwrap_or(machine);
        self.count("hanging tasks", Some(machine));
        let cut_ms = if rng.chance(80) { rng.between(40_000, 90_000) } else { 0 };
        let for_ms = cut_ms + rng.between(5_000, 60_000);
        self.context.note(format_args!("m{machine}: its tasks hang for {for_ms} ms"));
        let until_ms = self.context.now_ms + for_ms;
        self.machines[machine].hang_tasks(until_ms, &mut self.context);
        if cut_ms > 0 {
            self.cut_for(machine, (true, true), cut_ms);
            self.context.later(cut_ms + rng.between(500, 5_000), Event::Notebooks);
        }
    }

    /// Submits many small jobs at once. Some may receive a share of a GPU that a blocked task still occupies after its
    /// node was lost.
    pub(crate) fn submit_notebooks(&mut self) {
        if !self.healed {
            (0..NOTEBOOKS).for_each(|_| self.submit_small(400));
        }
    }

    /// Temporarily cuts a machine's link for outgoing (`up`) messages, incoming (`down`) messages, or both.
    pub(crate) fn cut_for(&mut self, machine: MachineAt, (up, down): (bool, bool), for_ms: u64) {
        let link = &mut self.machines[machine].link;
        link.up &= !up;
        link.down &= !down;
        link.keeps_peers = for_ms.is_multiple_of(2);
        self.context.note(format_args!("m{machine}: the link is cut for {for_ms} ms"));
        self.context.later(for_ms, Event::Mend { machine });
    }

    /// Temporarily degrades or disables one of a machine's links, and reports that as a network monitor would.
    fn flap(&mut self, machine: MachineAt, nvlink: bool, rng: &mut Rng) {
        let cluster = self.control.core.cluster();
        let node = self.names[machine].clone();
        let record = cluster.fabric().nodes.iter().find(|record| record.name == node);
        let Some(leaf) = record.and_then(|record| record.leafs.first().cloned()) else { return };
        let Some(gpu) = self.some_gpu(machine, rng).map(|gpu| gpu as u16) else { return };
        let part = Part::Link(match nvlink {
            true => FaultyLink::NvLink { node, gpu },
            false => FaultyLink::Rail { node, leaf },
        });
        self.count(if nvlink { "NVLink flap" } else { "InfiniBand flap" }, Some(machine));
        let left_milli = if rng.chance(50) { 0 } else { 500 };
        self.link_is(part.clone(), left_milli, false);
        let in_ms = rng.between(500, 30_000);
        self.context.later(in_ms, Event::LinkUp { part });
    }

    /// Disables a leaf switch, and therefore one rail of every machine that is connected to it.
    fn lose_leaf(&mut self, machine: MachineAt, rng: &mut Rng) {
        let nodes = &self.control.core.cluster().fabric().nodes;
        let record = nodes.iter().find(|record| record.name == self.names[machine]);
        let Some(leaf) = record.and_then(|record| record.leafs.first().cloned()) else { return };
        let on_it = nodes.iter().filter(|record| record.leafs.contains(&leaf));
        let rail = |node: &String| FaultyLink::Rail { node: node.clone(), leaf: leaf.clone() };
        let rails: Vec<Part> = on_it.map(|record| Part::Link(rail(&record.name))).collect();
        self.count("leaf lost", None);
        let in_ms = rng.between(3_000, 60_000);
        for part in rails {
            self.link_is(part.clone(), 0, false);
            self.context.later(in_ms, Event::LinkUp { part });
        }
    }

    /// Reports all links as healthy.
    pub(crate) fn mend_links(&mut self) {
        let faulty = self.control.core.cluster().health();
        let faulty: Vec<Part> = faulty.map(|(part, _)| part.clone()).collect();
        let links = faulty.into_iter().filter(|part| matches!(part, Part::Link(_)));
        links.for_each(|part| self.link_is(part, 1_000, true));
    }

    /// Reports the remaining capacity of a part, in thousandths.
    pub(crate) fn link_is(&mut self, part: Part, left_milli: u16, mended: bool) {
        let reason = String::from("chaos");
        let report = PartReport { part, left_milli, mended, seer: Seer::Operator, reason };
        self.begin(Command::SetHealth(vec![report]));
    }

    /// Restarts the agent, which discovers its GPUs again before it connects.
    pub(crate) fn rediscover(&mut self, machine: MachineAt) {
        let row = &mut self.machines[machine];
        if row.powered && row.agent.is_some() {
            row.stop_loop(&mut self.context);
            // A guest restarts only its main loop.
            let in_ms = if row.visits.is_some() { 0 } else { 200 };
            self.context.later(in_ms, Event::StartAgent { machine });
        }
    }

    pub(crate) fn kill_agent(&mut self, machine: MachineAt, fault: &'static str, rng: &mut Rng) {
        self.count(fault, Some(machine));
        self.context.note(format_args!("m{machine}: the agent is killed"));
        self.machines[machine].kill_agent(&mut self.context);
        let long = rng.chance(30);
        let in_ms = rng.between(50, if long { 90_000 } else { 2_000 });
        self.context.later(in_ms, Event::StartAgent { machine });
    }

    /// Suspends the agent, as SIGSTOP does. Its pending events are all handled when it resumes.
    fn freeze_agent(&mut self, machine: MachineAt, rng: &mut Rng) {
        self.count("frozen agent", Some(machine));
        let long = rng.chance(40);
        let for_ms = rng.between(200, if long { 90_000 } else { 5_000 });
        self.machines[machine].frozen_until_ms = self.context.now_ms + for_ms;
        self.context.note(format_args!("m{machine}: the agent is frozen for {for_ms} ms"));
    }

    /// Suspends all processes on a machine, as when a virtual machine is paused. Its clock keeps running.
    fn freeze_machine(&mut self, machine: MachineAt, rng: &mut Rng) {
        self.count("frozen machine", Some(machine));
        // A long freeze outlasts the node lease and the fencing delay. Only the agent's fence then prevents the old
        // owner's tasks from overlapping with a new owner's.
        let for_ms =
            if rng.chance(60) { rng.between(10_000, 90_000) } else { rng.between(50, 5_000) };
        self.context.note(format_args!("m{machine} is frozen for {for_ms} ms"));
        let (now_ms, until_ms) = (self.context.now_ms, self.context.now_ms + for_ms);
        self.machines[machine].freeze(until_ms, &mut self.context);
        self.context.timeline.span(Lane::Frozen(machine), "frozen", now_ms, until_ms);
    }

    /// Puts the agent into a crash loop, in which systemd restarts it 30 to 200 times.
    fn loop_agent(&mut self, machine: MachineAt, rng: &mut Rng) {
        self.count("agent in a loop", Some(machine));
        self.context.note(format_args!("m{machine}: the agent is in a crash loop"));
        let left = rng.between(30, 200) as u32;
        self.context.later(1, Event::Loop { machine, left });
    }

    /// Kills and restarts an agent that is in a crash loop.
    pub(crate) fn next_loop(&mut self, machine: MachineAt, left: u32) {
        self.machines[machine].kill_agent(&mut self.context);
        self.context.later(2, Event::StartAgent { machine });
        if left > 0 && !self.healed {
            let in_ms = self.context.rng.between(20, 150);
            self.context.later(in_ms, Event::Loop { machine, left: left - 1 });
        }
    }

    fn stall_node_disk(&mut self, machine: MachineAt, rng: &mut Rng) {
        self.count("stalled node disk", Some(machine));
        let for_ms = rng.between(1_000, 25_000);
        self.context.note(format_args!("m{machine}: its disk stalls for {for_ms} ms"));
        self.machines[machine].disk_stalled_until_ms = self.context.now_ms + for_ms;
    }

    fn reboot(&mut self, machine: MachineAt, rng: &mut Rng) {
        if !self.machines[machine].powered {
            return;
        }
        self.count("rebooted machine", Some(machine));
        self.power_off(machine, rng.between(3_000, 60_000));
    }

    /// Turns a machine off, and on again after `for_ms`.
    pub(crate) fn power_off(&mut self, machine: MachineAt, for_ms: u64) {
        self.context.note(format_args!("m{machine}: the power fails"));
        self.machines[machine].power_off(&mut self.context);
        self.lose_held(machine);
        self.context.later(for_ms, Event::PowerOn { machine });
    }

    fn cut_machine(&mut self, machine: MachineAt, rng: &mut Rng) {
        self.count("cut link", Some(machine));
        let (up, down) = match rng.between(0, 2) {
            0 => (true, false),
            1 => (false, true),
            _ => (true, true),
        };
        let long = rng.chance(40);
        let for_ms = rng.between(100, if long { 90_000 } else { 8_000 });
        self.cut_for(machine, (up, down), for_ms);
    }

    fn network_fault(&mut self, rng: &mut Rng) {
        let active = self.group.active();
        let hosts: Vec<Host> =
            active.iter().map(|at| Host::Replica(self.group.seats[*at].id)).collect();
        let long = rng.chance(30);
        let in_ms = rng.between(500, if long { 60_000 } else { 6_000 });
        match rng.between(0, 10) {
            10 => self.outage(rng),
            0..=3 => {
                let (Some(from), Some(to)) = (rng.pick(&hosts), rng.pick(&hosts)) else { return };
                self.count("one-way cut", None);
                self.context.note(format_args!("{from:?} to {to:?} is cut for {in_ms} ms"));
                self.group.net().cut(from, to, true);
                self.context.later(in_ms, Event::Uncut { from, to });
            }
            4 => self.cut_leader_off(rng),
            5..=7 => {
                self.count("partition", None);
                let mut island: BTreeSet<Host> =
                    hosts.into_iter().filter(|_| rng.chance(40)).collect();
                let machines: Vec<_> =
                    (0..self.machines.len()).filter(|_| rng.chance(40)).collect();
                if SiteRules::apply_to(self.control.core.cluster()) && rng.chance(70) {
                    island.extend(rng.pick(&machines).into_iter().flat_map(|at| self.site_of(at)));
                } else {
                    island.extend(machines.into_iter().map(Host::Machine));
                }
                self.split(island, in_ms);
            }
            _ => {
                self.count("links change", None);
                self.group.net().redraw();
            }
        }
    }

    /// The machines in the same site as this one.
    pub(crate) fn site_of(&self, at: MachineAt) -> BTreeSet<Host> {
        let site = |at: MachineAt| {
            self.control.core.cluster().failure_domain(self.machines[at].node, "site")
        };
        (0..self.machines.len())
            .filter(|other| site(*other) == site(at))
            .map(Host::Machine)
            .collect()
    }

    /// Partitions the leader and some machines from the rest, usually for longer than a node lease. The other replicas
    /// elect a new leader. The old leader can still reach its machines, and must not renew their leases.
    fn cut_leader_off(&mut self, rng: &mut Rng) {
        let Some((_, leader)) = self.group.leader() else { return };
        self.count("leader cut off", None);
        let machines = (0..self.machines.len()).filter(|_| rng.chance(60)).map(Host::Machine);
        let mut island: BTreeSet<Host> = machines.collect();
        island.insert(Host::Replica(self.group.seats[leader].id));
        let in_ms = rng.between(5_000, 60_000);
        self.split(island, in_ms);
    }

    fn replica_fault(&mut self, rng: &mut Rng) {
        let Some(at) = rng.pick(&self.group.active()) else { return };
        // Half of these faults target the leader.
        let leader = self.group.leader().map(|(_, at)| at);
        let at = leader.filter(|_| rng.chance(50)).unwrap_or(at);
        match rng.between(0, 19) {
            0..=4 => {
                self.count("killed replica", None);
                self.kill_replica(at, false, rng);
            }
            5..=7 => {
                self.count("power cut of a replica", None);
                self.kill_replica(at, true, rng);
            }
            8 => {
                self.count("power cut of all replicas", None);
                for at in self.group.active() {
                    self.kill_replica(at, true, rng);
                }
            }
            9..=12 => self.freeze_replica(at, rng),
            13..=15 => self.set_clock(at, rng),
            _ => self.die_in_a_write(at, rng),
        }
    }

    pub(crate) fn kill_replica(&mut self, at: ReplicaAt, power_cut: bool, rng: &mut Rng) {
        if self.group.seats[at].process.is_none() {
            return;
        }
        self.context.note(format_args!("r{at}: killed, power cut {power_cut}"));
        // After a power cut, a lone replica rejects a log with a torn tail until an operator accepts it. A restored
        // cluster therefore has no power cuts until it has enough replicas again.
        self.group.kill(at, power_cut && !self.restores.small);
        self.streams_end(at);
        self.watches_end(at);
        self.readers_end(at);
        let long = rng.chance(25);
        let in_ms = rng.between(200, if long { 60_000 } else { 5_000 });
        self.context.later(in_ms, Event::StartReplica { replica: at });
    }

    fn freeze_replica(&mut self, at: ReplicaAt, rng: &mut Rng) {
        let seat = &self.group.seats[at];
        let Some(process) = &seat.process else { return };
        let long = rng.chance(30);
        let for_ms = rng.between(200, if long { 90_000 } else { 8_000 });
        process.freeze();
        self.context.note(format_args!("r{at}: frozen for {for_ms} ms"));
        self.context.later(for_ms, Event::Thaw { replica: at, life: seat.life });
        self.count("frozen replica", None);
    }

    /// Sets a replica's system clock to a wrong time, as an operator or a faulty time server might.
    fn set_clock(&mut self, at: ReplicaAt, rng: &mut Rng) {
        self.count("clock jump", None);
        let now_ms = WALL_MS + self.context.now_ms;
        let far_ms = [1_000, 60_000, 3_600_000, 40 * 86_400_000];
        let far_ms = rng.pick(&far_ms).expect("the list is not empty");
        let by_ms = rng.between(1, far_ms);
        let wall_ms = if rng.chance(50) { now_ms + by_ms } else { now_ms - by_ms };
        self.context.note(format_args!("r{at}: the clock jumps by {by_ms} ms"));
        self.group.seats[at].clock.set_wall_ms(wall_ms);
    }

    /// Crashes a replica during one of its next writes. The replica then cannot determine whether it acknowledged the
    /// torn entry, so this fault requires a group that can tolerate the loss of the replica.
    fn die_in_a_write(&mut self, at: ReplicaAt, rng: &mut Rng) {
        if !self.may_weaken() || !self.knows_it_can_be_spared(at) {
            return;
        }
        if rng.chance(30) {
            return self.die_keeping_a_snapshot(at, rng);
        }
        self.count("torn write", None);
        let seat = &self.group.seats[at];
        seat.disk.die_after(rng.between(1, 12));
        let power_cut = rng.chance(70);
        let in_ms = rng.between(500, 10_000);
        let event = Event::KillReplica { replica: at, life: seat.life, power_cut };
        self.group.seats[at].dying = Some(power_cut);
        self.context.later(in_ms, event);
    }

    /// Crashes a replica after it has renamed a snapshot, but before it has synced the directory. The next process
    /// starts from that snapshot, and then loses power.
    fn die_keeping_a_snapshot(&mut self, at: ReplicaAt, rng: &mut Rng) {
        let seat = &mut self.group.seats[at];
        let (Some(process), Some(shell)) = (&seat.process, seat.shell.clone()) else { return };
        seat.disk.die_after_renaming_in(std::path::Path::new(SNAPSHOTS));
        seat.dying = Some(false);
        process.spawn(async move { drop(shell.replica().request_snapshot().await) });
        let (replica, life) = (at, seat.life);
        self.count("unsynced snapshot", None);
        let in_ms = rng.between(500, 3_000);
        self.context.later(in_ms, Event::KillReplica { replica, life, power_cut: false });
        let in_ms = in_ms + rng.between(1_000, 10_000);
        self.context.later(in_ms, Event::KillReplica { replica, life: life + 1, power_cut: true });
    }

    /// Whether the group can tolerate the loss of another replica.
    fn may_weaken(&self) -> bool {
        self.group.active().len() >= 3 && self.group_is_whole()
    }

    /// Whether a replica is up and its own log lists at least three voters. A new replica's log may still describe a
    /// smaller group, in which it would refuse to start with a torn tail.
    fn knows_it_can_be_spared(&self, at: ReplicaAt) -> bool {
        self.group.seats[at].shell.as_ref().is_some_and(|shell| {
            let voters = shell.replica().members().iter().filter(|status| status.voter).count();
            voters >= 3 && !shell.replica().is_between()
        })
    }

    /// Whether every replica is a voter, is listed in the state, and has a reliable disk.
    pub(crate) fn group_is_whole(&self) -> bool {
        let (active, members) = (self.group.active().len(), self.group.members());
        let listed = self.control.core.cluster().replicas().len();
        (members.len(), listed) == (active, active)
            && members.iter().all(|status| status.voter)
            && !self.group.is_between()
            && self.group.seats.iter().all(|seat| seat.dying.is_none())
            && self.weakened.is_none()
            && self.group.unreliable() == 0
    }

    fn disk_fault(&mut self, rng: &mut Rng) {
        let Some(at) = rng.pick(&self.group.active()) else { return };
        let for_ms = rng.between(500, 20_000);
        match rng.between(0, 11) {
            10 | 11 => self.stall_disk(at, for_ms),
            0 | 1 => {
                self.count("disk full", None);
                self.group.seats[at].disk.fill(true);
                self.context.later(for_ms, Event::MendDisk { replica: at });
            }
            2 | 3 => {
                self.count("EIO on sync", None);
                self.group.seats[at].disk.fail_syncs(true);
                self.context.later(for_ms, Event::MendDisk { replica: at });
            }
            4 | 5 => {
                self.count("slow disk", None);
                let most = std::time::Duration::from_millis(rng.between(20, 400));
                self.group.seats[at].disk.slow(most / 4, most);
                self.context.later(for_ms, Event::MendDisk { replica: at });
            }
            _ => self.corrupt(at, rng),
        }
        self.context.note(format_args!("r{at}: its disk fails for {for_ms} ms"));
    }

    /// Blocks each write that a replica starts within `for_ms` for that long.
    pub(crate) fn stall_disk(&mut self, at: ReplicaAt, for_ms: u64) {
        self.count("stalled replica disk", None);
        let delay = std::time::Duration::from_millis(for_ms);
        self.group.seats[at].disk.slow(delay, delay);
        self.context.later(for_ms, Event::MendDisk { replica: at });
    }

    /// Corrupts a replica's disk. The replica must detect the corruption by its next start.
    fn corrupt(&mut self, at: ReplicaAt, rng: &mut Rng) {
        if !self.may_weaken() {
            return;
        }
        let disk = &self.group.seats[at].disk;
        if rng.chance(30) {
            disk.misdirect_next_write();
            self.count("misdirected write", None);
        } else {
            let Some(path) = rng.pick(&self.flippable(at)) else { return };
            let length = disk.contents(&path).map_or(0, |bytes| bytes.len());
            if length == 0 {
                return;
            }
            let offset = rng.between(0, length as u64 - 1) as usize;
            disk.flip(&path, offset, 1 << rng.between(0, 7));
            self.count("bit flip at rest", None);
        }
        self.weakened = Some(at);
        self.context.note(format_args!("r{at}: its disk is corrupt"));
    }

    /// The files that have checksums, in which a bit may be flipped. The simulated archive has no checksums.
    fn flippable(&self, at: ReplicaAt) -> Vec<std::path::PathBuf> {
        let paths = self.group.seats[at].disk.paths().into_iter();
        paths.filter(|path| !path.starts_with("/rowen/archive")).collect()
    }
}
