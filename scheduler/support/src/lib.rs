//! Process utilities that the server, its stores and the command line share: the log, files with
//! settings, and facts about the machine. The items may change in any version.

pub mod mutex;
pub mod privacy;
pub mod system;
pub mod telemetry;
pub mod text_file;
