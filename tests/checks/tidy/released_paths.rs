//! Names each public item that has moved to `windlass-store` by its path in version 0.1.1. This file compiles
//! only while those paths work. `cargo-semver-checks` cannot check them, because it does not follow
//! re-exports from other crates.

#![expect(unused_imports, deprecated, reason = "the imports are the check")]
#![expect(clippy::unsafe_removed_from_name, reason = "`unsafe_setting` is about a setting of PostgreSQL")]

use windlass_scheduler::chance::{Chance as _, Rng as _};
use windlass_scheduler::config::StoreKind as _;
use windlass_scheduler::fault::{BadFaults as _, Point as _, VARIABLE as _, arm_from_environment as _};
use windlass_scheduler::lifeline::{Lifeline as _, Lifelines as _, PanicGuard as _, PanicGuards as _};
use windlass_scheduler::panic_guard::{PanicGuard as _, PanicGuards as _};
use windlass_scheduler::rng::Rng as _;
use windlass_scheduler::store::copy::{Copied as _, CopyError as _, copy as _};
use windlass_scheduler::store::fuzzing::{
    archive as _, block as _, damaged_journal as _, directory as _, is_valid_archive as _, journal as _,
    manifest as _,
};
use windlass_scheduler::store::postgres::catalog::{CatalogError as _, StoredCatalog as _, read as _};
use windlass_scheduler::store::postgres::database::{
    Database as _, DatabaseUrl as _, DbConnection as _, DbError as _, Param as _, Session as _,
    accepted_off as _, is_database_url as _,
};
use windlass_scheduler::store::postgres::databases::Databases as _;
use windlass_scheduler::store::postgres::leader_row::{
    Claimed as _, NodeAddresses as _, OwnerChange as _, ShardRow as _, claim as _, moves as _, read as _,
    read_all as _, read_identified as _,
};
use windlass_scheduler::store::postgres::migrations::{
    Schema as _, VERSION as _, create_namespace_tables as _, has_namespace_tables as _, look as _,
    migrate as _, newer_format as _, unsafe_setting as _,
};
use windlass_scheduler::store::postgres::nodes::{
    FACTS_BYTES_MAX as _, Heartbeat as _, NodeRow as _, beat as _, drain as _, read as _,
};
use windlass_scheduler::store::postgres::schema::{
    Schema as _, VERSION as _, create_namespace_tables as _, has_namespace_tables as _, look as _,
    migrate as _, newer_format as _, unsafe_setting as _,
};
use windlass_scheduler::store::postgres::seat::{
    Claimed as _, Move as _, NodeAddresses as _, OwnerChange as _, Presence as _, SeatRow as _,
    ShardRow as _, claim as _, moves as _, read as _, read_all as _, read_identified as _,
};
use windlass_scheduler::store::postgres::shards::{ShardError as _, contains as _, create as _, delete as _};
use windlass_scheduler::store::postgres::{
    Bounds as _, ClaimError as _, Claimant as _, PgMemoryLimits as _, PgStore as _, SHARD as _, Unfit as _,
    open_alone as _, open_shard_alone as _, prepare as _,
};
use windlass_scheduler::store::probe::{
    archive as _, block as _, damaged_journal as _, directory as _, is_valid_archive as _, journal as _,
    manifest as _,
};
use windlass_scheduler::store::writer::simulated::Disk as _;
use windlass_scheduler::store::writer::{
    Done as _, GROUP_BATCHES_MAX as _, GROUP_BYTES_MAX as _, StoreWriter as _, Submission as _,
    SubmitError as _, WAITING_BATCHES_MAX as _, WAITING_BYTES_DEFAULT as _, WriterStats as _,
};
use windlass_scheduler::store::{
    Damage as _, DatabaseUrl as _, Engine as _, OpenError as _, Report as _, SegmentReport as _,
    SledStore as _, StoreConfig as _, StoreReport as _, could_open as _, examine as _, is_in as _, open as _,
};
