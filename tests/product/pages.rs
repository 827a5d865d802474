//! Tests the pages and forms of the dashboard on a complete server, as a browser without scripts uses them.

mod edits;
mod facts;
mod routing;
mod sessions;
mod tour;
mod visitor;
