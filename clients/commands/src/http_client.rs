//! The HTTP client for servers on this machine.

/// Creates a client for plain HTTP. It ignores proxy settings and works on machines without CA certificates.
pub(crate) fn local() -> reqwest::Result<reqwest::Client> {
    reqwest::Client::builder().no_proxy().tls_certs_only([]).build()
}
