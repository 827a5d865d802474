//! Fuzz targets for the JSON of jobs, outbox rows, the headers that hold job options, and AMQP properties.

use bytes::Bytes;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::amqp::{self, FieldTable, FieldTableBuilder};
use windlass_core::job::{JobSpec, Payload, dead_letter};
use windlass_core::requests::body::{self, TriggerBody, UpdateBody};
use windlass_core::requests::{JobView, validate_path};
use windlass_core::unique::UniqueOption;

use super::{NOW, accepted};

/// Parses the JSON of a job, a batch, a schedule, an update and a job's view. An accepted job must be valid.
pub fn job_body(data: &[u8]) {
    let one = accepted(body::one(data), data);
    for job in one.into_iter().chain(accepted(body::many(data), data).unwrap_or_default()) {
        if let Some((_, job)) = accepted(job.into_spec(body::blank(), NOW), data) {
            assert_eq!(job.validate(NOW), Ok(()));
        }
    }
    accepted(body::schedule(data).and_then(|schedule| schedule.into_spec(None, NOW)), data);
    accepted(body::object::<UpdateBody<'_>>(data).and_then(|update| update.into_update(NOW)), data);
    accepted(body::object::<TriggerBody>(data), data);
    accepted(serde_json::from_slice::<JobView>(data), data);
}

/// Parses the column `job` of an outbox row. An accepted job must have the row's id, and either a queue or a
/// destination.
pub fn outbox_row(data: &[u8]) {
    let id = JobId([0x44; 16]);
    let Some((queue, job)) = accepted(body::outbox_row(id, data, NOW), data) else { return };
    assert_eq!(job.id, Some(id));
    assert!(queue.is_some() || job.destination().is_some(), "{job:?}");
}

/// Reads a payload from the first line, and headers of the form `name=value` from the other lines. It then
/// reads the options in these headers, and uses each value as a path into the payload.
pub fn job_headers(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let mut lines = text.split('\n');
    let mut job = JobSpec::new("k", Payload::json(lines.next().unwrap_or_default().to_owned()));
    for (name, value) in lines.filter_map(|line| line.split_once('=')).take(16) {
        job.meta_mut().add_header(name.to_owned(), value.to_owned());
        accepted(validate_path(value), data);
        let _ = job.payload.group_at(value);
    }
    let is_valid = accepted(job.validate(NOW), data).is_some();
    if let Some(option) = job.unique_option() {
        assert_eq!(serde_json::from_str::<UniqueOption>(&option.to_json()).ok().as_ref(), Some(option));
        let _ = option.unique.key_of(&job.kind, &job.payload);
    }
    let options = job.options_mut();
    assert!(!is_valid || options.meta.needs().all(|label| !label.is_empty()));
    let (mut letter, queue) = (JobSpec::new("k", Payload::default()), QueueName::default());
    dead_letter::inherit(&mut letter, Some(options), &queue, false);
    assert!(dead_letter::is_cycle(&letter, &queue), "a dead letter could return to its queue");
}

/// Reads the properties of an AMQP message. Replacing the headers of well-formed properties with a copy must
/// keep the headers and all other properties.
pub fn amqp_properties(data: &[u8]) {
    let headers_of = |properties| amqp::values(properties).find(|(bit, _)| *bit == amqp::HEADERS);
    let others = |properties| amqp::values(properties).filter(|(bit, _)| *bit != amqp::HEADERS);
    let table = FieldTable(Bytes::copy_from_slice(headers_of(data).unwrap_or_default().1));
    for (name, value) in table.pairs().take(16) {
        let _ = (value.to_text(), table.time(name), table.tables(name).count());
    }
    let copy = FieldTableBuilder::from_pairs(&table, |_| true).build();
    assert!(copy.pairs().eq(table.pairs()));
    let replaced = amqp::with_headers(data, &copy, &[]);
    if amqp::is_well_formed(data) {
        assert!(amqp::is_well_formed(&replaced) && others(&replaced).eq(others(data)));
        assert_eq!(headers_of(&replaced), Some((amqp::HEADERS, &table.0[..])));
    }
}
