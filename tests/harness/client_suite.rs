//! Builds the test suites that third-party Rust clients ship in their crates, as tests of the package
//! `tests/protocols/client_suites`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::clients::{root, run};

/// A temporary copy of the package `tests/protocols/client_suites`, to which the tests of third-party clients
/// have been added.
#[derive(Debug)]
pub struct ClientSuite {
    package: PathBuf,
    target: PathBuf,
}

impl ClientSuite {
    /// Creates a copy called `name` under `scratch`. `clients` are packages with their versions, such as
    /// `lapin-4.13.0`. Copies under the same directory share their compiled dependencies.
    ///
    /// # Errors
    /// Fails if the packages cannot be fetched or copied.
    pub fn prepare(scratch: &str, name: &str, clients: &[&str]) -> Result<ClientSuite> {
        let dir = Path::new(scratch).join("client-suites");
        let suite = ClientSuite { package: dir.join(name), target: dir.join("target") };
        if suite.package.exists() {
            std::fs::remove_dir_all(&suite.package)?;
        }
        std::fs::create_dir_all(&dir)?;
        run(Command::new("cp")
            .arg("-r")
            .arg(root().join("tests/protocols/client_suites"))
            .arg(&suite.package))?;
        run(&mut suite.cargo("fetch"))?;
        for client in clients {
            run(Command::new("cp").arg("-r").arg(unpacked(client)?.join("tests")).arg(&suite.package))?;
        }
        Ok(suite)
    }

    /// Rewrites a file below `tests/` of the copy.
    ///
    /// # Errors
    /// Fails if the file cannot be read or written, or `change` fails.
    pub fn edit(&self, file: &str, change: impl FnOnce(&str) -> Result<String>) -> Result<()> {
        let path = self.package.join("tests").join(file);
        Ok(std::fs::write(&path, change(&std::fs::read_to_string(&path)?)?)?)
    }

    /// Adds the test binary `name`, which includes `programs` as modules, so that their shared code is
    /// compiled and linked only once.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn join(&self, name: &str, programs: &[&str]) -> Result<()> {
        // `#[path]` makes each test program look for its submodules in the same directory as when it was a
        // crate root.
        let modules = programs.iter().map(|program| format!("#[path = \"{program}.rs\"] mod {program};\n"));
        Ok(std::fs::write(self.package.join(format!("tests/{name}.rs")), modules.collect::<String>())?)
    }

    /// Returns the `cargo test` command for one test binary.
    pub fn test(&self, program: &str) -> Command {
        let mut cargo = self.cargo("test");
        cargo.args(["--test", program]);
        cargo
    }

    fn cargo(&self, command: &str) -> Command {
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo.args([command, "--locked"]).current_dir(&self.package).env("CARGO_TARGET_DIR", &self.target);
        cargo
    }
}

/// Returns the directory into which cargo has unpacked a package.
fn unpacked(package: &str) -> Result<PathBuf> {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cargo")));
    let sources = home.context("neither CARGO_HOME nor HOME is set")?.join("registry/src");
    for registry in std::fs::read_dir(&sources)? {
        let package = registry?.path().join(package);
        if package.is_dir() {
            return Ok(package);
        }
    }
    bail!("{package} was not found in {}", sources.display())
}
