//! Checks that every public name of a released version still refers to the same item.

use std::any::type_name;

/// Expands each pair of a released path and its current path into a pair of type names to compare.
macro_rules! same {
    ($($old:path => $new:path;)*) => {
        [$((type_name::<$old>(), type_name::<$new>()),)*]
    };
}

#[test]
#[expect(deprecated, reason = "the test checks the deprecated names")]
fn deprecated_core_type_names_still_refer_to_the_same_types() {
    for (old, new) in same! {
        windlass_core::access::Refused => windlass_core::access::AccessDenied;
        windlass_core::access::TokenId => windlass_core::access::AccessTokenId;
        windlass_core::access::TokenRecord => windlass_core::access::AccessTokenRecord;
        windlass_core::access::TokenText => windlass_core::access::AccessTokenText;
        windlass_core::api::NewToken => windlass_core::requests::CreatedAccessToken;
        windlass_core::api::Standing => windlass_core::requests::LeaseStatus;
        windlass_core::api::TokenSpec => windlass_core::requests::AccessTokenSpec;
        windlass_core::api::TokenView => windlass_core::requests::AccessTokenView;
        windlass_core::api::WorkerCard => windlass_core::requests::HttpWorkerInfo;
        windlass_core::cluster::Answer => windlass_core::cluster::StatementResult;
        windlass_core::cluster::Seat => windlass_core::cluster::LeaderRow;
        windlass_core::cluster::Signs => windlass_core::cluster::PeerSigns;
        windlass_core::cluster::Step => windlass_core::cluster::FenceStep;
        windlass_core::cluster::Timing => windlass_core::cluster::FailoverTiming;
        windlass_core::job::Holes => windlass_core::job::DeletedBitmap;
        windlass_core::job::Past => windlass_core::job::JobHistory;
        windlass_core::queue::Dispatch => windlass_core::queue::DispatchMode;
        windlass_core::queue::HandOut => windlass_core::queue::LeaseBatch;
        windlass_core::queue::LeaseMark => windlass_core::queue::LeaseRecord;
        windlass_core::queue::Marks => windlass_core::queue::LeaseRecords;
        windlass_core::queue::Out => windlass_core::queue::QueueOutput;
        windlass_core::queue::Trace => windlass_core::queue::IdTrace;
        windlass_core::queue::Tuning => windlass_core::queue::QueueConfig;
        windlass_core::queue::read::Found => windlass_core::queue::read::ScanResult;
        windlass_core::schedule::Record => windlass_core::schedule::ScheduleRecord;
        windlass_core::store::Begun => windlass_core::store::GroupStart;
        windlass_core::store::Refused => windlass_core::store::RefusedQueues;
        windlass_core::store::keys::Place => windlass_core::store::keys::JobPosition;
        windlass_core::store::keys::Row => windlass_core::store::keys::ChunkPosition;
    } {
        assert_eq!(old, new);
    }
}

#[test]
#[expect(deprecated, reason = "the test checks the deprecated names")]
fn deprecated_type_names_of_other_crates_still_refer_to_the_same_types() {
    for (old, new) in same! {
        windlass_scheduler::access::Roots => windlass_scheduler::access::ConfiguredTokens;
        windlass_scheduler::api::ApiHandle => windlass_scheduler::dispatch::Dispatcher;
        windlass_scheduler::api::ApiParts => windlass_scheduler::dispatch::DispatcherParts;
        windlass_scheduler::bulk::Bulks => windlass_scheduler::dispatch::BulkOperations;
        windlass_scheduler::chance::Chance => windlass_scheduler::rng::Rng;
        windlass_scheduler::cluster::Circle => windlass_scheduler::cluster::Membership;
        windlass_scheduler::cluster::Load => windlass_scheduler::cluster::NodeLoad;
        windlass_scheduler::cluster::Seat => windlass_scheduler::cluster::ShardOwner;
        windlass_scheduler::cluster::Seats => windlass_scheduler::cluster::Leadership;
        windlass_scheduler::cluster::SeatsView => windlass_scheduler::cluster::LeadershipView;
        windlass_scheduler::door::Door => windlass_scheduler::listener::Listener;
        windlass_scheduler::door::Excuse => windlass_scheduler::listener::Rejection;
        windlass_scheduler::door::IntroductionKey => windlass_scheduler::listener::ProxyHeaderKey;
        windlass_scheduler::door::Introductions => windlass_scheduler::listener::ProxyHeaders;
        windlass_scheduler::door::Origin => windlass_scheduler::listener::PeerOrigin;
        windlass_scheduler::door::Pass => windlass_scheduler::listener::ConnectionPermit;
        windlass_scheduler::door::Places => windlass_scheduler::listener::ConnectionLimit;
        windlass_scheduler::door::Reader => windlass_scheduler::listener::PeerReader;
        windlass_scheduler::door::Writer => windlass_scheduler::listener::PeerWriter;
        windlass_scheduler::faktory::Desk => windlass_scheduler::faktory::FaktoryState;
        windlass_scheduler::faktory::DeskParts => windlass_scheduler::faktory::FaktoryStateParts;
        windlass_scheduler::lifeline::Lifeline => windlass_scheduler::panic_guard::PanicGuard;
        windlass_scheduler::lifeline::Lifelines => windlass_scheduler::panic_guard::PanicGuards;
        windlass_scheduler::node::Memory => windlass_scheduler::node::NodeMemory;
        windlass_scheduler::queue::Figures => windlass_scheduler::queue::QueueFigures;
        windlass_scheduler::queue::NotTaken => windlass_scheduler::queue::RejectedOps;
        windlass_scheduler::queue::RecoverError => windlass_scheduler::queue::QueueRecoverError;
        windlass_scheduler::queue::Registry => windlass_scheduler::queue::QueueRegistry;
        windlass_scheduler::queue::RegistryParts => windlass_scheduler::queue::QueueRegistryParts;
        windlass_scheduler::queue::Shared => windlass_scheduler::queue::MemoryBudget;
        windlass_scheduler::relay::Target => windlass_scheduler::cluster::proxy::RelayTarget;
        windlass_scheduler::schedules::Handle => windlass_scheduler::schedules::ScheduleHandle;
        windlass_scheduler::schedules::LoadError => windlass_scheduler::schedules::ScheduleLoadError;
        windlass_scheduler::session::Budget => windlass_scheduler::dispatch::RequestLimits;
        windlass_scheduler::session::Hub => windlass_scheduler::workers::WorkerRegistry;
        windlass_scheduler::session::HubParts => windlass_scheduler::workers::WorkerRegistryParts;
        windlass_scheduler::session::Listed => windlass_scheduler::workers::ListedWorker;
        windlass_scheduler::session::Peers => windlass_scheduler::native::ClusterPeers;
        windlass_scheduler::session::Phases => windlass_scheduler::listener::ShutdownPhases;
        windlass_scheduler::session::PollParts => windlass_scheduler::workers::HttpWorkersParts;
        windlass_scheduler::session::Polls => windlass_scheduler::workers::HttpWorkers;
        windlass_scheduler::store::Report => windlass_scheduler::store::StoreReport;
        windlass_scheduler::store::postgres::Bounds => windlass_scheduler::store::postgres::PgMemoryLimits;
        windlass_scheduler::store::postgres::database::Session => windlass_scheduler::store::postgres::database::DbConnection;
        windlass_scheduler::store::postgres::seat::Move => windlass_scheduler::store::postgres::leader_row::OwnerChange;
        windlass_scheduler::store::postgres::seat::Presence => windlass_scheduler::store::postgres::leader_row::NodeAddresses;
        windlass_scheduler::store::postgres::seat::SeatRow => windlass_scheduler::store::postgres::leader_row::ShardRow;
        windlass_dashboard::Answer => windlass_dashboard::ResponseFuture;
        windlass_dashboard::Verb => windlass_dashboard::RouteMethod;
        windlass_dashboard::WorkAnswer => windlass_dashboard::WorkResponseFuture;
    } {
        assert_eq!(old, new);
    }
}

#[expect(deprecated, unused_imports, reason = "the test is that these imports compile")]
mod functions {
    use windlass_core::limits::{BEAT_MS, HAND_OUT_JOBS_MAX, SEAT_READ_MS};
    use windlass_core::queue::read::marks as _f0;
    use windlass_core::schedule::decode_record as _f1;
    use windlass_core::schedule::encode_record as _f2;
    use windlass_core::store::keys::hand_out_key as _f3;
    use windlass_core::store::keys::hand_out_of as _f4;
    use windlass_core::store::keys::region::HAND_OUT;
    use windlass_dashboard::absent as _f8;
    use windlass_scheduler::cluster::facts::{SEAT, VOUCH};
    use windlass_scheduler::cluster::keep_pulse as _f5;
    use windlass_scheduler::cluster::roster as _f6;
    use windlass_scheduler::door::Begun;
}
