//! Formats a filler's endpoints as a table and in the formats that routers read.

use clap::ValueEnum;
use rowen_api::v1::{Endpoint, Endpoints};
use rowen_terminal::Printable;
use serde_json::{Value, json};

use super::table::{columns, number, state, word};
use super::words::span;

/// The formats of `filler endpoints --for`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Router {
    /// Rowen's own JSON, which also shows which instances are stopping and when.
    Json,
    /// `server` lines to include in an `upstream` block.
    Nginx,
    /// A ClusterLoadAssignment for file-based EDS; the file name must end in .json.
    Envoy,
    /// The file format of llm-d's file-discovery plugin.
    LlmD,
}

/// The file that a router reads.
pub(crate) fn file(all: &Endpoints, router: Router) -> String {
    let each = |one: &dyn Fn(&Endpoint) -> Value| all.ready.iter().map(one).collect::<Vec<_>>();
    let document = match router {
        Router::Nginx => return nginx(all),
        Router::Json => json!(all),
        Router::Envoy => json!({
            "version_info": all.version,
            "resources": [{
                "@type": "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
                "cluster_name": all.filler,
                "endpoints": [{ "lb_endpoints": each(&|one| json!({
                    "endpoint": { "address": { "socket_address": { "address": one.host, "port_value": one.port } } }
                })) }],
            }],
        }),
        Router::LlmD => json!({
            "endpoints": each(&|one| json!({
                "name": format!("{}-{}", all.filler, one.instance),
                "address": one.host,
                "port": one.port.to_string(),
            })),
        }),
    };
    format!("{document:#}")
}

/// nginx refuses an upstream without servers, so an empty list has one that is marked as down. An agent names its own host,
/// and one that is no host must not become a directive.
fn nginx(all: &Endpoints) -> String {
    let is_host =
        |one: &&Endpoint| one.host.chars().all(|c| c.is_ascii_alphanumeric() || ".:-_".contains(c));
    let servers: Vec<String> =
        all.ready.iter().filter(is_host).map(|one| format!("server {};", address(one))).collect();
    if servers.is_empty() { "server 127.0.0.1:1 down;".to_owned() } else { servers.join("\n") }
}

fn address(one: &Endpoint) -> String {
    if one.host.contains(':') {
        format!("[{}]:{}", one.host, one.port)
    } else {
        format!("{}:{}", one.host, one.port)
    }
}

/// One line an instance.
pub(crate) fn table(all: &Endpoints, now_ms: u64, colour: bool) -> Printable {
    if all.ready.is_empty() && all.leaving.is_empty() {
        return format!("No instance is ready. Run `rowen filler show {}` to see why.", all.filler)
            .into();
    }
    let within = |at_ms: Option<u64>| {
        word(at_ms.map_or("-".to_owned(), |at_ms| span(at_ms.saturating_sub(now_ms))))
    };
    let rows =
        [("ready", &all.ready), ("draining", &all.leaving)].into_iter().flat_map(|(how, some)| {
            some.iter().map(move |one| {
                let (leaves, sigterm) = (within(one.leaves_unix_ms), within(one.sigterm_unix_ms));
                vec![
                    number(one.instance),
                    word(&one.node),
                    word(address(one)),
                    state(how),
                    leaves,
                    sigterm,
                ]
            })
        });
    columns(&["ID", "NODE", "ADDRESS", "STATE", "LEAVES IN", "SIGTERM IN"], rows.collect(), colour)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routers_get_those_that_are_ready() {
        let at = |instance, host: &str| Endpoint {
            instance,
            host: host.into(),
            port: 8000,
            ..Default::default()
        };
        let (ready, leaving) = (
            vec![at(1, "10.0.0.1"), at(2, "fd00::2"), at(3, "x; include /")],
            vec![at(4, "10.0.0.4")],
        );
        let all = Endpoints { filler: "web".into(), ready, leaving, ..Default::default() };
        assert_eq!(file(&all, Router::Nginx), "server 10.0.0.1:8000;\nserver [fd00::2]:8000;");
        assert_eq!(file(&Endpoints::default(), Router::Nginx), "server 127.0.0.1:1 down;");
        let read = |router| serde_json::from_str::<Value>(&file(&all, router)).unwrap();
        assert_eq!(
            read(Router::LlmD)["endpoints"][0],
            json!({ "name": "web-1", "address": "10.0.0.1", "port": "8000" })
        );
        let envoy = &read(Router::Envoy)["resources"][0]["endpoints"][0]["lb_endpoints"];
        assert_eq!(envoy.as_array().unwrap().len(), 3);
        assert_eq!(envoy[0]["endpoint"]["address"]["socket_address"]["port_value"], 8000);
        assert_eq!(read(Router::Json)["leaving"][0]["instance"], 4);
    }
}
