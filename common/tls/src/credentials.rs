//! Loads credentials from a directory with three files: a certificate, its key and the trusted CAs.

use std::{
    fs,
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
    server::{NoServerSessionStorage, WebPkiClientVerifier},
    version::TLS13,
};

use crate::{
    clocks::{OfClients, OfReplicas},
    identity::{CERTIFICATE_FILE, Certificate},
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
    loaded: Mutex<Loaded>,
}

#[derive(Clone, Debug)]
struct Loaded {
    looked: Instant,
    stamp: Stamp,
    client: Arc<ClientConfig>,
    /// `None`: there is no certificate, only the authorities that are trusted.
    server: Option<Arc<ServerConfig>>,
    certificate: Option<Arc<Certificate>>,
}

/// Tells whether a file was replaced or written to.
type Stamp = [Option<(u64, i64, i64)>; 3];

impl Credentials {
    /// Reads `ca.crt`, `tls.crt` and `tls.key`. The last two may both be missing: a client with a
    /// token needs no certificate.
    pub fn open(dir: &Path) -> anyhow::Result<Credentials> {
        let loaded = load(dir, stamp(dir))
            .with_context(|| format!("tls: cannot use the certificates in {}", dir.display()))?;
        Ok(Credentials { dir: dir.to_owned(), loaded: Mutex::new(loaded) })
    }

    /// The certificate that is in use now, if there is one.
    pub fn certificate(&self) -> Option<Arc<Certificate>> {
        self.current().certificate
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The TLS configuration for new connections to replicas.
    pub fn client(&self) -> Arc<ClientConfig> {
        self.current().client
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
        let stamp = stamp(&self.dir);
        if stamp != loaded.stamp {
            match load(&self.dir, stamp) {
                Ok(new) => {
                    tracing::info!(dir = %self.dir.display(), "using the new certificates from \
                                                               now on");
                    *loaded = new;
                }
                Err(error) => {
                    tracing::warn!(
                        dir = %self.dir.display(),
                        "cannot use the new certificates, so the old ones stay in use: {error:#}"
                    );
                }
            }
        }
        loaded.clone()
    }
}

fn stamp(dir: &Path) -> Stamp {
    [CA_FILE, CERTIFICATE_FILE, KEY_FILE].map(|file| {
        let metadata = fs::metadata(dir.join(file)).ok()?;
        Some((metadata.ino(), metadata.mtime(), metadata.mtime_nsec()))
    })
}

fn load(dir: &Path, stamp: Stamp) -> anyhow::Result<Loaded> {
    let mut roots = RootCertStore::empty();
    for root in certificates(&dir.join(CA_FILE))? {
        roots.add(root).with_context(|| format!("{CA_FILE} has no certificate of an authority"))?;
    }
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
        Some((chain, key)) => Some(server(&provider, &roots, chain.clone(), key.clone_key())?),
        None => None,
    };
    let client = client(provider, roots, own)?;
    let certificate = certificate.map(Arc::new);
    Ok(Loaded { looked: Instant::now(), stamp, client, server, certificate })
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
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> anyhow::Result<Arc<ServerConfig>> {
    // Clients without a certificate have a token, or they only ask whether the replica is well.
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
        .allow_unauthenticated()
        .build()?;
    let mut config = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(OfClients(verifier)))
        .with_single_cert(chain, key)?;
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
