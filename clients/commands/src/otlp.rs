//! Exports spans over OTLP, using gRPC or protobuf over HTTP as configured by the OpenTelemetry environment variables.

use std::{env, fs, time::Duration};

use anyhow::{anyhow, bail};
use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};
use opentelemetry_http::{HttpClient, HttpError};
use opentelemetry_otlp::{SpanExporter, WithHttpConfig as _, WithTonicConfig as _};
use opentelemetry_sdk::{Resource, error::OTelSdkResult, trace::SpanData};
use reqwest::{Certificate, Client, redirect::Policy};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tokio::runtime::Handle;
use tonic::transport::ClientTlsConfig;

/// A collector has this long to answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// Its answer says which spans it refused, if any.
const ANSWER_BYTES: usize = 1 << 20;

/// The exporter that the environment asks for. `None`: no collector is named. It needs the runtime.
pub(crate) fn exporter() -> anyhow::Result<Option<Exporter>> {
    let Some(endpoint) = setting("ENDPOINT") else { return Ok(None) };
    let roots = setting("CERTIFICATE").map(|file| authorities(&file)).transpose()?;
    let protocol = setting("PROTOCOL");
    let exporter = match protocol.as_deref().unwrap_or_else(|| usual(&endpoint)) {
        "grpc" if has_tls(&endpoint, setting("INSECURE").as_deref()) => {
            let tls = match roots {
                Some(roots) => {
                    let mut store = RootCertStore::empty();
                    store.add_parsable_certificates(roots);
                    ClientTlsConfig::new().trust_anchors(store.roots)
                }
                None => ClientTlsConfig::new().with_native_roots(),
            };
            SpanExporter::builder().with_tonic().with_tls_config(tls).build()?
        }
        "grpc" => SpanExporter::builder().with_tonic().build()?,
        "http/protobuf" => {
            SpanExporter::builder().with_http().with_http_client(Http::new(roots)?).build()?
        }
        other => bail!(
            "OTEL_EXPORTER_OTLP_PROTOCOL: {other} is not supported; use grpc or http/protobuf"
        ),
    };
    Ok(Some(Exporter(exporter)))
}

/// Sends spans, and logs why when they do not arrive. The library drops that error.
#[derive(Debug)]
pub(crate) struct Exporter(SpanExporter);

impl opentelemetry_sdk::trace::SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let sent = self.0.export(batch).await;
        sent.inspect_err(|error| tracing::warn!(%error, "cannot send spans to the collector"))
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}

/// The value of a variable of the exporter. The one for traces wins over the one for all signals.
fn setting(name: &str) -> Option<String> {
    let names = [format!("OTEL_EXPORTER_OTLP_TRACES_{name}"), format!("OTEL_EXPORTER_OTLP_{name}")];
    names.iter().filter_map(|name| env::var(name).ok()).find(|value| !value.is_empty())
}

/// The authorities in a PEM file. They are trusted instead of those of the machine.
fn authorities(file: &str) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let wrong = |why: String| anyhow!("OTEL_EXPORTER_OTLP_CERTIFICATE: {file}: {why}");
    let pem = fs::read(file).map_err(|error| wrong(error.to_string()))?;
    let roots: Vec<_> = CertificateDer::pem_slice_iter(&pem)
        .map_while(Result::ok)
        .filter(|root| RootCertStore::empty().add(root.clone()).is_ok())
        .collect();
    if roots.is_empty() {
        return Err(wrong("the file contains no certificate; specify a PEM file".to_owned()));
    }
    Ok(roots)
}

/// Whether gRPC goes over TLS. An address without a scheme does, unless OTEL_EXPORTER_OTLP_INSECURE is true.
fn has_tls(endpoint: &str, insecure: Option<&str>) -> bool {
    match endpoint.split_once("://") {
        Some((scheme, _)) => scheme.eq_ignore_ascii_case("https"),
        None => !insecure.is_some_and(|value| value.eq_ignore_ascii_case("true")),
    }
}

/// The protocol that collectors speak on this port.
fn usual(endpoint: &str) -> &'static str {
    let authority = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
    let authority = authority.split('/').next().unwrap_or_default();
    if authority.ends_with(":4318") { "http/protobuf" } else { "grpc" }
}

/// The exporter runs on a thread of its own, and sends its requests through the runtime of this process.
#[derive(Debug)]
struct Http {
    runtime: Handle,
    client: Client,
}

impl Http {
    fn new(roots: Option<Vec<CertificateDer<'static>>>) -> anyhow::Result<Self> {
        let mut builder = Client::builder().timeout(PATIENCE).redirect(Policy::none());
        if let Some(roots) = roots {
            let roots = roots.iter().map(|root| Certificate::from_der(root));
            builder = builder.tls_certs_only(roots.collect::<Result<Vec<_>, _>>()?);
        }
        Ok(Http { runtime: Handle::current(), client: builder.build()? })
    }
}

#[async_trait]
impl HttpClient for Http {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let client = self.client.clone();
        let send = async move {
            let mut received = client.execute(request.try_into()?).await?;
            let mut body = Vec::new();
            while let Some(chunk) = received.chunk().await? {
                if body.len() + chunk.len() > ANSWER_BYTES {
                    return Err("the collector's response is larger than 1 MiB".into());
                }
                body.extend_from_slice(&chunk);
            }
            let mut response = Response::new(Bytes::from(body));
            *response.status_mut() = received.status();
            *response.headers_mut() = received.headers().clone();
            Ok::<_, HttpError>(response)
        };
        // The client's sockets and timers work only inside the runtime.
        self.runtime.spawn(send).await?
    }
}

#[cfg(test)]
mod tests {
    use super::{authorities, has_tls, usual};

    #[test]
    fn the_port_tells_the_protocol() {
        assert_eq!(usual("http://collector:4318"), "http/protobuf");
        assert_eq!(usual("https://collector:4318/otlp"), "http/protobuf");
        assert_eq!(usual("http://collector:4317"), "grpc");
        assert_eq!(usual("https://collector"), "grpc");
    }

    #[test]
    fn the_scheme_tells_whether_there_is_tls() {
        assert!(has_tls("https://collector:4317", Some("true")));
        assert!(has_tls("collector:4317", None));
        assert!(!has_tls("collector:4317", Some("true")));
        assert!(!has_tls("http://collector:4317", None));
    }

    #[test]
    fn a_file_without_authorities_is_refused() {
        let error = authorities("/dev/null").unwrap_err().to_string();
        assert!(error.contains("CERTIFICATE: /dev/null: "), "{error}");
    }
}
