//! The clients of one file each, `examples/clients`, as tests start them. A machine without the language says that the test is skipped; CI
//! sets `WINDLASS_REQUIRE_CLIENTS`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// The top of the repository.
#[must_use]
pub fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
}

/// Whether clients must be there.
fn required() -> bool {
    std::env::var_os("WINDLASS_REQUIRE_CLIENTS").is_some()
}

/// What was prepared, or `None` with the reason on the output.
///
/// # Panics
/// Where clients are required.
#[must_use]
pub fn ready<T>(what: &str, prepared: Result<T>) -> Option<T> {
    match prepared {
        Ok(prepared) => Some(prepared),
        Err(error) if required() => panic!("{what}: {error:#}"),
        Err(error) => {
            println!("SKIP({what}): {error:#}");
            None
        }
    }
}

/// Runs a command to its end and returns its output.
///
/// # Errors
/// The output of a command that fails.
pub fn run(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output().context("it cannot be started")?;
    let said =
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{:?} ended with {}: {said}", command.get_program(), output.status);
    Ok(said)
}

/// Makes a virtual environment of Python with packages from PyPI, and returns its interpreter.
///
/// # Errors
/// There is no Python with pip 22.3 or later, or the packages cannot be installed.
pub fn virtual_environment(dir: &Path, packages: &[&str]) -> Result<PathBuf> {
    // A pip of its own would take longer to install than the packages.
    run(Command::new("python3").args(["-m", "venv", "--clear", "--without-pip"]).arg(dir))?;
    let python = dir.join("bin/python");
    run(pip(&python).args(["install", "--quiet", "--no-compile"]).args(packages))?;
    Ok(python)
}

/// The machine's pip, for the interpreter of a virtual environment.
#[must_use]
pub fn pip(python: &Path) -> Command {
    let mut pip = Command::new("python3");
    pip.args(["-m", "pip", "--python"]).arg(python);
    pip
}

/// Whether the command can be run; where it must be, that it cannot is a failure.
#[must_use]
pub fn has(program: &str, args: &[&str]) -> bool {
    let there = Command::new(program).args(args).output().is_ok_and(|output| output.status.success());
    assert!(there || !required(), "{program} {args:?} does not run here");
    if !there {
        eprintln!("SKIP({program} {args:?} does not run here)");
    }
    there
}

/// Python, which leaves no bytecode beside the sources, and the directory of the client.
#[must_use]
pub fn python() -> Option<(Command, PathBuf)> {
    let mut python = Command::new("python3");
    python.arg("-B");
    has("python3", &["--version"]).then(|| (python, root().join("examples/clients")))
}

/// Node, and the file of the client. Node takes the types off by itself from 22.6 on; for older ones `WINDLASS_TS_CLIENT` names the compiled
/// file.
#[must_use]
pub fn node() -> Option<(Command, PathBuf)> {
    let strip = "--experimental-strip-types";
    let compiled = std::env::var_os("WINDLASS_TS_CLIENT").map(PathBuf::from);
    let args: &[&str] = if compiled.is_some() { &["--version"] } else { &[strip, "--version"] };
    let mut node = Command::new("node");
    if compiled.is_none() {
        node.args([strip, "--no-warnings"]);
    }
    let client = compiled.unwrap_or_else(|| root().join("examples/clients/windlass.ts"));
    has("node", args).then_some((node, client))
}
