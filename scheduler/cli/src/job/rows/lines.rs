//! Selects the lines of a file that become jobs.

/// The flags that select a range of lines. A row belongs to the line in which it begins.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub(crate) struct Lines {
    /// Skip the rows before this line, for example to continue an interrupted command
    #[arg(long, value_name = "N", requires = "rows")]
    pub(super) from_line: Option<u64>,
    /// Skip the rows after this line, such as totals and notes
    #[arg(long, value_name = "N", requires = "rows")]
    pub(super) to_line: Option<u64>,
}

impl Lines {
    pub(super) fn is_limited(self) -> bool {
        self.from_line.is_some() || self.to_line.is_some()
    }

    pub(super) fn begins_after(self, line: u64) -> bool {
        self.from_line.is_some_and(|first| line < first)
    }

    pub(super) fn ends_before(self, line: u64) -> bool {
        self.to_line.is_some_and(|last| last < line)
    }
}
