//! Remembers recent draws, so that a repeated request or correction counts only once.

use std::collections::{BTreeMap, BTreeSet};

use bincode::{Decode, Encode};

use super::{Amount, Amounts, hash, records};
use crate::requests::ops::{CorrectDraw, DrawFromBudget};
use crate::series::HOUR_MS;
use crate::store::Write;
use crate::time::Timestamp;
use crate::wire::LeaseRef;

/// How long a draw can be corrected, in milliseconds.
const KEPT_MS: u64 = 6 * HOUR_MS;
/// The maximum number of remembered draws in a namespace. The oldest makes room, and its estimate stays.
const DRAWS_MAX: usize = 100_000;
/// The maximum number of draws that are deleted in one batch.
const EXPIRED_AT_ONCE: usize = 1_024;
/// The bits of a draw's id that identify its lease.
const LEASE_BITS: u128 = u128::MAX << 64;

/// The entries of [`Amounts`], with the same encoding. The smallest node of a map has room for eleven
/// entries, which would more than double the memory of a typical draw.
#[derive(Debug, Encode, Decode)]
pub(super) struct AmountList(Box<[(String, Amount)]>);

impl From<Amounts> for AmountList {
    fn from(amounts: Amounts) -> AmountList {
        // Collecting into a box would first allocate room for four entries.
        let mut entries = Vec::with_capacity(amounts.len());
        entries.extend(amounts);
        AmountList(entries.into())
    }
}

impl AmountList {
    pub(super) fn to_map(&self) -> Amounts {
        self.0.iter().cloned().collect()
    }
}

#[derive(Debug, Encode, Decode)]
pub(super) struct OpenDraw {
    pub(super) budget: String,
    pub(super) group: String,
    pub(super) amounts: AmountList,
    pub(super) at: Timestamp,
    /// The amounts of all units after the last correction.
    pub(super) used: Option<AmountList>,
}

impl OpenDraw {
    pub(super) fn counted(&self) -> Amounts {
        self.used.as_ref().unwrap_or(&self.amounts).to_map()
    }
}

#[derive(Debug, Default)]
pub(super) struct OpenDraws {
    by_id: BTreeMap<u128, OpenDraw>,
    by_age: BTreeSet<(Timestamp, u128)>,
    changed: BTreeSet<u128>,
}

fn lease_bits(lease: &LeaseRef) -> u128 {
    let mut bytes = Vec::new();
    crate::codec::encode_into(&mut bytes, lease);
    hash(&[&bytes]) & LEASE_BITS
}

impl OpenDraws {
    /// Returns the id that a request's draw gets.
    pub(super) fn key_of(call: &DrawFromBudget) -> u128 {
        lease_bits(&call.lease) | hash(&[call.step.as_bytes(), &call.number.to_be_bytes()]) & !LEASE_BITS
    }

    pub(super) fn recover(&mut self, id: u128, draw: OpenDraw) {
        self.by_age.insert((draw.at, id));
        self.by_id.insert(id, draw);
    }

    pub(super) fn insert(&mut self, id: u128, draw: OpenDraw) {
        if let Some(&(_, oldest)) = self.by_age.first().filter(|_| self.by_id.len() >= DRAWS_MAX) {
            self.remove(oldest);
        }
        self.recover(id, draw);
        self.changed.insert(id);
    }

    fn remove(&mut self, id: u128) -> Option<OpenDraw> {
        let draw = self.by_id.remove(&id)?;
        self.by_age.remove(&(draw.at, id));
        self.changed.insert(id);
        Some(draw)
    }

    /// Forgets the draw with this id, and returns it if the request only repeats it. After a correction or
    /// with another cost, the request is for a new call.
    pub(super) fn take_repeated(&mut self, id: u128, call: &DrawFromBudget) -> Option<OpenDraw> {
        self.remove(id).filter(|draw| {
            draw.used.is_none() && draw.budget == call.budget && draw.counted() == call.amounts
        })
    }

    /// Returns the corrected draw, and the amounts that have counted for it so far.
    pub(super) fn correct(&mut self, call: &CorrectDraw) -> Result<Option<(&OpenDraw, Amounts)>, String> {
        let id =
            u128::from_str_radix(&call.draw, 16).map_err(|_| "the id of a draw has 32 hexadecimal digits")?;
        let Some(draw) = self.by_id.get_mut(&id).filter(|_| id & LEASE_BITS == lease_bits(&call.lease))
        else {
            return Ok(None);
        };
        let before = draw.counted();
        if let Some(unit) = call.used.keys().find(|unit| !before.contains_key(*unit)) {
            return Err(format!(
                "the draw has no unit {:?}; give it an estimate, which may be 0",
                format!("{unit:.100}")
            ));
        }
        draw.used = Some(Amounts::from_iter(before.clone().into_iter().chain(call.used.clone())).into());
        self.changed.insert(id);
        Ok(Some((draw, before)))
    }

    /// Waits an hour longer than necessary, so that many draws are deleted in one commit.
    pub(super) fn due_at(&self) -> Option<Timestamp> {
        self.by_age.first().map(|(at, _)| at.plus_ms(KEPT_MS + HOUR_MS))
    }

    pub(super) fn expire(&mut self, now: Timestamp) {
        let expired =
            self.by_age.iter().take_while(|(at, _)| now.since_ms(*at) >= KEPT_MS).take(EXPIRED_AT_ONCE);
        for id in Vec::from_iter(expired.map(|(_, id)| *id)) {
            self.remove(id);
        }
    }

    pub(super) fn take_writes(&mut self) -> Vec<Write> {
        std::mem::take(&mut self.changed)
            .into_iter()
            .map(|id| records::draw(id, self.by_id.get(&id)))
            .collect()
    }
}
