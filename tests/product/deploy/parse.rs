//! Checks the syntax of the deployment files: JSON always, YAML if Python has a parser, and alerts if
//! `promtool` is installed. A skipped check prints a note.

use std::process::{Command, Output};

use crate::deploy::files::{self, root};
use crate::deploy::report;

/// Parses every document in the given files. Duplicate keys are errors, although most parsers accept them.
const READ_YAML: &str = r"
import sys, yaml
class Loader(yaml.SafeLoader): pass
def mapping(loader, node, deep=False):
    keys = [loader.construct_object(key, deep=True) for key, _ in node.value if key.tag != 'tag:yaml.org,2002:merge']
    twice = {str(key) for key in keys if keys.count(key) > 1}
    if twice: raise yaml.YAMLError('twice: ' + ', '.join(twice))
    loader.flatten_mapping(node)
    return yaml.SafeLoader.construct_mapping(loader, node, deep=True)
Loader.add_constructor('tag:yaml.org,2002:map', mapping)
failed = False
for path in sys.argv[1:]:
    try:
        if not list(yaml.load_all(open(path, encoding='utf-8'), Loader)): raise yaml.YAMLError('empty')
    except yaml.YAMLError as error:
        failed = True
        print(path, error)
sys.exit(1 if failed else 0)
";

#[test]
fn grafana_panels_have_queries_and_unique_ids_and_positions() {
    let text = files::read("deploy/grafana/windlass.json").text;
    let dashboard: serde_json::Value = serde_json::from_str(&text).expect("windlass.json is JSON");
    let panels = dashboard["panels"].as_array().expect("there are panels");
    assert!(panels.len() > 20, "{} panels", panels.len());
    let mut findings = Vec::new();
    for panel in panels {
        let name = panel["title"].as_str().unwrap_or("a panel without a title");
        let same = |key: &str| panels.iter().filter(|other| other[key] == panel[key]).count() > 1;
        if same("id") || same("gridPos") {
            findings.push(format!("{name}: another panel has the same id or position"));
        }
        let empty = panel["targets"].as_array().is_none_or(Vec::is_empty);
        if empty && panel["type"] != "row" {
            findings.push(format!("{name}: the panel has no query"));
        }
    }
    report(&findings);
}

#[test]
fn manifests_are_valid_yaml() {
    let here = try_run(Command::new("python3").args(["-c", "import yaml"]));
    if !here.is_some_and(|output| output.status.success()) {
        windlass_tests::skip("there is no python3 with yaml (apt-get install python3-yaml)");
        return;
    }
    let yaml =
        files::described().into_iter().filter(|file| file.ends_with(".yml") || file.ends_with(".yaml"));
    let paths: Vec<_> = yaml.map(|file| root().join(file.path)).collect();
    assert!(paths.len() > 8, "too few manifests were found");
    let read =
        try_run(Command::new("python3").args(["-c", READ_YAML]).args(paths)).expect("python3 can be started");
    assert!(read.status.success(), "\n{}{}", lossy(&read.stdout), lossy(&read.stderr));
}

#[test]
fn alert_rules_pass_their_promtool_tests() {
    let folder = root().join("deploy/prometheus");
    let Some(checked) =
        try_run(Command::new("promtool").args(["check", "rules", "alerts.yml"]).current_dir(&folder))
    else {
        windlass_tests::skip("there is no promtool (apt-get install prometheus)");
        return;
    };
    assert!(checked.status.success(), "{}{}", lossy(&checked.stdout), lossy(&checked.stderr));
    let tested =
        try_run(Command::new("promtool").args(["test", "rules", "alerts.test.yml"]).current_dir(&folder));
    let tested = tested.expect("promtool can be started");
    assert!(tested.status.success(), "{}{}", lossy(&tested.stdout), lossy(&tested.stderr));
}

/// Runs a program and returns its output, or `None` if it is not installed.
fn try_run(command: &mut Command) -> Option<Output> {
    command.output().ok()
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
