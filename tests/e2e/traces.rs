//! Tests that spans are exported to OTEL_EXPORTER_OTLP_ENDPOINT.

use std::path::Path;
use std::process::{Child, Command};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use axum::{Router, body::Bytes, extract::State, routing::post};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
    trace_service_server::{TraceService, TraceServiceServer},
};
use prost::Message as _;
use tonic::transport::{Identity, ServerTlsConfig};
use tonic::{Request, Response, Status};

use crate::rig::{ROWEN, free_addr, shared, wait};

struct Collector(Sender<String>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let resources = request.into_inner().resource_spans.into_iter();
        let scopes = resources.flat_map(|resource| resource.scope_spans);
        for span in scopes.flat_map(|scope| scope.spans) {
            let _ = self.0.send(span.name);
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// The names of the spans in a request by HTTP.
async fn export(State(names): State<Sender<String>>, body: Bytes) {
    let request = ExportTraceServiceRequest::decode(body).unwrap();
    let _ = Collector(names).export(Request::new(request)).await;
}

struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A collector's address, and the names of the spans that it is sent.
fn collector(runtime: &tokio::runtime::Runtime) -> (String, Receiver<String>) {
    let (names, received) = channel();
    let addr = free_addr();
    let service = TraceServiceServer::new(Collector(names));
    let serving = tonic::transport::Server::builder().add_service(service);
    runtime.spawn(serving.serve(addr.parse().unwrap()));
    (format!("http://{addr}"), received)
}

/// The same for a collector that speaks HTTP.
fn collector_by_http(runtime: &tokio::runtime::Runtime) -> (String, Receiver<String>) {
    let (names, received) = channel();
    let addr = free_addr();
    let router = Router::new().route("/v1/traces", post(export)).with_state(names);
    let listener = runtime.block_on(tokio::net::TcpListener::bind(&addr)).unwrap();
    runtime.spawn(async { axum::serve(listener, router).await });
    (format!("http://{addr}"), received)
}

/// The same for gRPC over TLS. The collector's certificate is written to `file`.
fn collector_by_tls(runtime: &tokio::runtime::Runtime, file: &Path) -> (String, Receiver<String>) {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let own = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(file, own.cert.pem()).unwrap();
    let identity = Identity::from_pem(own.cert.pem(), own.signing_key.serialize_pem());
    let tls = ServerTlsConfig::new().identity(identity);
    let (names, received) = channel();
    let addr = free_addr();
    let mut server = tonic::transport::Server::builder().tls_config(tls).unwrap();
    let serving = server.add_service(TraceServiceServer::new(Collector(names)));
    runtime.spawn(serving.serve(addr.parse().unwrap()));
    (format!("https://{addr}"), received)
}

#[test]
fn a_request_leaves_spans() {
    let _slot = shared();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    check(collector(&runtime), ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"));
    check(collector_by_http(&runtime), ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"));
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("collector.crt");
    for variable in ["OTEL_EXPORTER_OTLP_CERTIFICATE", "SSL_CERT_FILE"] {
        check(collector_by_tls(&runtime, &file), (variable, file.to_str().unwrap()));
    }
}

#[test]
fn spans_that_do_not_arrive_are_logged() {
    let _slot = shared();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let (endpoint, _names) = collector_by_tls(&runtime, &folder.path().join("collector.crt"));
    let other = folder.path().join("other");
    rowen_tls::Authority::create(&other).unwrap();
    let file = other.join("ca.crt");
    let variable = ("OTEL_EXPORTER_OTLP_CERTIFICATE", file.to_str().unwrap());
    let _serve = asked_replica(folder.path(), &endpoint, variable);
    wait("a warning", 60, || {
        let log = std::fs::read_to_string(folder.path().join("log")).unwrap();
        log.contains("cannot send spans to the collector").then_some(())
    });
}

/// A replica that sends spans to `endpoint` and has answered a request. Its log is the file `log` in the folder.
fn asked_replica(folder: &Path, endpoint: &str, (variable, value): (&str, &str)) -> Killed {
    let addr = free_addr();
    let config = folder.join("serve.toml");
    let data = folder.join("data");
    std::fs::write(&config, format!("data = {data:?}\nlisten = {addr:?}\nbootstrap = true\n"))
        .unwrap();
    let serve = Command::new(ROWEN)
        .args(["serve", "--config"])
        .arg(config)
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint)
        .env(variable, value)
        .env("OTEL_BSP_SCHEDULE_DELAY", "50")
        .env_remove("RUST_LOG")
        .stderr(std::fs::File::create(folder.join("log")).unwrap())
        .spawn();
    let serve = Killed(serve.unwrap());
    wait("a queue", 30, || {
        let asked = Command::new(ROWEN).args(["queue", "set", "q", "--addr", &addr]).output();
        asked.unwrap().status.success().then_some(())
    });
    serve
}

fn check((endpoint, names): (String, Receiver<String>), variable: (&str, &str)) {
    let folder = tempfile::tempdir().unwrap();
    let _serve = asked_replica(folder.path(), &endpoint, variable);
    let mut wanted = vec!["/rowen.v1.QueueService/SetQueue", "commit"];
    while !wanted.is_empty() {
        let name = names
            .recv_timeout(Duration::from_secs(30))
            .unwrap_or_else(|_| panic!("no span {wanted:?}"));
        wanted.retain(|wanted| *wanted != name);
    }
}
