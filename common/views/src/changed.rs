//! Acknowledgments of a change to one named resource, for example `{"node": "n1", "index": 7}`.

use rowen_api::v1::RemoveSecretResponse;
use schemars::JsonSchema;
use serde::Serialize;

/// The result of changing a job.
#[derive(Debug, Serialize, JsonSchema)]
pub struct JobChangedView {
    /// The job ID, or `ARRAY_INDEX` for an array task.
    pub job: String,
    /// The Raft log index at which the change was committed.
    pub index: u64,
    /// The ID of the new job. Present only if a job that had ended was requeued.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub new_job: Option<u64>,
}

impl JobChangedView {
    /// Acknowledges a change that created no new job.
    pub fn new(job: impl Into<String>, index: u64) -> JobChangedView {
        JobChangedView { job: job.into(), index, new_job: None }
    }
}

/// The result of removing a secret.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SecretRemovedView {
    /// The secret's name.
    pub secret: String,
    /// The Raft log index at which the change was committed.
    pub index: u64,
    /// The fillers and unfinished jobs that refer to the secret. Their tasks cannot start until it is set again.
    pub used_by: Vec<String>,
}

impl SecretRemovedView {
    /// Converts the protocol message.
    pub fn new(secret: impl Into<String>, removed: &RemoveSecretResponse) -> SecretRemovedView {
        let (index, used_by) = (removed.index, removed.used_by.clone());
        SecretRemovedView { secret: secret.into(), index, used_by }
    }
}

/// The result of recording a payment.
#[derive(Debug, Serialize, JsonSchema)]
pub struct PaymentRecordedView {
    /// The buyer's name.
    pub buyer: String,
    /// The Raft log index at which the change was committed.
    pub index: u64,
    /// Whether a payment with this reference was recorded before, so that nothing has changed.
    pub is_repeated: bool,
}

/// The result of reactivating suspended API keys.
#[derive(Debug, Serialize, JsonSchema)]
pub struct KeysConfirmedView {
    /// The number of keys that were reactivated.
    pub confirmed: u64,
}

macro_rules! changed_view {
    ($view:ident, $doc:literal, $key:ident, $key_doc:literal) => {
        #[doc = $doc]
        #[derive(Debug, Serialize, JsonSchema)]
        pub struct $view {
            #[doc = $key_doc]
            pub $key: String,
            /// The Raft log index at which the change was committed.
            pub index: u64,
        }

        impl $view {
            /// Acknowledges the change that was committed at `index`.
            pub fn new($key: impl Into<String>, index: u64) -> $view {
                $view { $key: $key.into(), index }
            }
        }
    };
}

changed_view!(NodeChangedView, "The result of changing a node.", node, "The node's name.");
changed_view!(QueueChangedView, "The result of changing a queue.", queue, "The queue's name.");
changed_view!(FillerChangedView, "The result of changing a filler.", filler, "The filler's name.");
changed_view!(
    ReservationChangedView,
    "The result of changing a reservation.",
    reservation,
    "The reservation's name."
);
changed_view!(BuyerChangedView, "The result of changing a buyer.", buyer, "The buyer's name.");
changed_view!(SecretChangedView, "The result of changing a secret.", secret, "The secret's name.");
changed_view!(UserChangedView, "The result of changing a user.", user, "The user's name.");
changed_view!(TokenChangedView, "The result of changing a token.", token, "The token's name.");
changed_view!(
    ModelChangedView,
    "The result of changing a hosted model.",
    model,
    "The model's name."
);
changed_view!(PriceChangedView, "The result of setting a price.", gpu_model, "The GPU model.");
changed_view!(
    IdentityChangedView,
    "The result of revoking certificates.",
    identity,
    "The identity, as `ROLE/NAME`."
);
