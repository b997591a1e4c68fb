//! `gateway`: serves hosted models to API clients until it is stopped.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use rowen_client::Options;
use rowen_gateway::{Config, Gateway};
use rowen_spec::{Size, Source};
use rowen_terminal::ClusterArgs;
use rowen_tls::{Certificate, Identity, KeyDir, Role};

use super::join::{self, TokenSource};
use super::renew;
use super::runtime::{interrupted, on_all_cores, size_bytes};
use crate::exit::{DONE, Outcome};
use crate::logging;

/// `gateway`.
#[derive(Debug, Args)]
pub(crate) struct GatewayArgs {
    /// Address to serve clients on, as HOST:PORT. Port 0 selects a free port.
    #[arg(long, value_name = "ADDR")]
    listen: String,
    /// Standard input is a socket that listens on that address. `rowen guest` keeps it open between two gateways.
    #[arg(long, hide = true)]
    listen_on_stdin: bool,
    /// Base URL that the console shows to buyers, and calls for the playground [default: the address of `--listen`]
    #[arg(long, value_name = "URL", value_parser = base_url)]
    public_url: Option<String>,
    /// Directory for this gateway's ID and its unsent usage reports.
    ///
    /// Each gateway needs its own directory. The gateway writes its base URL to the file `address`.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Site of the fabric in which this gateway runs [default: none]
    ///
    /// The gateway prefers the instances in its site, and reaches other sites only through their gateways, over TLS.
    /// Without a site, it connects directly to all instances, without encryption.
    #[arg(long, value_name = "NAME", value_parser = site_name)]
    site: Option<String>,
    /// Address on which the gateways of other sites reach this site's instances, as HOST:PORT [default: none]
    #[arg(long, value_name = "ADDR", requires = "site")]
    site_listen: Option<String>,
    /// Address that other sites connect to, as HOST:PORT [default: the address of `--site-listen`]
    #[arg(long, value_name = "ADDR", requires = "site_listen", value_parser = host_and_port)]
    site_advertise: Option<String>,
    /// Return to the original cluster after this gateway has connected to a restored one, for example in a drill.
    ///
    /// N is the restored cluster's incarnation, which `rowen status` shows. Stop that cluster first.
    #[arg(long, value_name = "N")]
    ignore_incarnation: Option<u64>,
    /// PEM file with the certificate chain for HTTPS [default: plain HTTP]
    ///
    /// The gateway reloads the certificate and its key when the files change.
    #[arg(long, value_name = "FILE", requires = "https_key")]
    https_cert: Option<PathBuf>,
    /// PEM file with the private key for HTTPS.
    #[arg(long, value_name = "FILE", requires = "https_cert")]
    https_key: Option<PathBuf>,
    /// Serve plain HTTP on an address other than loopback, for example behind a proxy that provides TLS.
    #[arg(long)]
    allow_http: bool,
    /// Serve `/metrics` on this address, over plain HTTP [default: no metrics]
    #[arg(long, value_name = "ADDR")]
    metrics_listen: Option<String>,
    /// Maximum size of a request body.
    #[arg(long, value_name = "SIZE", default_value = "32MiB")]
    max_body_size: Size,
    /// Maximum total size of the request and response bodies in memory.
    #[arg(long, value_name = "SIZE", default_value = "512MiB")]
    max_buffered_size: Size,
    /// Maximum number of client connections.
    #[arg(long, value_name = "N", default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..))]
    max_connections: u32,
    /// How long a request may wait for a model to start, for its turn, or for credit that other requests have reserved.
    ///
    /// If the model is expected to take longer, the client gets status 503 with `Retry-After` at once.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = rowen_spec::duration)]
    hold: Duration,
    /// How long an engine may send nothing before its request moves to another instance.
    ///
    /// This applies to streams. An answer that is not streamed may take an hour, or this time if it is longer.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = rowen_spec::duration)]
    stall_timeout: Duration,
    /// How long an instance may make no progress on any request, including the gateway's test, before it is replaced.
    #[arg(long, value_name = "DURATION", default_value = "45s", value_parser = rowen_spec::duration)]
    test_timeout: Duration,
    /// How long the events of a fast stream may wait, so that they can be written together.
    ///
    /// The first token never waits. With 0, every event is written at once, which uses more CPU time.
    #[arg(long, value_name = "DURATION", default_value = "20ms", value_parser = rowen_spec::duration)]
    flush_interval: Duration,
    /// How long a client may be idle, take to send a body, or leave a response unread.
    #[arg(long, value_name = "DURATION", default_value = "75s", value_parser = rowen_spec::duration)]
    client_timeout: Duration,
    /// How long requests in progress may continue after SIGTERM.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = rowen_spec::duration)]
    shutdown_timeout: Duration,
    /// Origin whose web pages may call the gateway, such as `https://app.example.com`, or `*` (repeatable) [default: none]
    #[arg(long, value_name = "ORIGIN", value_parser = rowen_gateway::parse_origin)]
    cors_origin: Vec<String>,
    /// Host from which engines may fetch images, audio and video, or `*` (repeatable) [default: only `data:` URLs]
    #[arg(long, value_name = "HOST", value_parser = rowen_gateway::parse_media_host)]
    media_host: Vec<String>,
    /// Directory or `s3://BUCKET/PREFIX` for batch files, receipts and stored Responses [default: batches are off]
    ///
    /// Without a store, there are also no receipts and no stored Responses. All gateways must use the same store.
    /// The `AWS_*` environment variables set the endpoint and credentials of S3.
    #[arg(long, visible_alias = "store", value_name = "LOCATION")]
    batch_store: Option<String>,
    /// How long receipts stay in the store after the end of their month.
    ///
    /// With 0, the gateway writes no receipts. Use the same value for all gateways.
    #[arg(long, value_name = "DURATION", default_value = "30d", value_parser = rowen_spec::duration)]
    keep_receipts: Duration,
    /// Store the prompts and answers of `/v1/responses`, encrypted, for this long [default: they are not stored]
    ///
    /// Clients need this for `previous_response_id` and `item_reference`. Use the same value for all gateways.
    #[arg(long, value_name = "DURATION", requires = "batch_store", value_parser = rowen_spec::duration)]
    keep_responses: Option<Duration>,
    /// YAML, TOML or JSON file that describes each model for `/v1/openrouter/models` [default: only names and prices]
    #[arg(long, value_name = "FILE")]
    model_details: Option<String>,
    /// How full batches may keep an instance while its model has interactive requests, in percent of its concurrency.
    ///
    /// With 0, batches run only while the model has no interactive requests.
    #[arg(long, value_name = "PERCENT", default_value_t = 75, value_parser = rowen_spec::percent_in(0..=100))]
    batch_fill: u32,
    /// Number of threads that serve clients [default: one for each core, up to 8]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: Option<u16>,
    /// Command that renews the certificate in `--tls` before it expires.
    ///
    /// The command runs in `sh` and must write `tls.crt` and `tls.key` to the directory in `ROWEN_TLS`.
    #[arg(long, value_name = "COMMAND")]
    renew_certificate: Option<String>,
    /// Name under which the gateway joins with a token [default: HOST-PORT]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    #[command(flatten)]
    token: TokenSource,
}

/// Runs the gateway.
pub(super) fn run(args: GatewayArgs, cluster: &ClusterArgs) -> Outcome {
    let (name, token) = (args.name.clone(), args.token.clone());
    let mut config = config(args, cluster.options())?;
    on_all_cores(async {
        let _logging = logging::start("rowen-gateway");
        Box::pin(use_join_token(&mut config, name, &token, &cluster.addr)).await?;
        let interrupted = interrupted()?;
        let gateway = Gateway::start(config).await?;
        interrupted.await;
        gateway.stop().await;
        Ok(ExitCode::from(DONE))
    })
}

/// The listening socket that this process has received as its standard input.
/// Uses the certificate from a join token, unless the gateway was given one of its own.
async fn use_join_token(
    config: &mut Config,
    name: Option<String>,
    token: &TokenSource,
    addrs: &[String],
) -> anyhow::Result<()> {
    let given = config.cluster.tls.as_deref().and_then(|dir| Certificate::of_folder(dir).ok());
    if given.is_some_and(|given| given.identity.role == Role::Gateway) {
        return Ok(());
    }
    let (host, port) =
        (nix::unistd::gethostname()?, config.listen.rsplit(':').next().unwrap_or_default());
    let name = name.unwrap_or_else(|| format!("{}-{port}", host.to_string_lossy()));
    let dir = config.data_dir.join("tls");
    if join::prepare_service(&Identity { role: Role::Gateway, name }, &dir, token).await? {
        config.renew_certificate.get_or_insert(renew::command(addrs)?);
        let addrs = [addrs.to_vec(), KeyDir(&dir).replicas()].concat();
        config.cluster = Options { addrs, tls: Some(dir), ..Options::default() };
    }
    Ok(())
}

fn stdin_listener() -> std::io::Result<std::net::TcpListener> {
    std::os::fd::AsFd::as_fd(&std::io::stdin()).try_clone_to_owned().map(Into::into)
}

fn config(args: GatewayArgs, cluster: Options) -> anyhow::Result<Config> {
    // A limit of a tebibyte would protect nothing.
    if let Some(problem) = args.max_body_size.missing_unit(1..=999_999) {
        anyhow::bail!("--max-body-size: {problem}");
    }
    let body_bytes = size_bytes("--max-body-size", args.max_body_size, 1..=2_048);
    let buffered_bytes = size_bytes("--max-buffered-size", args.max_buffered_size, 16..=1 << 18);
    ensure!(
        body_bytes <= buffered_bytes / 2,
        "--max-buffered-size must be at least twice --max-body-size"
    );
    ensure!(!args.stall_timeout.is_zero(), "--stall-timeout must be longer than 0");
    ensure!(args.test_timeout >= Duration::from_secs(1), "--test-timeout must be at least 1s");
    ensure!(!args.client_timeout.is_zero(), "--client-timeout must be longer than 0");
    ensure!(args.flush_interval <= Duration::from_secs(1), "--flush-interval must be at most 1s");
    let details = args.model_details.map(|path| Source::read(&path, None)?.decode()).transpose()?;
    let defaults = Config::new(args.listen, args.data_dir, cluster);
    Ok(Config {
        site: args.site,
        listener: args.listen_on_stdin.then(stdin_listener).transpose()?.map(Into::into),
        site_listen: args.site_listen,
        site_advertise: args.site_advertise,
        renew_certificate: args.renew_certificate,
        ignore_incarnation: args.ignore_incarnation,
        https: args.https_cert.zip(args.https_key),
        allow_http: args.allow_http,
        metrics_listen: args.metrics_listen,
        max_body_bytes: body_bytes.try_into()?,
        max_buffered_bytes: buffered_bytes.try_into()?,
        max_connections: args.max_connections.try_into()?,
        cors_origins: args.cors_origin,
        media_hosts: args.media_host.into(),
        batch_store: args.batch_store,
        keep_receipts: args.keep_receipts,
        keep_responses: args.keep_responses.unwrap_or_default(),
        model_details: details.unwrap_or_default(),
        public_url: args.public_url,
        batch_fill_percent: args.batch_fill,
        hold: args.hold,
        stall_timeout: args.stall_timeout,
        test_timeout: args.test_timeout,
        flush_interval: args.flush_interval,
        client_timeout: args.client_timeout,
        shutdown_timeout: args.shutdown_timeout,
        threads: args.threads.map_or(defaults.threads, usize::from),
        ..defaults
    })
}

fn site_name(text: &str) -> Result<String, &'static str> {
    let is_valid = (1..=256).contains(&text.len()) && !text.contains(char::is_control);
    is_valid.then(|| text.to_owned()).ok_or("use the name of a site in the fabric file")
}

fn host_and_port(text: &str) -> Result<String, &'static str> {
    let (host, port) = text.rsplit_once(':').unwrap_or_default();
    let is_valid = (1..=250).contains(&host.len())
        && !host.contains(['/', ' '])
        && port.parse::<std::num::NonZeroU16>().is_ok();
    is_valid.then(|| text.to_owned()).ok_or("use HOST:PORT, such as gw1.example.com:8444")
}

fn base_url(text: &str) -> Result<String, String> {
    let url = reqwest::Url::parse(text).ok().filter(|url| {
        ["http", "https"].contains(&url.scheme())
            && url.query().or(url.fragment()).or(url.password()).is_none()
    });
    let url = url.ok_or("use a URL such as https://api.example.com")?;
    Ok(url.as_str().trim_end_matches('/').trim_end_matches("/v1").to_owned())
}
