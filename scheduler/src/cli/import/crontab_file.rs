//! Parses a crontab, and writes each command so that the shell worker runs it as cron does.

use std::collections::BTreeMap;
use std::rc::Rc;

use windlass_core::text::is_blank;

const VARIABLES_MAX: usize = 100;
pub(super) const REBOOT: &str = "@reboot is not a time; start this command with a systemd unit";

/// A line with times and a command.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) times: String,
    /// The rest of the line, which may begin with a user.
    pub(super) command: String,
    /// The variables that the lines above have set.
    pub(super) env: Rc<BTreeMap<String, String>>,
}

/// Splits off the first word.
pub(super) fn word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(is_blank).unwrap_or((text, ""));
    (word, rest.trim_start_matches(is_blank))
}

/// Returns the number of each line that is no comment or variable, with its entry or the reason against it.
pub(super) fn parse(text: &str) -> Vec<(usize, Result<Entry, String>)> {
    let (mut env, mut entries) = (Rc::new(BTreeMap::new()), Vec::new());
    for (line, number) in text.replace("\r\n", "\n").split(['\n', '\r']).zip(1..) {
        let line = line.trim_matches(|it| is_blank(it) || it == '\u{feff}');
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        match variable(line) {
            Some(_) if env.len() >= VARIABLES_MAX => {
                entries.push((number, Err(format!("a file can set at most {VARIABLES_MAX} variables"))));
            }
            Some((name, value)) => drop(Rc::make_mut(&mut env).insert(name.to_owned(), value.to_owned())),
            None => entries.push((
                number,
                split(line).map(|(times, command)| Entry { times, command, env: Rc::clone(&env) }),
            )),
        }
    }
    entries
}

fn variable(line: &str) -> Option<(&str, &str)> {
    fn unquoted(text: &str) -> &str {
        let text = text.trim_matches(is_blank);
        ['"', '\'']
            .into_iter()
            .find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote))
            .unwrap_or(text)
    }
    let (name, value) = line.split_once('=').map(|(name, value)| (unquoted(name), unquoted(value)))?;
    (!name.is_empty() && !name.contains(is_blank)).then_some((name, value))
}

fn split(line: &str) -> Result<(String, String), String> {
    // In cronie, a leading dash only keeps the run out of the system's log.
    let (mut rest, mut fields) = (line.strip_prefix('-').unwrap_or(line), Vec::new());
    if !rest.starts_with(|it: char| it.is_ascii_digit() || "*@~".contains(it)) {
        return Err("it begins neither with a time nor with NAME=VALUE".to_owned());
    }
    for _ in 0..if rest.starts_with('@') { 1 } else { 5 } {
        let (field, after) = word(rest);
        fields.push(field);
        rest = after;
    }
    let problem = if fields == ["@reboot"] {
        REBOOT
    } else if rest.is_empty() {
        "it needs five fields for the time, and then a command"
    } else if word(rest).0.chars().all(|it| it.is_ascii_digit() || "*?,-/".contains(it)) {
        "it has more than five fields for the time"
    } else if rest.ends_with('\\') {
        "it ends with a backslash, but a command cannot continue in the next line"
    } else if rest.contains(|it: char| it.is_control() && it != '\t') {
        "it contains a control character"
    } else {
        return Ok((fields.join(" "), rest.to_owned()));
    };
    Err(problem.to_owned())
}

impl Entry {
    pub(super) fn zone(&self) -> Option<&String> {
        self.env.get("CRON_TZ").filter(|it| !it.is_empty())
    }

    /// Returns the command and its input. An unescaped `%` ends the command, and then each line of the input.
    pub(super) fn command_and_input(&self) -> (String, Option<String>) {
        // In cronie, the flag -n limits mail to failures.
        let line = if let ("-n", rest) = word(&self.command) { rest } else { &self.command };
        let (mut command, mut input, mut chars) = (String::new(), None::<String>, line.chars());
        while let Some(next) = chars.next() {
            let is_command = input.is_none();
            let text = input.as_mut().unwrap_or(&mut command);
            match (next, (next == '\\').then(|| chars.next()).flatten()) {
                ('%', _) if is_command => input = Some(String::new()),
                ('%', _) => text.push('\n'),
                (_, Some('%')) => text.push('%'),
                (_, escaped) => text.extend([next].into_iter().chain(escaped)),
            }
        }
        (command, input.map(|it| if it.is_empty() || it.ends_with('\n') { it } else { it + "\n" }))
    }

    /// Returns the line for `sh -c`, which runs the command in the home directory.
    pub(super) fn script(&self) -> String {
        let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
        let ((command, input), shell) =
            (self.command_and_input(), self.env.get("SHELL").map_or("/bin/sh", |it| it));
        if input.is_none() && shell == "/bin/sh" {
            return format!("cd || exit; {command}");
        }
        let pipe = input.map(|input| format!("printf %s {} | ", quoted(&input))).unwrap_or_default();
        format!("cd || exit; {pipe}{} -c {}", quoted(shell), quoted(&command))
    }
}

/// Parses any bytes as a crontab, for fuzzing.
#[doc(hidden)]
pub fn fuzz_crontab(data: &[u8]) {
    for entry in parse(&String::from_utf8_lossy(data)).into_iter().filter_map(|(_, entry)| entry.ok()) {
        let again = split(&format!("{} {}", entry.times, entry.command));
        assert_eq!(again, Ok((entry.times.clone(), entry.command.clone())), "{}", entry.script());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_run_as_in_cron() {
        for (file, expected) in [
            ("HOME = '/usr'\r\n*/5\t* * * *  pwd # why\r\n", "/usr\n"),
            ("A=$B # c\n@daily echo \"$A\"\nA=later", "$B # c\n"),
            (r"0 1 * * * printf '\%s\n' a=b", "a=b\n"),
            (r"0 1 * * * true; cat%it's%5\% \n", "it's\n5% \\n\n"),
            ("0 1 * * * -n echo -n a", "a"),
            ("SHELL=/bin/echo\n0 1 * * * it's", "-c it's\n"),
        ] {
            let entry = parse(file).remove(0).1.unwrap();
            let output = std::process::Command::new("sh")
                .args(["-c", &entry.script()])
                .env("HOME", "/")
                .envs(&*entry.env)
                .output();
            assert_eq!(String::from_utf8_lossy(&output.unwrap().stdout), expected);
        }
    }

    #[test]
    fn each_wrong_line_is_named() {
        let lines =
            parse("# a\n@reboot a\n* * * * a\n\n0 * * * * * a\nexport A=1\n* * * * * a \\\n* * * * * a");
        assert_eq!(Vec::from_iter(lines.iter().filter(|it| it.1.is_err()).map(|it| it.0)), [2, 3, 5, 6, 7]);
    }
}
