//! Defines the injected bugs as data. `build.rs` injects them into a copy of the core, and the mutation gate
//! enables them one at a time.

#[path = "plants/backup.rs"]
mod backup;
#[path = "plants/budgets.rs"]
mod budgets;
#[path = "plants/chunks.rs"]
mod chunks;
#[path = "plants/driver.rs"]
mod driver;
#[path = "plants/durability.rs"]
mod durability;
#[path = "plants/endings.rs"]
mod endings;
#[path = "plants/groups.rs"]
mod groups;
#[path = "plants/ids.rs"]
mod ids;
#[path = "plants/leases.rs"]
mod leases;
#[path = "plants/life.rs"]
mod life;
#[path = "plants/limits.rs"]
mod limits;
#[path = "plants/needs.rs"]
mod needs;
#[path = "plants/order.rs"]
mod order;
#[path = "plants/ownership.rs"]
mod ownership;
#[path = "plants/placement.rs"]
mod placement;
#[path = "plants/routing.rs"]
mod routing;
#[path = "plants/schedules.rs"]
mod schedules;
#[path = "plants/streams.rs"]
mod streams;
#[path = "plants/unique.rs"]
mod unique;
#[path = "plants/windows.rs"]
mod windows;
#[path = "plants/workers.rs"]
mod workers;
#[path = "plants/workflows.rs"]
mod workflows;

/// An injected bug.
#[derive(Debug)]
pub struct Plant {
    /// The name shown in the gate's output.
    pub name: &'static str,
    /// A sentence that describes the bug.
    pub bug: &'static str,
    /// The checks that are expected to catch the bug: names of simulator invariants, or [`MODEL`]. One of
    /// them must fail.
    pub caught_by: &'static [&'static str],
    /// The source changes that inject the bug.
    pub edits: &'static [Edit],
}

/// A text replacement in one source file.
#[derive(Debug)]
pub struct Edit {
    /// The path of the file, relative to `core/src`.
    pub file: &'static str,
    /// The text to replace. It must occur exactly once in the file.
    pub find: &'static str,
    /// The replacement text. In it, `PLANTED` is true while the bug is enabled.
    pub plant: &'static str,
}

/// The value in `caught_by` that stands for the model test. That test checks the queue behaviour that a
/// single client can observe.
pub const MODEL: &str = "model";

/// Returns all injected bugs.
pub fn all() -> Vec<&'static Plant> {
    let groups = [
        backup::PLANTS,
        chunks::PLANTS,
        driver::PLANTS,
        durability::PLANTS,
        groups::PLANTS,
        ids::PLANTS,
        leases::PLANTS,
        life::PLANTS,
        limits::PLANTS,
        needs::PLANTS,
        order::PLANTS,
        ownership::PLANTS,
        placement::PLANTS,
        routing::PLANTS,
        schedules::PLANTS,
        streams::PLANTS,
        unique::PLANTS,
        windows::PLANTS,
        workers::PLANTS,
        budgets::PLANTS,
        endings::PLANTS,
        workflows::PLANTS,
    ];
    groups.into_iter().flatten().collect()
}
