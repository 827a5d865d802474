//! Executes the requests that restore a backup as a new namespace.

use windlass_core::catalog::{Catalog, CatalogWrite};
use windlass_core::namespace::{NamespaceId, NamespaceRecord, NamespaceState};
use windlass_core::requests::{ApiError, ErrorCode, NamespaceChange, RestoreRecords, StartRestore, ops};

use crate::access::Access;
use crate::namespaces::restores::{Step, ended, failure};
use crate::queue::stopping;
use crate::store::Engine;
use crate::store::copy::incoming::last_shard;

type Reply = Result<ops::Done, ApiError>;

const DONE: Reply = Ok(ops::Done { count: 1 });

pub(super) async fn start(access: &Access, mut spec: StartRestore) -> Reply {
    let scope = access.scope();
    let (editor, places) = (scope.editor()?, scope.places()?);
    // The pin is not checked. The original namespace may be pinned to a node that does not exist here, which
    // is harmless in a cluster.
    let mut checked = NamespaceChange::clone(&spec.settings);
    checked.pin = None;
    places.check(&checked)?;
    let store = places.store_in(spec.settings.database_name().as_deref());
    match store.engine {
        Engine::Memory => {
            return Err(ApiError::new(ErrorCode::Unsupported, "a server with --store memory cannot restore"));
        }
        Engine::Postgres => {}
        _ => spec.settings.pin = None,
    }
    let (id, epoch, theirs) = (spec.id, spec.epoch, store.clone());
    let is_repeated = places.restores().is_running(id);
    let taken = tokio::task::spawn_blocking(move || last_shard(&theirs)).await;
    let taken = taken.map_err(|_| stopping())?.map_err(|error| failure(&error))?;
    places.restores().begin(id)?;
    let reserve = move |catalog: &Catalog| match catalog.with_id(id) {
        Some(_) if is_repeated => Ok(Vec::new()),
        Some(_) => Err(ended()),
        None => {
            let mut record =
                catalog.create(&spec.name, id, &spec.settings)?.in_state(NamespaceState::Deleting);
            record.shard = catalog.shard_after(taken)?;
            Ok(vec![CatalogWrite::Namespace(record)])
        }
    };
    let catalog = editor.edit(reserve).await.inspect_err(|_| places.restores().end(id))?;
    let record = incomplete(&catalog, id)?.clone();
    places.restores().run(id, Step::Open(Box::new((store, record, epoch)))).await.and(DONE)
}

pub(super) async fn write(access: &Access, id: NamespaceId, records: RestoreRecords) -> Reply {
    access.scope().places()?.restores().run(id, Step::Write(records)).await.and(DONE)
}

pub(super) async fn end(access: &Access, id: NamespaceId, records: Option<u64>) -> Reply {
    let scope = access.scope();
    let (editor, restores) = (scope.editor()?, scope.places()?.restores());
    let is_active = scope.catalog.get().active().any(|record| record.id == id && !record.name.is_default());
    let Some(records) = records.filter(|_| !is_active) else {
        restores.end(id);
        return DONE;
    };
    restores.run(id, Step::Close(records)).await?;
    let places = scope.places.clone();
    let activate = move |catalog: &Catalog| {
        // Once the restore has ended, the keeper may be removing the data.
        if !places.as_ref().is_some_and(|places| places.restores().is_running(id)) {
            return Err(ended());
        }
        let record = incomplete(catalog, id)?;
        if catalog.named(&record.name).is_some_and(|it| it.state != NamespaceState::Deleting) {
            let text = format!("namespace {} was created in another database meanwhile", record.name);
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        Ok(vec![CatalogWrite::Namespace(record.in_state(NamespaceState::Active))])
    };
    editor.edit(activate).await?;
    restores.end(id);
    DONE
}

fn incomplete(catalog: &Catalog, id: NamespaceId) -> Result<&NamespaceRecord, ApiError> {
    catalog.with_id(id).filter(|record| record.state == NamespaceState::Deleting).ok_or_else(ended)
}
