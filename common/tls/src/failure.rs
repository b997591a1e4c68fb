//! Classifies the handshake errors that a certificate has caused.

use std::io;

use rustls::{AlertDescription, CertificateError};

/// Why a connection has failed although the replica is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The replica's certificate has expired.
    Expired,
    /// The caller's certificate is not valid at the replica's time.
    RejectsTime,
    /// One side does not trust the other side's CA.
    OtherCa,
}

impl Failure {
    pub(crate) fn of(error: &io::Error) -> Option<Failure> {
        use CertificateError::{BadSignature, Expired, ExpiredContext, UnknownIssuer};
        use rustls::Error::{AlertReceived, InvalidCertificate};
        Some(match error.get_ref()?.downcast_ref()? {
            InvalidCertificate(Expired | ExpiredContext { .. }) => Failure::Expired,
            AlertReceived(AlertDescription::CertificateExpired) => Failure::RejectsTime,
            InvalidCertificate(BadSignature | UnknownIssuer)
            | AlertReceived(AlertDescription::DecryptError | AlertDescription::UnknownCA) => {
                Failure::OtherCa
            }
            _ => return None,
        })
    }
}
