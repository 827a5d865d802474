//! Names the schedules of a crontab, and finds those that an earlier import has created for its lines.
//!
//! A name ends with a hash of the queue, the user, the command and a number that tells equal commands apart.
//! It does not depend on the times or the line number, so that an edit replaces the schedule.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::json;
use sha2::{Digest, Sha256};
use windlass_core::schedule::ScheduleSpec;

use super::crontab_file::word;

const NAME_PART_CHARS_MAX: usize = 32;
/// The search for the schedules of one command ends after this many unused numbers in a row.
const UNUSED_NUMBERS_MAX: u32 = 32;
/// Programs that only start another.
const WRAPPERS: [&str; 8] = ["bash", "chronic", "env", "flock", "ionice", "nice", "sh", "timeout"];
/// Interpreters and task runners with their usual words. The script or the task follows them.
const LAUNCHERS: [&str; 20] = [
    "-f", "-jar", "-m", "-q", "-u", "artisan", "bundle", "console", "exec", "java", "manage", "node", "npm",
    "perl", "php", "python", "rails", "rake", "ruby", "run",
];

/// Names the `lines` that have the same `command`. A line gets the name of the stored schedule that it
/// continues, and otherwise an unused one.
pub(super) fn assign(
    command: &str,
    user: Option<&str>,
    mut lines: Vec<&mut ScheduleSpec>,
    stored: &BTreeMap<String, ScheduleSpec>,
) {
    let Some(queue) = lines.first().map(|line| line.queue.clone()) else { return };
    let name = |start: &str, number: u32| {
        let hash = Sha256::digest(json!([queue, user, command, number]).to_string());
        format!("{start}-{}", hex::encode(&hash[..4]))
    };
    // Version 0.1.3 began every name with the program.
    let starts = [task(command).unwrap_or_else(|| program(command)), program(command)];
    let find = |number: u32| starts.iter().find_map(|start| stored.get(&name(start, number)));
    let (mut earlier, mut number, mut unused) = (Vec::new(), 0, 0);
    while unused < UNUSED_NUMBERS_MAX {
        let found = find(number);
        (number, unused) = (number + 1, if found.is_some() { 0 } else { unused + 1 });
        earlier.extend(found);
    }
    let same_times = |a: &ScheduleSpec, b: &ScheduleSpec| a.when == b.when;
    pair(&mut lines, &mut earlier, |a, b| {
        same_times(a, b) && a.zone == b.zone && a.job.payload == b.job.payload
    });
    pair(&mut lines, &mut earlier, same_times);
    // If lines were also added or removed, it is unknown which of them has got new times.
    if lines.len() == earlier.len() {
        pair(&mut lines, &mut earlier, |_, _| true);
    }
    for (line, number) in lines.into_iter().zip((0..).filter(|number| find(*number).is_none())) {
        line.name = name(&starts[0], number);
    }
}

/// Gives each line the name of the first earlier schedule that matches it, and removes both from their lists.
fn pair(
    lines: &mut Vec<&mut ScheduleSpec>,
    earlier: &mut Vec<&ScheduleSpec>,
    matches: impl Fn(&ScheduleSpec, &ScheduleSpec) -> bool,
) {
    lines.retain_mut(|line| {
        let Some(at) = earlier.iter().position(|old| matches(line, old)) else { return true };
        line.name.clone_from(&earlier.remove(at).name);
        false
    });
}

/// Returns the words of the main part of a command, without variables and without the programs that wrap it.
fn main_words(command: &str, is_wanted: fn(&str) -> bool) -> impl Iterator<Item = &str> {
    let mut parts =
        command.split(['>', '%', '#']).next().unwrap_or_default().split([';', '&', '|']).map(str::trim);
    let main = parts.find(|it| !["", "cd", "test", "[", ".", "source", "sleep"].contains(&word(it).0));
    let is_wrapper = |word: &&str| {
        WRAPPERS.contains(&word.rsplit('/').next().unwrap_or_default())
            || Path::new(word).extension().is_some_and(|it| it == "lock")
            || word.starts_with(|it: char| it == '-' || it.is_ascii_digit())
    };
    let words = main.unwrap_or_default().split_whitespace();
    words.filter(move |it| !it.contains('=') && is_wanted(it)).skip_while(is_wrapper)
}

/// Joins the first words without their directories. It stops at an option, whose value may be a secret.
fn joined<'a>(words: impl Iterator<Item = &'a str>) -> Option<String> {
    let stems = words.take_while(|it| !it.starts_with('-')).filter_map(stem).take(3);
    let plain =
        stems.flat_map(|it| it.split(|it: char| !it.is_ascii_alphanumeric())).filter(|it| !it.is_empty());
    let name = Vec::from_iter(plain).join("-");
    (!name.is_empty()).then(|| format!("{name:.NAME_PART_CHARS_MAX$}"))
}

/// Returns a file's name without its extension.
fn stem(word: &str) -> Option<&str> {
    Path::new(word).file_stem()?.to_str()
}

/// Returns the first words of a command. URLs are left out, because they may have secrets.
fn program(command: &str) -> String {
    joined(main_words(command, |it| !it.contains(':'))).unwrap_or_else(|| "cron".to_owned())
}

/// Returns the script or the task of a command that begins with a launcher.
fn task(command: &str) -> Option<String> {
    let is_launcher = |word: &&str| {
        let name = stem(word).unwrap_or_default().trim_end_matches(|it: char| it.is_ascii_digit());
        LAUNCHERS.contains(&name)
    };
    let mut words = main_words(command, |it| !it.contains("://") && !it.contains('@')).peekable();
    words.next_if(is_launcher)?;
    let mut is_module = false;
    while let Some(word) = words.next_if(is_launcher) {
        is_module = word == "-m";
    }
    // The last part of a module's name is no extension, and only the task itself may have a colon.
    let first = words.next().map(|it| if is_module { it.replace('.', "-") } else { it.to_owned() })?;
    let mut all = vec![first.as_str()];
    for word in words.filter(|it| !it.contains(':')) {
        all.push(word);
    }
    joined(all.into_iter())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_has_the_telling_words_without_wrappers_and_options() {
        for (command, name) in [
            ("cd /srv && nice -n 10 flock -n /run/a.lock ./report.sh daily -p secret >log", "report-daily"),
            ("字", "cron"),
            ("/usr/bin/php8.2 bin/console app:report --env=prod", "app-report"),
            ("cd /srv; RAILS_ENV=production bundle exec rake mail:digest user:secret", "mail-digest"),
            ("venv/bin/python3 -m shop.reports weekly", "shop-reports-weekly"),
            ("python manage.py clearsessions", "clearsessions"),
            ("node -e secret", "node"),
            ("curl https://a:secret@example.org/", "curl"),
        ] {
            assert_eq!(task(command).unwrap_or_else(|| program(command)), name);
        }
    }
}
