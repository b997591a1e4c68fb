//! Loads credentials from a directory with three files: a certificate, its key and the trusted CAs.

use std::{
    fs,
    net::IpAddr,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::{Resumption, WebPkiServerVerifier},
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier},
    sign::CertifiedKey,
    version::TLS13,
};

use crate::{
    Failure,
    callers::{Callers, Presented},
    clocks::{OfClients, OfReplicas},
    gateways::OfGateways,
    identity::{CERTIFICATE_FILE, Certificate},
    issuers::{IssuerId, TrustedCa, issuer_of},
};

pub(crate) const CA_FILE: &str = "ca.crt";
pub(crate) const KEY_FILE: &str = "tls.key";
/// The host name in every replica's certificate. Clients check this name, because a replica is
/// reached by its address, and by more than one.
pub(crate) const SERVER_NAME: &str = "replica.rowen";
/// How long to wait between two looks at the files.
const LOOK: Duration = Duration::from_secs(1);

/// The credentials in a folder, as they are there now.
#[derive(Debug)]
pub struct Credentials {
    dir: PathBuf,
    /// The directory with the certificate for clients that do not use the cluster's CA.
    public: Option<PathBuf>,
    loaded: Mutex<Loaded>,
    callers: Arc<Callers>,
}

#[derive(Clone, Debug)]
struct Loaded {
    looked: Instant,
    stamp: Stamp,
    client: Arc<ClientConfig>,
    gateway_client: Arc<ClientConfig>,
    /// `None`: there is no certificate, only the authorities that are trusted.
    server: Option<Arc<ServerConfig>>,
    certificate: Option<Arc<Certificate>>,
    public: Option<Arc<CertifiedKey>>,
    trust: Arc<Trust>,
}

/// The CAs of a directory.
#[derive(Clone, Debug)]
pub struct Trust {
    /// The CAs in `ca.crt`, in order.
    pub trusted: Vec<IssuerId>,
    /// How many of them are root CAs.
    pub roots: usize,
    /// The CAs that were removed from `ca.crt` while this process was running.
    pub dropped: Vec<IssuerId>,
    /// The issuer of `tls.crt`.
    pub issuer: Option<IssuerId>,
    /// The CA in `ca.crt` that expires first. A certificate does not count if the file has a renewal of it.
    pub first_to_expire: Option<TrustedCa>,
}

/// The inode and modification time of each file: the CA, the certificate and key, and the public certificate and key.
type Stamp = [Option<(u64, i64, i64)>; 5];

impl Credentials {
    /// Reads `ca.crt`, `tls.crt` and `tls.key`. The last two may both be missing: a client with a
    /// token needs no certificate.
    pub fn open(dir: &Path) -> anyhow::Result<Credentials> {
        Credentials::with_public(dir, None)
    }

    /// Like [`Credentials::open`], for a replica that also serves `tls.crt` and `tls.key` in `public`.
    pub fn with_public(dir: &Path, public: Option<&Path>) -> anyhow::Result<Credentials> {
        let stamp = stamp(dir, public);
        let key = public.map(load_public).transpose()?;
        // The cluster itself works without a valid public certificate, so the replica still starts.
        if let Some(Err(error)) = public.zip(key.clone()).map(|(dir, key)| unexpired(dir, key)) {
            tracing::warn!("{error:#}");
        }
        let callers = Arc::default();
        let loaded = load(dir, key, stamp, &callers)
            .with_context(|| format!("tls: cannot use the certificates in {}", dir.display()))?;
        let (dir, public) = (dir.to_owned(), public.map(Path::to_owned));
        Ok(Credentials { dir, public, loaded: Mutex::new(loaded), callers })
    }

    /// The certificate that is in use now, if there is one.
    pub fn certificate(&self) -> Option<Arc<Certificate>> {
        self.current().certificate
    }

    /// Selects from the latest certificate that each caller, except for replicas, has presented to this process.
    pub fn callers(&self, is_wanted: &dyn Fn(&Presented) -> bool) -> Vec<Presented> {
        self.callers.matching(is_wanted)
    }

    /// Records that the handshake of a client at `addr` has failed.
    pub fn record_failure(&self, addr: IpAddr, error: &std::io::Error) {
        if Failure::of(error) == Some(Failure::OtherCa) {
            self.callers.record_other_ca(addr.to_canonical());
        }
    }

    /// The addresses of the clients that have recently failed to connect because they use another CA.
    pub fn callers_with_other_ca(&self) -> Vec<IpAddr> {
        self.callers.with_other_ca()
    }

    /// The CAs that are in use now.
    pub fn trust(&self) -> Arc<Trust> {
        self.current().trust
    }

    /// The directory that contains the files.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The TLS configuration for new connections to replicas.
    pub fn client(&self) -> Arc<ClientConfig> {
        self.current().client
    }

    /// The TLS configuration for new connections to gateways. The caller must check for revocation.
    pub fn gateway_client(&self) -> Arc<ClientConfig> {
        self.current().gateway_client
    }

    /// The TLS configuration for new connections from clients. It is an error if there is no
    /// certificate.
    pub fn server(&self) -> anyhow::Result<Arc<ServerConfig>> {
        self.current().server.with_context(|| {
            format!(
                "tls: {} has no {CERTIFICATE_FILE}; issue one with `rowen cert issue`",
                self.dir.display()
            )
        })
    }

    /// The credentials as they are now. While the files cannot be read, for example because one of
    /// them is just being replaced, the old ones stay in use.
    fn current(&self) -> Loaded {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if loaded.looked.elapsed() < LOOK {
            return loaded.clone();
        }
        loaded.looked = Instant::now();
        let stamp = stamp(&self.dir, self.public.as_deref());
        if stamp != loaded.stamp {
            // A broken public certificate must not block the rotation of the cluster's certificate.
            let public =
                self.public.as_deref().map(|dir| unexpired(dir, load_public(dir)?)).transpose();
            let public = public.unwrap_or_else(|error| {
                tracing::warn!("keeping the previous public certificate: {error:#}");
                loaded.public.clone()
            });
            match load(&self.dir, public, stamp, &self.callers) {
                Ok(mut new) => {
                    let trust = Arc::make_mut(&mut new.trust);
                    let earlier = loaded.trust.trusted.iter().chain(&loaded.trust.dropped);
                    trust.dropped =
                        earlier.filter(|id| !trust.trusted.contains(id)).copied().collect();
                    tracing::info!(dir = %self.dir.display(), "loaded new certificates");
                    if trust.issuer.is_none() && new.certificate.is_some() {
                        tracing::warn!(
                            dir = %self.dir.display(),
                            "no CA in ca.crt has issued tls.crt, so the next connection will probably fail"
                        );
                    }
                    *loaded = new;
                }
                Err(error) => {
                    tracing::warn!(
                        dir = %self.dir.display(),
                        "cannot load the new certificates; keeping the previous ones: {error:#}"
                    );
                }
            }
        }
        loaded.clone()
    }
}

fn stamp(dir: &Path, public: Option<&Path>) -> Stamp {
    let files = [
        (Some(dir), CA_FILE),
        (Some(dir), CERTIFICATE_FILE),
        (Some(dir), KEY_FILE),
        (public, CERTIFICATE_FILE),
        (public, KEY_FILE),
    ];
    files.map(|(dir, file)| {
        let metadata = fs::metadata(dir?.join(file)).ok()?;
        Some((metadata.ino(), metadata.mtime(), metadata.mtime_nsec()))
    })
}

fn load(
    dir: &Path,
    public: Option<Arc<CertifiedKey>>,
    stamp: Stamp,
    callers: &Arc<Callers>,
) -> anyhow::Result<Loaded> {
    let mut roots = RootCertStore::empty();
    for root in certificates(&dir.join(CA_FILE))? {
        roots.add(root).with_context(|| format!("{CA_FILE} does not contain a CA certificate"))?;
    }
    // This list is only for reports, so a certificate that only webpki can parse is no error.
    let cas = TrustedCa::parse_all(&String::from_utf8_lossy(&fs::read(dir.join(CA_FILE))?))
        .unwrap_or_default();
    let (roots, provider) =
        (Arc::new(roots), Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    let own = match (stamp[1], stamp[2]) {
        (None, None) => None,
        _ => {
            let path = dir.join(KEY_FILE);
            let key = PrivateKeyDer::from_pem_file(&path)
                .with_context(|| format!("cannot read a key from {}", path.display()))?;
            Some((certificates(&dir.join(CERTIFICATE_FILE))?, key))
        }
    };
    // One of another tool may name nobody. Then the other side says so.
    let certificate = own.as_ref().and_then(|(chain, _)| Certificate::read(&chain[0]).ok());
    let server = match &own {
        Some((chain, key)) => {
            let cluster = CertifiedKey::from_der(chain.clone(), key.clone_key(), &provider)?;
            let keys = ByServerName { cluster: Arc::new(cluster), public: public.clone() };
            Some(server(&provider, &roots, keys, callers, &cas)?)
        }
        None => None,
    };
    let trust = Trust {
        trusted: cas.iter().map(|ca| ca.id).collect(),
        roots: cas.iter().filter(|ca| ca.is_root).count(),
        dropped: Vec::new(),
        issuer: own.as_ref().and_then(|(chain, _)| issuer_of(chain.iter(), &cas)),
        first_to_expire: cas
            .iter()
            .filter(|ca| {
                !cas.iter().any(|other| other.id == ca.id && other.expires_s > ca.expires_s)
            })
            .min_by_key(|ca| ca.expires_s)
            .cloned(),
    };
    let of_gateways =
        WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build()?;
    let client = client(provider, roots, own)?;
    let mut gateway_client = ClientConfig::clone(&client);
    gateway_client.dangerous().set_certificate_verifier(Arc::new(OfGateways(of_gateways)));
    gateway_client.alpn_protocols.clear();
    let certificate = certificate.map(Arc::new);
    Ok(Loaded {
        looked: Instant::now(),
        stamp,
        client,
        gateway_client: Arc::new(gateway_client),
        server,
        certificate,
        public,
        trust: Arc::new(trust),
    })
}

fn load_public(dir: &Path) -> anyhow::Result<Arc<CertifiedKey>> {
    let load = || {
        let (chain, path) = (certificates(&dir.join(CERTIFICATE_FILE))?, dir.join(KEY_FILE));
        let key = PrivateKeyDer::from_pem_file(&path)
            .with_context(|| format!("cannot read a key from {}", path.display()))?;
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let key = CertifiedKey::from_der(chain, key, &provider);
        anyhow::Ok(Arc::new(
            key.context("tls.key must belong to the first certificate in tls.crt")?,
        ))
    };
    load().with_context(|| format!("public_tls: cannot use the certificate in {}", dir.display()))
}

fn unexpired(dir: &Path, key: Arc<CertifiedKey>) -> anyhow::Result<Arc<CertifiedKey>> {
    let (_, certificate) = x509_parser::parse_x509_certificate(key.end_entity_cert()?)?;
    ensure!(
        x509_parser::time::ASN1Time::now() <= certificate.validity().not_after,
        "public_tls: the certificate in {} has expired; renew it",
        dir.display()
    );
    Ok(key)
}

/// Serves the cluster's certificate to clients that ask for [`SERVER_NAME`], and the public certificate to all others.
#[derive(Debug)]
struct ByServerName {
    cluster: Arc<CertifiedKey>,
    public: Option<Arc<CertifiedKey>>,
}

impl ResolvesServerCert for ByServerName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let public = self.public.as_ref().filter(|_| hello.server_name() != Some(SERVER_NAME));
        Some(public.unwrap_or(&self.cluster).clone())
    }
}

fn certificates(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let cannot = || format!("cannot read a certificate from {}", path.display());
    let found: Result<Vec<_>, _> =
        CertificateDer::pem_file_iter(path).with_context(cannot)?.collect();
    let found = found.with_context(cannot)?;
    ensure!(!found.is_empty(), cannot());
    Ok(found)
}

/// Sessions are not resumed: a certificate that was revoked, or whose authority is gone, would live on in them.
fn server(
    provider: &Arc<CryptoProvider>,
    roots: &Arc<RootCertStore>,
    keys: ByServerName,
    callers: &Arc<Callers>,
    cas: &[TrustedCa],
) -> anyhow::Result<Arc<ServerConfig>> {
    // Clients without a certificate have a token, or they only ask whether the replica is well.
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
        .allow_unauthenticated()
        .build()?;
    let mut config = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(OfClients(verifier, callers.clone(), cas.to_vec())))
        .with_cert_resolver(Arc::new(keys));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

fn client(
    provider: Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    own: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
) -> anyhow::Result<Arc<ClientConfig>> {
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider.clone()).build()?;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .dangerous() // rustls calls every verifier dangerous that is not its own
        .with_custom_certificate_verifier(Arc::new(OfReplicas(verifier)));
    let mut config = match own {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key)?,
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}
