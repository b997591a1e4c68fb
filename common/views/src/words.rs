//! Formats values as readable text: durations, amounts, commands, owners and node lists.

use jiff::Timestamp;

use crate::OwnerView;

/// `job 7 train` or `filler chat/3`. It is `other work` for a tenant that may not see the owner.
pub fn owner(owner: &OwnerView) -> String {
    match owner.kind {
        "filler" => format!("filler {}/{}", owner.name, owner.part),
        "unknown" => "other work".into(),
        _ => format!("job {} {}", owner.label.clone().unwrap_or(owner.id.to_string()), owner.name),
    }
}

/// `span`, the narrowest domain that contains `nodes`, such as `block b1`. It is `node7` instead of `node node7`.
pub fn domain<'a>(span: &'a str, nodes: impl IntoIterator<Item = &'a String>) -> &'a str {
    let mut nodes = nodes.into_iter();
    match nodes.next() {
        Some(first) if first.starts_with("node") && nodes.all(|node| node == first) => first,
        _ => span,
    }
}

/// A span with two units at most: `250ms`, `12s`, `5m12s`, `3h05m`, `2d07h`.
pub fn span(ms: u64) -> String {
    let s = ms / 1_000;
    match s {
        0 => format!("{ms}ms"),
        1..=9 => format!("{}.{}s", s, ms % 1_000 / 100),
        10..=59 => format!("{s}s"),
        60..=3_599 => format!("{}m{:02}s", s / 60, s % 60),
        3_600..=86_399 => format!("{}h{:02}m", s / 3_600, s % 3_600 / 60),
        _ => format!("{}d{:02}h", s / 86_400, s % 86_400 / 3_600),
    }
}

/// GPU time with its unit: `950 GPU-s`, `12.4 GPU-h`.
pub fn gpu_time(gpu_ms: u64) -> String {
    match gpu_ms {
        0..10_000 => format!("{}.{} GPU-s", gpu_ms / 1_000, gpu_ms % 1_000 / 100),
        10_000..3_600_000 => format!("{} GPU-s", gpu_ms / 1_000),
        _ => format!("{}.{} GPU-h", gpu_ms / 3_600_000, gpu_ms % 3_600_000 / 360_000),
    }
}

/// The buyer of a key, or for a personal key its owner and its team: `ann (team nlp)`.
pub fn key_owner(key: &rowen_api::v1::ApiKey) -> String {
    if key.team.is_empty() {
        key.tenant.clone()
    } else {
        format!("{} (team {})", key.member, key.team)
    }
}

/// The teams that can call a model: `all teams`, `team nlp` or `teams nlp, vision`.
pub fn teams(names: &[String]) -> String {
    match names {
        _ if names.iter().any(|name| name == "*") => "all teams".to_owned(),
        [only] => format!("team {only}"),
        _ => format!("teams {}", names.join(", ")),
    }
}

/// GPU time in one unit, so that amounts can be compared: `1,200.50 GPU-hours`.
pub fn gpu_hours(gpu_ms: u64) -> String {
    format!("{} GPU-hours", gpu_hours_number(gpu_ms))
}

/// Like [`gpu_hours`], without the unit.
pub fn gpu_hours_number(gpu_ms: u64) -> String {
    match gpu_ms.saturating_add(18_000) / 36_000 {
        0 if gpu_ms > 0 => "under 0.01".to_owned(),
        hundredths => format!("{}.{:02}", grouped(hundredths / 100), hundredths % 100),
    }
}

/// Billed time as a number of hours with three decimals: `1.500`.
pub fn hours(ms: u64) -> String {
    format!("{:.3}", ms as f64 / 3.6e6)
}

/// What a reservation of throughput provides: `100,000 reserved tokens per minute`.
pub fn reserved_tokens(per_minute: u64) -> String {
    format!("{} reserved tokens per minute", grouped(per_minute))
}

/// How many GPUs, of thousandths: `8`, `0.25`.
pub fn gpus(milli: u64) -> String {
    match milli % 1_000 {
        0 => (milli / 1_000).to_string(),
        rest => format!("{}.{rest:03}", milli / 1_000).trim_end_matches('0').to_owned(),
    }
}

/// `8 GPUs`, `0.25 GPU`.
pub fn gpu_count(milli: u64) -> String {
    let thing = if milli <= 1_000 && milli > 0 { "GPU" } else { "GPUs" };
    format!("{} {thing}", gpus(milli))
}

/// Dollars, to the cent and finer only where it is finer: `1.25`, `0.0004`.
pub fn dollars(micros: u64) -> String {
    let text = format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000);
    let whole = text.len() - 4;
    format!("{}{}", &text[..whole], text[whole..].trim_end_matches('0'))
}

/// An amount: `$1.39`, `-$0.0004`.
pub fn money(micros: impl Into<i128>) -> String {
    let micros: i128 = micros.into();
    let sign = if micros < 0 { "-" } else { "" };
    format!("{sign}${}", dollars(micros.unsigned_abs() as u64))
}

/// A number with thousands separators.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
    groups.join(",")
}

/// The GPU model of a price, with its site if it has one.
pub fn priced_gpus(price: &rowen_api::v1::Price) -> String {
    let site = if price.site.is_empty() { "" } else { " in " };
    format!("{}{site}{}", price.gpu_model, price.site)
}

/// A power, such as `700 W`, `12.5 kW` or `6 MW`.
pub fn watts(watts: u64) -> String {
    match watts {
        ..1_000 => format!("{watts} W"),
        1_000..1_000_000 => format!("{} kW", watts as f64 / 1e3),
        _ => format!("{} MW", (watts as f64 / 1e3).round() / 1e3),
    }
}

/// Memory in the largest unit that divides it: `64GiB`.
pub fn memory(mib: u64) -> String {
    match mib {
        0 => "0".to_owned(),
        _ if mib.is_multiple_of(1 << 20) => format!("{}TiB", mib >> 20),
        _ if mib.is_multiple_of(1 << 10) => format!("{}GiB", mib >> 10),
        _ => format!("{mib}MiB"),
    }
}

/// `1 GPU`, `3 GPUs`.
pub fn count(n: u64, thing: &str) -> String {
    if n == 1 { format!("1 {thing}") } else { format!("{n} {thing}s") }
}

/// Ordinals with runs as ranges: `0-3,6`.
pub fn ordinals(numbers: &[u32]) -> String {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for &number in numbers {
        match runs.last_mut() {
            Some((_, high)) if *high + 1 == number => *high = number,
            _ => runs.push((number, number)),
        }
    }
    let text = |(low, high): (u32, u32)| {
        if low == high { low.to_string() } else { format!("{low}-{high}") }
    };
    runs.into_iter().map(text).collect::<Vec<_>>().join(",")
}

/// Names as a host list, each once, in their order.
pub fn host_list(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut unique: Vec<String> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
    unique.dedup();
    rowen_topology::hostlist::compress(&unique)
}

/// ` Spare: n5 (1 of 2).`, or an empty string if no spare nodes were requested.
pub fn spares(asked: u32, nodes: &[String]) -> String {
    match nodes.len() {
        _ if asked == 0 => String::new(),
        0 => format!(" No spare nodes are available ({asked} requested)."),
        have => {
            let few =
                if have < asked as usize { format!(" ({have} of {asked})") } else { "".into() };
            format!(" Spare: {}{few}.", host_list(nodes))
        }
    }
}

/// A command with shell quoting and its own line breaks. `shlex` would also quote common arguments such as
/// `--lr=0.1`, and it rejects NUL, which printing escapes.
pub fn command(words: &[String]) -> String {
    let plain = |word: &str| {
        !word.is_empty()
            && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:=@%+,".contains(c))
    };
    let quoted: Vec<String> = words
        .iter()
        .map(|w| if plain(w) { w.clone() } else { format!("'{}'", w.replace('\'', r"'\''")) })
        .collect();
    quoted.join(" ")
}

/// A lease's network: `shared`, `private`, or `private, partition 0x1000` while the lease has nodes.
pub fn network(is_shared: bool, partition_key: u32) -> String {
    match partition_key {
        _ if is_shared => "shared".into(),
        0 => "private".into(),
        key => format!("private, partition {key:#06x}"),
    }
}

/// One line of at most `most` characters.
pub fn shortened(text: &str, most: usize) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match text.char_indices().nth(most) {
        None => text,
        Some(_) => text.chars().take(most - 1).chain(['…']).collect(),
    }
}

/// A time as RFC 3339 in UTC, to the second.
pub fn utc(unix_ms: u64) -> String {
    time(unix_ms).strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// A time for tables, in UTC: `Sun 2026-12-20 22:00`.
pub fn minute(unix_ms: u64) -> String {
    time(unix_ms).strftime("%a %Y-%m-%d %H:%M").to_string()
}

/// A time for the calendar. One that lies beyond its end becomes the end.
pub fn time(unix_ms: u64) -> Timestamp {
    i64::try_from(unix_ms)
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok())
        .unwrap_or(Timestamp::MAX)
}

/// The options of an API key that differ from the defaults.
pub fn key_options(key: &rowen_api::v1::ApiKey) -> String {
    let options =
        [(key.inference_only, "inference only"), (key.no_wait, "does not wait for capacity")];
    Vec::from_iter(options.iter().filter(|(is_on, _)| *is_on).map(|(_, text)| *text)).join(", ")
}

/// Describes how long guests have delayed Slurm's jobs.
pub fn slurm_waits(waits: Option<rowen_api::v1::SlurmWaits>) -> String {
    let Some(waits) = waits else { return "unknown while `rowen guest` is not running".into() };
    let mut text = count(waits.jobs, "job");
    if let Some(mean_ms) = waits.total_ms.checked_div(waits.jobs) {
        text += &format!(", {} s on average", (mean_ms + 500) / 1_000);
    }
    if waits.longest_ms > 0 {
        text += &format!(", {} s at most", waits.longest_ms / 1_000);
    }
    if waits.waiting > 0 {
        text += &format!("; {} still waiting", waits.waiting);
    }
    text
}

/// The fingerprints of a lease's SSH keys, each with the member who added it.
pub fn ssh_keys(lease: &rowen_api::v1::Lease) -> Vec<String> {
    let keys = lease.ssh_key_fingerprints.iter().enumerate();
    keys.map(|(at, key)| match lease.ssh_key_owners.get(at).filter(|owner| !owner.is_empty()) {
        Some(owner) => format!("{key} ({owner})"),
        None => key.clone(),
    })
    .collect()
}

/// The warning for a buyer whose credit is low.
pub fn low_credit(buyer: &rowen_api::v1::Buyer) -> Option<String> {
    let (tenant, left) = (&buyer.tenant, money(buyer.left_micros.max(0)));
    (buyer.is_low || buyer.left_micros <= 0).then(|| match buyer.left_micros > 0 {
        true => format!(
            "{tenant} has {left} of credit left; requests and purchases stop when it runs out"
        ),
        false => format!("{tenant} has no credit left, so its requests and purchases are refused"),
    })
}
