//! Reads files with settings and secrets. [`windlass_protocol::text`] defines what they may contain.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use windlass_protocol::text;

/// Maximum file size. Settings, tokens and certificates take a few KiB, so a larger file was probably named
/// by mistake.
const BYTES_MAX: u64 = 1024 * 1024;

/// Reads a file as bytes.
///
/// # Errors
/// Returns a description of the problem, such as `cannot be read`. The caller puts the file name in front of
/// it.
pub fn bytes(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes));
    read.map_err(|error| format!("cannot be read: {error}"))?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(format!("is larger than {BYTES_MAX} bytes; is it the right file?"));
    }
    Ok(bytes)
}

/// Reads a file as text.
///
/// # Errors
/// Fails like [`bytes()`], and also if the file is not UTF-8.
pub fn read(path: &Path) -> Result<String, String> {
    let bytes = bytes(path)?;
    let text = text::utf8(&bytes).map_err(|error| error.to_string())?;
    // Zero bytes are valid UTF-8, and would silently become a part of a secret.
    if text.contains('\0') {
        return Err("contains a zero byte, as UTF-16 does; save it as UTF-8".to_owned());
    }
    Ok(text.to_owned())
}

/// Returns the name to show in error messages for a file that should contain a secret. If neither the file
/// nor its directory exists, the name is hidden, because the user may have entered the secret itself by
/// mistake.
pub fn shown(path: &Path) -> String {
    let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    if path.exists() || parent.is_some_and(Path::is_dir) {
        path.display().to_string()
    } else {
        "a file (name not shown, in case it is the secret itself)".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_or_non_utf8_settings_file_is_rejected_with_the_reason() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = |bytes: &[u8]| {
            std::fs::write(dir.path().join("f"), bytes).expect("written");
            read(&dir.path().join("f"))
        };
        assert_eq!(file(b"\xef\xbb\xbfa = 1\r\n").as_deref(), Ok("a = 1\r\n"));
        assert!(file(b"a = 1\nb = \"Z\xfcrich\"").expect_err("Windows-1252").contains("line 2, column 7"));
        assert!(file(b"\xff\xfea\0").expect_err("PowerShell").contains("save it as UTF-8"));
        assert!(file(b"a\0b\0").expect_err("UTF-16 without a mark").contains("zero byte"));
        assert!(file(&vec![b'x'; 1 << 21]).expect_err("a video").contains("larger than"));
        assert!(read(Path::new("/nowhere")).expect_err("absent").contains("cannot be read"));
    }

    #[test]
    fn secret_passed_as_a_file_name_is_not_shown_in_error_messages() {
        for secret in ["wl_00_11", "aGVs/bG8=", "s3cret"] {
            assert!(!shown(Path::new(secret)).contains(secret));
        }
        let dir = tempfile::tempdir().expect("a directory");
        let missing = dir.path().join("tokn");
        assert_eq!(shown(&missing), missing.display().to_string());
    }
}
