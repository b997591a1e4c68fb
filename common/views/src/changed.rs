//! Acknowledgments of a change to one named resource, for example `{"node": "n1", "index": 7}`.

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
changed_view!(PriceChangedView, "The result of setting a price.", gpu_model, "The GPU model.");
changed_view!(
    IdentityChangedView,
    "The result of revoking certificates.",
    identity,
    "The identity, as `ROLE/NAME`."
);
