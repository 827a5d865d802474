//! Turns the Rust block of each guide into a module, and writes a function that runs one by name.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::{env, fs};

const GUIDES: &str = "../../docs/guides";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed={GUIDES}");
    let (mut modules, mut arms) = (String::new(), String::new());
    let mut paths =
        fs::read_dir(GUIDES)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    paths.sort();
    for path in paths {
        let page = fs::read_to_string(&path)?;
        let Some((code, _)) = page.split_once("```rust\n").and_then(|(_, rest)| rest.split_once("```"))
        else {
            continue;
        };
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let module = name.replace('-', "_");
        if code.contains("fn main()") {
            writeln!(
                modules,
                "mod {module} {{\n{}}}",
                code.replace("async fn main()", "pub(super) async fn main()")
            )?;
            writeln!(arms, "{name:?} => {module}::main().report(),")?;
        } else {
            writeln!(modules, "#[cfg(test)]\nmod {module} {{\n{code}}}")?;
        }
    }
    let run = format!(
        "fn run_guide(name: &str) -> Option<ExitCode> {{ Some(match name {{\n{arms}_ => return None }}) }}"
    );
    fs::write(PathBuf::from(env::var("OUT_DIR")?).join("guides.rs"), modules + &run)?;
    Ok(())
}
