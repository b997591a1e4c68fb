//! Tests the effects that a dry run lists, on a state without replicas.

use rowen_state::{
    commerce::market::{BuyerSpec, Order, Price, Trade},
    model::{Dependency, JobId, LeaseId, LeaseKind, NodeId, Step},
    scheduler::{accounting::HOUR_MS, claims::LEASED_QUEUE, queues::Windows, timing::Timing},
};
use rowen_topology::Level;

use super::*;
use crate::{convert, core::Core, identity::principal::Proof};

const DOLLAR: u64 = 1_000_000;
const LEASE: LeaseId = LeaseId(1);

/// Applies a command that must be accepted.
fn run(state: &mut Cluster, command: Command) {
    let principal = operator().in_log(state);
    let entry = Entry { at_ms: state.now_ms().max(1_000), principal, request: None, command };
    let answer = state.apply(state.applied() + 1, &entry).answer;
    assert!(matches!(answer, Some(Ok(_))), "{answer:?}");
}

fn operator() -> Principal {
    let proof = Proof::Certificate("operator/ann".into(), 10);
    let rights = &[crate::identity::principal::Right::Operate];
    Principal { proof, rights, ..Principal::own("operator/ann") }
}

/// The messages of an operator's dry run, while agents with these certificates are connected.
fn effects_with(before: &Cluster, agents: &[Arc<Certificate>], command: Command) -> Vec<String> {
    let mut after = before.clone();
    run(&mut after, command.clone());
    let basis = Basis::new(before, &rowen_placement::plan_new(before, &Default::default()).1);
    let after = settled(without_revoked_agents(before, after, agents), &operator(), basis);
    let effects = effects::list(&operator(), before, &after, &[command]);
    effects.into_iter().map(|effect| effect.message).collect()
}

#[track_caller]
fn check(before: &Cluster, command: Command, expected: &[&str]) {
    assert_eq!(effects_with(before, &[], command), expected);
}

fn trade(trade: Trade) -> Command {
    Command::Trade(Box::new(trade))
}

/// Two connected nodes with two GPUs each.
fn cluster() -> Cluster {
    let mut state = Cluster::newest();
    run(
        &mut state,
        Command::SetFabric(rowen_topology::drawing::parse("block a: n[1-2] x2").unwrap()),
    );
    for node in [1, 2].map(NodeId) {
        let gpu = |ordinal| v1::Gpu { ordinal, healthy: true, ..Default::default() };
        let hello = v1::Hello {
            boot_id: "boot".into(),
            gpus: (0..2).map(gpu).collect(),
            ..Default::default()
        };
        run(&mut state, Command::NodeUp(convert::node_report(node, &hello).unwrap()));
    }
    state
}

/// Submits a job of `acme` that needs a whole node, and places it unless it has a parent.
fn submit(state: &mut Cluster, queue: &str, parent: Option<u64>) {
    let spec = v1::JobSpec {
        name: "train".into(),
        tenant: "acme".into(),
        queue: queue.into(),
        workers: 1,
        resources: Some(v1::Resources { gpus: 2, ..Default::default() }),
        command: vec!["true".into()],
        ..Default::default()
    };
    let mut spec = convert::job_spec_from_proto(spec).unwrap();
    spec.notice_ms = 90_000;
    if let Some(parent) = parent.and_then(|id| state.jobs().get(JobId(id))) {
        let condition = convert::condition_from_proto("ok").unwrap();
        spec.control.after.push(Dependency::on(condition, parent, "acme"));
    }
    run(state, Command::SubmitJob(spec));
    if let Some(plan) = Core::plan(state) {
        run(state, plan);
    }
}

fn set_credit(dollars: u64) -> Command {
    let (credit_micros, kinds) = (dollars * DOLLAR, LeaseKind::ALL.to_vec());
    trade(Trade::SetBuyer(BuyerSpec { tenant: "acme".into(), credit_micros, kinds }))
}

/// `acme` has just received n1 for one hour, which costs $60.
fn leased(kind: LeaseKind) -> Cluster {
    let (mut state, node) = (cluster(), NodeId(1));
    let model = state.nodes().get(node).unwrap().gpu_model.clone();
    run(&mut state, trade(Trade::SetPrice(Price::flat(model, kind, 0, 30 * DOLLAR))));
    run(&mut state, set_credit(100));
    let order = Order {
        tenant: "acme".into(),
        kind,
        notice_ms: 0,
        nodes: vec![node],
        level: Level::Node,
        windows: Windows::once(
            state.now_ms() + state.commerce().market().rules.hand_over_ms,
            HOUR_MS,
        ),
        quoted_ms: state.now_ms(),
        amount_micros: 60 * DOLLAR,
        replaces: false,
        labels: Default::default(),
        keys: Vec::new(),
        shrinks: false.into(),
    };
    run(&mut state, trade(Trade::Buy(order)));
    let take_ms = state.commerce().leases().get(LEASE).unwrap().take_ms();
    state = applied(state, take_ms, Command::Tick);
    run(
        &mut state,
        trade(Trade::Handed { lease: LEASE, step: Step::HandOver, done: vec![node], error: None }),
    );
    let start_ms = state.commerce().leases().get(LEASE).unwrap().start_ms;
    applied(state, start_ms, Command::Tick)
}

#[test]
fn a_cancellation_lists_direct_and_indirect_dependents_but_a_requeue_does_not() {
    let mut state = cluster();
    [None, Some(1), Some(2), None].into_iter().for_each(|parent| submit(&mut state, "", parent));
    check(
        &state,
        Command::CancelJob(JobId(1)),
        &[
            "cancel running job 1 (train, user ann)",
            "cancel or release dependent job 2 (train, user ann)",
            "cancel or release dependent job 3 (train, user ann)",
        ],
    );
    check(&state, Command::RequeueJob(JobId(1)), &["stop running job 1 (train, user ann)"]);
}

#[test]
fn ending_a_reserved_lease_shows_the_price_of_the_remaining_term() {
    let state = leased(LeaseKind::Reserved);
    let later_ms = state.now_ms() + 15 * 60_000;
    let state = applied(state, later_ms, Command::Tick);
    for (waive, verb) in [(false, "still bill"), (true, "waive")] {
        let billing = format!("{verb} the rest of the term of lease 1 (45m00s, $45.00)");
        let end = trade(Trade::End { lease: LEASE, waive });
        check(&state, end, &[&billing, "end reserved lease 1 of acme (2 GPUs)"]);
    }
}

#[test]
fn ending_an_on_demand_lease_shows_the_price_of_the_grace_period_only_if_a_job_runs() {
    let mut state = leased(LeaseKind::OnDemand);
    let end = || trade(Trade::End { lease: LEASE, waive: false });
    check(&state, end(), &["end on-demand lease 1 of acme (2 GPUs)"]);
    submit(&mut state, LEASED_QUEUE, None);
    let effects = effects_with(&state, &[], end());
    assert_eq!(effects[0], "still bill lease 1 for the grace period of its jobs (1m30s, $1.50)");
    assert_eq!(effects.len(), 3, "the job and the lease end: {effects:?}");
}

#[test]
fn a_drain_lists_the_lease_of_the_node() {
    let state = leased(LeaseKind::OnDemand);
    let drain = |node| Command::DrainNode { node: NodeId(node), reason: String::new() };
    let effect =
        "take 2 GPUs of on-demand lease 1 of acme out of service, and credit the lost time";
    check(&state, drain(1), &[effect]);
    check(&state, drain(2), &[]);
}

#[test]
fn a_lower_credit_limit_is_listed_only_if_it_leaves_no_credit() {
    let state = leased(LeaseKind::OnDemand);
    check(&state, set_credit(61), &[]);
    let effect = "reject the inference requests, purchases and GPU-hour jobs of buyer acme, who owes $60.00 with a \
                  credit limit of $60.00";
    check(&state, set_credit(60), &[effect]);
}

#[test]
fn opening_the_market_lists_the_wipes_that_have_waited_since_a_restore() {
    let set_closed = |state: &Cluster, is_closed| {
        let mut rules = state.commerce().market().rules.clone();
        rules.sales.is_closed = is_closed;
        trade(Trade::SetRules(rules))
    };
    let state = leased(LeaseKind::OnDemand);
    check(&state, set_closed(&state, false), &[]);
    let timing =
        Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 1_000, drift_ppm: 100 };
    let (state, now_ms) = (state.reincarnate("localhost:1", 60, timing, 10_000).0, 60_000);
    let state = applied(state, now_ms, Command::Tick);
    check(&state, set_closed(&state, true), &[]);
    check(
        &state,
        set_closed(&state, false),
        &["run `hand_back`, which wipes the buyers' data, on n2"],
    );
}

#[test]
fn a_revocation_lists_the_jobs_of_a_node_only_if_its_agent_uses_a_revoked_certificate() {
    let (identity, issued_s) = ("agent/n1".parse().unwrap(), 10);
    let agents = [Arc::new(Certificate { identity, issued_s, expires_s: u64::MAX })];
    let mut state = cluster();
    submit(&mut state, "", None);
    submit(&mut state, "", None);
    let revoke = |identity: &str, until_s| {
        let command = Command::RevokeCertificates { identity: identity.into(), until_s };
        effects_with(&state, &agents, command).split_off(1)
    };
    assert_eq!(
        revoke("agent/n1", issued_s),
        ["stop running job 1 (train, user ann)", "disconnect n1 from the cluster"]
    );
    assert_eq!(revoke("agent/n1", issued_s - 1), [""; 0]);
    assert_eq!(revoke("agent/n11", issued_s), [""; 0]);
}

#[test]
fn a_revocation_of_the_callers_own_certificate_is_listed_first() {
    let first = |identity: &str, until_s| {
        let command = Command::RevokeCertificates { identity: identity.into(), until_s };
        effects_with(&cluster(), &[], command).remove(0)
    };
    assert_eq!(
        first("operator/ann", 10),
        "end your own access, because you are connected as operator/ann"
    );
    assert!(
        first("operator/ann", 9).starts_with("revoke")
            && first("operator/bob", 10).starts_with("revoke")
    );
}
