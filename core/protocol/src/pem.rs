//! Normalises PEM files that were concatenated without a line break, are on a single line, have a byte-order
//! mark or contain other text.
//!
//! PEM libraries expect whole lines. They silently skip a certificate if other text precedes its `BEGIN`
//! marker on the same line, and their errors quote the input, which may be a private key. So files pass
//! through this module first.

use crate::text::{self, TextError};

/// The recognised labels after `BEGIN`. The list is fixed so that errors can name a label without quoting the
/// file.
const LABELS: [&str; 7] = [
    "CERTIFICATE",
    "X509 CERTIFICATE",
    "TRUSTED CERTIFICATE",
    "PRIVATE KEY",
    "RSA PRIVATE KEY",
    "EC PRIVATE KEY",
    "ENCRYPTED PRIVATE KEY",
];
const BEGIN: &[u8] = b"BEGIN ";
const DASHES: &[u8] = b"-----";

/// Why a file is not accepted. The error never quotes the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// The file is not UTF-8.
    #[error(transparent)]
    Text(#[from] TextError),
    /// The file has binary (DER) certificates or keys.
    #[error(
        "is binary (DER), not PEM; `openssl x509 -inform der -in OLD -out NEW` turns a certificate into PEM"
    )]
    Binary,
    /// A `BEGIN` line is incomplete.
    #[error("line {line} begins with -----BEGIN and should end in -----; copy the whole file")]
    Begin {
        /// The line number, starting at 1.
        line: usize,
    },
    /// A section without an end: the file is truncated, or a line is missing.
    #[error("the line -----END {label}----- is missing for the section in line {line}; copy the whole file")]
    NoEnd {
        /// Label of the section.
        label: &'static str,
        /// The line where the section begins, starting at 1.
        line: usize,
    },
    /// The data between the `BEGIN` and `END` lines is invalid.
    #[error("the section -----BEGIN {label}----- in line {line} is damaged; copy the whole file")]
    Damaged {
        /// Label of the section.
        label: &'static str,
        /// The line where the section begins, starting at 1.
        line: usize,
    },
    /// The private key needs a password.
    #[error("the key is encrypted; remove its password with `openssl pkey -in OLD -out NEW`")]
    Encrypted,
    /// The file has a `TRUSTED CERTIFICATE`, which only OpenSSL can read.
    #[error(
        "line {line} begins a TRUSTED CERTIFICATE, which only OpenSSL reads; convert it with `openssl x509 -in OLD -out NEW`"
    )]
    Trusted {
        /// The line where the section begins, starting at 1.
        line: usize,
    },
}

/// The certificates of a file as clean PEM, for a library to read. Empty when it has none.
///
/// ```
/// use windlass_protocol::pem::certificates;
/// let joined = "\u{feff}-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE----------BEGIN CERTIFICATE----- BBBB -----END CERTIFICATE-----";
/// assert_eq!(String::from_utf8(certificates(joined.as_bytes()).unwrap()).unwrap().lines().count(), 6);
/// ```
///
/// # Errors
/// [`PemError`] if the file is malformed. A damaged certificate is never skipped.
pub fn certificates(file: &[u8]) -> Result<Vec<u8>, PemError> {
    sections(file, "CERTIFICATE")
}

/// The private keys of a file as clean PEM, for a library to read. Empty when it has none.
///
/// # Errors
/// [`PemError`] if the file is malformed or a key is encrypted.
pub fn private_keys(file: &[u8]) -> Result<Vec<u8>, PemError> {
    sections(file, "PRIVATE KEY")
}

/// The sections whose labels end with `wanted`.
fn sections(file: &[u8], wanted: &str) -> Result<Vec<u8>, PemError> {
    let file = text::unmarked(file)?;
    let mut clean = Vec::with_capacity(file.len());
    let mut at = 0;
    while let Some(found) = find(&file[at..], BEGIN) {
        let start = at + found;
        at = start + BEGIN.len();
        let line = file[..start].iter().filter(|byte| **byte == b'\n').count() + 1;
        let Some(label) = label(&file[..start], &file[at..]).ok_or(PemError::Begin { line })? else {
            continue;
        };
        if !label.ends_with(wanted) {
            continue;
        }
        at += label.len() + DASHES.len();
        let end = format!("-----END {label}-----");
        let length =
            find(&file[at..], DASHES).filter(|length| file[at + length..].starts_with(end.as_bytes()));
        let length = length.ok_or(PemError::NoEnd { label, line })?;
        let body = &file[at..at + length];
        at += length + end.len();
        match label {
            "TRUSTED CERTIFICATE" => return Err(PemError::Trusted { line }),
            "ENCRYPTED PRIVATE KEY" => return Err(PemError::Encrypted),
            _ if find(body, b"ENCRYPTED").is_some() => return Err(PemError::Encrypted),
            _ => {}
        }
        // An old name for certificates.
        let name = if label == "X509 CERTIFICATE" { "CERTIFICATE" } else { label };
        clean.extend_from_slice(format!("-----BEGIN {name}-----\n").as_bytes());
        clean.extend(base64(body).ok_or(PemError::Damaged { label, line })?);
        clean.extend_from_slice(format!("\n-----END {name}-----\n").as_bytes());
    }
    // Every DER certificate and key starts with these bytes.
    if clean.is_empty() && matches!(file, [0x30, 0x80..=0x84, ..]) {
        Err(PemError::Binary)
    } else {
        Ok(clean)
    }
}

/// Interprets the text before and after an occurrence of `BEGIN `. Returns `Some(Some(label))` for the start
/// of a known section, `None` for an incomplete `BEGIN` line, and `Some(None)` for anything else.
fn label(before: &[u8], after: &[u8]) -> Option<Option<&'static str>> {
    let is_name = |byte: &u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || *byte == b' ';
    let (name, rest) = after.split_at(after.iter().take_while(|byte| is_name(byte)).count());
    match (before.ends_with(DASHES), rest.starts_with(DASHES)) {
        (true, true) => Some(LABELS.into_iter().find(|label| label.as_bytes() == name)),
        // Without any dashes, the word `BEGIN` is just part of a comment.
        (false, false) => Some(None),
        _ => None,
    }
}

/// Returns a section's Base64 text after removing whitespace and escaped line breaks (`\` followed by `n` or
/// `r`). Returns `None` if the text is invalid.
fn base64(body: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(body.len());
    let mut rest = body;
    while let [first, after @ ..] = rest {
        rest = after;
        match first {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'+' | b'/' | b'=' => out.push(*first),
            b'\\' => rest = after.strip_prefix(b"n").or_else(|| after.strip_prefix(b"r"))?,
            byte if byte.is_ascii_whitespace() => {}
            _ => return None,
        }
    }
    (!out.is_empty() && out.len().is_multiple_of(4)).then_some(out)
}

fn find(text: &[u8], word: &[u8]) -> Option<usize> {
    text.windows(word.len()).position(|window| window == word)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CERT: &str = "-----BEGIN CERTIFICATE-----\nMIIB\nAQ==\n-----END CERTIFICATE-----\n";
    const KEY: &str = "-----BEGIN PRIVATE KEY-----\nc2Vj\ncmV0\n-----END PRIVATE KEY-----\n";

    fn clean(file: impl AsRef<[u8]>) -> Result<String, PemError> {
        let both = [certificates(file.as_ref())?, private_keys(file.as_ref())?].concat();
        Ok(String::from_utf8(both).expect("ASCII"))
    }

    #[test]
    fn pem_sections_are_found_despite_unusual_formatting() {
        let whole = clean(format!("{CERT}{KEY}")).unwrap();
        assert_eq!(whole.matches("-----BEGIN ").count(), 2);
        assert!(whole.contains("\nMIIBAQ==\n") && whole.contains("\nc2VjcmV0\n"));
        for file in [
            format!("\u{feff}{CERT}{KEY}"),
            format!("{}{KEY}", CERT.trim_end()),
            format!("{CERT}{KEY}").replace('\n', "\r\n"),
            format!("{CERT}{KEY}").replace('\n', "\r"),
            format!("{CERT}{KEY}").replace('\n', " "),
            format!("{CERT}{KEY}").replace('\n', "\\n"),
            format!("\"{}\"", format!("{CERT}{KEY}").replace('\n', "\\r\\n")),
            format!(
                "subject=/CN=ü\n{CERT}\n-----BEGIN EC PARAMETERS-----\nBgg=\n-----END EC PARAMETERS-----\n    {KEY}"
            ),
            format!("{CERT}{KEY}").replace("CERTIFICATE", "X509 CERTIFICATE"),
        ] {
            assert_eq!(clean(&file).as_ref(), Ok(&whole), "{file}");
        }
        // A damaged key does not prevent reading the certificates.
        assert!(certificates(format!("{CERT}{}", &KEY[..40]).as_bytes()).is_ok());
        // The file starts with a comment that is not UTF-8.
        assert_eq!(clean([b"# M\xfcller\n", CERT.as_bytes(), KEY.as_bytes()].concat()).as_ref(), Ok(&whole));
        assert_eq!(clean("nothing"), Ok(String::new()));
    }

    #[test]
    fn pem_errors_describe_the_problem_without_quoting_the_file() {
        let cut = &KEY[..KEY.len() - 12];
        for (file, part) in [
            (format!("{CERT}{cut}"), "-----END PRIVATE KEY----- is missing for the section in line 5"),
            (format!("{}{CERT}", &KEY[..40]), "-----END PRIVATE KEY----- is missing"),
            (KEY.replace("c2Vj", "c2;j"), "damaged"),
            (KEY.replace("c2Vj", "c2V"), "damaged"),
            (KEY.replace("PRIVATE", "ENCRYPTED PRIVATE"), "openssl pkey"),
            (KEY.replace("c2Vj", "Proc-Type: 4,ENCRYPTED\n\nc2Vj"), "openssl pkey"),
            (CERT.replace("CERT", "TRUSTED CERT"), "openssl x509"),
        ] {
            let error = clean(&file).unwrap_err().to_string();
            assert!(error.contains(part) && !error.contains("c2"), "{file}: {error}");
        }
        assert_eq!(clean([0x30, 0x82, 1, 2]), Err(PemError::Binary));
        let utf16: Vec<u8> = KEY.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(clean(utf16), Err(PemError::Text(TextError::Utf16)));
    }

    proptest! {
        /// A section is either read or refused, never skipped.
        #[test]
        fn inserted_byte_never_causes_a_pem_section_to_be_skipped(at in 0usize..=128, byte in any::<u8>()) {
            let mut file = format!("{CERT}{KEY}").into_bytes();
            file.insert(at, byte);
            let labels = [&b"BEGIN CERTIFICATE-----"[..], b"BEGIN PRIVATE KEY-----"];
            if labels.iter().all(|label| find(&file, label).is_some()) && let Ok(clean) = clean(&file) {
                prop_assert_eq!(clean.matches("-----END ").count(), 2);
            }
        }
    }
}
