//! The settings of a gateway, and the errors that prevent it from starting.

use std::{collections::BTreeMap, io, num::NonZeroUsize, path::PathBuf, sync::Arc, time::Duration};

use crate::model_details::ModelDetails;

/// The settings of a gateway.
#[derive(Clone)]
pub struct Config {
    /// The address for clients, as HOST:PORT.
    pub listen: String,
    /// A socket that is already listening, and that replaces `listen`.
    pub listener: Option<std::sync::Arc<std::net::TcpListener>>,
    /// The gateway's site. Without one, it connects directly to the instances of every site.
    pub site: Option<String>,
    /// The address for the gateways of other sites, as HOST:PORT. It applies only with `site`.
    pub site_listen: Option<String>,
    /// The address at which other sites reach `site_listen`, if that differs.
    pub site_advertise: Option<String>,
    /// The directory for the gateway's ID and its unsent usage reports.
    pub data_dir: PathBuf,
    /// How to reach the control plane.
    pub cluster: rowen_client::Options,
    /// The incarnation of a restored cluster that the gateway leaves, so that it accepts an older cluster again.
    pub ignore_incarnation: Option<u64>,
    /// A shell command that renews the certificate for the control plane before it expires.
    pub renew_certificate: Option<String>,
    /// The PEM files with the certificate chain and its key. `None` serves plain HTTP.
    pub https: Option<(PathBuf, PathBuf)>,
    /// Whether plain HTTP may be served on an address other than loopback.
    pub allow_http: bool,
    /// The only address that serves `/metrics`. Not even a loopback `listen` does, because a proxy may publish it.
    pub metrics_listen: Option<String>,
    /// The maximum size of a request body.
    pub max_body_bytes: usize,
    /// The maximum total size of the request and response bodies in memory.
    pub max_buffered_bytes: usize,
    /// The maximum number of client connections.
    pub max_connections: usize,
    /// How long a request may wait for an instance, for its turn, or for funds that other requests have reserved.
    pub hold: Duration,
    /// How long an engine may send nothing during a stream.
    pub stall_timeout: Duration,
    /// How long an instance may make no progress during a test request.
    pub test_timeout: Duration,
    /// How long a client may be idle, take to send a body, or leave a response unread.
    pub client_timeout: Duration,
    /// How long requests in progress may continue after the gateway is told to stop.
    pub shutdown_timeout: Duration,
    /// The origins whose web pages may call the gateway. `*` matches all.
    pub cors_origins: Vec<String>,
    /// The hosts from which engines may fetch media. `*` matches all.
    pub media_hosts: Arc<[String]>,
    /// A stream that has been silent for between once and twice this time receives a comment.
    pub keep_alive: Duration,
    /// How long the events of a fast stream may wait, so that they can be written together.
    pub flush_interval: Duration,
    /// How often shares of the limits are exchanged with the leader.
    pub sync_interval: Duration,
    /// How often use is written to a report, and receipts are written to the store.
    pub report_interval: Duration,
    /// The directory or `s3://` URL for batch files, receipts and stored Responses. Without it, all three are off.
    pub batch_store: Option<String>,
    /// How long receipts are kept after the end of their month. Zero turns receipts off.
    pub keep_receipts: Duration,
    /// How long Responses are stored. Zero turns that off.
    pub keep_responses: Duration,
    /// The operator's declarations for marketplaces, by the name of the model.
    pub model_details: BTreeMap<String, ModelDetails>,
    /// The base URL at which buyers and the console reach the gateway, if it is not the listening address.
    pub public_url: Option<String>,
    /// How full batches may keep an instance while its model has interactive requests.
    pub batch_fill_percent: u32,
    /// The number of threads that serve clients.
    pub threads: usize,
}

impl Config {
    pub(crate) fn has_receipts(&self) -> bool {
        self.batch_store.is_some() && !self.keep_receipts.is_zero()
    }

    /// The default settings.
    pub fn new(listen: String, data_dir: PathBuf, cluster: rowen_client::Options) -> Config {
        Config {
            listen,
            site: None,
            site_listen: None,
            site_advertise: None,
            data_dir,
            cluster,
            ignore_incarnation: None,
            renew_certificate: None,
            https: None,
            allow_http: false,
            metrics_listen: None,
            listener: None,
            max_body_bytes: 32 << 20,
            max_buffered_bytes: 512 << 20,
            max_connections: 20_000,
            hold: Duration::from_secs(30),
            stall_timeout: Duration::from_secs(300),
            test_timeout: Duration::from_secs(45),
            client_timeout: Duration::from_secs(75),
            shutdown_timeout: Duration::from_secs(30),
            cors_origins: Vec::new(),
            media_hosts: Arc::default(),
            keep_alive: Duration::from_secs(15),
            flush_interval: Duration::from_millis(20),
            sync_interval: Duration::from_millis(200),
            report_interval: Duration::from_secs(1),
            batch_store: None,
            keep_receipts: Duration::from_secs(30 * 86_400),
            keep_responses: Duration::ZERO,
            model_details: BTreeMap::new(),
            public_url: None,
            batch_fill_percent: 75,
            threads: std::thread::available_parallelism().map_or(1, NonZeroUsize::get).min(8),
        }
    }
}

/// Why a gateway cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// An address cannot be bound.
    #[error("cannot listen on {0}: {1}; choose another address")]
    Listen(String, io::Error),
    /// Clients on other machines would use plain HTTP.
    #[error(
        "refusing to serve plain HTTP on {0}, because API keys and prompts would be unencrypted; \
         set --https-cert and --https-key, or add --allow-http if a proxy provides TLS"
    )]
    PlainHttp(std::net::SocketAddr),
    /// The data directory cannot be read or written.
    #[error("cannot use the data directory {0}: {1}")]
    DataDir(PathBuf, io::Error),
    /// Another process has locked the data directory.
    #[error("another gateway is using {0}; give each gateway its own --data-dir")]
    InUse(PathBuf),
    /// A certificate or key for HTTPS cannot be used.
    #[error("cannot use {0} for HTTPS: {1}")]
    Https(PathBuf, String),
    /// The credentials for the control plane cannot be used.
    #[error("{0}")]
    Credentials(String),
    /// Other sites could not use this gateway.
    #[error("--site-listen: {0}")]
    SiteListen(&'static str),
    /// The batch store cannot be opened.
    #[error("--batch-store: {0}")]
    BatchStore(String),
    /// A thread cannot be started.
    #[error("cannot start a worker thread: {0}; reduce --threads")]
    Thread(io::Error),
}
