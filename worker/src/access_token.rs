//! Holds the access token of a connection, and reads its file again after a server has refused it.

use std::path::{Path, PathBuf};

use windlass_protocol::access::AccessTokenText;
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::text;

use crate::error::Error;
use crate::log;
use crate::mutex::Mutex;

/// Maximum size of a token file. A larger file is probably the wrong file.
const TOKEN_FILE_BYTES_MAX: u64 = 64 * 1024;

/// The token options of a client or worker.
#[derive(Debug, Clone, Default)]
pub(crate) struct TokenOptions {
    pub(crate) text: Option<String>,
    /// The file that `text` was read from.
    pub(crate) file: Option<PathBuf>,
}

impl TokenOptions {
    pub(crate) fn fixed(text: String) -> TokenOptions {
        TokenOptions { text: Some(text), file: None }
    }

    /// Reads a token file. The error completes a sentence about the file, and never has its contents.
    pub(crate) fn from_file(file: &Path) -> Result<TokenOptions, String> {
        // The process may change its working directory before the file is read again.
        Ok(TokenOptions { text: Some(token_in(file)?), file: std::path::absolute(file).ok() })
    }
}

/// The access token of one connection.
pub(crate) struct AccessToken {
    current: Mutex<Option<String>>,
    file: Option<PathBuf>,
    /// The namespace whose token is picked if the file has a list.
    namespace: Option<NamespaceName>,
}

impl AccessToken {
    pub(crate) fn new(
        options: &TokenOptions,
        namespace: Option<NamespaceName>,
    ) -> Result<AccessToken, Error> {
        let text = options.text.as_deref().map(|text| token_for(namespace.as_ref(), text)).transpose()?;
        Ok(AccessToken { current: Mutex::new(text), file: options.file.clone(), namespace })
    }

    pub(crate) fn get(&self) -> Option<String> {
        self.current.lock().clone()
    }

    pub(crate) fn has_file(&self) -> bool {
        self.file.is_some()
    }

    /// Reads the file again, and returns whether it has a new token. `names_namespace` says that the
    /// connection asks for a namespace. Otherwise the token selects it, and must select the same one.
    pub(crate) fn reload(&self, names_namespace: bool) -> bool {
        // Reading a pipe could block.
        let Some(file) = self.file.as_deref().filter(|file| file.is_file()) else { return false };
        let read = token_in(file)
            .and_then(|text| token_for(self.namespace.as_ref(), &text).map_err(|error| error.to_string()));
        let mut current = self.current.lock();
        let old_namespace = current.as_deref().and_then(AccessTokenText::namespace_of);
        let why = match read {
            Ok(new) if current.as_ref() == Some(&new) => return false,
            Ok(new) if names_namespace || AccessTokenText::namespace_of(&new) == old_namespace => {
                tracing::info!("the access token was refused; continuing with the new one in its file");
                *current = Some(new);
                return true;
            }
            Ok(_) => "has a token of another namespace".to_owned(),
            Err(why) => why,
        };
        log::warning!(why, "the access token was refused, and its file cannot be used");
        false
    }
}

crate::log::opaque_debug!(AccessToken);

fn token_in(file: &Path) -> Result<String, String> {
    let size = std::fs::metadata(file).map_err(|e| format!("cannot be read: {e}"))?.len();
    if size > TOKEN_FILE_BYTES_MAX {
        return Err(format!("has {size} bytes, which is too large for a token"));
    }
    let bytes = std::fs::read(file).map_err(|e| format!("cannot be read: {e}"))?;
    match text::first_value(text::utf8(&bytes).map_err(|e| e.to_string())?) {
        "" => Err("is empty; write the token into it".to_owned()),
        json if json.starts_with('{') => {
            Err("contains JSON; replace the contents with the value of the JSON key `secret`".to_owned())
        }
        token => Ok(token.to_owned()),
    }
}

/// Picks the token of a namespace from a comma-separated list. A token that names no namespace is used for
/// the namespaces without a token of their own. A single token is returned for the server to judge.
fn token_for(name: Option<&NamespaceName>, text: &str) -> Result<String, Error> {
    let tokens: Vec<&str> = text.split(',').map(str::trim).filter(|token| !token.is_empty()).collect();
    // The configured admin token is arbitrary text, which may contain commas.
    let is_list = tokens.len() >= 2 && tokens.iter().all(|token| token.starts_with("wl_"));
    let Some(name) = name.filter(|_| is_list) else { return Ok(text.to_owned()) };
    let of = |name: Option<&NamespaceName>| {
        tokens.iter().find(|token| AccessTokenText::namespace_of(token).as_ref() == name)
    };
    let token = of(Some(name)).or_else(|| of(None)).map(|token| (*token).to_owned());
    token.ok_or_else(|| Error::Invalid(format!("none of the access tokens is for the namespace {name}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(id: u64, namespace: &str) -> String {
        AccessTokenText::new(id, [7; 32]).to_text_in(&namespace.parse().unwrap())
    }

    #[test]
    fn only_a_new_token_of_the_same_namespace_is_reloaded() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, token(1, "x")).unwrap();
        let access = AccessToken::new(&TokenOptions::from_file(file.path()).unwrap(), None).unwrap();
        for text in [token(1, "x"), String::new(), token(2, "y"), token(2, "default")] {
            std::fs::write(&file, &text).unwrap();
            assert_eq!((access.reload(false), access.get()), (false, Some(token(1, "x"))), "{text}");
        }
        std::fs::write(&file, token(2, "x")).unwrap();
        assert_eq!((access.reload(false), access.get()), (true, Some(token(2, "x"))));
    }

    #[test]
    fn each_namespace_reloads_its_own_token_from_a_list() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let write = |id| std::fs::write(&file, format!("{},{}", token(id, "x"), token(id, "y"))).unwrap();
        write(1);
        let options = TokenOptions::from_file(file.path()).unwrap();
        let access = AccessToken::new(&options, "y".parse().ok()).unwrap();
        write(2);
        assert_eq!((access.reload(true), access.get()), (true, Some(token(2, "y"))));
    }
}
