//! Holds the databases of a node: the main one, and the additional ones that namespaces can be stored in. The
//! catalog records only a database's name, so URLs and passwords stay in each node's configuration.

use std::collections::BTreeMap;

use super::database::{Database, DatabaseUrl};

/// A cheap handle to all databases that a node is configured for.
#[derive(Debug, Clone)]
pub struct Databases {
    main: Database,
    named: BTreeMap<String, Database>,
}

impl Databases {
    /// Starts a connection thread for each additional database, without connecting.
    ///
    /// # Errors
    /// Returns a message if certificates cannot be read or a thread cannot be started.
    pub fn new(main: Database, named: BTreeMap<String, DatabaseUrl>) -> Result<Databases, String> {
        let open = |(name, url): (String, DatabaseUrl)| match Database::new(url) {
            Ok(database) => Ok((name, database)),
            Err(error) => Err(format!("database {name}: {error}")),
        };
        Ok(Databases { main, named: named.into_iter().map(open).collect::<Result<_, _>>()? })
    }

    /// Returns the database that contains the catalog and the namespace `default`.
    pub fn main(&self) -> &Database {
        &self.main
    }

    /// Returns the database with this name, or the main database for `None`.
    pub fn get(&self, name: Option<&str>) -> Option<&Database> {
        name.map_or(Some(&self.main), |name| self.named.get(name))
    }

    /// Returns the names of the additional databases.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.named.keys().map(String::as_str)
    }
}
