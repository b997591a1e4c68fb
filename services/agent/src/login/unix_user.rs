//! Finds the name and the groups of a caller in the system's user database, and refuses accounts that are no person's.

use std::ffi::CString;

use nix::unistd::{Group, Uid, User, getgrouplist};
use rowen_api::v1::IntroduceUserRequest;
use tonic::Status;

const FIRST_UID: u32 = 1_000;
const NOBODY: u32 = 65_534;

/// Blocks while the name service answers.
pub(super) fn look_up(uid: u32) -> Result<IntroduceUserRequest, Status> {
    let refused = |why: &str| {
        Status::permission_denied(format!(
            "this login node does not vouch for user ID {uid}, because {why}; use your own account, or set ROWEN_ADDR and your credentials"
        ))
    };
    // An outage of the name service must not remove the user from any group.
    let failed = |error| Status::unavailable(format!("cannot look up user ID {uid}: {error}"));
    if uid < FIRST_UID || uid == NOBODY {
        return Err(refused("it is a system account"));
    }
    let user = User::from_uid(Uid::from_raw(uid)).map_err(failed)?;
    let user = user.ok_or_else(|| refused("the user database has no entry for it"))?;
    if User::from_name(&user.name).map_err(failed)?.is_none_or(|named| named.uid != user.uid) {
        return Err(refused("another account has the same name"));
    }
    let name = CString::new(user.name.as_str()).expect("the name came from a C string");
    let mut groups = Vec::new();
    for gid in getgrouplist(&name, user.gid).map_err(failed)? {
        groups.extend(Group::from_gid(gid).map_err(failed)?.map(|group| group.name));
    }
    Ok(IntroduceUserRequest { unix_user: user.name, uid, groups })
}
