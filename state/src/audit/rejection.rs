//! The code and the fields of a rejected command. Both are part of the state hash and of the API, so they never change.

use serde_json::{Map, Value, json};

use crate::model::{
    FieldError, Unit, Wrong,
    reasons::{Absent, Counted, NoSale, Refusal},
};

/// The most bytes that are kept of each field that has a user's text, so that the other fields still fit in the line.
const VALUE_BYTES: usize = 128;

/// The `outcome` of an audit line, for example `refused: no_such_queue {"queue":"research"}`.
pub(super) fn outcome(refusal: &Refusal) -> String {
    let (code, mut fields) = describe(refusal);
    let Some(values) = fields.as_object_mut().filter(|values| !values.is_empty()) else {
        return format!("refused: {code}");
    };
    for value in values.values_mut() {
        if let Value::String(text) = value {
            text.truncate(text.floor_char_boundary(VALUE_BYTES));
        }
    }
    // The order must not depend on whether some crate enables the `preserve_order` feature of serde_json.
    fields.sort_all_objects();
    format!("refused: {code} {fields}")
}

impl Refusal {
    /// The stable code of the error, for programs.
    pub fn code(&self) -> &'static str {
        describe(self).0
    }
}

fn describe(refusal: &Refusal) -> (&'static str, Value) {
    match refusal {
        Refusal::OldText { text, .. } => ("said", json!({ "text": text })),
        Refusal::TokenExists(token) => ("token_exists", json!({ "token": token })),
        Refusal::KeyExists(key) => ("key_exists", json!({ "key": key })),
        Refusal::KeyRevoked(key) => ("key_revoked", json!({ "key": key })),
        Refusal::HasCanary(filler) => ("has_canary", json!({ "filler": filler })),
        Refusal::JobInteractive(id) => ("job_interactive", json!({ "job": id })),
        Refusal::StepNotRunning(step) => ("step_not_running", json!({ "step": step })),
        Refusal::StepTooLarge { tasks, gpus, cpus } => {
            ("step_too_large", json!({ "tasks": tasks, "gpus": gpus, "cpus": cpus }))
        }
        Refusal::SecretExists => ("secret_exists", Value::Null),
        Refusal::ReservationExists(reservation) => {
            ("reservation_exists", json!({ "reservation": reservation }))
        }
        Refusal::TenantHasMany { tenant, limit } => {
            ("tenant_has_many_jobs", json!({ "tenant": tenant, "limit": limit }))
        }
        Refusal::ManyClients => ("many_clients", Value::Null),
        Refusal::Forgotten => ("forgotten", Value::Null),
        Refusal::JobGone(job) => ("no_such_job", json!({ "job": job })),
        Refusal::JobEnded(job) => ("job_ended", json!({ "job": job })),
        Refusal::JobWaits(job) => ("job_waits", json!({ "job": job })),
        Refusal::JobStarted(job) => ("job_started", json!({ "job": job })),
        Refusal::JobStops(job) => ("job_stops", json!({ "job": job })),
        Refusal::HeldByOperator(job) => ("held_by_operator", json!({ "job": job })),
        Refusal::TaskEnded { array, index } => {
            ("job_ended", json!({ "array": array, "index": index }))
        }
        Refusal::TimeReserved { job, more_s } => {
            ("time_reserved", json!({ "job": job, "more_s": more_s }))
        }
        Refusal::TimePromised(job) => ("time_promised", json!({ "job": job })),
        Refusal::FillerLeaves(filler) => ("filler_leaves", json!({ "filler": filler })),
        Refusal::NothingToTry(filler) => ("nothing_to_try", json!({ "filler": filler })),
        Refusal::NoCanary(filler) => ("no_canary", json!({ "filler": filler })),
        Refusal::NoEarlierFile(filler) => ("no_earlier_file", json!({ "filler": filler })),
        Refusal::QueueHasFiller { queue, filler } => {
            ("queue_has_filler", json!({ "queue": queue, "filler": filler }))
        }
        Refusal::QueueHasQueue { queue, below } => {
            ("queue_has_queue", json!({ "queue": queue, "below": below }))
        }
        Refusal::QueueHasReservation { queue, reservation } => {
            ("queue_has_reservation", json!({ "queue": queue, "reservation": reservation }))
        }
        Refusal::QueueHasJob { queue, job, tenant } => {
            ("queue_has_job", json!({ "queue": queue, "job": job, "tenant": tenant }))
        }
        Refusal::NodeInUse(node) => ("node_in_use", json!({ "node": node })),
        Refusal::JobNotAlone(job) => ("job_not_alone", json!({ "job": job })),
        Refusal::OldReport(node) => ("old_report", json!({ "node": node })),
        Refusal::OtherAgent(node) => ("other_agent", json!({ "node": node })),
        Refusal::NodeCameAgain(node) => ("node_came_again", json!({ "node": node })),
        Refusal::NodeHeard(node) => ("node_heard", json!({ "node": node })),
        Refusal::AddressExists { replica, addr } => {
            ("address_exists", json!({ "replica": replica, "addr": addr }))
        }
        Refusal::ReplicaIdUsed(replica) => ("replica_id_used", json!({ "replica": replica })),
        Refusal::LastReplica => ("last_replica", Value::Null),
        Refusal::ReplicaNotAsked(replica) => ("replica_not_asked", json!({ "replica": replica })),
        Refusal::OldVersion { version, needs } => {
            ("old_version", json!({ "version": version, "needs": needs }))
        }
        Refusal::NotNextVersion { version, to } => {
            ("not_next_version", json!({ "version": version, "to": to }))
        }
        Refusal::NoTiming => ("no_timing", Value::Null),
        Refusal::OtherTiming { since } => ("other_timing", json!({ "since": since })),
        Refusal::ClockJumps { by_s } => ("clock_jumps", json!({ "by_s": by_s })),
        Refusal::WrongJoinToken => ("wrong_join_token", Value::Null),
        Refusal::NodeNameUsed(node) => ("node_name_used", json!({ "node": node })),
        Refusal::NodeOmitted(node) => ("node_omitted", json!({ "node": node })),
        Refusal::NotAdministrator => ("not_administrator", Value::Null),
        Refusal::KeyLimited(key) => ("key_limited", json!({ "key": key })),
        Refusal::AliasChain(name) => ("alias_chain", json!({ "name": name })),
        Refusal::MemberHasJobs(member) => ("member_has_jobs", json!({ "member": member })),
        Refusal::LastAdministrator(member) => ("last_administrator", json!({ "member": member })),
        Refusal::ReferenceUsed { micros } => ("reference_used", json!({ "amount_micros": micros })),
        Refusal::RefundTooLarge { left_micros } => {
            ("refund_too_large", json!({ "left_micros": left_micros }))
        }
        Refusal::DailyCap { left_micros } => ("daily_cap", json!({ "left_micros": left_micros })),
        Refusal::UserBound(user) => ("user_bound", json!({ "user": user })),
        Refusal::Field(error) => ("field", field(error)),
        Refusal::Fabric(error) => ("fabric", field(error)),
        Refusal::TooMany { what, limit } => (too_many(*what), json!({ "limit": limit })),
        Refusal::Absent(what) => absent(what),
        Refusal::NoSale(why) => no_sale(*why),
    }
}

fn field(FieldError { field, wrong }: &FieldError) -> Value {
    let (problem, mut values) = match wrong {
        Wrong::Range { value, low, high, unit } => {
            let unit = match unit {
                Unit::One => "count",
                Unit::Ms => "ms",
                Unit::Mib => "mib",
                Unit::MicroDollar => "micros",
            };
            (
                "out_of_range".into(),
                json!({ "value": value, "low": low, "high": high, "unit": unit }),
            )
        }
        // Apply never produces free text.
        Wrong::Said { .. } => ("invalid".into(), json!({})),
        // Serde writes a variant as its name, or as an object with its name as the only key.
        Wrong::Invalid(problem) => match json!(problem) {
            Value::Object(variant) => variant
                .into_iter()
                .next()
                .map(|(name, values)| (Value::String(name), values))
                .expect("a variant has a name"),
            name => (name, Value::Object(Map::new())),
        },
    };
    // A variant with one unnamed field is written as the value of that field.
    if !values.is_object() {
        values = json!({ "kind": values });
    }
    values["field"] = json!(field);
    values["problem"] = problem;
    values
}

fn absent(what: &Absent) -> (&'static str, Value) {
    match what {
        Absent::Node(id) => ("no_such_node", json!({ "node_id": id })),
        Absent::NodeNamed(node) => ("no_such_node", json!({ "node": node })),
        Absent::Gpu { node, gpu } => ("no_such_gpu", json!({ "node": node, "gpu": gpu })),
        Absent::Link { of, to } => ("no_such_link", json!({ "from": of, "to": to })),
        Absent::Binding(user) => ("no_such_user", json!({ "user": user })),
        Absent::Leaf(leaf) => ("no_such_leaf", json!({ "leaf": leaf })),
        Absent::Filler(filler) => ("no_such_filler", json!({ "filler": filler })),
        Absent::Queue(queue) => ("no_such_queue", json!({ "queue": queue })),
        Absent::Reservation(reservation) => {
            ("no_such_reservation", json!({ "reservation": reservation }))
        }
        Absent::Buyer(buyer) => ("no_such_buyer", json!({ "buyer": buyer })),
        Absent::Lease(lease) => ("no_such_lease", json!({ "lease": lease })),
        Absent::Key(key) => ("no_such_key", json!({ "key": key })),
        Absent::Alias(name) => ("no_such_alias", json!({ "name": name })),
        Absent::PricedModel(model) => ("no_such_model", json!({ "model": model })),
        Absent::Member(member) => ("no_such_member", json!({ "member": member })),
        Absent::Payment(reference) => ("no_such_payment", json!({ "reference": reference })),
        Absent::Token(token) => ("no_such_token", json!({ "token": token })),
        Absent::Secret(secret) => ("no_such_secret", json!({ "secret": secret })),
        Absent::Replica(replica) => ("no_such_replica", json!({ "replica": replica })),
    }
}

fn too_many(what: Counted) -> &'static str {
    match what {
        Counted::Bindings => "many_users",
        Counted::Enrollments => "many_joined_nodes",
        Counted::Aliases => "many_aliases",
        Counted::Members => "many_members",
        Counted::Jobs => "many_jobs",
        Counted::Fillers => "many_fillers",
        Counted::Queues => "many_queues",
        Counted::Reservations => "many_reservations",
        Counted::Faults => "many_faults",
        Counted::Tokens => "many_tokens",
        Counted::Keys => "many_keys",
        Counted::Steps => "many_steps",
        Counted::Secrets => "many_secrets",
        Counted::Prices => "many_prices",
        Counted::Buyers => "many_buyers",
        Counted::Leases => "many_leases",
        Counted::Revoked => "many_revoked",
        Counted::Replicas => "many_replicas",
    }
}

fn no_sale(why: NoSale) -> (&'static str, Value) {
    match why {
        NoSale::Kind(kind) => ("kind_not_sold", json!({ "kind": kind.as_str() })),
        NoSale::TooSoon { least_s } => ("too_soon", json!({ "least_s": least_s })),
        NoSale::Credit { left_micros, amount_micros } => {
            ("no_credit", json!({ "left_micros": left_micros, "amount_micros": amount_micros }))
        }
        NoSale::Guaranteed { left_gpus } => ("gpus_guaranteed", json!({ "left_gpus": left_gpus })),
        NoSale::Forecast { left_gpus } => ("gpus_forecast", json!({ "left_gpus": left_gpus })),
        NoSale::Closed => ("market_closed", Value::Null),
        NoSale::TermTooShort { least_ms } => ("term_too_short", json!({ "least_ms": least_ms })),
        NoSale::TermTooLong { most_ms } => ("term_too_long", json!({ "most_ms": most_ms })),
        NoSale::StartTooFar { most_ms } => ("start_too_far", json!({ "most_ms": most_ms })),
        NoSale::NeedsApproval { above_micros, amount_micros } => (
            "needs_approval",
            json!({ "above_micros": above_micros, "amount_micros": amount_micros }),
        ),
        NoSale::WindowsTooClose { gap_ms } => ("windows_too_close", json!({ "gap_ms": gap_ms })),
        NoSale::PowerLimit { from_ms, until_ms } => {
            ("power_limit", json!({ "from_ms": from_ms, "until_ms": until_ms }))
        }
        NoSale::Voided => ("quote_voided", Value::Null),
        NoSale::Expired => ("quote_expired", Value::Null),
        NoSale::Taken => ("nodes_taken", Value::Null),
        NoSale::SoldOut => ("sold_out", Value::Null),
        NoSale::NoPrice => ("no_price", Value::Null),
        NoSale::OtherPrice => ("other_price", Value::Null),
        NoSale::AboveMax => ("above_max", Value::Null),
        NoSale::AllNotice => ("all_notice", Value::Null),
        NoSale::BuyerSuspended => ("buyer_suspended", Value::Null),
        NoSale::BuyerClosed => ("buyer_closed", Value::Null),
        NoSale::CreditReserved { reserved_micros } => {
            ("credit_reserved", json!({ "reserved_micros": reserved_micros }))
        }
        NoSale::CreditUsed => ("credit_used", Value::Null),
        NoSale::Ended => ("lease_ended", Value::Null),
    }
}
