//! Declares which types are stored as records, which are rows in the state hash, and which type represents each of them
//! in each cluster version.
//!
//! The types for older versions are defined in `v1.rs` and `v2.rs`.

use rowen_topology::FabricRecord;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    access::Access,
    cluster::Meta,
    command::{Command, Entry},
    commerce::{
        batches::{Batch, BatchFile, spare::SpareRow},
        hosting::{
            ApiKey,
            usage::{Gateway, OpenSum},
        },
        market::{BillingRecord, Buyer, Fact, Lease, Market, store::StoredMonth},
        partitions::Membership,
    },
    model::{
        Earlier, JobId, Part, Reply, RequestId,
        codec::{self, Body, CodecError, Kind, Row, Stored},
        reasons::Refusal,
    },
    past::{frozen::Frozen, v1, v2},
    scheduler::{
        accounting::{
            Tenant, UsageKey,
            closed_day::ClosedDay,
            days::{NodeClasses, NumberedLine, OpenRow},
            gpu_hours::Load,
        },
        care::Policy,
        fillers::{Filler, FillerEvent},
        goodput::GoodputRow,
        jobs::{AttemptNodes, Job, JobEvent, Mail},
        limits::budgets::BudgetCounter,
        nodes::{Allocation, Health, Node},
        queues::{Queue, Reservation},
        replicas::Replica,
        secrets::Secret,
        steps::JobStep,
        teams::{Person, Roster},
    },
    snapshot::Snapshot,
};

/// A value that has a type for each cluster version.
trait Shaped: Serialize + DeserializeOwned {
    type V1: Frozen<Self::V2> + Serialize + DeserializeOwned;
    type V2: Frozen<Self> + Serialize + DeserializeOwned;

    fn put(self, schema: u8, body: Body) -> Result<Vec<u8>, CodecError> {
        let older = CodecError::Older { version: schema.into(), needs: u32::from(schema) + 1 };
        match schema {
            1 => body.put(&Self::V2::of(self).and_then(Self::V1::of).ok_or(older)?),
            2 => body.put(&Self::V2::of(self).ok_or(older)?),
            _ => body.put(&self),
        }
    }

    fn take(kind: Kind, schema: u8, body: &[u8]) -> Result<Self, CodecError> {
        Ok(match schema {
            1 => codec::take::<Self::V1>(kind, schema, body)?.next().next(),
            2 => codec::take::<Self::V2>(kind, schema, body)?.next(),
            _ => codec::take(kind, schema, body)?,
        })
    }

    /// Adds the bytes for the state hash. See [`codec::canonical_in`] for values that the version cannot express.
    fn hashed(&self, version: u32, into: &mut Vec<u8>)
    where
        Self: Clone,
    {
        let v2 = || Self::V2::of(self.clone());
        let legacy = match version {
            1 => v2().and_then(Self::V1::of).map(|v1| codec::canonical(&v1, into)),
            2 => v2().map(|v2| codec::canonical(&v2, into)),
            _ => None,
        };
        if legacy.is_none() {
            codec::canonical_in(version, self, into);
        }
    }
}

/// In older versions these types have the names that they have now.
macro_rules! shaped {
    ($($value:ident),* $(,)?) => {$(
        impl Shaped for $value {
            type V1 = v1::$value;
            type V2 = v2::$value;
        }
    )*};
}

/// Values that go into the state hash.
macro_rules! rows {
    ($($row:ident),* $(,)?) => {
        shaped! { $($row),* }
        $(impl Row for $row {
            fn canonical(&self, version: u32, into: &mut Vec<u8>) {
                self.hashed(version, into);
            }
        })*
    };
}

rows! {
    Access, Allocation, FabricRecord, Filler, Health, Job, Load, Meta, Node, Part, Queue, Replica, RequestId,
    Reservation, Tenant, UsageKey,
}
shaped! { Entry, JobEvent, Snapshot }

/// Rows that have no separate types for versions 1 and 2.
macro_rules! plain_rows {
    ($($row:ty),*) => {$(
        impl Row for $row {
            fn canonical(&self, version: u32, into: &mut Vec<u8>) {
                codec::canonical_in(version, self, into);
            }
        }
    )*};
}

plain_rows! { u64, u128, &str, Secret, Market, Buyer, Lease }
plain_rows! { StoredMonth, Policy }
plain_rows! { Membership, BudgetCounter, Person, Roster }
plain_rows! { ClosedDay, NodeClasses, NumberedLine, OpenRow }
plain_rows! { Batch, BatchFile, SpareRow }
plain_rows! { ApiKey, Gateway, OpenSum, JobStep, GoodputRow }

/// An upgrade does not rehash the billing records, which can be millions, so a token record keeps its first format.
impl Row for BillingRecord {
    fn canonical(&self, version: u32, into: &mut Vec<u8>) {
        let version = match &self.fact {
            Fact::Tokens(sum) if !*sum.is_batch => Earlier::HostedModels.since(),
            _ => version,
        };
        codec::canonical_in(version, self, into);
    }
}

impl Shaped for Result<Reply, Refusal> {
    type V1 = Result<v1::Reply, v1::Refusal>;
    type V2 = Result<v2::Reply, v2::Refusal>;
}

impl Row for Result<Reply, Refusal> {
    fn canonical(&self, version: u32, into: &mut Vec<u8>) {
        self.hashed(version, into);
    }
}

impl Stored for Entry {
    const KIND: Kind = Kind::Entry;

    /// The entry that raises the cluster version is already written in the new one. So a build that cannot read the new
    /// version fails at this entry, and not at some later one.
    fn schema(&self, version: u32) -> u8 {
        match self.command {
            Command::RaiseVersion { to, .. } => to as u8,
            _ => version as u8,
        }
    }

    /// The formats of older versions reject the fields that they lack, so no version drops a part of a command.
    fn write(self, schema: u8, body: Body) -> Result<Vec<u8>, CodecError> {
        let version = u32::from(schema);
        if let Some(feature) = self.command.needs().filter(|feature| !feature.is_in(version)) {
            return Err(CodecError::Older { version, needs: feature.since() });
        }
        self.put(schema, body)
    }

    fn read(schema: u8, body: &[u8]) -> Result<Entry, CodecError> {
        let entry = Entry::take(Kind::Entry, schema, body)?;
        match entry.command {
            Command::RaiseVersion { to, .. } if to != u32::from(schema) => {
                Err(CodecError::Body(format!("the upgrade to version {to} in {schema}")))
            }
            _ => Ok(entry),
        }
    }
}

impl Stored for Snapshot {
    const KIND: Kind = Kind::Snapshot;

    fn write(self, schema: u8, body: Body) -> Result<Vec<u8>, CodecError> {
        self.put(schema, body)
    }

    fn read(schema: u8, body: &[u8]) -> Result<Snapshot, CodecError> {
        let snapshot = Snapshot::take(Kind::Snapshot, schema, body)?;
        match snapshot.meta.version {
            version if version == u32::from(schema) => Ok(snapshot),
            version => Err(CodecError::Body(format!("a state of version {version} in {schema}"))),
        }
    }
}

impl Stored for Result<Reply, Refusal> {
    const KIND: Kind = Kind::Answer;

    fn write(self, _: u8, body: Body) -> Result<Vec<u8>, CodecError> {
        body.put(&self)
    }

    fn read(schema: u8, body: &[u8]) -> Result<Self, CodecError> {
        codec::take(Kind::Answer, schema, body)
    }
}

/// One buyer's block in a segment of the billing store.
impl Stored for Vec<BillingRecord> {
    const KIND: Kind = Kind::Archive;

    fn write(self, _: u8, body: Body) -> Result<Vec<u8>, CodecError> {
        body.put(&self)
    }

    fn read(schema: u8, body: &[u8]) -> Result<Self, CodecError> {
        codec::take(Kind::Archive, schema, body)
    }
}

/// Lines of the archive.
macro_rules! lines {
    ($($line:ty),*) => {$(
        impl Stored for $line {
            const KIND: Kind = Kind::Archive;

            fn write(self, schema: u8, body: Body) -> Result<Vec<u8>, CodecError> {
                self.put(schema, body)
            }

            fn read(schema: u8, body: &[u8]) -> Result<$line, CodecError> {
                Shaped::take(Kind::Archive, schema, body)
            }
        }
    )*};
}

/// Lines that have no separate types for versions 1 and 2.
macro_rules! unchanged {
    ($($line:ty),*) => {$(
        impl Shaped for $line {
            type V1 = $line;
            type V2 = $line;
        }
    )*};
}

// A line of the audit is stored as text, because the next line contains its hash.
unchanged! { AttemptNodes, FillerEvent, JobId, JobStep, String, Mail }
lines! { AttemptNodes, FillerEvent, Job, JobEvent, JobId, JobStep, String, Mail }
