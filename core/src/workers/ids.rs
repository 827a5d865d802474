//! The ids of Faktory and AMQP lease holders. Leases and attempts store them, so their layout is fixed. Each
//! id contains that of its worker, which is therefore still known after a restart.

use crate::id::WorkerId;

/// Bytes 6 to 10 of the id of every Faktory holder.
const FAKTORY_MARK: [u8; 5] = [0xb6, 0xfa, 0xc7, 0x09, 0xe1];

/// Returns the holder id for one connection of a Faktory process. `process` is a hash of its worker id
/// (`wid`), or of the connection's number if `has_wid` is `false`.
pub fn faktory_holder(process: [u8; 6], has_wid: bool, connection: u32) -> WorkerId {
    let mut id = [0; 16];
    id[..6].copy_from_slice(&process);
    id[6..11].copy_from_slice(&FAKTORY_MARK);
    id[11] = u8::from(has_wid);
    id[12..].copy_from_slice(&connection.to_be_bytes());
    WorkerId(id)
}

/// Whether the id is that of a Faktory process or connection.
pub fn is_faktory(id: &WorkerId) -> bool {
    id.0[6..11] == FAKTORY_MARK
}

/// Whether the process of a Faktory holder has sent a worker id.
pub(super) fn has_wid(holder: &WorkerId) -> bool {
    holder.0[11] == 1
}

/// Returns the holder id of an AMQP consumer or `basic.get`. The serial 0 gives the id of the connection.
pub fn amqp_holder(connection: u32, serial: u32) -> WorkerId {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&WorkerId::AMQP_PREFIX);
    id[8..12].copy_from_slice(&connection.to_be_bytes());
    id[12..].copy_from_slice(&serial.to_be_bytes());
    WorkerId(id)
}

/// Returns the id under which the worker of a holder is listed.
pub fn worker_of(holder: WorkerId) -> WorkerId {
    let mut id = holder;
    if holder.is_amqp() {
        id.0[12..].fill(0);
    } else if is_faktory(&holder) {
        id.0[11..].fill(0);
    }
    id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_id_contains_the_id_of_its_worker() {
        let holder = faktory_holder([7; 6], true, 9);
        assert_eq!(holder.0, [7, 7, 7, 7, 7, 7, 0xb6, 0xfa, 0xc7, 0x09, 0xe1, 1, 0, 0, 0, 9]);
        assert_eq!(worker_of(holder), faktory_holder([7; 6], false, 0));
        assert!(has_wid(&holder) && !has_wid(&worker_of(holder)));
        assert_eq!(amqp_holder(5, 9).0, *b"\0amqp091\0\0\0\x05\0\0\0\x09");
        assert_eq!(worker_of(amqp_holder(5, 9)), amqp_holder(5, 0));
        assert_eq!(worker_of(WorkerId([7; 16])), WorkerId([7; 16]));
    }
}
