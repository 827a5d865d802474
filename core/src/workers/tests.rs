//! Tests the rules of the table of workers.
