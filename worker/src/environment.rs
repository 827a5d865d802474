//! Reads the server address and the credentials from the environment variables that the command line also
//! uses.

use std::ffi::OsString;
use std::path::PathBuf;

use windlass_protocol::text;

use crate::access_token::TokenOptions;
use crate::error::Error;

/// The address used if `WINDLASS_SERVER` is not set.
const SERVER_DEFAULT: &str = "127.0.0.1:7421";

/// The connection settings from the environment.
#[derive(Default)]
pub(crate) struct Environment {
    pub(crate) server: String,
    pub(crate) tls_ca: Option<PathBuf>,
    pub(crate) token: TokenOptions,
}

impl Environment {
    /// Reads `WINDLASS_SERVER`, `WINDLASS_TLS_CA`, `WINDLASS_ACCESS_TOKEN_FILE` and `WINDLASS_ACCESS_TOKEN`.
    /// An empty variable counts as unset.
    ///
    /// # Errors
    /// Returns [`Error::Setup`] if the token file cannot be read or contains no token. The error never
    /// includes the file's contents.
    pub(crate) fn read() -> Result<Environment, Error> {
        Environment::of(|name| std::env::var_os(name))
    }

    fn of(variable: impl Fn(&str) -> Option<OsString>) -> Result<Environment, Error> {
        let value = |name| {
            let found = variable(name)?.into_string().ok()?;
            Some(text::value(&found).to_owned()).filter(|value| !value.is_empty())
        };
        let token = match value("WINDLASS_ACCESS_TOKEN_FILE") {
            Some(file) => TokenOptions::from_file(file.as_ref())
                .map_err(|why| Error::Setup(format!("the file in WINDLASS_ACCESS_TOKEN_FILE {why}")))?,
            None => value("WINDLASS_ACCESS_TOKEN").map(TokenOptions::fixed).unwrap_or_default(),
        };
        Ok(Environment {
            server: value("WINDLASS_SERVER").unwrap_or_else(|| SERVER_DEFAULT.to_owned()),
            tls_ca: value("WINDLASS_TLS_CA").map(PathBuf::from),
            token,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> Result<Environment, Error> {
        Environment::of(|name| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into())
        })
    }

    #[test]
    fn connection_settings_are_read_from_the_environment_and_empty_values_are_ignored() {
        let nothing = read(&[("WINDLASS_SERVER", ""), ("WINDLASS_ACCESS_TOKEN", " ")]).expect("good");
        assert_eq!(
            (nothing.server.as_str(), nothing.token.text, nothing.tls_ca),
            ("127.0.0.1:7421", None, None)
        );
        let all = [
            ("WINDLASS_SERVER", "tls://a:1,b:2"),
            ("WINDLASS_ACCESS_TOKEN", "\"secret\"\n"),
            ("WINDLASS_TLS_CA", "ca.pem"),
        ];
        let all = read(&all).expect("good");
        assert_eq!((all.server.as_str(), all.token.text.as_deref()), ("tls://a:1,b:2", Some("secret")));
        assert_eq!(all.tls_ca, Some(PathBuf::from("ca.pem")));
    }

    #[test]
    fn token_file_overrides_the_token_variable_and_errors_do_not_reveal_its_contents() {
        let folder = tempfile::tempdir().expect("a folder");
        let with = |contents: &[u8]| {
            let file = folder.path().join("token");
            std::fs::write(&file, contents).expect("written");
            let file = file.to_str().expect("plain");
            read(&[("WINDLASS_ACCESS_TOKEN", "other"), ("WINDLASS_ACCESS_TOKEN_FILE", file)])
        };
        assert_eq!(with(b"\n  secret \r\nmore\n").expect("good").token.text.as_deref(), Some("secret"));
        for bad in [&b"\n"[..], b"{\"secret\":\"hidden\"}", b"hidden\xff", &[b'h'; 70_000]] {
            let Err(error) = with(bad) else { panic!("{bad:?} was accepted") };
            assert!(!error.to_string().contains("hid"), "{error}");
        }
        assert!(read(&[("WINDLASS_ACCESS_TOKEN_FILE", "/nowhere/at/all")]).is_err());
    }
}
