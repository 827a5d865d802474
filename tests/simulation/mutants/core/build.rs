//! Copies the core's sources into the build directory and injects the bugs from `src/plants.rs` into the
//! copy. The protocol crate becomes the module `protocol` of the copy, because it has some rules too.
//!
//! The core itself is never modified. Whitespace is ignored when searching for the text to replace. If that
//! text does not occur exactly once in its file, the bug is skipped and listed in `stale.rs`, which fails the
//! test `source_text_that_each_injected_bug_replaces_still_exists`.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{env, fs};

#[path = "src/plants.rs"]
mod plants;

use plants::Plant;

/// The placeholder that an injected bug uses in its code. It is replaced with a check of whether that bug is
/// enabled.
const SWITCH: &str = "PLANTED";
/// The sources of the protocol crate, relative to those of the core.
const PROTOCOL: &str = "../protocol/src";

fn main() {
    let here = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets CARGO_MANIFEST_DIR"));
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR")).join("src");
    let core = here.join("../../../../core/src");
    println!("cargo::rerun-if-changed={}", core.join("..").display());
    println!("cargo::rerun-if-changed=src");
    println!("cargo::rerun-if-changed=build.rs");
    copy(&core, &out, ("windlass_protocol::", "crate::protocol::"));
    copy(&core.join(PROTOCOL), &out.join(PROTOCOL), ("crate::", "crate::protocol::"));
    let plants = plants::all();
    let stale: Vec<String> = plants
        .iter()
        .enumerate()
        .filter_map(|(number, plant)| set(&core, &out, number, plant).err())
        .collect();
    fs::write(out.join("stale.rs"), format!("&{stale:?}")).expect("stale.rs can be written");
    root(&out.join("lib.rs"), &out.join(PROTOCOL).join("lib.rs"));
}

/// Copies a folder of sources, and replaces the beginning of some paths in them.
fn copy(from: &Path, to: &Path, (old, new): (&str, &str)) {
    fs::create_dir_all(to).expect("the output directory can be created");
    for entry in fs::read_dir(from).expect("the core's sources can be listed") {
        let path = entry.expect("a readable entry").path();
        let copied = to.join(path.file_name().expect("an entry has a name"));
        if path.is_dir() {
            copy(&path, &copied, (old, new));
        } else {
            // Disable the core's unit tests in the copy.
            let text = fs::read_to_string(&path)
                .expect("the source file is UTF-8")
                .replace(old, new)
                .replace("#[cfg(test)]", "#[cfg(any())]");
            fs::write(&copied, text).expect("the copy can be written");
        }
    }
}

/// Injects one bug into the copy.
fn set(core: &Path, out: &Path, number: usize, plant: &Plant) -> Result<(), String> {
    let name = plant.name;
    let wrong = |text: &str| Err(format!("injected bug {name}: {text}"));
    if plant.edits.iter().all(|edit| !edit.plant.contains(SWITCH)) {
        return wrong("no edit contains PLANTED, so the bug would always be enabled");
    }
    if plant.caught_by.is_empty() || !plant.bug.ends_with('.') {
        return wrong("`bug` must be a sentence and `caught_by` must not be empty");
    }
    let switch = format!("crate::planted::on({number})");
    let mut changed: Vec<(PathBuf, String)> = Vec::new();
    for edit in plant.edits {
        let original = fs::read_to_string(core.join(edit.file)).unwrap_or_default();
        if places(&original, edit.find).len() != 1 {
            return Err(format!(
                "injected bug {name}: this text does not occur exactly once in core/src/{}; update `find`:\n{}",
                edit.file, edit.find
            ));
        }
        let path = out.join(edit.file);
        let earlier =
            changed.iter().position(|(other, _)| *other == path).map(|at| changed.swap_remove(at).1);
        let mut text = match earlier {
            Some(text) => text,
            None => fs::read_to_string(&path).map_err(|e| format!("{}: {e}", path.display()))?,
        };
        let [place] = &places(&text, edit.find)[..] else {
            return Err(format!("injected bug {name}: it overlaps another one in core/src/{}", edit.file));
        };
        text.replace_range(place.clone(), &edit.plant.replace(SWITCH, &switch));
        changed.push((path, text));
    }
    for (path, text) in changed {
        fs::write(&path, text).map_err(|e| format!("{}: {e}", path.display()))?;
    }
    Ok(())
}

/// Returns the byte ranges at which `find` occurs in `text`, ignoring whitespace.
fn places(text: &str, find: &str) -> Vec<Range<usize>> {
    let solid = |text: &str| -> Vec<(usize, char)> {
        text.char_indices().filter(|(_, character)| !character.is_whitespace()).collect()
    };
    let (text, find) = (solid(text), solid(find));
    text.windows(find.len().max(1))
        .filter(|window| window.iter().map(|(_, c)| c).eq(find.iter().map(|(_, c)| c)))
        .map(|window| window[0].0..window[window.len() - 1].0 + window[window.len() - 1].1.len_utf8())
        .collect()
}

/// Removes inner doc comments and inner attributes from the crate root, because `include!` does not allow
/// them, and declares the module `protocol`.
fn root(path: &Path, protocol: &Path) {
    let text = fs::read_to_string(path).expect("the crate root can be read");
    let kept: Vec<&str> =
        text.lines().filter(|line| !line.starts_with("//!") && !line.starts_with("#![")).collect();
    fs::write(path, format!("{}\n#[path = {protocol:?}]\npub mod protocol;\n", kept.join("\n")))
        .expect("the crate root can be written");
}
