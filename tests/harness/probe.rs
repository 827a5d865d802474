//! Checks that the machine has what a test needs, such as a tool or root privileges. If not, the test is
//! [skipped](crate::skip).

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Result, bail};

/// The reason why a test was not run. It is returned as an error, so that `?` ends the test.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct Skip(pub String);

/// Directories of system tools that are usually not in a normal user's `PATH`.
const SYSTEM_DIRS: [&str; 2] = ["/usr/sbin", "/sbin"];

/// Ends the test as skipped.
///
/// # Errors
/// Always returns a [`Skip`] error.
pub fn skip(reason: impl Into<String>) -> Result<()> {
    Err(Skip(reason.into()).into())
}

/// Returns whether a command is installed.
pub fn has(tool: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let listed = std::env::split_paths(&path).any(|dir| dir.join(tool).is_file());
    listed || SYSTEM_DIRS.iter().any(|dir| Path::new(dir).join(tool).is_file())
}

/// Checks that tools are installed. Each entry is a tool and the package that provides it.
///
/// # Errors
/// Returns a [`Skip`] if a tool is missing.
pub fn tools(wanted: &[(&str, &str)]) -> Result<()> {
    for (tool, package) in wanted {
        if !has(tool) {
            skip(format!("{tool} is missing; install {package}"))?;
        }
    }
    Ok(())
}

/// Checks that the test runs as root.
///
/// # Errors
/// Returns a [`Skip`] error if the test is not running as root.
pub fn root() -> Result<()> {
    if rustix::process::geteuid().is_root() { Ok(()) } else { skip("this needs root") }
}

/// Runs a program and waits for it to exit.
///
/// # Errors
/// Fails if the program fails. The error contains the program's stderr.
pub fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let place = SYSTEM_DIRS.iter().map(|dir| Path::new(dir).join(program)).find(|place| place.is_file());
    let place = place.unwrap_or_else(|| program.into());
    let output = Command::new(place).args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|error| anyhow::anyhow!("{program}: {error}"))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        bail!("{program} {}: {}", arguments.join(" "), said.trim());
    }
    Ok(())
}
