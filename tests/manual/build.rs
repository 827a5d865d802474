//! Turns the Rust programs of the guides, the README and the last release into modules, and writes functions
//! that run one by name.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const ROOT: &str = "../..";

/// The name and the source of a program.
type Program = (String, String);

fn main() -> Result<(), Box<dyn Error>> {
    for input in ["docs/guides", "README.md", "tests/releases"] {
        println!("cargo::rerun-if-changed={ROOT}/{input}");
    }
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("guides.rs"), modules(&current_programs()?, ""))?;

    let releases = fs::read_to_string(Path::new(ROOT).join("tests/releases"))?;
    let released = released_modules(releases.lines().next().unwrap_or_default()).unwrap_or_else(|| {
        // A copy without the history must still build. The missing file makes cargo try again next time.
        println!("cargo::rerun-if-changed=the-last-release-is-missing");
        modules(&[], "")
    });
    Ok(fs::write(out.join("released.rs"), released)?)
}

fn current_programs() -> Result<Vec<Program>, Box<dyn Error>> {
    let mut programs = Vec::from_iter(readme(&fs::read_to_string(Path::new(ROOT).join("README.md"))?));
    for entry in fs::read_dir(Path::new(ROOT).join("docs/guides"))? {
        let path = entry?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        programs.extend(block(&fs::read_to_string(&path)?, "```rust\n").map(|code| (name, code.to_owned())));
    }
    programs.sort();
    Ok(programs)
}

fn released_modules(commit: &str) -> Option<String> {
    let show = |path: &str| git(&["show", &format!("{commit}:{path}")]);
    let mut programs = vec![readme(&show("README.md")?)?];
    let files = git(&["ls-tree", "--name-only", &format!("{commit}:examples")])?;
    for name in files.lines().filter_map(|file| file.strip_suffix(".rs")) {
        programs.push((name.to_owned(), show(&format!("examples/{name}.rs"))?));
    }
    let helpers = show("examples/src/lib.rs")?;
    let modules = modules(&programs, "use super::windlass_examples;\n");
    Some(format!("mod windlass_examples {{\n{helpers}}}\n{modules}"))
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").current_dir(ROOT).args(arguments).output().ok()?;
    String::from_utf8(output.stdout).ok().filter(|_| output.status.success())
}

/// Returns the README's program with the address of the test's server, which cannot use a fixed port.
fn readme(page: &str) -> Option<Program> {
    let address = r#"&*std::env::var("WINDLASS_SERVER").expect("the test sets it").leak()"#;
    Some(("readme".to_owned(), block(page, "```rust,no_run\n")?.replace("\"127.0.0.1:7421\"", address)))
}

fn block<'a>(page: &'a str, fence: &str) -> Option<&'a str> {
    Some(page.split_once(fence)?.1.split_once("```")?.0)
}

/// Returns a module for each program, and the function `run_program`. A program without `main` is a test.
fn modules(programs: &[Program], imports: &str) -> String {
    let (mut modules, mut arms) = (Vec::new(), Vec::new());
    for (name, code) in programs {
        let module = name.replace('-', "_");
        if code.contains("fn main()") {
            let code = code.replace("async fn main()", "pub(super) async fn main()");
            modules.push(format!("mod {module} {{\n{code}{imports}}}\n"));
            arms.push(format!("{name:?} => Some(std::process::Termination::report({module}::main())),\n"));
        } else {
            modules.push(format!("#[cfg(test)]\nmod {module} {{\n{code}}}\n"));
        }
    }
    let (modules, arms) = (modules.concat(), arms.concat());
    let signature = "pub(crate) fn run_program(name: &str) -> Option<std::process::ExitCode>";
    format!("{modules}{signature} {{ match name {{\n{arms}_ => None }} }}")
}
