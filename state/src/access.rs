//! Who may use the cluster: tokens, sign-ins, joining machines, members, Unix accounts and shared logs.

pub(crate) mod accounts;
pub(crate) mod bindings;
pub(crate) mod join;
pub(crate) mod log_sharing;
pub(crate) mod members;
pub(crate) mod tokens;

pub use self::accounts::{AccountClaim, AccountCommand, Accounts};
pub use self::bindings::Binding;
pub use self::join::{Admits, Enrollment, JoinToken, Joining, RejoinObstacle, Service};
pub use self::log_sharing::{LogSharing, ShareLogs};
pub use self::members::BuyerMember;
pub use self::tokens::{Access, Role, SecretHash, Token};
