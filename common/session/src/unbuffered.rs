//! How a client requests unbuffered output for a step. As with PMIx, the request is a variable.

use rowen_api::v1::Launch;

/// The variable in `Launch::env` that contains the request. Tasks do not receive it.
pub const VARIABLE: &str = "ROWEN_UNBUFFERED";

/// Makes the standard output of each task a terminal, to which programs write each line at once.
pub fn request(launch: &mut Launch) {
    launch.env.insert(VARIABLE.into(), "1".into());
}
