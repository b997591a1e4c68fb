//! Replaces the `:authority` header of the kubelet's requests.
//!
//! The kubelet sends the socket's path as the authority, and the `h2` crate resets a stream whose authority is not a host
//! name. The replacement is never longer than the original. The server's HPACK table therefore keeps every entry that the
//! client can refer to, and nothing else has to be decoded.

use std::{io, ops::Range};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const PREFACE_BYTES: u64 = 24;
/// The default limit of HTTP/2, which the server does not raise.
const FRAME_BYTES: u32 = 16_384;
const HEADERS: u8 = 1;
/// The flags that put other data before the header fields. The kubelet uses neither.
const PADDED_OR_PRIORITY: u8 = 0x28;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY: usize = 1;

/// Copies a client's frames until either side fails or closes.
pub(super) async fn relay(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    tokio::io::copy(&mut (&mut from).take(PREFACE_BYTES), &mut to).await?;
    loop {
        let mut head = [0; 9];
        from.read_exact(&mut head).await?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        if length > FRAME_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut payload = vec![0; length as usize];
        from.read_exact(&mut payload).await?;
        if head[3] == HEADERS && head[4] & PADDED_OR_PRIORITY == 0 {
            replace_authority(&mut payload);
            head[..3].copy_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
        }
        to.write_all(&[&head[..], &payload].concat()).await?;
    }
}

/// Sets the authority in an HPACK header block to `k`. A block without a literal authority is unchanged.
pub fn replace_authority(block: &mut Vec<u8>) {
    if let Some(value) = find(block).filter(|value| value.len() > 1) {
        block.splice(value, [1, b'k']);
    }
}

/// The bytes of the authority's value, including its length.
fn find(block: &[u8]) -> Option<Range<usize>> {
    let mut at = 0;
    loop {
        let (bits, has_value) = match block.get(at)? {
            0x80.. => (7, false), // an indexed field
            0x40.. => (6, true),
            0x20.. => (5, false), // a change of the table's size
            _ => (4, true),
        };
        let name = integer(block, &mut at, bits)?;
        match (has_value, name) {
            (false, _) => continue,
            (true, AUTHORITY) => return string(block, &mut at),
            (true, 0) => string(block, &mut at).and_then(|_| string(block, &mut at))?,
            (true, _) => string(block, &mut at)?,
        };
    }
}

fn string(block: &[u8], at: &mut usize) -> Option<Range<usize>> {
    let start = *at;
    *at += integer(block, at, 7)?;
    (*at <= block.len()).then_some(start..*at)
}

/// Reads an integer with a prefix of `bits` bits. Nothing in a frame needs more than three further bytes.
fn integer(block: &[u8], at: &mut usize, bits: u32) -> Option<usize> {
    let mut next = || block.get(*at).map(|byte| usize::from(*byte)).inspect(|_| *at += 1);
    let full = (1 << bits) - 1;
    let mut value = next()? & full;
    if value < full {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = next()?;
        value += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::replace_authority;

    fn literal(name: u8, value: &[u8]) -> Vec<u8> {
        let length = if value.len() < 127 {
            vec![value.len() as u8]
        } else {
            vec![127, (value.len() - 127) as u8]
        };
        [&[0x40 | name], &length[..], value].concat()
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn only_the_authority_changes(path in "[A/]{1,250}", socket in "[a-z%/]{1,250}", rest: Vec<u8>) {
            let block = |own: &str| [vec![0x83], literal(4, path.as_bytes()), literal(1, own.as_bytes()), rest.clone()].concat();
            let mut changed = block(&socket);
            replace_authority(&mut changed);
            prop_assert_eq!(changed, block("k"));
        }

        #[test]
        fn no_block_grows(mut block: Vec<u8>) {
            let before = block.len();
            replace_authority(&mut block);
            prop_assert!(block.len() <= before);
        }
    }
}
