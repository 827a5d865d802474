//! `windlass queue hooks` shows, sets and removes the failure hooks of a queue.

use windlass_protocol::id::QueueName;
use windlass_protocol::requests::{SettingsChange, ops};

use crate::connect::Server;
use crate::error::CliError;
use crate::output::{Output, cell};
use crate::value;

/// Arguments of `windlass queue hooks`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass queue hooks orders
  windlass queue hooks orders --kind order --on-failure order.failed
  windlass queue hooks orders --kind order --on-failure none")]
pub struct HooksArgs {
    /// Name of the queue
    name: QueueName,
    /// The job kind whose hook is changed
    #[arg(long, value_parser = value::name, requires = "on_failure")]
    kind: Option<String>,
    /// The kind of the job that is enqueued when such a job becomes dead, is cancelled or expires
    #[arg(long, value_name = "KIND|none", value_parser = value::name, requires = "kind")]
    on_failure: Option<String>,
}

pub(super) async fn run(server: &Server, args: HooksArgs, out: Output) -> Result<(), CliError> {
    let HooksArgs { name: queue, kind, on_failure } = args;
    let server = server.about(format!("queue {queue}"));
    let report = match kind {
        Some(kind) => {
            let change = SettingsChange::hooks([(kind, on_failure.filter(|hook| hook != "none"))]);
            server.call(ops::ChangeQueueSettings { queue: queue.clone(), change }).await?
        }
        None => server.call(ops::GetQueueSettings { queue: queue.clone() }).await?,
    };
    let hooks = report.settings.on_failure;
    if out.json {
        return out.json_value(&serde_json::json!({ "on_failure": hooks }));
    }
    if hooks.is_empty() {
        return out.line(format!("queue {queue} has no failure hooks"));
    }
    let rows = hooks.iter().map(|(kind, hook)| vec![cell(kind).into(), cell(hook).into()]);
    out.table(&["KIND", "ON FAILURE"], rows.collect())
}
