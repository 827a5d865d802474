//! Tests programs that use Nameko, Dramatiq and FastStream, the topology of NServiceBus, and the return
//! of dead letters.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use windlass_tests::clients::{ready, run, virtual_environment};
use windlass_tests::process::binary;

use super::{Python, server};

/// Nameko needs `pkg_resources`, which later versions of setuptools lack.
const FRAMEWORKS: [&str; 4] =
    ["nameko==2.14.1", "setuptools<80", "dramatiq[rabbitmq]==2.2.1", "faststream[rabbit]==0.7.8"];

fn run_script(mut python: Command, script: &str) -> Result<()> {
    let data = tempfile::tempdir()?;
    let (mut server, port) = server(data.path())?;
    python.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("protocols/amqp/clients").join(script));
    python.env("BROKER", format!("amqp://guest:guest@127.0.0.1:{port}/"));
    run(python.env("WINDLASS", binary()).env("WINDLASS_SERVER", server.address()))?;
    server.stop()
}

#[test]
#[ignore = "installs third-party clients"]
fn nameko_dramatiq_and_faststream_run_unchanged() -> Result<()> {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("amqp-frameworks");
    let Some(python) = ready("the AMQP frameworks", virtual_environment(&dir, &FRAMEWORKS)) else {
        return Ok(());
    };
    let scripts = ["with_nameko.py", "with_dramatiq.py", "with_faststream.py"];
    scripts.into_iter().try_for_each(|script| run_script(Command::new(&python), script))
}

#[test]
#[ignore = "installs third-party clients"]
fn dead_letters_return_to_their_queues_in_order_and_within_limits() -> Result<()> {
    let Some(python) = Python::prepare() else { return Ok(()) };
    run_script(python.command(), "with_returns.py")
}

#[test]
#[ignore = "installs third-party clients"]
fn delayed_messages_pass_through_the_topology_of_nservicebus() -> Result<()> {
    let Some(python) = Python::prepare() else { return Ok(()) };
    run_script(python.command(), "with_nservicebus.py")
}
