//! Tolerates clock skew between machines by accepting certificates whose validity starts slightly in the future.
//!
//! This module defines the allowed skew and wraps the client and server certificate verifiers to apply it. webpki
//! performs all other checks.

use std::{sync::Arc, time::Duration};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};

use crate::{Certificate, Presented, TrustedCa, callers::Callers, issuers::issuer_of};

/// By how much the clocks of two machines may differ before certificates fail.
pub const CLOCKS_APART: Duration = Duration::from_secs(300);

/// Checks at `now`, and where the certificate's time has not begun, once more at the latest that
/// another machine's clock may show.
pub(crate) fn check<T>(
    now: UnixTime,
    check: impl Fn(UnixTime) -> Result<T, Error>,
) -> Result<T, Error> {
    use CertificateError::{NotValidYet, NotValidYetContext};
    match check(now) {
        Err(Error::InvalidCertificate(NotValidYet | NotValidYetContext { .. })) => {
            check(UnixTime::since_unix_epoch(Duration::from_secs(now.as_secs()) + CLOCKS_APART))
        }
        checked => checked,
    }
}

/// The check of a client's certificate by a replica. It records the certificates that the CA has signed.
#[derive(Debug)]
pub(crate) struct OfClients(
    pub(crate) Arc<dyn ClientCertVerifier>,
    pub(crate) Arc<Callers>,
    pub(crate) Vec<TrustedCa>,
);

impl ClientCertVerifier for OfClients {
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verify = |now| self.0.verify_client_cert(end_entity, intermediates, now);
        let result = check(now, verify);
        // webpki rejects an expired certificate before it checks the signature, so anyone could have made it.
        let was_valid = |one: &Certificate| {
            one.expires_s < now.as_secs()
                && verify(UnixTime::since_unix_epoch(Duration::from_secs(one.expires_s))).is_ok()
        };
        let certificate = Certificate::read(end_entity).ok();
        if let Some(certificate) = certificate.filter(|one| result.is_ok() || was_valid(one)) {
            let issuer = match &self.2[..] {
                [only] => only.id,
                several => issuer_of([end_entity].into_iter().chain(intermediates), several)
                    .unwrap_or_default(),
            };
            self.1.record(Presented {
                certificate: Arc::new(certificate),
                at_s: now.as_secs(),
                issuer,
            });
        }
        result
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// The check of a replica's certificate by a client.
#[derive(Debug)]
pub(crate) struct OfReplicas(pub(crate) Arc<dyn ServerCertVerifier>);

impl ServerCertVerifier for OfReplicas {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        check(now, |now| self.0.verify_server_cert(end_entity, intermediates, name, ocsp, now))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
