//! Reads the encryption keys for the commands that open a store or a backup themselves.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use windlass_cli::value;

use super::CliError;
use crate::store::Keys;
use crate::store::cipher::{Fingerprint, Fingerprints};

/// The flag that names the key file.
#[derive(Debug, clap::Args)]
pub(super) struct KeysFlag {
    /// File with the encryption keys; a store that the command creates is encrypted with the first one
    #[arg(long, env = "WINDLASS_ENCRYPTION_KEYS_FILE", value_name = "FILE", hide_env_values = true,
          value_parser = PathBufValueParser::new().map(value::bare_path))]
    pub(super) encryption_keys_file: Option<PathBuf>,
}

impl KeysFlag {
    pub(super) fn read(&self) -> Result<Keys, CliError> {
        self.read_or(Keys::default())
    }

    /// Returns the keys of the flag, or else those of the server's configuration.
    pub(super) fn read_or(&self, configured: Keys) -> Result<Keys, CliError> {
        match &self.encryption_keys_file {
            Some(path) if path.as_os_str() != "none" => {
                Keys::from_file(path).map_err(|why| CliError::usage(format!("--encryption-keys-file: {why}")))
            }
            _ => Ok(configured),
        }
    }
}

/// Says which keys some data needs. Returns `None` if none of it is encrypted.
pub(super) fn describe(keys: &Fingerprints) -> Option<String> {
    let named = Vec::from_iter(keys.iter().filter(|key| **key != Fingerprint::NONE).map(ToString::to_string));
    let plain = if keys.contains(&Fingerprint::NONE) { "; some data is not encrypted yet" } else { "" };
    let noun = if named.len() == 1 { "key" } else { "keys" };
    (!named.is_empty()).then(|| format!("needs the {noun} {}{plain}", named.join(", ")))
}
