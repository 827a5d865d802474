//! Reads the scenarios, and compares their outcomes with the list of known differences.

use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use windlass_worker::{Client, Error, Job, JobHandle, KeyHandle, SignalOptions, StepKind};

/// The number of pairs of a scenario and a library or fake in `differences.json`. Never raise it.
const DIFFERENCES_MAX: usize = 11;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../worker/conformance");

/// An instruction of a handler, or an incident of a script.
#[derive(Debug, Clone, Deserialize)]
#[serde(from = "Vec<Value>")]
pub(super) struct Instruction {
    pub(super) operation: String,
    pub(super) arguments: Vec<Value>,
    pub(super) options: Value,
    pub(super) body: Vec<Instruction>,
    pub(super) source: String,
}

impl From<Vec<Value>> for Instruction {
    fn from(parts: Vec<Value>) -> Instruction {
        Instruction {
            operation: text_of(&parts[0]),
            arguments: parts[1..].iter().filter(|it| !it.is_array() && !it.is_object()).cloned().collect(),
            options: parts.iter().find(|it| it.is_object()).cloned().unwrap_or_default(),
            body: parts.iter().filter_map(Value::as_array).cloned().map(Instruction::from).collect(),
            source: Value::Array(parts).to_string(),
        }
    }
}

impl Instruction {
    pub(super) fn name(&self) -> &str {
        self.arguments.first().and_then(Value::as_str).unwrap_or_default()
    }

    pub(super) fn check<T: PartialEq + Debug>(&self, actual: T, expected: T) -> Result<()> {
        ensure!(actual == expected, Mismatch(format!("{} got {actual:?}", self.source)));
        Ok(())
    }

    pub(super) fn check_option(&self, option: &str, actual: impl Into<Value>) -> Result<()> {
        self.options.get(option).map_or(Ok(()), |expected| self.check(&actual.into(), expected))
    }

    pub(super) async fn check_output(&self, job: &JobHandle<'_>) -> Result<()> {
        if self.options["output"].is_null() {
            return Ok(());
        }
        self.check_option("output", job.output::<Value>().await?)
    }

    pub(super) fn check_ledger(&self, mut ledger: Vec<String>, effects: &[Value]) -> Result<()> {
        let mut effects = Vec::from_iter(effects.iter().map(text_of));
        if self.options["any_order"] == true {
            ledger.sort();
            effects.sort();
        }
        self.check(ledger, effects)
    }

    pub(super) fn check_error(&self, error: &str) -> Result<()> {
        let pattern = self.options["error_rust"].as_str().or(self.options["error"].as_str());
        self.check_text(error, pattern.unwrap_or_default())
    }

    fn check_text(&self, text: &str, pattern: &str) -> Result<()> {
        let rest = pattern.split('*').try_fold(text, |rest, part| Some(rest.split_once(part)?.1));
        ensure!(rest.is_some(), Mismatch(format!("{} got {text:?}", self.source)));
        Ok(())
    }

    pub(super) async fn enqueue(&self, client: &Client, queue: &str) -> Result<()> {
        let job = Job::new(self.name(), &self.arguments[1])?.queue(queue);
        let answer = match client.enqueue(job.idempotency_key(text_of(&self.options["key"]))).await {
            Err(Error::IdempotencyKeyReused { .. } | Error::OtherPayload { .. }) => "reused",
            other => {
                if other?.duplicate {
                    "duplicate"
                } else {
                    "accepted"
                }
            }
        };
        self.check_option("answer", answer)
    }

    fn signal_options(&self) -> SignalOptions {
        let (key, turn) = (self.options["key"].as_str(), self.options["turn"].as_str());
        let options = key.into_iter().fold(SignalOptions::default(), SignalOptions::idempotency_key);
        turn.into_iter().fold(options, SignalOptions::turn)
    }

    pub(super) async fn send_by_key(&self, job: KeyHandle<'_>) -> Result<()> {
        let (name, value) = (self.name(), &self.arguments[1]);
        let sent = match self.operation.as_str() {
            "signal" => job.signal_with(name, value, self.signal_options()).await,
            _ => job.send_with_key(name, value, text_of(&self.options["key"])).await,
        };
        self.check_answer(sent.map(|sent| sent.duplicate))
    }

    /// Applies an incident that is a call of the job's handle.
    pub(super) async fn send_to(&self, job: JobHandle<'_>) -> Result<()> {
        let is_duplicate = match self.operation.as_str() {
            "signal" => {
                let sent = job.signal_with(self.name(), &self.arguments[1], self.signal_options()).await;
                sent.map(|sent| sent.duplicate)
            }
            "send" => match self.options["key"].as_str() {
                Some(key) => {
                    job.send_with_key(self.name(), &self.arguments[1], key).await.map(|sent| sent.duplicate)
                }
                None => job.send(self.name(), &self.arguments[1]).await.map(|()| false),
            },
            "reset_step" => job.reset(StepKind::Step, self.name()).await.map(|()| false),
            "reset_wait" => job.reset(StepKind::Wait, self.name()).await.map(|()| false),
            "cancel" => job.cancel().await.map(|_| false),
            "terminate" => job.terminate().await.map(|_| false),
            "retry" => job.retry().await.map(|_| false),
            other => anyhow::bail!("unknown incident {other}"),
        };
        self.check_answer(is_duplicate)
    }

    fn check_answer(&self, is_duplicate: Result<bool, Error>) -> Result<()> {
        if self.options["reason"].is_string() {
            let reason =
                if let Err(Error::Server(error)) = &is_duplicate { error.meaning().reason } else { "" };
            return self.check_option("reason", reason);
        }
        let answer = match is_duplicate {
            Err(Error::Server(error)) => format!("{:?}: {error}", error.code).to_lowercase(),
            other => if other? { "duplicate" } else { "accepted" }.to_owned(),
        };
        self.check_text(&answer, self.options["answer"].as_str().unwrap_or("accepted"))
    }
}

pub(super) fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

pub(super) fn duration(text: &str) -> Duration {
    windlass_core::quantity::duration(text).expect("the scenario has a valid duration")
}

/// The library has not done what the scenario expects. No other error counts as a known difference.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Mismatch(String);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Scenario {
    pub(super) handler: Vec<Instruction>,
    pub(super) script: Vec<Instruction>,
    #[serde(default)]
    pub(super) on_failure: Vec<Instruction>,
    #[serde(default)]
    pub(super) job: Value,
    /// The title, without and with the case.
    #[serde(skip)]
    names: [String; 2],
}

#[derive(Deserialize)]
struct Difference {
    r#in: Vec<String>,
    scenarios: Vec<String>,
    reason: String,
}

fn read<T: serde::de::DeserializeOwned>(file: impl AsRef<Path>) -> Result<T> {
    Ok(serde_json::from_slice(&std::fs::read(Path::new(FOLDER).join(file))?)?)
}

impl Scenario {
    pub(super) fn all() -> Result<Vec<Scenario>> {
        let mut all = Vec::new();
        for file in std::fs::read_dir(Path::new(FOLDER).join("scenarios"))? {
            for (title, mut template) in read::<Map<String, Value>>(file?.path())? {
                let cases = template.as_object_mut().and_then(|it| it.remove("cases"));
                for (case, values) in
                    cases.unwrap_or_else(|| json!({"": {}})).as_object().into_iter().flatten()
                {
                    let mut text = template.to_string();
                    for (placeholder, value) in values.as_object().into_iter().flatten() {
                        text = text.replace(&format!("\"{placeholder}\""), &value.to_string());
                    }
                    let names = [title.clone(), format!("{title}: {case}")];
                    all.push(Scenario { names, ..serde_json::from_str(&text)? });
                }
            }
        }
        Ok(all)
    }

    pub(super) fn uses(&self, operation: &str) -> bool {
        self.handler.iter().chain(&self.script).any(|it| it.source.contains(&format!("[\"{operation}\"")))
    }

    pub(super) fn job(&self) -> Job {
        let mut job = Job::of_kind("main");
        if let Some(attempts) = self.job["max_attempts"].as_u64() {
            job = job.max_attempts(attempts as u32);
        }
        if let Some(expiry) = self.job["expires_in"].as_str() {
            job = job.expires_in(duration(expiry)).keep_expiry(self.job["keep_expiry"] == true);
        }
        if let Some(redeliver) = self.job["redeliver"].as_bool() {
            job = job.redeliver(redeliver);
        }
        job = self.job["group"].as_str().into_iter().fold(job, Job::group);
        job =
            self.job["unique"].as_str().map(windlass_worker::Unique::key).into_iter().fold(job, Job::unique);
        job
    }

    /// Describes the outcome unless it agrees with the list of differences.
    pub(super) fn judge(&self, target: &str, outcome: Result<()>) -> Result<Option<String>> {
        let is_listed = read::<Vec<Difference>>("differences.json")?.iter().any(|difference| {
            difference.r#in.iter().any(|it| it == target)
                && difference.scenarios.iter().any(|name| self.names.contains(name))
        });
        Ok(match outcome {
            Ok(()) => is_listed.then(|| format!("{} passes; remove it from differences.json", self.names[1])),
            Err(error) if is_listed && error.is::<Mismatch>() => None,
            Err(error) => Some(format!("{} {error:#}", self.names[1])),
        })
    }
}

#[test]
fn list_of_differences_is_valid_and_only_shrinks() -> Result<()> {
    let (scenarios, mut count) = (Scenario::all()?, 0);
    for difference in read::<Vec<Difference>>("differences.json")? {
        assert!(!difference.reason.is_empty());
        for target in &difference.r#in {
            assert!(matches!(target.trim_end_matches(" fake"), "python" | "typescript" | "rust"), "{target}");
        }
        for name in &difference.scenarios {
            assert!(scenarios.iter().any(|it| it.names.contains(name)), "no scenario is named {name}");
        }
        count += difference.r#in.len() * difference.scenarios.len();
    }
    assert_eq!(count, DIFFERENCES_MAX, "fix a new difference, and lower the maximum after removing one");
    Ok(())
}
