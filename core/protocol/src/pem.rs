//! Reads certificates and private keys from PEM files.
//!
//! The parser of rustls is not used, because it silently skips a certificate that does not begin its line, as
//! in files that were concatenated without a line break.

use pem::Pem;

/// Why a file is not accepted. The texts are fixed, because the library's errors can quote a private key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// The file has no section of the requested type.
    #[error(
        "contains no {0}; a PEM file with -----BEGIN {label}----- is needed, saved as UTF-8, not DER or \
         UTF-16; `openssl x509 -inform der -in OLD -out NEW` converts a DER certificate",
        label = .0.to_uppercase()
    )]
    Missing(&'static str),
    /// A section lacks its first or its last line.
    #[error("a -----BEGIN or -----END line is missing or incomplete; copy the whole file")]
    Incomplete,
    /// The data of a section is invalid.
    #[error("the text between -----BEGIN and -----END is not Base64; copy the whole file, without \\n")]
    Damaged,
    /// The private key needs a password.
    #[error("the key is encrypted; remove its password with `openssl pkey -in OLD -out NEW`")]
    Encrypted,
    /// The certificate has OpenSSL's trust settings.
    #[error("only OpenSSL reads a TRUSTED CERTIFICATE; convert it with `openssl x509 -in OLD -out NEW`")]
    Trusted,
}

/// Returns the certificates of a file as DER.
///
/// # Errors
/// [`PemError`] if the file is malformed or has no certificate. A damaged certificate is never skipped.
pub fn certificates(file: &[u8]) -> Result<Vec<Vec<u8>>, PemError> {
    let der = |section: Pem| match section.tag() {
        "TRUSTED CERTIFICATE" => Err(PemError::Trusted),
        _ => Ok(section.into_contents()),
    };
    sections(file, "certificate")?.into_iter().map(der).collect()
}

/// Returns the first private key of a file as DER.
///
/// # Errors
/// [`PemError`] if the file is malformed or has no key, or if the key is encrypted.
pub fn private_key(file: &[u8]) -> Result<Vec<u8>, PemError> {
    let key = sections(file, "private key")?.swap_remove(0);
    let is_encrypted = key.tag().starts_with("ENCRYPTED") || key.headers().get("DEK-Info").is_some();
    if is_encrypted { Err(PemError::Encrypted) } else { Ok(key.into_contents()) }
}

/// Returns the sections whose labels end with `what` in upper case. There is at least one.
fn sections(file: &[u8], what: &'static str) -> Result<Vec<Pem>, PemError> {
    // The library takes an empty line for the end of the headers, which only encrypted keys have.
    let lines = Vec::from_iter(file.split_inclusive(|byte| *byte == b'\n'));
    let is_kept =
        |at: &usize| !lines[*at].trim_ascii().is_empty() || *at > 0 && lines[at - 1].contains(&b':');
    let text = Vec::from_iter((0..lines.len()).filter(is_kept).flat_map(|at| lines[at]).copied());
    let mut sections = pem::parse_many(text).map_err(|error| match error {
        pem::PemError::InvalidData(_) | pem::PemError::InvalidHeader(_) => PemError::Damaged,
        _ => PemError::Incomplete,
    })?;
    // The library ignores half a section, so a truncated file would lose its last certificate.
    let count = |marker: &[u8]| file.windows(marker.len()).filter(|bytes| *bytes == marker).count();
    if count(b"-BEGIN ").max(count(b"-END ")) > sections.len() {
        return Err(PemError::Incomplete);
    }
    sections.retain(|section| section.tag().ends_with(&what.to_uppercase()));
    if sections.is_empty() { Err(PemError::Missing(what)) } else { Ok(sections) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CERT: &str = "-----BEGIN CERTIFICATE-----\nMIIB\nAQ==\n-----END CERTIFICATE-----\n";
    const KEY: &str = "-----BEGIN PRIVATE KEY-----\nc2Vj\ncmV0\n-----END PRIVATE KEY-----\n";

    fn read(file: impl AsRef<[u8]>) -> Result<(Vec<Vec<u8>>, Vec<u8>), PemError> {
        Ok((certificates(file.as_ref())?, private_key(file.as_ref())?))
    }

    #[test]
    fn pem_sections_are_found_despite_unusual_formatting() {
        let expected = Ok((vec![vec![0x30, 0x82, 1, 1]], b"secret".to_vec()));
        for file in [
            format!("\u{feff}{CERT}{KEY}"),
            format!("{}{KEY}", CERT.trim_end()),
            format!("{CERT}{KEY}").replace('\n', "\r\n"),
            format!("{CERT}{KEY}").replace('\n', "\r"),
            format!("{CERT}{KEY}").replace('\n', " "),
            format!("{CERT}{KEY}").replace('\n', "\n\n"),
            format!(
                "subject=/CN=ü\n{CERT}\n-----BEGIN EC PARAMETERS-----\nBgg=\n-----END EC PARAMETERS-----\n    {KEY}"
            ),
            format!("{CERT}{KEY}").replace("CERTIFICATE", "X509 CERTIFICATE"),
        ] {
            assert_eq!(read(&file), expected, "{file}");
        }
        // The file starts with a comment that is not UTF-8.
        assert_eq!(read([b"# M\xfcller\n", CERT.as_bytes(), KEY.as_bytes()].concat()), expected);
    }

    #[test]
    fn pem_errors_describe_the_problem_without_quoting_the_file() {
        for (rest, part) in [
            (KEY[..KEY.len() - 12].to_owned(), "missing or incomplete"),
            (format!("{}{CERT}", &KEY[..40]), "missing or incomplete"),
            (format!("{KEY}{}", &CERT[5..]), "missing or incomplete"),
            (KEY.replace("c2Vj", "c2;j"), "not Base64"),
            (KEY.replace("c2Vj", "c2V"), "not Base64"),
            (KEY.replace('\n', "\\n"), "\\n"),
            (KEY.replace("PRIVATE", "ENCRYPTED PRIVATE"), "openssl pkey"),
            (KEY.replace("c2Vj", "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nc2Vj"), "openssl pkey"),
            (CERT.replace("CERT", "TRUSTED CERT"), "openssl x509"),
            (String::new(), "no private key; a PEM file with -----BEGIN PRIVATE KEY-----"),
        ] {
            let error = read(format!("{CERT}{rest}")).unwrap_err().to_string();
            assert!(error.contains(part) && !error.contains("c2"), "{rest}: {error}");
        }
        assert!(read([0x30, 0x82, 1, 2]).unwrap_err().to_string().contains("DER"));
        let utf16: Vec<u8> = CERT.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(read(utf16).unwrap_err().to_string().contains("UTF-16"));
    }

    proptest! {
        #[test]
        fn inserted_byte_never_causes_a_pem_section_to_be_skipped(at in 0..=2 * CERT.len(), byte in any::<u8>()) {
            let mut file = CERT.repeat(2).into_bytes();
            file.insert(at, byte);
            prop_assert_eq!(certificates(&file).map_or(2, |found| found.len()), 2);
        }
    }
}
