//! Converts batches, their files and their commands.

use rowen_api::v1::{self, change_batches_request::Change};
use rowen_state::{
    Cluster,
    commerce::{
        batches::{Batch, BatchCommand, BatchCommit, BatchFile, BatchInput, NewBatch},
        market::TokenCounts,
    },
    model::KeyId,
};
use tonic::Status;

pub(crate) fn file_id(text: &str) -> Result<u128, Status> {
    parse_id(text, "file-")
}

pub(crate) fn batch_id(text: &str) -> Result<u128, Status> {
    parse_id(text, "batch_")
}

fn parse_id(text: &str, prefix: &str) -> Result<u128, Status> {
    let id = text.strip_prefix(prefix).and_then(|hex| u128::from_str_radix(hex, 16).ok());
    id.ok_or_else(|| not_found(text))
}

pub(crate) fn not_found(id: &str) -> Status {
    Status::not_found(format!("`{id:.80}` does not exist, or has expired"))
}

pub(crate) fn file_name(id: u128) -> String {
    format!("file-{id:032x}")
}

pub(crate) fn command_from_proto(change: Change) -> Result<BatchCommand, Status> {
    let secret = |bytes: Vec<u8>| {
        bytes.try_into().map_err(|_| Status::invalid_argument("secret: must have 32 bytes"))
    };
    Ok(match change {
        Change::AddFile(file) => BatchCommand::AddFile(BatchFile {
            id: file_id(&file.id)?,
            tenant: file.tenant,
            name: file.name,
            secret: secret(file.secret)?,
            runs: file.runs.iter().map(|run| (run.writer, run.segments)).collect(),
            bytes: file.bytes,
            created_ms: 0,
            kept_ms: file.kept_ms,
            key: (file.key > 0).then_some(KeyId(file.key)).into(),
            input: file.input.map(|v1::BatchInput { model, endpoint, lines, line_ms }| {
                BatchInput { model, endpoint, lines, line_ms }
            }),
        }),
        Change::DeleteFile(id) => BatchCommand::DeleteFile(file_id(&id)?),
        Change::ForgetFiles(files) => BatchCommand::ForgetFiles(
            files.ids.iter().map(|id| file_id(id)).collect::<Result<_, _>>()?,
        ),
        Change::Create(new) => BatchCommand::Create(NewBatch {
            id: batch_id(&new.id)?,
            key: KeyId(new.key),
            input_file: file_id(&new.input_file)?,
            metadata: new.metadata,
            secret: secret(new.secret)?,
            kept_ms: new.kept_ms,
        }),
        Change::Cancel(id) => BatchCommand::Cancel(batch_id(&id)?),
        Change::Abandon(id) => BatchCommand::Abandon(batch_id(&id)?),
        Change::AdoptStore(id) => BatchCommand::AdoptStore(id),
        Change::AwaitFunds(wait) => {
            BatchCommand::AwaitFunds { batch: batch_id(&wait.batch)?, micros: wait.micros }
        }
        Change::Claim(claim) => {
            BatchCommand::Claim { batch: batch_id(&claim.batch)?, runner: claim.runner }
        }
        Change::Commit(commit) => {
            let v1::TokenCounts { requests, input_tokens, cached_tokens, output_tokens } =
                commit.used.unwrap_or_default();
            BatchCommand::Commit(BatchCommit {
                batch: batch_id(&commit.batch)?,
                runner: commit.runner,
                finished: commit.finished,
                segments: [
                    (commit.completed, commit.output_bytes),
                    (commit.failed, commit.error_bytes),
                ],
                used: TokenCounts { requests, input_tokens, cached_tokens, output_tokens },
                busy_ms: commit.busy_ms,
            })
        }
    })
}

/// The result contains the file's key.
pub(crate) fn file_to_proto(file: &BatchFile) -> v1::BatchFile {
    v1::BatchFile {
        id: file_name(file.id),
        tenant: file.tenant.clone(),
        name: file.name.clone(),
        secret: file.secret.into(),
        runs: file
            .runs
            .iter()
            .map(|&(writer, segments)| v1::SegmentRun { writer, segments })
            .collect(),
        bytes: file.bytes,
        created_unix_ms: file.created_ms,
        kept_ms: file.kept_ms,
        key: file.key.map_or(0, |key| key.0),
        input: file.input.clone().map(|BatchInput { model, endpoint, lines, line_ms }| {
            v1::BatchInput { model, endpoint, lines, line_ms }
        }),
    }
}

/// The tenant of a batch or a file, or else the owner of its personal key, in a form that no tenant's name has.
pub(crate) fn owner_name(view: &Cluster, tenant: &str) -> String {
    let person = view.commerce().key_of_person(tenant).and_then(|key| key.member.as_deref());
    person.map_or_else(|| tenant.to_owned(), |name| format!("user/{name}"))
}

/// The result has no expected completion time.
pub(crate) fn batch_to_proto(view: &Cluster, batch: &Batch) -> v1::Batch {
    let TokenCounts { requests, input_tokens, cached_tokens, output_tokens } = batch.used;
    let [output_file, error_file] = [0, 1].map(|at| {
        (batch.ended_ms.is_some() && batch.counts[at] > 0).then(|| file_name(batch.results[at].id))
    });
    let micros = view.commerce().batch_rates(batch).picos(&batch.used) / 1_000_000;
    v1::Batch {
        id: format!("batch_{:032x}", batch.id),
        tenant: owner_name(view, &batch.tenant),
        key: batch.key.0,
        model: batch.input.model.clone(),
        endpoint: batch.input.endpoint.clone(),
        status: batch.status().into(),
        stop_reason: batch.stop.map(|(stop, _)| stop.as_str().into()),
        input_file: file_name(batch.input_file),
        output_file,
        error_file,
        total: batch.input.lines,
        completed: batch.counts[0],
        failed: batch.counts[1],
        used: Some(v1::TokenCounts { requests, input_tokens, cached_tokens, output_tokens }),
        amount_micros: micros.try_into().unwrap_or(u64::MAX),
        created_unix_ms: batch.created_ms,
        expires_unix_ms: batch.expires_ms(),
        stopped_unix_ms: batch.stop.map(|(_, since_ms)| since_ms),
        ended_unix_ms: batch.ended_ms,
        expected_unix_ms: None,
        metadata: batch.metadata.clone(),
        wait_reason: batch.wait_reason(view).map(Into::into),
    }
}

pub(crate) fn work_to_proto(view: &Cluster, batch: &Batch) -> v1::BatchWork {
    let rates = view.commerce().batch_rates(batch);
    v1::BatchWork {
        key: batch.key.0,
        model: batch.input.model.clone(),
        runner: batch.runner,
        finished: batch.counts[0] + batch.counts[1],
        done: batch.done.clone(),
        input: view.commerce().batches().files.get(batch.input_file).map(file_to_proto),
        results: batch.results.iter().map(file_to_proto).collect(),
        price: Some(v1::TokenPrice {
            input_micros: rates.input_micros,
            cached_micros: rates.cached_micros,
            output_micros: rates.output_micros,
            ..Default::default()
        }),
    }
}
