//! Validates OpenSSH public keys, and computes their fingerprints.
//!
//! A key is a type, a Base64 string and an optional comment. The string encodes length-prefixed fields, of which the
//! first repeats the type (RFC 4253, section 6.6).

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, STANDARD_NO_PAD},
};
use rowen_state::model::FieldError;
use sha2::{Digest, Sha256};

/// OpenSSH rejects RSA keys with a modulus below 1,024 bits.
const RSA_BYTES: usize = 128;

/// Returns the fingerprint of a key as `ssh-keygen -l` prints it, or the reason why sshd would not accept the key.
pub(crate) fn fingerprint(line: &str) -> Result<String, FieldError> {
    let invalid =
        |problem: String| FieldError::new("key", problem, "use the complete, unmodified .pub file");
    let mut words = line.split(' ');
    let (kind, text) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    if !["ssh-", "ecdsa-", "sk-"].iter().any(|start| kind.starts_with(start))
        || kind.contains("-cert-")
    {
        let fix = "use a plain public key, without options or a certificate";
        return Err(FieldError::new("key", "does not start with a supported key type", fix));
    }
    let blob = STANDARD.decode(text).unwrap_or_default();
    let damaged = || invalid("is truncated or damaged".into());
    let fields = fields(&blob).ok_or_else(damaged)?;
    let (own, fields) = fields.split_first().ok_or_else(damaged)?;
    if *own != kind.as_bytes() {
        return Err(invalid(format!("is labeled {kind}, but contains a key of another type")));
    }
    let is_point = |curve: &str, bytes: usize, fields: &[&[u8]]| matches!(fields, [name, point @ [4, ..]] if *name == curve.as_bytes() && point.len() == bytes);
    let is_whole = match (kind, fields) {
        ("ssh-ed25519", [key]) | ("sk-ssh-ed25519@openssh.com", [key, _]) => key.len() == 32,
        ("ssh-rsa", [_, modulus]) if modulus.len() <= RSA_BYTES => {
            return Err(FieldError::new(
                "key",
                "is an RSA key of fewer than 1,024 bits",
                "create a new key with ssh-keygen",
            ));
        }
        ("ssh-rsa", [exponent, _]) => !exponent.is_empty(),
        ("ecdsa-sha2-nistp256", _) => is_point("nistp256", 65, fields),
        ("ecdsa-sha2-nistp384", _) => is_point("nistp384", 97, fields),
        ("ecdsa-sha2-nistp521", _) => is_point("nistp521", 133, fields),
        ("sk-ecdsa-sha2-nistp256@openssh.com", [key @ .., _]) => is_point("nistp256", 65, key),
        ("ssh-ed25519" | "sk-ssh-ed25519@openssh.com" | "ssh-rsa", _) => false,
        _ => {
            let fix = "use a plain Ed25519, ECDSA or RSA public key";
            return Err(FieldError::new("key", format!("has the unsupported type {kind}"), fix));
        }
    };
    is_whole
        .then(|| format!("SHA256:{}", STANDARD_NO_PAD.encode(Sha256::digest(&blob))))
        .ok_or_else(damaged)
}

/// Splits a key into its fields. `None`: the last one is incomplete.
fn fields(mut blob: &[u8]) -> Option<Vec<&[u8]>> {
    let mut fields = Vec::new();
    while !blob.is_empty() {
        let (length, rest) = blob.split_first_chunk()?;
        let (field, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        fields.push(field);
        blob = rest;
    }
    Some(fields)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Returns a new public key, and its fingerprint according to OpenSSH.
    fn generate(kind: &str, bits: &str) -> (String, String) {
        let dir = tempfile::tempdir().unwrap();
        let keygen = |args: &[&str]| {
            let output = Command::new("ssh-keygen").current_dir(&dir).args(args).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        keygen(&["-q", "-t", kind, "-b", bits, "-N", "", "-C", "ann at home", "-f", "key"]);
        let key = std::fs::read_to_string(dir.path().join("key.pub")).unwrap();
        (
            key.trim().to_owned(),
            keygen(&["-l", "-f", "key.pub"]).split(' ').nth(1).unwrap().to_owned(),
        )
    }

    #[test]
    fn keys_of_openssh_have_its_fingerprints_and_no_prefix_of_them_is_valid() {
        if Command::new("ssh-keygen").arg("-?").output().is_err() {
            use std::io::Write as _;
            return writeln!(std::io::stderr(), "!!! SKIPPED ssh: ssh-keygen is not installed")
                .unwrap();
        }
        for (kind, bits) in [
            ("ed25519", "256"),
            ("rsa", "1024"),
            ("ecdsa", "256"),
            ("ecdsa", "384"),
            ("ecdsa", "521"),
        ] {
            let (key, expected) = generate(kind, bits);
            assert_eq!(fingerprint(&key).unwrap(), expected);
            for end in 0..key.find(" ann").unwrap() {
                assert!(fingerprint(&key[..end]).is_err(), "{}", &key[..end]);
            }
            let (_, data) = key.split_once(' ').unwrap();
            let other = if kind == "rsa" { "ssh-ed25519" } else { "ssh-rsa" };
            assert!(fingerprint(&format!("{other} {data}")).is_err());
        }
    }
}
