//! Renders the facts about a node of a workflow, for the diagram and for the table below it.

use std::fmt::Write as _;

use windlass_protocol::failure::headline;
use windlass_protocol::job::header::WORKFLOW;
use windlass_protocol::requests::{EdgeKind, WorkflowNode, WorkflowNodeState, WorkflowView};
use windlass_protocol::time::Timestamp;

use crate::format::{self, encode, number};
use crate::i18n::Lang;
use crate::ui::{self, Html};

/// The maximum number of characters of a reason that are shown. The job's page has the whole error.
const REASON_CHARS_MAX: usize = 300;
/// The maximum number of dependencies that a row names.
const EDGES_SHOWN: usize = 3;

/// One node of a workflow.
pub(crate) struct NodeRow<'a> {
    pub(crate) lang: Lang,
    pub(crate) workflow: &'a WorkflowView,
    pub(crate) position: usize,
}

impl NodeRow<'_> {
    pub(crate) fn node(&self) -> &WorkflowNode {
        &self.workflow.nodes[self.position]
    }

    /// Returns the URL of the node's job, of the jobs of its batch, or else of its row in the table.
    pub(crate) fn address(&self) -> String {
        let (node, id) = (self.node(), self.workflow.id);
        match (&node.job, node.queues.first()) {
            (Some(job), Some(queue)) => format::job_address(queue, job),
            _ if node.batch.is_some() => {
                let filter = encode(&format!("header.{WORKFLOW}:{id}/{}/*", self.position));
                let state = if node.batch.is_some_and(|batch| batch.dead > 0) { "&state=dead" } else { "" };
                format!("/jobs?filter={filter}{state}")
            }
            _ => format!("/workflows/{id}#node-{}", self.position),
        }
    }

    /// Returns the URL that shows the node's results, if it can have any.
    pub(crate) fn results_address(&self) -> Option<String> {
        let node = self.node();
        let has_any =
            node.batch.map_or(node.state == WorkflowNodeState::Succeeded, |batch| batch.succeeded > 0);
        has_any.then(|| format!("/workflows/{}?node={}#results", self.workflow.id, self.position))
    }

    pub(crate) fn state(&self) -> Html {
        ui::label(self.node().state.name(), state_name(self.lang, self.node().state))
    }

    pub(crate) fn reason(&self) -> String {
        reason(self.lang, &self.node().reason)
    }

    /// Returns the name, state and reason in one line of plain text.
    pub(crate) fn summary(&self) -> String {
        let (node, reason) = (self.node(), self.reason());
        let parts = [node.name.as_str(), state_name(self.lang, node.state), &reason];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" · ")
    }

    pub(crate) fn took(&self) -> Html {
        let node = self.node();
        node.started_at.map_or(Html(String::new()), |start| took(self.lang, start, node.ended_at))
    }

    /// Returns how many jobs of a batch have ended. Empty for a single job.
    pub(crate) fn progress(&self) -> String {
        let batch = self.node().batch;
        batch
            .map(|all| format!("{} / {}", number(all.total - all.pending()), number(all.total)))
            .unwrap_or_default()
    }

    /// Renders the progress of a batch as a bar. Empty for a single job.
    pub(crate) fn bar(&self) -> Html {
        self.node().batch.map_or(Html(String::new()), |batch| {
            let parts =
                [("succeeded", batch.succeeded), ("dead", batch.dead), ("cancelled", batch.cancelled)];
            bar(&parts, batch.total)
        })
    }

    /// Renders the counts of a batch, and when jobs were last added if it is still open.
    pub(crate) fn batch(&self) -> Html {
        let Some(batch) = self.node().batch else { return Html(String::new()) };
        let mut parts = vec![self.lang.fill("workflows.ended", &[("count", &self.progress())])];
        for (key, count) in [("workflows.dead", batch.dead), ("workflows.cancelled", batch.cancelled)] {
            parts.extend((count > 0).then(|| self.lang.fill(key, &[("n", &number(count))])));
        }
        if batch.open && self.node().state == WorkflowNodeState::Running {
            parts.push(match batch.added_at {
                Some(at) => self.lang.fill("workflows.open_since", &[("time", &ui::ago(at).0)]),
                None => self.lang.t("workflows.open").to_owned(),
            });
        }
        Html(parts.join(" · "))
    }

    /// Names the first nodes that this one depends on.
    pub(crate) fn after(&self) -> String {
        let edges = &self.node().after;
        let named = edges.iter().take(EDGES_SHOWN).map(|edge| match edge.on {
            EdgeKind::Success | EdgeKind::FirstFailure => edge.node.clone(),
            EdgeKind::End => self.lang.fill("workflows.end_of", &[("name", &edge.node)]),
            EdgeKind::Death => self.lang.fill("workflows.death_of", &[("name", &edge.node)]),
        });
        let more = (edges.len() > EDGES_SHOWN).then(|| format!("+{}", edges.len() - EDGES_SHOWN));
        named.chain(more).collect::<Vec<_>>().join(", ")
    }
}

pub(crate) fn state_name(lang: Lang, state: WorkflowNodeState) -> &'static str {
    lang.t(&format!("state.{}", state.name()))
}

/// Shortens a reason to one line, and translates it if possible.
pub(in crate::pages) fn reason(lang: Lang, text: &str) -> String {
    // The server puts its own words before the error of a job, which may be a whole stack trace.
    let first_line = text.lines().next().unwrap_or_default();
    let ends = ["last error: ", " attempts: "].map(|words| first_line.find(words).map(|at| at + words.len()));
    let (prefix, error) = text.split_at(ends.into_iter().flatten().max().unwrap_or(0));
    let line = format::shortened(&format!("{prefix}{}", headline(error)), REASON_CHARS_MAX);
    lang.server_message(&line).unwrap_or(line)
}

/// Renders a duration, which keeps counting if there is no end yet.
pub(in crate::pages) fn took(lang: Lang, start: Timestamp, end: Option<Timestamp>) -> Html {
    end.map_or_else(|| ui::since(start), |end| Html(format::duration(lang, end.since_ms(start))))
}

/// Renders the shares of `total` as a bar, each in the colour of the state that it names.
pub(in crate::pages) fn bar(parts: &[(&str, u64)], total: u64) -> Html {
    // One dead job among a million must still be visible.
    let width = |count: u64| (format::float(count) / format::float(total.max(1)) * 100.0).max(2.0);
    let (mut rects, mut x) = (String::new(), 0.0_f64);
    for (state, count) in parts.iter().filter(|(_, count)| *count > 0) {
        let width = width(*count);
        let _ = write!(rects, "<rect class=\"{state}\" x=\"{x:.1}\" width=\"{width:.1}\" height=\"1\"/>");
        x += width;
    }
    Html(format!(
        "<svg class=\"shares\" viewBox=\"0 0 {:.1} 1\" preserveAspectRatio=\"none\" aria-hidden=\"true\">{rects}</svg>",
        x.max(100.0)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stack_trace_in_a_reason_is_replaced_by_its_error() {
        let trace = "Traceback (most recent call last):\n  File \"a.py\", line 1\nOSError: refused";
        for prefix in
            ["", "failed 3 of 3 attempts: ", "2 of 9 jobs are dead; last error: failed 3 of 3 attempts: "]
        {
            assert_eq!(reason(Lang::En, &format!("{prefix}{trace}")), format!("{prefix}OSError: refused"));
        }
    }
}
