//! Splits the text of a file of SSH public keys. The cluster validates each key.

/// The keys in `text`, without blank lines and comments.
///
/// # Errors
///
/// The text contains no key, a private key, or a key in another format than that of OpenSSH.
pub fn ssh_keys(text: &str) -> Result<Vec<String>, &'static str> {
    if text.contains("PRIVATE KEY") || text.starts_with("PuTTY-User-Key") {
        return Err("it is a private key; use the public key, whose file name ends in .pub");
    }
    if text.contains("BEGIN SSH2 PUBLIC KEY") {
        return Err("it is not in OpenSSH format; convert it with `ssh-keygen -i -f FILE`");
    }
    let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    let keys: Vec<String> =
        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    if keys.is_empty() { Err("it contains no key") } else { Ok(keys) }
}
