//! Checks that the generators send every request that the server supports.
//!
//! The list of requests is read from the server's tables and source files. The clients in
//! [`crate::random::ports`] record the requests that they send. An HTTP or native request does not count if
//! the server refuses it.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use windlass_dashboard::ROUTES;

use crate::random::dice::{Dice, Sizes};
use crate::random::generators::FEATURES;
use crate::random::node::Nodes;
use crate::random::ports::amqp::METHODS;
use crate::random::tester::RandomTester;

/// The maximum number of passes over the generators. The test ends as soon as every request has been sent.
const PASSES_MAX: u64 = 150;

/// Extracts the variant names of the enum `name` from source code.
fn variants(source: &'static str, name: &str) -> Vec<&'static str> {
    let body = source.split_once(&format!("pub enum {name} {{")).map_or("", |(_, body)| body);
    let lines = body.lines().take_while(|line| *line != "}").filter_map(|line| line.strip_prefix("    "));
    let names = lines.filter(|line| line.starts_with(char::is_uppercase));
    names.filter_map(|line| line.split(|c: char| !c.is_alphanumeric()).next()).collect()
}

/// Extracts the names of the requests from the table of operations.
fn operations(source: &'static str) -> Vec<&'static str> {
    let rows = source.lines().take_while(|line| *line != "    rights {");
    let rows = rows
        .filter_map(|line| line.strip_prefix("        "))
        .filter(|line| line.starts_with(char::is_uppercase));
    rows.filter_map(|line| line.split([':', ' ']).next()).collect()
}

/// Extracts the string literals in `match` patterns from source code.
fn matched_texts(source: &'static str) -> Vec<&'static str> {
    let patterns = source.lines().filter_map(|line| Some(line.trim().split_once(" =>")?.0));
    patterns
        .filter(|text| text.starts_with('"'))
        .flat_map(|text| text.split('"').skip(1).step_by(2))
        .collect()
}

fn requests_of_the_product() -> Result<BTreeSet<String>> {
    let lists = [
        ("native", operations(include_str!("../../../core/protocol/src/requests/ops/table.rs"))),
        ("frame", variants(include_str!("../../../core/protocol/src/wire/message.rs"), "ClientFrame")),
        ("button", matched_texts(include_str!("../../../dashboard/src/forms/action.rs"))),
        ("Faktory", matched_texts(include_str!("../../../scheduler/faktory/src/parse.rs"))),
        ("AMQP", METHODS.iter().map(|(_, name)| *name).collect()),
    ];
    // This route table is the source of the OpenAPI document, and also lists the dashboard's pages and forms.
    let mut all: BTreeSet<String> =
        ROUTES.iter().map(|route| format!("{} {}", route.verb.name(), route.path)).collect();
    for (port, names) in lists {
        ensure!(names.len() >= 10, "the source of the {port} requests may have moved: found only {names:?}");
        all.extend(names.iter().map(|name| format!("{port} {name}")));
    }
    Ok(all)
}

#[test]
#[ignore = "long"]
fn random_request_generators_cover_every_request_type() -> Result<()> {
    let all = requests_of_the_product()?;
    let mut tester = RandomTester::new(Nodes::single()?)?;
    tester.seeks_coverage = true;
    let generators = FEATURES.iter().filter(|feature| feature.name != "restarts");
    let generators = generators.flat_map(|feature| feature.generators);
    let generators: Vec<_> = generators.flat_map(|(weight, it)| std::iter::repeat_n(*it, *weight)).collect();
    let mut run = || {
        for pass in 0..PASSES_MAX {
            tester.begin_round(Sizes::SMALL);
            for (step, generate) in (0..).zip(&generators) {
                tester.begin_step(Dice::new([u64::MAX, pass, step]));
                generate(&mut tester)?;
            }
            println!("after pass {pass}, these requests are missing: {:?}", &all - &tester.covered);
            if all.is_subset(&tester.covered) {
                println!("all {} requests were generated in {} passes", all.len(), pass + 1);
                break;
            }
        }
        anyhow::Ok(())
    };
    run().map_err(|error| tester.explain(&error))?;
    let missing = &all - &tester.covered;
    ensure!(missing.is_empty(), "add generators in tests/failures/random/generators for {missing:#?}");
    Ok(())
}
