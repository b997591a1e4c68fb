//! The causes of an abort. They never include the rank, which the server adds.

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("aborted with code {code}: {reason}")]
    Aborted { code: i32, reason: String },
    #[error("invalid PMI request: {0}")]
    Protocol(&'static str),
    #[error("invalid PMI request: the field `{0}` is missing")]
    MissingField(&'static str),
    #[error("invalid PMI request: unknown command `{0}`")]
    UnknownCommand(String),
    #[error("PMI limit exceeded: more than {max} {unit}")]
    Limit { unit: &'static str, max: usize },
    #[error("PMI limit exceeded: {contents} are larger than {max_mib} MiB")]
    Full { contents: &'static str, max_mib: usize },
}

pub(super) fn limit(unit: &'static str, count: usize, max: usize) -> Result<(), Error> {
    if count > max { Err(Error::Limit { unit, max }) } else { Ok(()) }
}
