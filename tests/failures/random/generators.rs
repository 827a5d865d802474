//! Generators are functions that choose a request, send it, and record in the ledger which jobs it may have
//! removed.
//!
//! To add a generator for a request of `windlass_core::requests`, call [`crate::random::ports::send`], which
//! chooses the port and checks that a refused request changes nothing. Then add the equivalent HTTP request
//! to `ports/routes.rs`. Read-only routes need no generator, because they are taken from the server's route
//! table.

mod amqp;
mod amqp_consumers;
mod backup;
mod budgets;
mod burst;
mod faktory;
mod length;
mod namespaces;
mod operations;
mod producers;
mod reads;
mod retention;
mod routing;
mod settings;
mod steps;
pub(crate) mod streams;
mod updates;
mod workers;
mod workflows;

use anyhow::Result;

pub(crate) use self::retention::check as check_retention;
pub(crate) use self::workflows::run_jobs;
use crate::random::dice::Dice;
use crate::random::ledger::Ledger;
use crate::random::ports::amqp::AmqpClient;
use crate::random::tester::RandomTester;

/// The name prefix of the queues in large fan-outs.
pub(crate) const FAN_PREFIX: &str = "fan.";

type Generator = fn(&mut RandomTester) -> Result<()>;

/// A set of request generators that a round enables or disables together.
pub(crate) struct Feature {
    pub(crate) name: &'static str,
    /// The probability that a round uses this feature.
    pub(crate) chance: f64,
    /// The generators, each with its weight.
    pub(crate) generators: &'static [(usize, Generator)],
}

impl Feature {
    pub(crate) fn choose(&self, dice: &mut Dice) -> Generator {
        let weighted = self.generators.iter().flat_map(|(weight, it)| std::iter::repeat_n(*it, *weight));
        dice.pick(&weighted.collect::<Vec<_>>())
    }
}

pub(crate) const FEATURES: &[Feature] = &[
    Feature { name: "enqueue", chance: 1.0, generators: &[(5, producers::enqueue), (1, faktory::push)] },
    Feature { name: "publish", chance: 0.6, generators: &[(1, producers::publish), (2, amqp::publish)] },
    Feature {
        name: "jobs",
        chance: 0.4,
        generators: &[(3, operations::act_on_jobs), (1, operations::act_on_dead), (2, operations::bulk)],
    },
    Feature {
        name: "updates",
        chance: 0.4,
        generators: &[
            (4, updates::update),
            (2, updates::reset_attempts),
            (1, updates::find),
            (1, updates::copy),
        ],
    },
    Feature {
        name: "queues",
        chance: 0.3,
        generators: &[(2, operations::pause), (1, operations::delete_queue), (4, operations::limits)],
    },
    Feature {
        name: "length",
        chance: 0.25,
        generators: &[
            (3, length::set_limits),
            (1, length::purge),
            (2, settings::change),
            (1, settings::change_defaults),
        ],
    },
    Feature { name: "retention", chance: 0.3, generators: &[(1, retention::change)] },
    Feature {
        name: "schedules",
        chance: 0.25,
        generators: &[(1, operations::put_schedule), (1, operations::act_on_schedule)],
    },
    Feature { name: "tokens", chance: 0.2, generators: &[(3, operations::tokens), (1, reads::sign_in)] },
    Feature {
        name: "reads",
        chance: 0.3,
        generators: &[(2, reads::http), (1, reads::native), (1, reads::annotate)],
    },
    Feature {
        name: "routing",
        chance: 0.5,
        generators: &[
            (2, routing::exchange),
            (3, routing::bind),
            (2, routing::subscribe),
            (1, routing::fan_out),
            (1, routing::import),
        ],
    },
    Feature {
        name: "events",
        chance: 0.4,
        generators: &[(1, routing::events), (1, routing::listen_to_events)],
    },
    Feature {
        name: "AMQP topology",
        chance: 0.5,
        generators: &[
            (6, amqp::declare_queue),
            (2, amqp::exchange),
            (3, amqp::bind),
            (1, amqp::remove),
            (1, amqp::rare),
        ],
    },
    Feature {
        name: "AMQP consumers",
        chance: 0.5,
        generators: &[
            (3, amqp_consumers::consume),
            (1, amqp_consumers::get),
            (3, amqp_consumers::settle),
            (2, amqp_consumers::leave),
        ],
    },
    Feature {
        name: "native workers",
        chance: 0.35,
        generators: &[(2, workers::connect), (4, workers::report), (2, workers::leave)],
    },
    Feature {
        name: "HTTP workers",
        chance: 0.35,
        generators: &[
            (3, workers::fetch),
            (4, workers::report_over_http),
            (2, workers::report_many_over_http),
            (1, workers::leave_over_http),
        ],
    },
    Feature { name: "Faktory", chance: 0.25, generators: &[(2, faktory::work), (1, faktory::administer)] },
    Feature { name: "backups", chance: 0.15, generators: &[(1, backup::backup)] },
    Feature {
        name: "drains",
        chance: 0.1,
        generators: &[(2, operations::drain), (1, operations::maintenance)],
    },
    Feature { name: "restarts", chance: 0.4, generators: &[(1, producers::restart)] },
    Feature {
        name: "namespaces",
        chance: 0.3,
        generators: &[(3, namespaces::manage), (1, namespaces::cluster_token), (1, namespaces::restore)],
    },
    Feature {
        name: "workflows",
        chance: 0.6,
        generators: &[
            (3, workflows::start),
            (3, workflows::work),
            (2, workflows::steer),
            (1, workflows::read),
            (1, workflows::signal),
        ],
    },
    Feature {
        name: "batches",
        chance: 0.4,
        generators: &[(4, workflows::add), (2, workflows::close), (2, workflows::work)],
    },
    Feature {
        name: "streams",
        chance: 0.5,
        generators: &[
            (3, streams::put),
            (3, streams::publish_many),
            (2, streams::subscribe),
            (2, streams::consume),
            (1, streams::delete),
        ],
    },
    Feature {
        name: "steps",
        chance: 0.5,
        generators: &[
            (2, steps::run_handler),
            (1, steps::signal),
            (1, steps::steer),
            (1, budgets::change),
            (1, budgets::draw),
        ],
    },
];

/// The client connections that stay open between test steps, and the jobs that they hold.
#[derive(Default)]
pub(crate) struct Sessions {
    amqp: Vec<AmqpClient>,
    native: Vec<workers::NativeWorker>,
    http: Vec<workers::HttpWorker>,
    faktory: Vec<faktory::Reservation>,
}

impl Sessions {
    /// Drops the AMQP connections. Workers of the other protocols keep their leases across a restart.
    pub(crate) fn disconnect(&mut self, ledger: &mut Ledger) -> Result<()> {
        self.amqp.drain(..).try_for_each(|client| amqp::drop_client(client, ledger))
    }
}

/// Ends the sessions of all clients.
pub(crate) fn end_sessions(tester: &mut RandomTester) -> Result<()> {
    while !tester.sessions.amqp.is_empty() {
        amqp_consumers::leave(tester)?;
    }
    while !tester.sessions.native.is_empty() {
        workers::leave(tester)?;
    }
    while !tester.sessions.http.is_empty() {
        workers::leave_over_http(tester)?;
    }
    faktory::fail_all(tester)
}
