//! Decodes a file's bytes into text, handling byte-order marks, UTF-16 and line endings.

use std::{
    fs::File,
    io::{self, Read},
};

/// Why there is no text.
#[derive(Debug, thiserror::Error)]
pub enum TextError {
    /// The file cannot be read.
    #[error("cannot read the file: {0}")]
    Io(io::Error),
    /// It has more bytes than the reader takes.
    #[error("larger than {} MiB; split it", .most_bytes >> 20)]
    TooLarge {
        /// The most that the reader takes.
        most_bytes: u64,
    },
    /// It begins like a file of another kind.
    #[error("it is {what}; {fix}")]
    NoText {
        /// What it is.
        what: &'static str,
        /// What to do with it.
        fix: &'static str,
    },
    /// It is in an older encoding, such as Windows-1252, or damaged.
    #[error("line {line}: not UTF-8; save it as UTF-8")]
    Encoding {
        /// From 1.
        line: usize,
    },
}

/// How files begin that people take for text, what they are, and what to do.
const OTHERS: [(&[u8], &str, &str); 5] = [
    (b"PK\x03\x04", "a zip archive or an Excel workbook", "save its sheet as CSV"),
    (b"\xd0\xcf\x11\xe0", "an old Excel workbook", "save its sheet as CSV"),
    (b"\x1f\x8b", "compressed with gzip", "decompress it first"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd", "decompress it first"),
    (b"%PDF", "a PDF", "use the original text file"),
];

/// This many bytes are checked before the rest of a file is read.
const START_BYTES: usize = 64 << 10;

/// The text of a file; `-` is standard input. A file that is too large is refused before it is read.
pub fn read(path: &str, most_bytes: u64) -> Result<String, TextError> {
    read_from(&mut open(path, most_bytes)?, most_bytes)
}

/// Opens a file unless it is too large. `-` is standard input.
pub fn open(path: &str, most_bytes: u64) -> Result<Box<dyn Read>, TextError> {
    if path == "-" {
        return Ok(Box::new(io::stdin()));
    }
    let file = File::open(path).map_err(TextError::Io)?;
    if file.metadata().map_err(TextError::Io)?.len() > most_bytes {
        return Err(TextError::TooLarge { most_bytes });
    }
    Ok(Box::new(file))
}

/// The text of a stream. If its start is not text, the rest is not read.
pub fn read_from(input: &mut dyn Read, most_bytes: u64) -> Result<String, TextError> {
    read_with(input, most_bytes, decode)
}

/// Text in which `?` replaces each byte that is not UTF-8, so that fixed-width columns stay aligned.
#[derive(Debug)]
pub struct Lossy {
    /// The text.
    pub text: String,
    /// The error that [`read_from`] would have returned, if a byte was replaced.
    pub error: Option<TextError>,
}

/// Like [`read_from`], for files that mix encodings because a program copied its users' bytes into them.
pub fn read_lossy(input: &mut dyn Read, most_bytes: u64) -> Result<Lossy, TextError> {
    read_with(input, most_bytes, decode_lossy)
}

fn decode_lossy(mut bytes: Vec<u8>) -> Result<Lossy, TextError> {
    if str::from_utf8(&bytes).is_ok() {
        return decode(bytes).map(|text| Lossy { text, error: None });
    }
    let error = match decode(bytes.clone()) {
        Err(error @ TextError::Encoding { .. }) => error,
        other => return other.map(|text| Lossy { text, error: None }),
    };
    let (mut at, mut replaced) = (0, 0);
    while let Err(invalid) = str::from_utf8(&bytes[at..]) {
        at += invalid.valid_up_to();
        bytes[at] = b'?';
        replaced += 1;
    }
    // Binary data and damaged UTF-16 are not repaired.
    if replaced > bytes.len() / 2 || bytes.contains(&0) {
        return Err(error);
    }
    Ok(Lossy { text: decode(bytes)?, error: Some(error) })
}

fn read_with<T>(
    input: &mut dyn Read,
    most_bytes: u64,
    decode: fn(Vec<u8>) -> Result<T, TextError>,
) -> Result<T, TextError> {
    let (mut input, mut bytes) = (input.take(most_bytes + 1), Vec::new());
    (&mut input).take(START_BYTES as u64).read_to_end(&mut bytes).map_err(TextError::Io)?;
    if bytes.len() == START_BYTES {
        // The start can end inside a character, which has up to four bytes.
        let start = |cut: usize| decode(bytes[..START_BYTES - cut].to_vec());
        (1..4).fold(start(0), |text, cut| text.or_else(|_| start(cut)))?;
        input.read_to_end(&mut bytes).map_err(TextError::Io)?;
    }
    match bytes.len() as u64 > most_bytes {
        true => Err(TextError::TooLarge { most_bytes }),
        false => decode(bytes),
    }
}

/// The text of these bytes, without a byte-order mark, and with line ends as Unix has them.
pub fn decode(mut bytes: Vec<u8>) -> Result<String, TextError> {
    if let Some((_, what, fix)) = OTHERS.iter().find(|(begin, ..)| bytes.starts_with(begin)) {
        return Err(TextError::NoText { what, fix });
    }
    let text = match &bytes[..] {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        // UTF-16 without its mark: the first character is one of ASCII.
        [first, 0, ..] if *first > 0 => utf16(&bytes, u16::from_le_bytes)?,
        [0, second, ..] if *second > 0 => utf16(&bytes, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, ..] => {
            bytes.drain(..3);
            utf8(bytes)?
        }
        _ => utf8(bytes)?,
    };
    Ok(match (text.contains('\r'), text.contains('\n')) {
        (false, _) => text,
        (true, true) => text.replace("\r\n", "\n"),
        (true, false) => text.replace('\r', "\n"),
    })
}

fn utf8(bytes: Vec<u8>) -> Result<String, TextError> {
    if bytes.contains(&0) {
        return Err(TextError::NoText { what: "not a text file", fix: "save it as text" });
    }
    String::from_utf8(bytes).map_err(|error| {
        let before = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        TextError::Encoding { line: 1 + before.iter().filter(|byte| **byte == b'\n').count() }
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, TextError> {
    let units = bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]));
    let mut text = String::with_capacity(bytes.len() / 2);
    for decoded in char::decode_utf16(units) {
        let line = || 1 + text.matches('\n').count();
        text.push(decoded.map_err(|_| TextError::Encoding { line: line() })?);
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_text_in_all_encodings() {
        let text = "name: café\nworkers: 2\n";
        let windows = text.replace('\n', "\r\n");
        let marked = format!("\u{feff}{windows}");
        let little = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = |text: &str| text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let saved: [Vec<u8>; 7] = [
            text.into(),
            windows.clone().into(),
            marked.clone().into(),
            little(&marked),
            big(&marked),
            little(text),
            text.replace('\n', "\r").into(),
        ];
        for bytes in saved {
            assert_eq!(decode(bytes.clone()).unwrap(), text, "{bytes:?}");
        }
    }

    #[test]
    fn what_is_no_text_is_named() {
        let error = |bytes: &[u8]| decode(bytes.to_vec()).unwrap_err().to_string();
        assert_eq!(error(b"a: b\nc: caf\xe9\n"), "line 2: not UTF-8; save it as UTF-8");
        assert!(error(b"PK\x03\x04...").contains("Excel workbook"));
        assert!(error(b"\x1f\x8b\x08").contains("decompress it first"));
        assert_eq!(error(b"\0\0\0"), "it is not a text file; save it as text");
    }

    #[test]
    fn lossy_text_keeps_valid_characters_and_its_length() {
        let lossy = read_lossy(&mut &b"caf\xc3\xa9\r\nmod\xe8le \xe6\x97+\r\n"[..], 100).unwrap();
        assert_eq!(lossy.text, "café\nmod?le ??+\n");
        assert!(matches!(lossy.error, Some(TextError::Encoding { line: 2 })));
        let utf16 = read_lossy(&mut &b"\xff\xfe\xe9\0"[..], 100).unwrap();
        assert!(utf16.text == "é" && utf16.error.is_none());
        assert!(read_lossy(&mut &b"\x1f\x8b\x08"[..], 100).is_err());
        assert!(read_lossy(&mut &[0x80; 9][..], 100).is_err());
    }

    #[test]
    fn a_file_that_is_too_large_is_not_read() {
        let path = std::env::temp_dir().join(format!("rowen-text-{}", std::process::id()));
        let file = File::create(&path).unwrap();
        file.set_len(1 << 40).unwrap(); // a hole: it takes no room on the disk
        let error = read(path.to_str().unwrap(), 1 << 20).unwrap_err();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(error.to_string(), "larger than 1 MiB; split it");
    }

    #[test]
    fn a_stream_that_is_not_text_is_rejected_by_its_start() {
        for byte in [0, 0x80] {
            let mut input = io::repeat(byte).take(1 << 24);
            assert!(read_from(&mut input, 1 << 30).is_err());
            assert_eq!(input.limit(), (1 << 24) - START_BYTES as u64);
        }
    }

    #[test]
    fn a_character_can_cross_the_end_of_the_start() {
        for shift in 1..=4 {
            let text = "a".repeat(shift) + &"\u{1f680}".repeat(START_BYTES / 2);
            let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for mut bytes in [text.as_bytes(), &utf16] {
                assert!(read_from(&mut bytes, 1 << 20).unwrap() == text, "{shift}");
            }
        }
    }
}
