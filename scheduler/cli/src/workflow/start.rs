//! `windlass workflow start` starts the workflow in a file.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use windlass_protocol::limits;
use windlass_protocol::requests::{WorkflowOptions, WorkflowSpec, body, ops};

use super::wait;
use crate::connect::{ClientArgs, Server};
use crate::error::CliError;
use crate::output::{self, Output};
use crate::value;

/// The maximum size of a file. It is larger than that of a workflow, to leave room for indentation.
const FILE_BYTES_MAX: u64 = 4 * limits::WORKFLOW_BYTES_MAX as u64;

/// Arguments of `windlass workflow start`.
#[derive(Debug, clap::Args)]
#[command(before_help = r#"Examples:
  windlass workflow start order.json --name order-42 --wait=5m
  echo '{"nodes": {"a": {"kind": "fetch", "payload": "example.org"},
      "b": {"kind": "index", "after": ["a"]}}}' | windlass workflow start -"#)]
pub struct StartArgs {
    /// JSON file with the keys of the HTTP API, or - to read stdin
    #[arg(value_name = "FILE|-")]
    file: PathBuf,
    /// Name of the workflow; while a workflow with this name is kept, nothing is started
    /// [default: the name in the file, or else a random one]
    #[arg(long, value_parser = value::name)]
    name: Option<String>,
    /// Wait until the workflow stops running, like `workflow wait`; --wait=DURATION sets a timeout
    #[arg(long, value_name = "DURATION", num_args = 0..=1, require_equals = true, value_parser = value::duration)]
    wait: Option<Option<Duration>>,
}

/// Runs `windlass workflow start`.
pub(super) async fn run(args: StartArgs, client: &ClientArgs, out: Output) -> Result<(), CliError> {
    let is_stdin = args.file == Path::new("-");
    let source = if is_stdin { "stdin".to_owned() } else { args.file.display().to_string() };
    let spec = if is_stdin {
        read(std::io::stdin().lock())
    } else {
        File::open(&args.file).map_err(unreadable).and_then(read)
    };
    let (mut spec, options) = spec.map_err(|why| CliError::usage(format!("{source}: {why}")))?;
    spec.name = args.name.or(spec.name);
    let is_named = spec.name.is_some() || spec.parent.is_some();
    if !is_named {
        // The name lets the server recognise a resent request.
        spec.name = Some(crate::connect::new_id().to_string());
    }
    let server = Server::connect(client).await?;
    let mut started =
        server.call(ops::StartWorkflow { spec: Box::new(spec), options: Box::new(options) }).await?;
    started.duplicate &= is_named;
    if started.duplicate && !out.json {
        output::note(format!(
            "workflow {} already exists, so nothing was started; `workflow delete` frees its name",
            started.name
        ));
    }
    match args.wait {
        Some(timeout) => wait::one(&server, &started.name, timeout, out).await,
        None if out.json => out.json_value(&started),
        None => out.line(&started.name),
    }
}

fn read(source: impl Read) -> Result<(WorkflowSpec, WorkflowOptions), String> {
    let mut bytes = Vec::new();
    source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let most = output::bytes(FILE_BYTES_MAX);
        return Err(format!("the file is larger than {most}; store large data elsewhere, or use a batch"));
    }
    // The parser would report these two mistakes as those of an HTTP request.
    let text = windlass_protocol::text::utf8(&bytes).map_err(|error| format!("the text {error}"))?;
    if text.trim().is_empty() {
        return Err("the file is empty; write a JSON object with the key nodes".to_owned());
    }
    body::workflow_with_options(text.as_bytes(), value::now()).map_err(|error| error.to_string())
}

fn unreadable(error: std::io::Error) -> String {
    format!("{error}; check that it is a readable file")
}
