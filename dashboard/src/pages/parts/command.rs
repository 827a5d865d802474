//! Shows the command of a shell job as its author has written it.

use windlass_protocol::job::{Payload, SHELL_KIND};

const COMMAND_CHARS_MAX: usize = 1_000;

/// Returns the command, if the kind is `shell`.
pub(in crate::pages) fn of(kind: &str, payload: &Payload) -> Option<String> {
    let payload: serde_json::Value =
        serde_json::from_slice(&(kind == SHELL_KIND).then_some(payload)?.data).ok()?;
    let command = without_wrapper(payload.as_str().or(payload["command"].as_str())?);
    Some(crate::format::shortened(&command, COMMAND_CHARS_MAX))
}

/// Leaves out what the import of a crontab puts around each command.
fn without_wrapper(command: &str) -> String {
    let Some(rest) = command.strip_prefix("cd || exit; ") else { return command.to_owned() };
    let script = rest.strip_prefix('\'').and_then(|it| it.split_once("' -c '")?.1.strip_suffix('\''));
    script.map_or_else(|| rest.to_owned(), |script| script.replace(r"'\''", "'"))
}

#[cfg(test)]
mod tests {
    use super::without_wrapper;

    #[test]
    fn only_the_wrapper_of_an_imported_command_is_left_out() {
        assert_eq!(without_wrapper(r"cd || exit; '/bin/bash' -c 'echo '\''a'\'' b'"), "echo 'a' b");
        assert_eq!(without_wrapper("cd || exit; grep 'a' -c log"), "grep 'a' -c log");
        assert_eq!(without_wrapper("'/bin/bash' -c ls"), "'/bin/bash' -c ls");
    }
}
