//! The inventory of surplus GPUs.

use rowen_api::v1::{Available, Forecast, GetInventoryResponse, Offer, Sale, Surplus};
use schemars::JsonSchema;
use serde::Serialize;

/// The GPUs that jobs are not expected to need.
#[derive(Debug, Serialize, JsonSchema)]
pub struct InventoryView {
    /// The surplus of each GPU model.
    pub surplus: Vec<SurplusView>,
    /// The assumed grace period for buyers of these GPUs.
    pub notice_ms: u64,
    /// The cluster's current time.
    pub unix_ms: u64,
    /// The Raft log index of the state that was read.
    pub index: u64,
    /// The current and announced power limits.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub power_limits: Vec<rowen_api::v1::PowerLimit>,
}

impl InventoryView {
    /// Converts the response to a request with the grace period `notice_ms`.
    pub fn new(answer: &GetInventoryResponse, notice_ms: u64) -> InventoryView {
        InventoryView {
            surplus: answer.surplus.iter().map(SurplusView::new).collect(),
            notice_ms,
            unix_ms: answer.unix_ms,
            index: answer.index,
            power_limits: answer.power_limits.clone(),
        }
    }
}

/// The surplus of one GPU model.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SurplusView {
    /// The GPU model.
    pub gpu_model: String,
    /// The number of GPUs in service.
    pub gpus: u32,
    /// The number of GPUs that jobs have or are about to get.
    pub used: u32,
    /// The available capacity for each requested duration.
    pub offers: Vec<OfferView>,
    /// The number of GPUs that are sold, for sale and withheld. Null if no prices are set.
    pub sale: Option<Sale>,
}

impl SurplusView {
    fn new(one: &Surplus) -> SurplusView {
        let shape = |one: &Available| AvailableView {
            shape: one.shape.clone(),
            open: one.open,
            likely: one.likely,
        };
        let forecast = |one: &Forecast| ForecastView {
            most_gpus: one.most_gpus,
            trials: one.trials,
            held: one.held,
            short_gpus: one.short_gpus,
        };
        let offer = |one: &Offer| OfferView {
            for_ms: one.for_ms,
            powered_gpus: one.powered_gpus,
            shapes: one.shapes.iter().map(shape).collect(),
            forecast: one.forecast.as_ref().map(forecast),
        };
        SurplusView {
            gpu_model: one.gpu_model.clone(),
            gpus: one.gpus,
            used: one.used,
            sale: one.sale,
            offers: one.offers.iter().map(offer).collect(),
        }
    }
}

/// The capacity that is available for one duration.
#[derive(Debug, Serialize, JsonSchema)]
pub struct OfferView {
    /// The duration.
    pub for_ms: u64,
    /// The available capacity in each unit.
    pub shapes: Vec<AvailableView>,
    /// The demand forecast. Null if there is less than a day of history.
    pub forecast: Option<ForecastView>,
    /// The open GPUs that spot leases can use within the power limits. Null if they can use all.
    pub powered_gpus: Option<u32>,
}

/// The number of GPUs or whole topology domains that are available.
#[derive(Debug, Serialize, JsonSchema)]
pub struct AvailableView {
    /// The unit: `gpu`, `node`, `nvlink` or `block`.
    pub shape: String,
    /// The number of units that are not reserved during that time.
    pub open: u32,
    /// The number of those units that remain if demand matches the forecast.
    pub likely: u32,
}

/// A forecast of the jobs' demand for GPUs, and its past accuracy.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ForecastView {
    /// The predicted peak number of GPUs in use by jobs.
    pub most_gpus: u32,
    /// The number of past hours against which the forecast was tested.
    pub trials: u32,
    /// The number of trials in which demand did not exceed the forecast.
    pub held: u32,
    /// The largest number of GPUs by which demand exceeded the forecast in a trial.
    pub short_gpus: u32,
}
