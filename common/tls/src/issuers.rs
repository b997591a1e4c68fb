//! Identifies the CAs in a `ca.crt`, and the CA that has issued a certificate. Names and key identifiers can be equal or
//! missing, so it uses only public keys and signatures.

use anyhow::ensure;
use rustls::pki_types::{CertificateDer, pem::PemObject};
use sha2::{Digest, Sha256};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate};

const PEM_END: &str = "-----END CERTIFICATE-----";
/// A CA's expiry is reported earlier than that of other certificates, because its replacement affects every machine.
const WARNING_S: u64 = 90 * 86_400;

/// A hash of a CA's public key.
pub type IssuerId = u64;

/// One certificate in `ca.crt`.
#[derive(Clone, Debug)]
pub struct TrustedCa {
    /// The ID of the CA.
    pub id: IssuerId,
    /// The certificate in PEM format.
    pub pem: String,
    /// Whether it is a root CA instead of an intermediate one.
    pub is_root: bool,
    /// The Unix time at which the certificate expires.
    pub expires_s: u64,
    /// The Unix time from which its expiry should be reported.
    pub warn_from_s: u64,
    pub(crate) der: CertificateDer<'static>,
}

impl TrustedCa {
    /// Parses the contents of `ca.crt`.
    pub fn parse_all(bundle: &str) -> anyhow::Result<Vec<TrustedCa>> {
        let blocks = bundle.split_inclusive(PEM_END).filter(|block| block.ends_with(PEM_END));
        let parse = |block: &str| {
            let der = CertificateDer::from_pem_slice(block.as_bytes())?;
            let (_, ca) = parse_x509_certificate(&der)?;
            let (id, is_root) =
                (id_of(&ca.public_key().subject_public_key.data), ca.subject() == ca.issuer());
            let [issued_s, expires_s] = [ca.validity().not_before, ca.validity().not_after]
                .map(|time| time.timestamp().max(0).cast_unsigned());
            // An intermediate CA may be short-lived and renewed automatically.
            let early_s = if is_root { WARNING_S } else { expires_s.saturating_sub(issued_s) / 3 };
            let warn_from_s = expires_s.saturating_sub(WARNING_S.min(early_s));
            let pem = format!("{}\n", block.trim_start());
            Ok(TrustedCa { id, pem, is_root, expires_s, warn_from_s, der })
        };
        blocks.map(parse).collect()
    }

    /// Fails for a CA that OpenSSL and browsers would reject, although Rowen itself would not.
    pub fn check(&self) -> anyhow::Result<()> {
        let (_, ca) = parse_x509_certificate(&self.der)?;
        ensure!(ca.is_ca(), "its certificate lacks the basic constraint CA:TRUE");
        ensure!(
            x509_parser::time::ASN1Time::now() < ca.validity().not_after,
            "its certificate has expired"
        );
        Ok(())
    }
}

/// The first CA that has signed a certificate of this chain.
pub(crate) fn issuer_of<'a>(
    chain: impl Iterator<Item = &'a CertificateDer<'a>>,
    trusted: &[TrustedCa],
) -> Option<IssuerId> {
    let chain: Vec<X509Certificate<'_>> =
        chain.filter_map(|der| Some(parse_x509_certificate(der).ok()?.1)).collect();
    let has_signed = |ca: &&TrustedCa| {
        parse_x509_certificate(&ca.der).is_ok_and(|(_, ca)| {
            chain.iter().any(|one| one.verify_signature(Some(ca.public_key())).is_ok())
        })
    };
    trusted.iter().find(has_signed).map(|ca| ca.id)
}

pub(crate) fn id_of(public_key: &[u8]) -> IssuerId {
    u64::from_le_bytes(
        Sha256::digest(public_key)[..8].try_into().expect("the slice has eight bytes"),
    )
}
