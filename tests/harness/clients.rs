//! Runs the single-file clients in `examples/clients`. If their interpreter is missing, the test is skipped.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// Returns the root directory of the repository.
pub fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
}

/// Unwraps the result `prepared`. If it is an error, calls [`skip`](crate::skip) and returns `None`.
pub fn ready<T>(what: &str, prepared: Result<T>) -> Option<T> {
    prepared.inspect_err(|error| crate::skip(format_args!("{what}: {error:#}"))).ok()
}

/// Runs a command and returns its stdout and stderr.
///
/// # Errors
/// Fails if the command cannot be started or fails. The error contains its output.
pub fn run(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output().context("cannot start the command")?;
    let said =
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{:?} exited with {}: {said}", command.get_program(), output.status);
    Ok(said)
}

/// Creates a Python virtual environment with packages from PyPI, and returns its interpreter.
///
/// # Errors
/// Fails if there is no Python with pip 22.3 or later, or if the packages cannot be installed.
pub fn virtual_environment(dir: &Path, packages: &[&str]) -> Result<PathBuf> {
    // Use the system's pip, because installing pip would take longer than installing the packages.
    run(Command::new("python3").args(["-m", "venv", "--clear", "--without-pip"]).arg(dir))?;
    let python = dir.join("bin/python");
    run(pip(&python).args(["install", "--quiet", "--no-compile"]).args(packages))?;
    Ok(python)
}

/// Returns a command that runs the system's pip for the interpreter of a virtual environment.
pub fn pip(python: &Path) -> Command {
    let mut pip = Command::new("python3");
    pip.args(["-m", "pip", "--python"]).arg(python);
    pip
}

/// Returns whether the command runs successfully. If not, calls [`skip`](crate::skip).
pub fn has(program: &str, args: &[&str]) -> bool {
    has_version(program, args, program)
}

/// Like [`has`], where `needed` names what the user has to install.
fn has_version(program: &str, args: &[&str], needed: &str) -> bool {
    let there = Command::new(program).args(args).output().is_ok_and(|output| output.status.success());
    if !there {
        crate::skip(format_args!("this test needs {needed}"));
    }
    there
}

/// Returns a Python command that writes no bytecode files, and the directory of the Python client.
pub fn python() -> Option<(Command, PathBuf)> {
    let mut python = Command::new("python3");
    python.arg("-B");
    has("python3", &["--version"]).then(|| (python, root().join("examples/clients")))
}

/// Returns a Node command and the path of the TypeScript client. Node 22.6 and later can strip the types. For
/// older versions, set `WINDLASS_TS_CLIENT` to the compiled file.
pub fn node() -> Option<(Command, PathBuf)> {
    let strip = "--experimental-strip-types";
    let compiled = std::env::var_os("WINDLASS_TS_CLIENT").map(PathBuf::from);
    let args: &[&str] = if compiled.is_some() { &["--version"] } else { &[strip, "--version"] };
    let mut node = Command::new("node");
    if compiled.is_none() {
        node.args([strip, "--no-warnings"]);
    }
    let client = compiled.unwrap_or_else(|| root().join("examples/clients/windlass.ts"));
    has_version("node", args, "Node 22.6 or later").then_some((node, client))
}
