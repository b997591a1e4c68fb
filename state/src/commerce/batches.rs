//! Batches of inference requests, and the descriptions of their files. Requires cluster version 5.
//!
//! The contents of files never enter the state. Gateways keep them in an object store, and log only which objects
//! belong to a file, which lines have a result, and the tokens of those lines.

pub(crate) mod batch;
pub(crate) mod commands;
pub(crate) mod file;
pub(crate) mod forecast;
pub(crate) mod spare;
#[cfg(test)]
pub(crate) mod tests;

pub use self::batch::{Batch, BatchCommit, BatchStop, NewBatch};
pub use self::file::{BatchFile, BatchInput};
pub use self::forecast::BatchForecast;
pub use self::spare::Spare;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    commerce::{Commerce, batches::spare::SpareRow},
    model::{FillerId, Table},
};

/// A command about batches. Repeating a command changes nothing, and a command about an unknown ID is ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchCommand {
    /// Adds an input file whose objects are already in the store.
    AddFile(BatchFile),
    /// Lets a file expire now.
    DeleteFile(u128),
    /// Removes expired files whose objects a gateway has deleted.
    ForgetFiles(Vec<u128>),
    /// Adds a batch.
    Create(NewBatch),
    /// Stops a batch. Its finished lines are kept and billed.
    Cancel(u128),
    /// Ends a batch whose input file is missing from the store or damaged.
    Abandon(u128),
    /// Gives a batch to a runner, and so fences the previous runner.
    Claim {
        /// The batch.
        batch: u128,
        /// A random number that is used for only one claim.
        runner: u64,
    },
    /// Appends results to a batch, and bills them.
    Commit(BatchCommit),
    /// Records the identity of the batch store, unless the cluster already has one.
    AdoptStore(u64),
    /// Pauses a batch whose buyer cannot afford any of its remaining lines.
    AwaitFunds {
        /// The batch.
        batch: u128,
        /// The credit and the budget that its cheapest line needs.
        micros: u64,
    },
}

impl BatchCommand {
    /// Whether gateways send the command by themselves, so that it is not audited.
    pub(crate) fn is_routine(&self) -> bool {
        matches!(
            self,
            Self::ForgetFiles(_) | Self::Claim { .. } | Self::Commit(_) | Self::AwaitFunds { .. }
        )
    }

    /// The command as the audit log records it. The text is part of the state hash.
    pub(crate) fn summary(&self) -> String {
        match self {
            Self::AddFile(file) => format!("upload file-{:032x} for {}", file.id, file.tenant),
            Self::DeleteFile(id) => format!("delete file-{id:032x}"),
            Self::ForgetFiles(ids) => format!("forget {} batch files", ids.len()),
            Self::Create(new) => format!("create batch_{:032x} with key {}", new.id, new.key),
            Self::Cancel(id) => format!("cancel batch_{id:032x}"),
            Self::Abandon(id) => format!("abandon batch_{id:032x}"),
            Self::Claim { batch, .. } => format!("claim batch_{batch:032x}"),
            Self::AdoptStore(id) => format!("adopt batch store {id:016x}"),
            Self::AwaitFunds { batch, .. } => format!("pause batch_{batch:032x}"),
            Self::Commit(commit) => format!("commit results of batch_{:032x}", commit.batch),
        }
    }
}

/// The tables of batches.
#[derive(Clone, Debug)]
pub struct Batches {
    /// Input files, and the results of ended batches. An expired file stays until its objects are deleted.
    pub files: Table<u128, BatchFile>,
    /// The batches that have not ended.
    pub active: Table<u128, Batch>,
    /// The batches that have ended recently.
    pub ended: Table<u128, Batch>,
    spares: Table<FillerId, SpareRow>,
}

/// The rows of [`Batches`] in a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BatchRows {
    files: Vec<BatchFile>,
    batches: Vec<Batch>,
    spares: Vec<SpareRow>,
}

impl Batches {
    /// An active or ended batch.
    pub fn get(&self, id: u128) -> Option<&Batch> {
        self.active.get(id).or_else(|| self.ended.get(id))
    }

    /// The active and ended batches.
    pub fn all(&self) -> impl Iterator<Item = &Batch> {
        self.active.values().chain(self.ended.values())
    }

    /// Whether a file has expired, and no active batch reads it.
    pub fn is_garbage(&self, file: &BatchFile, now_ms: u64) -> bool {
        file.expires_ms() <= now_ms && self.active.values().all(|one| one.input_file != file.id)
    }

    pub(crate) fn from_rows(rows: BatchRows) -> Self {
        let mut all = Batches {
            files: Table::new(40),
            active: Table::new(41),
            ended: Table::new(42),
            spares: Table::new(43),
        };
        rows.files.into_iter().for_each(|file| all.files.insert(file.id, file));
        rows.spares.into_iter().for_each(|row| all.spares.insert(row.filler, row));
        for batch in rows.batches {
            let table = if batch.ended_ms.is_some() { &mut all.ended } else { &mut all.active };
            table.insert(batch.id, batch);
        }
        all
    }

    pub(crate) fn rows(&self) -> BatchRows {
        BatchRows {
            files: self.files.values().cloned().collect(),
            batches: self.all().cloned().collect(),
            spares: self.spares.values().copied().collect(),
        }
    }

    pub(crate) fn settle(&mut self, version: u32) {
        self.files.settle(version);
        self.active.settle(version);
        self.ended.settle(version);
        self.spares.settle(version);
    }

    pub(crate) fn rise(&mut self) {
        self.files.rise();
        self.active.rise();
        self.ended.rise();
        self.spares.rise();
    }

    pub(crate) fn digests(&self) -> [u128; 4] {
        [self.files.digest(), self.active.digest(), self.ended.digest(), self.spares.digest()]
    }
}

impl Commerce {
    /// The batches and their files.
    pub fn batches(&self) -> &Batches {
        &self.hosted.batches
    }
}
