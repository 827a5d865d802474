//! This module prints the results of `doctor` and `store check`, one line per check.

use serde_json::{Value, json};

use crate::cli::error::CliError;
use crate::cli::keys;
use crate::cli::output::Output;
use crate::store::cipher::Fingerprints;

/// Result of one check.
pub(in crate::cli) struct Finding {
    pub(in crate::cli) name: &'static str,
    pub(in crate::cli) ok: bool,
    pub(in crate::cli) detail: String,
    /// Advice for a failed check. Empty if the check passed or `detail` already contains the advice.
    pub(in crate::cli) advice: &'static str,
}

impl Finding {
    /// Names the keys that the data needs, if any.
    pub(in crate::cli) fn of_keys(in_use: &Fingerprints) -> Option<Finding> {
        keys::describe(in_use).map(|detail| Finding { name: "encryption", ok: true, detail, advice: "" })
    }

    pub(in crate::cli) fn json(&self) -> Value {
        json!({ "name": self.name, "ok": self.ok, "detail": self.detail, "advice": self.advice })
    }

    pub(in crate::cli) fn print(&self, out: Output) -> Result<(), CliError> {
        let verdict = if self.ok { out.paint(32, "ok  ") } else { out.paint(31, "FAIL") };
        out.line(format!("{verdict}  {:<10} {}", self.name, self.detail))?;
        if self.advice.is_empty() {
            return Ok(());
        }
        out.line(format!("      {:<10} → {}", "", self.advice))
    }
}
