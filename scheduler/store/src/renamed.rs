//! Keeps the public names of released versions available as deprecated aliases.

#![expect(missing_docs, reason = "each item is documented under its current name")]

pub(crate) mod store {
    #[deprecated(note = "renamed to StoreReport")]
    pub type Report = crate::StoreReport;
}

pub(crate) mod store_postgres {
    #[deprecated(note = "renamed to PgMemoryLimits")]
    pub type Bounds = crate::postgres::PgMemoryLimits;
}

pub(crate) mod store_postgres_database {
    #[deprecated(note = "renamed to DbConnection")]
    pub type Session = crate::postgres::database::DbConnection;
}

#[deprecated(note = "renamed to store::postgres::leader_row")]
pub mod store_postgres_seat {
    pub use crate::postgres::leader_row::NodeAddresses as Presence;
    pub use crate::postgres::leader_row::OwnerChange as Move;
    pub use crate::postgres::leader_row::ShardRow as SeatRow;
    pub use crate::postgres::leader_row::*;
}

#[deprecated(note = "renamed to store::postgres::migrations")]
pub mod store_postgres_schema {
    pub use crate::postgres::migrations::*;
}

#[deprecated(note = "renamed to store::fuzzing")]
pub mod store_probe {
    pub use crate::fuzzing::*;
}
