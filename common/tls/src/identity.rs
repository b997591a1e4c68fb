//! The identity encoded in a certificate.

use std::{fmt, path::Path, str::FromStr};

use anyhow::{Context, bail, ensure};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use x509_parser::{extensions::GeneralName, prelude::FromDer};

pub(crate) const CERTIFICATE_FILE: &str = "tls.crt";
/// This is the same in every cluster. Certificates of another cluster are refused because of their
/// authority.
const TRUST_DOMAIN: &str = "spiffe://rowen/";
const MAX_NAME_BYTES: usize = 255;

/// What the holder of a certificate is to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// A member of the Raft group, or one that is to be.
    Replica,
    /// The agent of the node of that name.
    Agent,
    /// Runs the cluster.
    Operator,
    /// Has jobs of its own in the cluster.
    Tenant,
    /// Serves hosted models to clients, and reports their token usage.
    Gateway,
    /// Schedules Kubernetes pods, as `rowen-kube` does.
    Kube,
    /// Vouches for the Unix users of a login node.
    Login,
}

impl Role {
    /// Every one.
    pub const ALL: [Role; 7] = [
        Role::Replica,
        Role::Agent,
        Role::Operator,
        Role::Tenant,
        Role::Gateway,
        Role::Kube,
        Role::Login,
    ];

    /// The word used on the command line and in certificates.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Replica => "replica",
            Role::Agent => "agent",
            Role::Operator => "operator",
            Role::Tenant => "tenant",
            Role::Gateway => "gateway",
            Role::Kube => "kube",
            Role::Login => "login",
        }
    }
}

impl FromStr for Role {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Role> {
        let named = Role::ALL.into_iter().find(|role| role.as_str() == text);
        named.with_context(|| {
            format!(
                "role: {text:?} is not a role; choose replica, agent, gateway, kube, login, operator or tenant"
            )
        })
    }
}

/// The holder of a certificate, by role and name. It is written `ROLE/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    /// What the holder is to the cluster.
    pub role: Role,
    /// The holder's name; that of an agent is its node's. It may have what a SPIFFE path may have:
    /// letters, digits, `.`, `_`, `-`.
    pub name: String,
}

impl Identity {
    /// An identity; an error if the name cannot stand in a certificate.
    pub fn new(role: Role, name: &str) -> anyhow::Result<Identity> {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let fits = (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(allowed);
        ensure!(
            fits && name != "." && name != "..",
            "name: {name:?} is not valid in a certificate; use 1 to 255 letters, digits, `.`, `_`, `-`"
        );
        Ok(Identity { role, name: name.to_owned() })
    }

    /// The identity of the replica that advertises `addr`, for example `replica/c1-7077`.
    pub fn of_replica(addr: &str) -> anyhow::Result<Identity> {
        Identity::new(Role::Replica, addr.replace([':', '[', ']'], "-").trim_matches('-'))
    }

    /// As it stands in a certificate: `spiffe://rowen/ROLE/NAME`.
    pub fn uri(&self) -> String {
        format!("{TRUST_DOMAIN}{self}")
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.role.as_str(), self.name)
    }
}

impl FromStr for Identity {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Identity> {
        let Some((role, name)) = text.split_once('/') else {
            bail!("{text:?} is not a certificate name; use ROLE/NAME, for example agent/node-7");
        };
        Identity::new(role.parse()?, name)
    }
}

/// What there is to know of a certificate whose signature was checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The holder.
    pub identity: Identity,
    /// Unix time from which it is valid: when it was issued.
    pub issued_s: u64,
    /// Unix time after which it is no longer valid.
    pub expires_s: u64,
}

impl Certificate {
    /// The certificate in a folder of credentials.
    pub fn of_folder(dir: &Path) -> anyhow::Result<Certificate> {
        let path = dir.join(CERTIFICATE_FILE);
        let der = CertificateDer::from_pem_file(&path)
            .with_context(|| format!("cannot read a certificate from {}", path.display()))?;
        Certificate::read(&der)
    }

    /// Reads a certificate in DER. It is an error if the certificate names no identity or several:
    /// SPIFFE demands one.
    pub fn read(der: &[u8]) -> anyhow::Result<Certificate> {
        let (_, read) = x509_parser::certificate::X509Certificate::from_der(der)?;
        let names = read.subject_alternative_name()?.map(|names| &names.value.general_names);
        let uris = names.into_iter().flatten().filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        });
        let [uri] = uris.collect::<Vec<_>>()[..] else {
            bail!(
                "the certificate must contain exactly one URI; issue one with `rowen cert issue`"
            );
        };
        let identity = uri.strip_prefix(TRUST_DOMAIN).with_context(|| {
            format!(
                "the certificate names {uri:?}, not {TRUST_DOMAIN}ROLE/NAME; issue one with \
                 `rowen cert issue`"
            )
        })?;
        let unix_s = |time: x509_parser::time::ASN1Time| u64::try_from(time.timestamp());
        Ok(Certificate {
            identity: identity.parse()?,
            issued_s: unix_s(read.validity().not_before)?,
            expires_s: unix_s(read.validity().not_after)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_is_written_and_read() {
        let agent: Identity = "agent/node-7.rack_2".parse().unwrap();
        assert_eq!(agent, Identity { role: Role::Agent, name: "node-7.rack_2".into() });
        assert_eq!(agent.uri(), "spiffe://rowen/agent/node-7.rack_2");
        for wrong in ["agent", "agent/", "agent/..", "agent/a/b", "root/x", "agent/ü", "agent/a b"]
        {
            assert!(wrong.parse::<Identity>().is_err(), "{wrong}");
        }
    }
}
