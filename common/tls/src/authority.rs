//! The cluster's certificate authority (CA), which signs all of the cluster's certificates.

use std::{
    fs,
    io::Write,
    os::unix::fs::{MetadataExt, fchown},
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::{Context, bail};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, CertifiedIssuer,
    DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PublicKey, PublicKeyData, SanType,
};
use rowen_atomic::{Draft, Flush};
use rustls::{
    RootCertStore,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier as _},
    pki_types::UnixTime,
};
use sha2::{Digest, Sha256};

use crate::{
    Identity, Role, TrustedCa,
    credentials::{CA_FILE, KEY_FILE, SERVER_NAME},
    identity::CERTIFICATE_FILE,
    issuers::id_of,
};

pub(crate) const CA_KEY_FILE: &str = "ca.key";
const DAY: Duration = Duration::from_secs(86_400);
/// How long the authority's own certificate is valid.
const CA_DAYS: u32 = 3_650;
/// How long a certificate is valid unless told otherwise.
pub const DEFAULT_DAYS: u32 = 365;

/// Signs certificates. Anyone who has its key can issue certificates for every identity.
pub struct Authority {
    certificate: String,
    own: TrustedCa,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates an authority in a folder that has none. Its files are `ca.crt` and `ca.key`.
    pub fn create(dir: &Path) -> anyhow::Result<Authority> {
        if dir.join(CA_KEY_FILE).exists() || dir.join(CA_FILE).exists() {
            bail!(
                "{} already contains a CA; use that CA or choose another directory",
                dir.display()
            );
        }
        let mut params = named("Rowen cluster authority")?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        last(&mut params, SystemTime::now(), CA_DAYS);
        let issuer = CertifiedIssuer::self_signed(params, new_key()?)?;
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        write_secret(&dir.join(CA_KEY_FILE), &issuer.key().serialize_pem())?;
        write(&dir.join(CA_FILE), &issuer.pem())?;
        Authority::open(dir)
    }

    /// Opens the CA in a directory. If `ca.crt` has several certificates, `ca.key` selects the issuer.
    pub fn open(dir: &Path) -> anyhow::Result<Authority> {
        let read = |file: &str| {
            let path = dir.join(file);
            let why = || {
                format!("cannot read {}; check that the directory contains the CA", path.display())
            };
            fs::read_to_string(&path).with_context(why)
        };
        let (certificate, key) = (read(CA_FILE)?, read(CA_KEY_FILE)?);
        let damaged = || format!("{}: the CA's files are corrupt", dir.display());
        let key = KeyPair::from_pem(&key).with_context(damaged)?;
        let all = TrustedCa::parse_all(&certificate).with_context(damaged)?;
        let own =
            all.into_iter().find(|ca| ca.id == id_of(key.der_bytes())).with_context(|| {
                format!("{}: {CA_KEY_FILE} belongs to no certificate in {CA_FILE}", dir.display())
            })?;
        let issuer = Issuer::from_ca_cert_pem(&own.pem, key).with_context(damaged)?;
        Ok(Authority { certificate, own, issuer })
    }

    /// Writes credentials for `identity`, valid from now on for so many days: `ca.crt`, `tls.crt`
    /// and `tls.key`, the names that Kubernetes and cert-manager use. They replace those in the
    /// folder, and processes that use the folder go on with the new ones.
    pub fn issue(&self, identity: &Identity, days: u32, dir: &Path) -> anyhow::Result<()> {
        self.issue_at(SystemTime::now(), identity, days, dir)
    }

    /// Returns a certificate in PEM format that is valid from the Unix time `issued_s` until `days` from now.
    pub fn sign(
        &self,
        request: &SigningRequest,
        identity: &Identity,
        issued_s: u64,
        days: u32,
    ) -> anyhow::Result<String> {
        let mut params = params_of(identity)?;
        last(&mut params, SystemTime::now(), days);
        params.not_before = (SystemTime::UNIX_EPOCH + Duration::from_secs(issued_s)).into();
        // The default serial number depends only on the key, which a renewal keeps.
        let until = params.not_after.unix_timestamp_nanos().to_le_bytes();
        let serial = Sha256::new().chain_update(request.key_hash()).chain_update(until).finalize();
        params.serial_number = Some(serial[..16].to_vec().into());
        Ok(params.signed_by(&request.0, &self.issuer)?.pem())
    }

    /// Returns the CA's own certificate, after a trial has shown that clients accept what it issues. Name constraints or
    /// an unusual subject can prevent that.
    pub fn verified(&self) -> anyhow::Result<TrustedCa> {
        let params = params_of(&Identity::new(Role::Replica, "trial")?)?;
        let trial = params.signed_by(&new_key()?, &self.issuer)?;
        let (mut roots, provider) =
            (RootCertStore::empty(), rustls::crypto::aws_lc_rs::default_provider());
        roots.add(self.own.der.clone())?;
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::new(provider))
            .build()?
            .verify_server_cert(trial.der(), &[], &SERVER_NAME.try_into()?, &[], UnixTime::now())
            .context("clients would reject its certificates")?;
        Ok(self.own.clone())
    }

    /// The contents of `ca.crt`.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate
    }

    /// The private key, for a replica that joins the cluster.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Like [`Authority::issue`], by a clock that shows `now`.
    pub(crate) fn issue_at(
        &self,
        now: SystemTime,
        identity: &Identity,
        days: u32,
        dir: &Path,
    ) -> anyhow::Result<()> {
        let mut params = params_of(identity)?;
        last(&mut params, now, days);
        let key = new_key()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        write_secret(&dir.join(KEY_FILE), &key.serialize_pem())?;
        write(&dir.join(CERTIFICATE_FILE), &certificate.pem())?;
        write(&dir.join(CA_FILE), &self.certificate)
    }
}

/// A public key whose owner has proved that it holds the private key.
pub struct SigningRequest(PublicKey);

impl SigningRequest {
    /// Verifies a PKCS #10 request. The names and extensions that it asks for are discarded.
    pub fn from_pem(pem: &str) -> anyhow::Result<SigningRequest> {
        Ok(SigningRequest(CertificateSigningRequestParams::from_pem(pem)?.public_key))
    }

    /// The SHA-256 hash of the public key.
    pub fn key_hash(&self) -> [u8; 32] {
        Sha256::digest(self.0.der_bytes()).into()
    }
}

/// A replica's handshake takes less than half as long with P-256 as with P-384.
pub(crate) fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn params_of(identity: &Identity) -> anyhow::Result<CertificateParams> {
    let mut params = named(&identity.to_string())?;
    params.subject_alt_names = vec![SanType::URI(identity.uri().try_into()?)];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    // Only replicas may serve: agents and operators believe every holder of such a certificate.
    if identity.role == Role::Replica {
        params.subject_alt_names.push(SanType::DnsName(SERVER_NAME.try_into()?));
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn named(name: &str) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

fn last(params: &mut CertificateParams, now: SystemTime, days: u32) {
    (params.not_before, params.not_after) = (now.into(), (now + DAY * days).into());
}

pub(crate) fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    replace(path, text.as_bytes(), 0o644)
}

/// Replaces a file that only its owner may read.
pub fn write_secret(path: &Path, contents: &(impl AsRef<[u8]> + ?Sized)) -> anyhow::Result<()> {
    replace(path, contents.as_ref(), 0o600)
}

/// Replaces a file atomically and durably. The new file has `mode`, less the umask, from the moment it is created.
fn replace(path: &Path, bytes: &[u8], mode: u32) -> anyhow::Result<()> {
    let dir = rowen_atomic::directory(path);
    let write = || -> std::io::Result<()> {
        let mut file = Draft::new(dir, mode)?;
        // A service must still be able to read its key after root has replaced it. Other users cannot change owners.
        if let Ok(old) = fs::metadata(path)
            && fs::metadata(dir)?.uid() == old.uid()
        {
            let _ = fchown(file.file(), Some(old.uid()), Some(old.gid()));
        }
        file.write_all(bytes)?;
        file.commit(path, Flush::FileAndDirectory)
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}
