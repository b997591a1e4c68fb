//! Decodes files into text. A file is UTF-8 unless a byte-order mark says that it is UTF-16. Nothing is guessed.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, Read},
};

use encoding_rs::{DecoderResult, UTF_8};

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
    /// It contains a NUL, as binary files and UTF-16 without a byte-order mark do.
    #[error("not a text file; save it as uncompressed UTF-8 text")]
    NoText,
    /// It is in an older encoding, such as Windows-1252, or damaged.
    #[error("line {line}: not UTF-8; save it as UTF-8")]
    Encoding {
        /// From 1.
        line: usize,
    },
}

/// Files are decoded in chunks of this size, so that reading stops soon after the first error.
const CHUNK_BYTES: usize = 8 << 10;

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
    read_with(input, most_bytes, Invalid::Reject).map(|valid| valid.text)
}

/// The text of these bytes, without a byte-order mark, and with line ends as Unix has them.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    read_from(&mut &*bytes, bytes.len() as u64)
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
    read_with(input, most_bytes, Invalid::Replace)
}

/// What happens to bytes that are not valid in the file's encoding.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Invalid {
    Reject,
    Replace,
}

fn read_with(input: &mut dyn Read, most_bytes: u64, invalid: Invalid) -> Result<Lossy, TextError> {
    let mut input = BufReader::with_capacity(CHUNK_BYTES, input.take(most_bytes + 1));
    let mut decoder = UTF_8.new_decoder(); // A byte-order mark overrides this encoding.
    let mut chunk = " ".repeat(CHUNK_BYTES);
    let mut text = String::new();
    let mut error = None;
    loop {
        let is_end = match input.fill_buf() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            bytes => bytes.map_err(TextError::Io)?.is_empty(),
        };
        if input.get_ref().limit() == 0 {
            return Err(TextError::TooLarge { most_bytes });
        }
        let (result, read, written) =
            decoder.decode_to_str_without_replacement(input.buffer(), &mut chunk, is_end);
        input.consume(read);
        if chunk[..written].contains('\0') {
            return Err(TextError::NoText);
        }
        text.push_str(&chunk[..written]);
        match result {
            DecoderResult::InputEmpty if is_end => {
                return Ok(Lossy { text: with_unix_line_ends(text), error });
            }
            DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
            DecoderResult::Malformed(bytes, _) => {
                let here = || TextError::Encoding { line: 1 + text.matches('\n').count() };
                if invalid == Invalid::Reject {
                    return Err(here());
                }
                error.get_or_insert_with(here);
                text.extend(std::iter::repeat_n('?', bytes.into()));
            }
        }
    }
}

fn with_unix_line_ends(text: String) -> String {
    match (text.contains('\r'), text.contains('\n')) {
        (false, _) => text,
        (true, true) => text.replace("\r\n", "\n"),
        (true, false) => text.replace('\r', "\n"),
    }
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
        let saved: [Vec<u8>; 6] = [
            text.into(),
            windows.clone().into(),
            marked.clone().into(),
            little(&marked),
            big(&marked),
            text.replace('\n', "\r").into(),
        ];
        for bytes in saved {
            assert_eq!(decode(&bytes).unwrap(), text, "{bytes:?}");
        }
    }

    #[test]
    fn an_error_says_how_to_save_the_file() {
        let check =
            |bytes: &[u8], expect| assert_eq!(decode(bytes).unwrap_err().to_string(), expect);
        check(b"a: b\nc: caf\xe9\n", "line 2: not UTF-8; save it as UTF-8");
        check(b"\xef\xbb\xbfa\ncaf\xc3", "line 2: not UTF-8; save it as UTF-8");
        check(b"\xff\xfea\0\n\0\0\xd8a\0", "line 2: not UTF-8; save it as UTF-8");
        check(b"\x1f\x8b\x08", "line 1: not UTF-8; save it as UTF-8");
        for bytes in [&b"\0\0\0"[..], b"a\0:\0", b"\0a\0:", b"PK\x03\x04\x14\0"] {
            check(bytes, "not a text file; save it as uncompressed UTF-8 text");
        }
    }

    #[test]
    fn lossy_text_keeps_valid_characters_and_its_length() {
        let lossy = read_lossy(&mut &b"caf\xc3\xa9\r\nmod\xe8le \xe6\x97+\r\n"[..], 100).unwrap();
        assert_eq!(lossy.text, "café\nmod?le ??+\n");
        assert!(matches!(lossy.error, Some(TextError::Encoding { line: 2 })));
        let utf16 = read_lossy(&mut &b"\xff\xfe\xe9\0"[..], 100).unwrap();
        assert!(utf16.text == "é" && utf16.error.is_none());
        assert!(read_lossy(&mut &b"\x1f\x8b\x08\0"[..], 100).is_err());
    }

    #[test]
    fn lossy_columns_stay_aligned_wherever_a_cell_is_cut() {
        let name = ["é日\u{1f680}".as_bytes(), b"\xe8\xf0\x9f\xff\xed\xa0\x80"].concat();
        for start in CHUNK_BYTES - name.len()..=CHUNK_BYTES {
            for width in 0..=name.len() {
                let row = [&vec![b' '; start], &name[..width], b"+ gpu"].concat();
                let text = read_lossy(&mut &row[..], 1 << 20).unwrap().text;
                assert_eq!(text.find("+ gpu"), Some(start + width));
            }
        }
    }

    #[test]
    fn a_stream_may_reach_its_limit_but_not_exceed_it() {
        assert_eq!(read_from(&mut "aé".as_bytes(), 3).unwrap(), "aé");
        assert_eq!(decode(b"").unwrap(), "");
        for most_bytes in [1, 2] {
            let result = read_from(&mut "aé".as_bytes(), most_bytes);
            assert!(matches!(result, Err(TextError::TooLarge { .. })));
        }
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
            assert_eq!(input.limit(), (1 << 24) - CHUNK_BYTES as u64);
        }
    }

    #[test]
    fn a_character_can_cross_the_end_of_a_chunk() {
        for shift in 1..=4 {
            let text = "a".repeat(shift) + &"\u{1f680}".repeat(CHUNK_BYTES / 2);
            let utf16: Vec<u8> =
                format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
            for mut bytes in [text.as_bytes(), &utf16] {
                assert!(read_from(&mut bytes, 1 << 20).unwrap() == text, "{shift}");
            }
        }
    }
}
