//! The metadata sent with every request: the required read consistency and the caller's credentials.

use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::{Interceptor, interceptor::InterceptedService};
use tonic::{Request, Status};

/// A connection that adds [`Headers`] to every request.
pub type Channel = InterceptedService<tonic::transport::Channel, Headers>;

/// The headers of a client's requests.
#[derive(Clone, Default)]
pub struct Headers {
    /// The read consistency.
    read: Option<MetadataValue<Ascii>>,
    /// What shows who asks, where no certificate does.
    token: Option<MetadataValue<Ascii>>,
}

impl Headers {
    pub(crate) fn new(read: Option<String>, token: Option<String>) -> Headers {
        Headers { read: read.and_then(|read| read.parse().ok()), token: token.and_then(bearer) }
    }

    pub(crate) fn stale(self) -> Headers {
        Headers { read: Some(MetadataValue::from_static("stale")), ..self }
    }

    /// Shows this token from now on; false: there is none.
    pub(crate) fn show(&mut self, token: Option<String>) -> bool {
        self.token = token.and_then(bearer);
        self.token.is_some()
    }

    /// The headers for one address: a token goes over TLS, or stays on this machine.
    pub(crate) fn to(mut self, addr: &str, is_secure: bool) -> Headers {
        self.token = self.token.filter(|_| is_secure || is_local(addr));
        self
    }
}

impl Interceptor for Headers {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.read {
            request.metadata_mut().insert(rowen_api::READ_KEY, value.clone());
        }
        if let Some(value) = &self.token {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

fn bearer(token: String) -> Option<MetadataValue<Ascii>> {
    format!("Bearer {token}").parse().ok()
}

/// Whether an address is on this machine.
pub(crate) fn is_local(addr: &str) -> bool {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|host| host.is_loopback())
}
