//! Judges the health of the voters from this replica's latest calls to them. This module performs no I/O.
//!
//! A replica is sick if it runs but cannot do its work in time, or if its system clock differs from the majority's.

use std::time::Duration;

use rowen_api::v1;
use rowen_raft::ReplicaId;

/// A disk has stalled if one write takes this long.
pub(crate) const STALLED: Duration = Duration::from_secs(5);
/// Smaller differences between system clocks are harmless.
pub(crate) const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// The outcome of a call, from the worst to the best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Contact {
    /// The connection has failed.
    Refused,
    /// The call has timed out, or there was none. The replica may still receive messages.
    #[default]
    Silent,
    Answered,
}

/// What the calls to one replica have shown. The measurements outlast a failed call.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sample {
    pub(crate) contact: Contact,
    /// When the last answer arrived, on this machine's boot clock.
    pub(crate) answered_ms: Option<u64>,
    /// The newest cluster version that the replica reads.
    pub(crate) reads_version: u32,
    round_trips: [Option<Duration>; 2],
    /// The replica's system time minus this machine's boot clock. A jump of this machine's system clock therefore
    /// shows even if it has broken the connection.
    epoch_ms: Option<i64>,
    sync: Option<Duration>,
    write_blocked: Duration,
    quorum_round_trip: Duration,
}

impl Sample {
    /// Records an answer that has arrived at `boot_ms`.
    pub(crate) fn record(&mut self, answer: &v1::Checkpoint, round_trip: Duration, boot_ms: u64) {
        let read_ms = boot_ms as i64 - round_trip.as_millis() as i64 / 2;
        *self = Sample {
            contact: Contact::Answered,
            answered_ms: Some(boot_ms),
            reads_version: answer.reads_version,
            round_trips: [self.round_trips[1], Some(round_trip)],
            epoch_ms: (answer.system_unix_ms > 0).then(|| answer.system_unix_ms as i64 - read_ms),
            sync: answer.sync_us.map(Duration::from_micros),
            write_blocked: Duration::from_millis(answer.write_blocked_ms),
            quorum_round_trip: Duration::from_millis(answer.quorum_round_trip_ms()),
        };
    }

    /// The shorter of the last two, because a call may include a handshake.
    fn round_trip(&self) -> Option<Duration> {
        self.round_trips.into_iter().flatten().min().filter(|_| self.contact == Contact::Answered)
    }

    /// The measurements relative to `own`, if the replica has answered.
    pub(crate) fn to_proto(self, own: &Sample) -> Option<v1::ReplicaHealth> {
        Some(v1::ReplicaHealth {
            round_trip_us: self.round_trip()?.as_micros() as u64,
            clock_offset_ms: self.epoch_ms.zip(own.epoch_ms).map(|(its, own)| its - own),
            sync_us: self.sync.map(|sync| sync.max(self.write_blocked).as_micros() as u64),
        })
    }
}

/// Why a replica should not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sickness {
    Network,
    Disk,
    Clock,
}

impl Sickness {
    pub(crate) fn cause(self) -> &'static str {
        match self {
            Sickness::Network => "a majority of the replicas does not answer it in time",
            Sickness::Disk => "its disk is slow or has stalled",
            Sickness::Clock => "its system clock differs from that of most replicas",
        }
    }
}

/// The samples of all voters.
pub(crate) struct Survey {
    pub(crate) own: Sample,
    /// The other voters. Those with more of the log come later.
    pub(crate) others: Vec<(ReplicaId, Sample)>,
    pub(crate) election_timeout: Duration,
}

impl Survey {
    fn all(&self) -> impl Iterator<Item = &Sample> {
        self.others.iter().map(|(_, sample)| sample).chain([&self.own])
    }

    fn majority(&self) -> usize {
        self.all().count() / 2 + 1
    }

    /// The time within which a majority answers this replica.
    pub(crate) fn quorum_round_trip(&self) -> Option<Duration> {
        let mut times: Vec<Duration> = self.all().filter_map(Sample::round_trip).collect();
        times.sort();
        times.get(self.majority() - 1).copied()
    }

    /// Whether a majority's clocks are all ahead of this replica's, or all behind it, by more than `tolerance_ms`.
    pub(crate) fn has_wrong_clock(&self, sample: &Sample, tolerance_ms: u64) -> bool {
        let offsets = || self.all().filter_map(|other| Some(other.epoch_ms? - sample.epoch_ms?));
        let beyond = |sign: i64| offsets().filter(|ms| sign * ms > tolerance_ms as i64).count();
        beyond(1).max(beyond(-1)) >= self.majority()
    }

    /// Judges a replica by its own report, so that this replica's slow link does not make the others look sick.
    pub(crate) fn sickness(&self, sample: &Sample) -> Option<Sickness> {
        let is_slow = |time| sample.contact == Contact::Answered && self.is_slow(time);
        if is_slow(sample.write_blocked.max(sample.sync.unwrap_or_default())) {
            Some(Sickness::Disk)
        } else if is_slow(sample.quorum_round_trip) {
            Some(Sickness::Network)
        } else {
            self.has_wrong_clock(sample, CLOCK_TOLERANCE_MS).then_some(Sickness::Clock)
        }
    }

    /// Why this replica should resign although it can confirm its leadership. The limit for the disk is higher than a
    /// successor's, so that replicas with similar disks do not take turns.
    pub(crate) fn own_sickness(&self, raft_ack_age: Duration) -> Option<Sickness> {
        // Clients can delay the calls between replicas, so Raft's own messages must be slow too.
        if self.slow_quorum().is_some() && self.is_slow(raft_ack_age) {
            return Some(Sickness::Network);
        }
        if self.has_wrong_clock(&self.own, CLOCK_TOLERANCE_MS) {
            return Some(Sickness::Clock);
        }
        self.slow_sync().map(|_| Sickness::Disk)
    }

    /// The time within which a majority answers this replica, if that is too long for a leader.
    pub(crate) fn slow_quorum(&self) -> Option<Duration> {
        self.quorum_round_trip().filter(|time| self.is_slow(*time))
    }

    /// The duration of a sync of this replica's log, if that is too long for a leader.
    pub(crate) fn slow_sync(&self) -> Option<Duration> {
        self.own.sync.filter(|sync| *sync >= self.election_timeout)
    }

    /// A read can take two round trips, so the limit is half of the election timeout.
    fn is_slow(&self, time: Duration) -> bool {
        time >= self.election_timeout / 2
    }

    /// The voter that is most likely to lead well, among those with at least this contact.
    pub(crate) fn healthiest(&self, least: Contact) -> Option<ReplicaId> {
        let fit = self
            .others
            .iter()
            .filter(|(_, one)| one.contact >= least && self.sickness(one).is_none());
        fit.max_by_key(|(_, one)| one.contact).map(|(id, _)| *id)
    }

    /// The voter that takes over from a leader that must leave, even if none is healthy.
    pub(crate) fn replacement(&self) -> Option<ReplicaId> {
        let rank = |one: &Sample| (one.contact, self.sickness(one).is_none());
        self.others.iter().max_by_key(|(_, one)| rank(one)).map(|(id, _)| *id)
    }

    /// The voter to which a leader with this sickness should give way. `None` if an election would not help.
    pub(crate) fn successor(&self, own: Sickness) -> Option<ReplicaId> {
        let (least_voter, least_successor) = match own {
            // A refusal may come from a firewall, and timeouts are expected.
            Sickness::Network => (Contact::Refused, Contact::Silent),
            Sickness::Disk => (Contact::Answered, Contact::Answered),
            // Certificates may not be valid at this replica's time.
            Sickness::Clock => (Contact::Refused, Contact::Refused),
        };
        let may_vote = |(_, one): &&(ReplicaId, Sample)| {
            one.contact >= least_voter && matches!(self.sickness(one), None | Some(Sickness::Clock))
        };
        let may_elect = self.others.iter().filter(may_vote).count() >= self.majority();
        self.healthiest(least_successor).filter(|_| may_elect)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first word describes this replica, and the others the voters from 2 on.
    fn survey(voters: &str) -> Survey {
        let sample = |word| {
            let (mut sample, mut answer) = (Sample::default(), v1::Checkpoint::default());
            answer.system_unix_ms = match word {
                "ahead" => 1_061_000,
                "behind" => 939_000,
                _ => 1_000_000,
            };
            answer.sync_us = Some(if word == "disk" { 2_500_000 } else { 900 });
            answer.quorum_round_trip_ms = Some(if word == "far" { 600 } else { 200 });
            sample.record(&answer, Duration::ZERO, 5);
            match word {
                "dead" => Sample { contact: Contact::Refused, ..sample },
                "silent" => Sample { contact: Contact::Silent, ..sample },
                _ => sample,
            }
        };
        let mut all = voters.split(' ').map(sample);
        let own = all.next().unwrap();
        let others = (2..).map(ReplicaId).zip(all).collect();
        Survey { own, others, election_timeout: Duration::from_secs(1) }
    }

    #[test]
    fn an_unconfirmed_leader_gives_way_unless_the_others_cannot_do_better() {
        let check = |voters| survey(voters).successor(Sickness::Network).map(|id| id.0);
        for voters in ["ok ok silent", "ok silent dead", "ok ok ahead", "ok ok dead dead dead"] {
            assert_eq!(check(voters), Some(2), "{voters}");
        }
        for voters in
            ["ok", "ok ok", "ok dead dead", "ok far dead", "ok disk silent", "far far far"]
        {
            assert_eq!(check(voters), None, "{voters}");
        }
    }

    #[test]
    fn a_leader_that_leaves_prefers_health_to_a_longer_log() {
        let check = |voters| survey(voters).replacement().map(|id| id.0);
        for voters in ["ok ok dead", "ok ok ahead", "ok ok disk", "ok disk dead", "ok dead"] {
            assert_eq!(check(voters), Some(2), "{voters}");
        }
        assert_eq!(["ok ok ok", "ok"].map(check), [Some(3), None]);
    }

    #[test]
    fn slow_calls_count_only_if_raft_is_slow_too() {
        let (mut survey, slow) = (survey("ok ok ok"), Duration::from_millis(600));
        assert_eq!(survey.own_sickness(slow), None);
        survey.others.iter_mut().for_each(|(_, one)| one.round_trips = [Some(slow); 2]);
        assert_eq!(
            [slow / 6, slow].map(|age| survey.own_sickness(age)),
            [None, Some(Sickness::Network)]
        );
    }

    #[test]
    fn a_leader_gives_way_for_its_clock_or_disk_only_to_a_healthy_majority() {
        let check = |voters| {
            let survey = survey(voters);
            survey.successor(survey.own_sickness(Duration::ZERO)?).map(|id| id.0)
        };
        for voters in ["ahead ok ok", "behind dead dead", "ahead behind ok", "disk ok ok"] {
            assert_eq!(check(voters), Some(3), "{voters}");
        }
        for voters in
            ["ahead ok", "ok ok ahead", "ok ahead behind", "disk ok dead", "disk disk disk"]
        {
            assert_eq!(check(voters), None, "{voters}");
        }
    }
}
