//! These tests run the built `windlass` binary against real servers on free ports, and check its exit codes
//! and its text and JSON output.

mod bench;
mod cluster;
mod config;
mod crontab;
mod dev;
mod docs;
mod doctor;
mod failures;
mod inputs;
mod jobs;
mod lifecycle;
mod messages;
mod namespaces;
mod operations;
mod questions;
mod queues;
mod restore;
mod retention;
mod rows;
mod secrets;
mod shell_worker;
mod support;
mod tokens;
mod topology;
mod updates;
mod warnings;
mod workflows;
