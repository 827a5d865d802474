//! Classifies database errors by whether the statement may have been executed.

use tokio_postgres::Error;

/// The error returned when a statement produces no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DbError {
    /// There is no connection, so the statement was not sent.
    #[error("PostgreSQL cannot be reached: {0}")]
    Away(String),
    /// The statement was sent and may have been executed.
    #[error("PostgreSQL gave no answer: {0}")]
    Lost(String),
    /// The statement was not executed for lack of disk space, memory or connections.
    #[error("PostgreSQL is out of resources: {0}")]
    Full(String),
    /// The statement was not executed, and a retry will not help. Examples are missing permissions, missing
    /// tables and invalid syntax.
    #[error("PostgreSQL refuses: {0}")]
    Refused(String),
}

impl DbError {
    pub(super) fn of(error: &Error) -> DbError {
        let text = source_text(error);
        match error.code() {
            Some(code) => DbError::of_state(code.code(), text),
            None => DbError::Lost(text),
        }
    }

    /// Classifies an error by its SQLSTATE, whose first two characters are the error class (appendix A of the
    /// PostgreSQL manual).
    fn of_state(state: &str, text: String) -> DbError {
        match state.get(..2) {
            Some("53") => DbError::Full(text),
            // Transaction ids have run out. Vacuuming frees them, so the error is temporary.
            Some("54") if state == "54000" => DbError::Full(text),
            // These classes are transient: connection errors, invalid transaction state (a primary became a
            // standby, or the database became read-only), rollback, object in use or lock timeout, operator
            // intervention, system error, snapshot failure and internal error.
            Some("08" | "25" | "40" | "55" | "57" | "58" | "72" | "XX") | None => DbError::Lost(text),
            Some(_) => DbError::Refused(text),
        }
    }
}

/// Formats an error together with its source.
pub(super) fn source_text(error: &Error) -> String {
    use std::error::Error as _;
    match (error.as_db_error(), error.source()) {
        (Some(db), _) => format!("{} ({})", db.message(), db.code().code()),
        (None, Some(source)) => format!("{error}: {source}"),
        (None, None) => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sqlstates_are_classified_as_transient_out_of_resources_or_permanent() {
        let of = |state| DbError::of_state(state, String::new());
        // The SQLSTATEs mean lock timeout, object in use, deadlock, serialisation failure, query cancelled,
        // read-only transaction and snapshot too old.
        for passes in ["55P03", "55006", "40P01", "40001", "57014", "25006", "72000"] {
            assert_eq!(of(passes), DbError::Lost(String::new()), "{passes}");
        }
        // The SQLSTATEs mean disk full, too many connections and transaction ids exhausted.
        for full in ["53100", "53300", "54000"] {
            assert_eq!(of(full), DbError::Full(String::new()), "{full}");
        }
        // The SQLSTATEs mean permission denied, missing table, unique violation and statement too complex.
        for stays in ["42501", "42P01", "23505", "54001"] {
            assert_eq!(of(stays), DbError::Refused(String::new()), "{stays}");
        }
    }
}
