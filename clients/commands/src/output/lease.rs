//! Formats leases.

use rowen_api::v1::{Lease, LeaseChange, LeasedNode};
use rowen_spec::duration_text;
use rowen_terminal::Printable;

use super::market::{kind, money};
use super::quote::SHARED;
use super::table::{columns, columns_if_any, number, page, paragraphs, state, word};
use super::words;
use crate::moment;

/// `lease list`.
pub(crate) fn list(leases: &[Lease], colour: bool) -> Printable {
    if leases.is_empty() {
        return "No leases: `rowen offers` shows what is for sale.".into();
    }
    let row = |lease: &Lease| {
        vec![
            number(lease.id),
            word(words::shortened(&lease.name, 24)),
            word(&lease.tenant),
            word(&lease.kind),
            state(&lease.state),
            number(lease.gpus),
            number(lease.missing_gpus),
            word(moment::both(lease.start_unix_ms)),
            word(moment::both(lease.last_end_unix_ms)),
            number(money(lease.amount_micros)),
            number(if lease.state == "ended" { money(lease.billed_micros) } else { "-".into() }),
        ]
    };
    let header = [
        "ID", "NAME", "TENANT", "KIND", "STATE", "GPUS", "MISSING", "FROM", "UNTIL", "PRICE",
        "BILLED",
    ];
    columns(&header, leases.iter().map(row).collect(), colour)
}

/// `lease show`.
pub(crate) fn show(lease: &Lease, colour: bool) -> Printable {
    let if_so = |is_so: bool, text: String| if is_so { text } else { String::new() };
    let tags: Vec<String> =
        lease.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let pairs = [
        ("Name", lease.name.clone()),
        ("Tenant", lease.tenant.clone()),
        ("State", format!("{}{}", lease.state, if lease.taken_back { ", taken back" } else { "" })),
        ("Kind", kind(&lease.kind, lease.notice_ms)),
        ("GPUs", format!("{} × {}", lease.gpus, lease.gpu_model)),
        ("From", moment::both(lease.start_unix_ms)),
        ("Until", moment::both(lease.end_unix_ms)),
        (
            "Power limit",
            lease.power_limit_unix_ms.map_or_else(String::new, |at_ms| {
                format!(
                    "expected to reclaim nodes at {}, unless the load changes",
                    moment::both(at_ms)
                )
            }),
        ),
        (
            "Repeats",
            if_so(
                lease.every_ms > 0,
                format!(
                    "every {} until {}",
                    duration_text(lease.every_ms),
                    moment::both(lease.last_end_unix_ms)
                ),
            ),
        ),
        ("Price", money(lease.amount_micros)),
        ("Billed", if_so(lease.state == "ended", money(lease.billed_micros))),
        ("SSH keys", rowen_views::words::ssh_keys(lease).join(", ")),
        ("Host key", lease.ssh_host_key_fingerprint.clone()),
        ("On reclaim", if_so(lease.shrinks && lease.part_of == 0, "shrink".into())),
        ("Part of", if_so(lease.part_of > 0, format!("lease {}", lease.part_of))),
        ("On failure", if lease.credit_only { "credit" } else { "credit and replace" }.into()),
        (
            "Breaches",
            if_so(
                lease.breaches > 0,
                format!(
                    "{}; {} missing now",
                    lease.breaches,
                    words::count(lease.missing_gpus.into(), "GPU")
                ),
            ),
        ),
        (
            "Failures",
            if_so(
                lease.failures > 0,
                format!("{}; most recent: {}", lease.failures, lease.last_failure),
            ),
        ),
        ("Network", words::network(lease.shares_network, lease.partition_key)),
        ("Tags", tags.join(" ")),
        ("Queue", lease.queue.clone()),
    ];
    let row = |node: &LeasedNode| {
        let ssh = match node.ssh_port {
            0 => node.ssh_error.clone(),
            port => format!("ssh -p {port} {}@{}", node.ssh_user, node.host),
        };
        vec![word(&node.name), state(&node.state), word(ssh)]
    };
    let nodes =
        columns_if_any(&["NODE", "STATE", "SSH"], lease.nodes.iter().map(row).collect(), colour);
    paragraphs([page(&format!("Lease {}", lease.id), &pairs, colour), nodes])
}

/// What is said after a lease was bought, extended or ended.
pub(crate) fn changed(done: &str, lease: &Lease) -> Printable {
    let (id, until) = (lease.id, moment::both(lease.last_end_unix_ms));
    let sentence = match lease.state.as_str() {
        "ended" => format!("{done} lease {id}. The total cost is {}.", money(lease.billed_micros)),
        "ending" => format!(
            "{done} lease {id}. Its jobs are in their grace period, and it is billed until {until}."
        ),
        "given-up" => format!("{done} lease {id}. Its term is still billed until {until}."),
        _ => {
            let what = format!(
                "{} × {} until {until}, for {} in total",
                lease.gpus,
                lease.gpu_model,
                money(lease.amount_micros)
            );
            let first = format!(
                "{done} lease {id}: {what}. Run `rowen lease show {id}` to see its status."
            );
            let shared = lease.shares_network.then_some(SHARED);
            let may_move =
                lease.kind != "reserved" && matches!(&*lease.state, "planned" | "preparing");
            let early =
                may_move.then_some("If its nodes are ready early, it starts and ends earlier.");
            return Printable::lines([first.as_str()].into_iter().chain(early).chain(shared));
        }
    };
    sentence.into()
}

/// Describes a purchase or an extension before it is made. `micros` is its price.
pub(crate) fn preview(lease: &Lease, micros: u64) -> String {
    let (until, price) = (moment::both(lease.last_end_unix_ms), money(micros));
    let binding =
        if lease.kind == "reserved" { " A reserved term cannot be cancelled." } else { "" };
    format!("{} × {} until {until} would cost {price}.{binding}", lease.gpus, lease.gpu_model)
}

/// The sentences about leases in the output of `plan` and `whatif`.
pub(super) fn losses(changes: &[LeaseChange]) -> Printable {
    Printable::lines(changes.iter().map(|LeaseChange { lease, becomes, lost_gpus }| {
        let gpus = words::count((*lost_gpus).into(), "GPU");
        match becomes.as_str() {
            "ends" => format!("Spot lease {lease} ({gpus}) would end."),
            "shrinks" => format!("Spot lease {lease} would shrink by {gpus}."),
            _ => format!(
                "Lease {lease} would have {gpus} out of service, and the buyer would be credited."
            ),
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_shows_the_bill_of_an_ended_lease() {
        let lease = |state: &str| Lease {
            state: state.into(),
            amount_micros: 8_000_000,
            billed_micros: 1_250_000,
            ..Lease::default()
        };
        let text = list(&[lease("ended"), lease("active")], false).to_string();
        let last_cells: Vec<&str> =
            text.lines().filter_map(|line| line.split_whitespace().next_back()).collect();
        assert_eq!(last_cells, ["BILLED", "$1.25", "-"]);
    }

    #[test]
    fn a_purchase_warns_only_while_its_end_can_move() {
        let warns = |(kind, state): (&str, &str)| {
            let lease = Lease { kind: kind.into(), state: state.into(), ..Lease::default() };
            changed("Bought", &lease).to_string().contains("ends earlier")
        };
        let leases = [("spot", "preparing"), ("spot", "active"), ("reserved", "planned")];
        assert_eq!(leases.map(warns), [true, false, false]);
    }
}
