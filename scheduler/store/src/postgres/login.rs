//! Holds the password and the trusted certificates for a database, and reads their files again after a
//! failed connection. Secret managers rewrite such files without restarting the server.

use tokio_postgres_rustls::MakeRustlsConnect;
use windlass_core::text;

use super::tls;
use super::url::{DatabaseUrl, is_database_url};
use crate::support::text_file;

pub(super) struct Login {
    pub(super) url: DatabaseUrl,
    pub(super) tls: MakeRustlsConnect,
    /// The content of the file with the trusted certificates.
    ca: Option<Vec<u8>>,
}

fn read_ca(url: &DatabaseUrl) -> Option<Vec<u8>> {
    text_file::bytes(url.ca.as_ref()?).ok()
}

impl Login {
    pub(super) fn new(url: DatabaseUrl) -> Result<Login, String> {
        let ca = read_ca(&url);
        let tls = tls::connector(url.check(), url.ca.as_deref(), url.negotiation())?;
        Ok(Login { url, tls, ca })
    }

    /// Reads the files again, and returns whether they have changed. A file that is being written is invalid
    /// for a moment, so the previous values are then kept.
    pub(super) fn reload(&mut self) -> bool {
        let mut url = self.url.clone();
        let file = url.source.as_deref().and_then(|path| text_file::read(path).ok()).unwrap_or_default();
        let lines = file.lines().map(text::value).filter(|line| !line.starts_with('#'));
        url.take_credentials(lines.filter_map(|line| {
            let text = if is_database_url(line) { line } else { line.split_once(text::is_blank)?.1 };
            DatabaseUrl::parse(text::value(text)).ok()
        }));
        if url == self.url && read_ca(&url) == self.ca {
            return false;
        }
        let Ok(new) = Login::new(url) else { return false };
        tracing::info!(database = new.url.place(), "using a new password or certificate");
        *self = new;
        true
    }
}
