//! The requests that the command line, the REST API and the console share.
//!
//! Each type defines the flags of a command and the fields of a JSON body at once, and converts them to the protocol
//! message. A field's comment is therefore both its help and its description in the OpenAPI file.

mod buyer;
mod cluster;
mod form;
mod job_limits;
mod key;
mod limit_flags;
pub mod limits;
mod member;
mod power;
mod price;
mod queue;
mod quote;
mod reservation;
mod rules;
mod ssh;
mod team;
mod token;
mod value;

pub use buyer::{AdjustmentRequest, BuyerRequest, PaymentMessage, PaymentRequest};
pub use cluster::{FaultRequest, TimingRequest};
pub use form::from_form;
pub use key::{KeySettingsRequest, NewKeyRequest};
pub use member::{InviteRequest, MemberRequest, PrivacyRequest};
pub use power::{PowerLimitRequest, PowerRatingRequest};
pub use price::{PriceRequest, TokenPriceRequest};
pub use queue::QueueRequest;
pub use quote::{QuoteRequest, max_price};
pub use reservation::ReservationRequest;
pub use rules::RulesRequest;
pub use ssh::ssh_keys;
pub use team::TeamRequest;
pub use token::{JoinTokenRequest, TokenRequest, invitation};
pub use value::Time;
