//! Defines the catalog of namespaces and the rules for changing it.

mod stored;

use litemap::LiteMap;
pub use stored::{
    decode_catalog, guard_write, mirror_writes, own_record_write, read_catalog, read_own_record, store_write,
};

use crate::access::{AccessTokenId, AccessTokenRecord};
use crate::limits;
use crate::namespace::record::ShardNo;
use crate::namespace::{
    DEFAULT_SHARD, MAIN_DATABASE, NamespaceId, NamespaceName, NamespaceRecord, NamespaceState,
};
use crate::requests::no_namespace;
use crate::requests::{ApiError, ErrorCode, NamespaceChange};

/// The namespaces and cluster tokens of a server or cluster. The default value is the catalog of a store that
/// has never used namespaces: it contains only `default`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Catalog {
    /// Includes the deleted namespaces, and always `default`.
    records: LiteMap<ShardNo, NamespaceRecord>,
    tokens: LiteMap<AccessTokenId, AccessTokenRecord>,
    requires_authentication: bool,
}

/// One change to the [`Catalog`]. Only the owner of `default` makes such changes, one at a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CatalogWrite {
    /// Inserts or replaces the record of a shard.
    Namespace(NamespaceRecord),
    /// Adds a cluster token, which is valid in all namespaces.
    Token(AccessTokenRecord),
    /// Removes a cluster token.
    RevokeToken(AccessTokenId),
    /// Turns authentication on in all namespaces, permanently. Without this mark, a new namespace would be
    /// open to everybody, because it has no tokens.
    RequireAuthentication,
}

impl Default for Catalog {
    fn default() -> Catalog {
        let mut records = LiteMap::new();
        records.insert(DEFAULT_SHARD, NamespaceRecord::default());
        Catalog { records, tokens: LiteMap::new(), requires_authentication: false }
    }
}

/// Builds a catalog from its stored rows.
impl FromIterator<CatalogWrite> for Catalog {
    fn from_iter<I: IntoIterator<Item = CatalogWrite>>(writes: I) -> Catalog {
        let mut catalog = Catalog::default();
        writes.into_iter().for_each(|write| catalog.apply(write));
        catalog
    }
}

impl Catalog {
    /// Applies a change that is durable.
    pub fn apply(&mut self, write: CatalogWrite) {
        match write {
            CatalogWrite::Namespace(record) => drop(self.records.insert(record.shard, record)),
            CatalogWrite::Token(record) => drop(self.tokens.insert(record.id, record)),
            CatalogWrite::RevokeToken(id) => drop(self.tokens.remove(&id)),
            CatalogWrite::RequireAuthentication => self.requires_authentication = true,
        }
    }

    /// Returns the changes that turn an empty catalog into this one.
    pub fn writes(&self) -> impl Iterator<Item = CatalogWrite> {
        let changed = self.records.values().filter(|record| **record != NamespaceRecord::default());
        let mark = self.requires_authentication.then_some(CatalogWrite::RequireAuthentication);
        let tokens = self.tokens.values().cloned().map(CatalogWrite::Token);
        mark.into_iter().chain(tokens).chain(changed.cloned().map(CatalogWrite::Namespace))
    }

    /// Returns the namespaces that are not deleted, by shard number. The first is `default`.
    pub fn namespaces(&self) -> impl Iterator<Item = &NamespaceRecord> {
        self.records.values().filter(|record| record.state != NamespaceState::Deleted)
    }

    /// Returns the namespaces that accept clients, by shard number.
    pub fn active(&self) -> impl Iterator<Item = &NamespaceRecord> {
        self.records.values().filter(|record| record.state == NamespaceState::Active)
    }

    /// Returns whether any namespace other than `default` exists.
    pub fn has_several(&self) -> bool {
        self.namespaces().nth(1).is_some()
    }

    /// Returns the namespace with this name, unless it is deleted. A move to another database leaves a second
    /// record in the state `Deleting` for a while, which is returned only if there is no other.
    pub fn named(&self, name: &NamespaceName) -> Option<&NamespaceRecord> {
        self.namespaces().filter(|record| record.name == *name).min_by_key(|record| record.state)
    }

    /// Returns the record of a shard, in any state.
    pub fn of_shard(&self, shard: ShardNo) -> Option<&NamespaceRecord> {
        self.records.get(&shard)
    }

    /// Returns the newest record with this id, in any state.
    pub fn with_id(&self, id: NamespaceId) -> Option<&NamespaceRecord> {
        self.records.values().rfind(|record| record.id == id)
    }

    /// Returns the cluster tokens, by id.
    pub fn tokens(&self) -> impl Iterator<Item = &AccessTokenRecord> {
        self.tokens.values()
    }

    /// Returns the cluster token with this id.
    pub fn token(&self, id: AccessTokenId) -> Option<&AccessTokenRecord> {
        self.tokens.get(&id)
    }

    /// Returns whether all namespaces require authentication, including those without tokens of their own.
    pub fn requires_authentication(&self) -> bool {
        self.requires_authentication || !self.tokens.is_empty()
    }

    /// Returns the record of a new namespace, in the state `Creating`.
    ///
    /// # Errors
    /// Returns `Conflict` if the name is taken, and `Invalid` if a setting is invalid or a limit is reached.
    pub fn create(
        &self,
        name: &NamespaceName,
        id: NamespaceId,
        change: &NamespaceChange,
    ) -> Result<NamespaceRecord, ApiError> {
        change.validate()?;
        // A deletion cannot end while its database is lost, which must not prevent a restore into another.
        let holders = self.namespaces().filter(|it| {
            it.name == *name
                && (it.state != NamespaceState::Deleting || it.database == change.database_name())
        });
        if let Some(record) = holders.min_by_key(|record| record.state) {
            let text = match record.state {
                NamespaceState::Deleting => {
                    format!("namespace {name} is being deleted or restored; try again later")
                }
                _ => format!("namespace {name} already exists"),
            };
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        if self.namespaces().count() >= limits::NAMESPACES_MAX {
            let max = limits::NAMESPACES_MAX;
            let text = format!(
                "the limit of {max} namespaces is reached; delete one, or use groups to separate many tenants"
            );
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        let record = NamespaceRecord::new(self.shard_after(DEFAULT_SHARD)?, name.clone(), id);
        Ok(change.applied_to(NamespaceRecord { database: change.database_name(), ..record }))
    }

    /// Returns the first number above `taken` and above all shards of the catalog. A database can have shards
    /// of an earlier installation.
    ///
    /// # Errors
    /// Returns `Invalid` if the numbers are used up.
    pub fn shard_after(&self, taken: ShardNo) -> Result<ShardNo, ApiError> {
        let last = self.records.keys().next_back().map_or(taken, |last| taken.max(*last));
        if last >= limits::SHARD_NO_MAX {
            let text = format!("no more than {last} namespaces can be created in the lifetime of a store");
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        Ok(last + 1)
    }

    /// Returns the record of an active namespace, and the record that replaces it after a move to `database`
    /// (`None` for the main store). The new record has a new shard.
    ///
    /// # Errors
    /// Returns `NotFound` for an unknown name, `Invalid` for `default`, and `Conflict` if the namespace is
    /// already in that database.
    pub fn relocate(
        &self,
        name: &NamespaceName,
        database: Option<&str>,
    ) -> Result<(NamespaceRecord, NamespaceRecord), ApiError> {
        if name.is_default() {
            let text =
                "the namespace default is always in the main store; use `windlass store copy` to move that";
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        let old = self.active().find(|record| record.name == *name).ok_or_else(|| no_namespace(name))?;
        if old.database.as_deref() == database {
            let text =
                format!("namespace {name} is already in the database {}", database.unwrap_or(MAIN_DATABASE));
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        let (shard, database) = (self.shard_after(DEFAULT_SHARD)?, database.map(str::to_owned));
        Ok((old.clone(), NamespaceRecord { shard, database, ..old.clone() }))
    }

    /// Returns the record of an active namespace with changed settings.
    ///
    /// # Errors
    /// Returns `NotFound` for an unknown name, and `Invalid` if a setting is invalid or cannot be changed.
    pub fn change(
        &self,
        name: &NamespaceName,
        change: &NamespaceChange,
    ) -> Result<NamespaceRecord, ApiError> {
        change.validate()?;
        let record = self.active().find(|record| record.name == *name).ok_or_else(|| no_namespace(name))?;
        if name.is_default() && change.memory_bytes.flatten().is_some() {
            let text = "the memory of the namespace default is set with the server's --memory";
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        if change.database.is_some() && change.database_name() != record.database {
            let text = format!(
                "the database of namespace {name} cannot be changed while it runs; stop all nodes and use \
                 `windlass store move`"
            );
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        Ok(change.applied_to(record.clone()))
    }

    /// Returns the record of a namespace in the state `Deleting`.
    ///
    /// # Errors
    /// Returns `NotFound` for an unknown name, and `Invalid` for `default`.
    pub fn delete(&self, name: &NamespaceName) -> Result<NamespaceRecord, ApiError> {
        if name.is_default() {
            return Err(ApiError::new(ErrorCode::Invalid, "the namespace default cannot be deleted"));
        }
        Ok(self.named(name).ok_or_else(|| no_namespace(name))?.in_state(NamespaceState::Deleting))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> NamespaceName {
        text.parse().unwrap()
    }

    fn add(catalog: &mut Catalog, text: &str) -> Result<ShardNo, ApiError> {
        let record = catalog.create(&name(text), NamespaceId([1; 16]), &NamespaceChange::default())?;
        catalog.apply(CatalogWrite::Namespace(record.in_state(NamespaceState::Active)));
        Ok(record.shard)
    }

    #[test]
    fn deleted_namespace_frees_its_name_but_not_its_shard_number() {
        let mut catalog = Catalog::default();
        assert_eq!(add(&mut catalog, "shop"), Ok(1));
        let deleting = catalog.delete(&name("shop")).unwrap();
        catalog.apply(CatalogWrite::Namespace(deleting.clone()));
        assert!(add(&mut catalog, "shop").unwrap_err().message.contains("is being deleted"));
        catalog.apply(CatalogWrite::Namespace(deleting.in_state(NamespaceState::Deleted)));
        assert!(!catalog.has_several());
        assert_eq!(add(&mut catalog, "shop"), Ok(2));
        assert_eq!(catalog.writes().collect::<Catalog>(), catalog);
    }

    #[test]
    fn name_is_free_in_another_database_while_its_deletion_is_unfinished() {
        let mut catalog = Catalog::default();
        let in_eu = NamespaceChange { database: Some("eu".to_owned()), ..NamespaceChange::default() };
        let create = |catalog: &Catalog| catalog.create(&name("shop"), NamespaceId([7; 16]), &in_eu);
        add(&mut catalog, "shop").unwrap();
        assert!(create(&catalog).is_err());
        catalog.apply(CatalogWrite::Namespace(catalog.delete(&name("shop")).unwrap()));
        catalog.apply(CatalogWrite::Namespace(create(&catalog).unwrap()));
        assert_eq!(catalog.named(&name("shop")).unwrap().shard, 2);
    }

    #[test]
    fn default_can_be_neither_created_nor_deleted() {
        let mut catalog = Catalog::default();
        assert_eq!(add(&mut catalog, "default").unwrap_err().code, ErrorCode::Conflict);
        assert_eq!(catalog.delete(&name("default")).unwrap_err().code, ErrorCode::Invalid);
        assert_eq!(catalog.writes().count(), 0);
    }

    #[test]
    fn name_refers_to_the_active_shard_at_every_step_of_a_move() {
        let mut catalog = Catalog::default();
        add(&mut catalog, "shop").unwrap();
        assert_eq!(catalog.relocate(&name("shop"), None).unwrap_err().code, ErrorCode::Conflict);
        assert_eq!(catalog.relocate(&name("default"), Some("eu")).unwrap_err().code, ErrorCode::Invalid);
        let (old, new) = catalog.relocate(&name("shop"), Some("eu")).unwrap();
        catalog.apply(CatalogWrite::Namespace(new.in_state(NamespaceState::Deleting)));
        assert_eq!(catalog.named(&name("shop")), Some(&old));
        catalog.apply(CatalogWrite::Namespace(new.clone()));
        catalog.apply(CatalogWrite::Namespace(old.in_state(NamespaceState::Deleting)));
        assert_eq!((catalog.named(&name("shop")), new.shard), (Some(&new), 2));
    }

    #[test]
    fn number_of_namespaces_is_limited() {
        let mut catalog = Catalog::default();
        for n in 1..limits::NAMESPACES_MAX {
            add(&mut catalog, &format!("n{n}")).unwrap();
        }
        assert!(add(&mut catalog, "more").unwrap_err().message.contains("limit of 64"));
    }

    #[test]
    fn change_keeps_the_settings_that_it_does_not_name() {
        let mut catalog = Catalog::default();
        add(&mut catalog, "shop").unwrap();
        let mut change = |json: &str| {
            let record = catalog.change(&name("shop"), &serde_json::from_str(json).unwrap())?;
            catalog.apply(CatalogWrite::Namespace(record.clone()));
            Ok::<_, ApiError>((record.settings.max_connections, record.pin.map(|pin| pin.to_string())))
        };
        assert_eq!(change(r#"{"max_connections":5}"#), Ok((Some(5), None)));
        assert_eq!(change(r#"{"pin":"b"}"#), Ok((Some(5), Some("b".to_owned()))));
        assert_eq!(change(r#"{"max_connections":null}"#), Ok((None, Some("b".to_owned()))));
        for refused in [r#"{"max_connections":0}"#, r#"{"memory_bytes":64}"#, r#"{"database":"eu"}"#] {
            assert_eq!(change(refused).unwrap_err().code, ErrorCode::Invalid, "{refused}");
        }
    }
}
