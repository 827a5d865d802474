//! Tests the native protocol byte by byte. The encoding of a released version never changes, and the examples
//! in `docs/contributing/protocol.md` match it.

mod frames;
mod variant_numbers;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use bytes::BytesMut;
use windlass_core::limits;
use windlass_core::wire::{
    ClientFrame, FrameError, ServerFrame, decode_exact, decode_known, encode_frame, next_frame,
};

/// The encoded frames of each protocol version. Add new frames, but never change existing ones. Each version
/// includes all frames of earlier versions.
const GOLDEN: [&str; 2] = [include_str!("native/golden-1.txt"), include_str!("native/golden-2.txt")];

fn bytes_of<T: bincode::Encode>(frame: &T) -> Vec<u8> {
    let mut out = BytesMut::new();
    encode_frame(&mut out, frame);
    out.to_vec()
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a string");
        text
    })
}

fn unhex(text: &str) -> Vec<u8> {
    let digits: String = text.split_whitespace().collect();
    (0..digits.len())
        .step_by(2)
        .map(|at| {
            u8::from_str_radix(&digits[at..at + 2], 16)
                .unwrap_or_else(|_| panic!("invalid hex at position {at} of {digits}"))
        })
        .collect()
}

/// Returns the name and current encoding of every example frame, including its length prefix.
fn current_frames() -> Vec<(&'static str, Vec<u8>)> {
    let client = frames::client().into_iter().map(|(name, frame)| (name, bytes_of(&frame)));
    let server = frames::server().into_iter().map(|(name, frame)| (name, bytes_of(&frame)));
    client.chain(server).collect()
}

fn golden() -> BTreeMap<&'static str, Vec<u8>> {
    let lines =
        GOLDEN.iter().flat_map(|text| text.lines()).filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.filter_map(|line| line.split_once(' ')).map(|(name, bytes)| (name, unhex(bytes))).collect()
}

#[test]
fn encoded_frames_match_the_golden_files() {
    let golden = golden();
    let mut wrong = String::new();
    for (name, bytes) in current_frames() {
        if golden.get(name) != Some(&bytes) {
            writeln!(wrong, "{name} {}", hex(&bytes)).expect("writing to a string");
        }
    }
    assert!(
        wrong.is_empty(),
        "these frames differ from the golden files; their current encoding is\n{wrong}"
    );
    assert_eq!(
        golden.len(),
        current_frames().len(),
        "the golden files have frames that are missing from frames.rs"
    );
}

#[test]
fn golden_bytes_decode_to_the_example_frames() {
    let golden = golden();
    for (name, frame) in frames::client() {
        assert_eq!(decode_exact::<ClientFrame>(&golden[name][4..]).as_ref(), Ok(&frame), "{name}");
    }
    for (name, frame) in frames::server() {
        assert_eq!(decode_exact::<ServerFrame>(&golden[name][4..]).as_ref(), Ok(&frame), "{name}");
    }
}

/// Checks the document's code blocks with the language `wire NAME`. Each line holds hex bytes, and a comment
/// after `;`.
#[test]
fn protocol_document_matches_the_encoding() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/contributing/protocol.md");
    let text = std::fs::read_to_string(&path).expect("docs/contributing/protocol.md");
    let current_frames: BTreeMap<_, _> = current_frames().into_iter().collect();
    let mut shown = 0;
    for block in text.split("```wire ").skip(1) {
        let (name, rest) = block.split_once('\n').expect("the block has a name and a body");
        let body = rest.split("```").next().expect("the block is closed");
        let digits: String = body.lines().map(|line| line.split(';').next().unwrap_or("")).collect();
        let bytes = current_frames
            .get(name.trim())
            .unwrap_or_else(|| panic!("the document shows the unknown frame {name}"));
        assert_eq!(hex(&unhex(&digits)), hex(bytes), "the document's bytes for {name} are wrong");
        shown += 1;
    }
    assert!(shown >= 5, "the document shows only {shown} frames");
}

/// Uses frame and request numbers that no version has assigned yet.
#[test]
fn unknown_frame_and_request_types_are_distinguished_from_malformed_data() {
    let call = |request: &[u8]| [&[1, 251, 0x39, 0x05][..], request].concat();
    assert_eq!(decode_known::<ClientFrame>(&[200, 1, 2, 3]), Ok(None));
    assert_eq!(decode_known::<ServerFrame>(&[200, 1, 2, 3]), Ok(None));
    assert_eq!(decode_known(&[7, 5]), Ok(Some(ClientFrame::Heartbeat { seq: 5 })));
    let unknown = decode_known(&call(&[200, 1, 2]));
    assert!(matches!(
        unknown,
        Ok(Some(ClientFrame::Call { request: 1337, body: windlass_core::requests::Request::Unknown(_) }))
    ));
    for garbage in [&[][..], &[7], &[7, 5, 0], &call(&[])] {
        assert!(decode_known::<ClientFrame>(garbage).is_err(), "{garbage:?}");
    }
}

#[test]
fn truncated_frames_and_trailing_bytes_are_refused() {
    for (name, bytes) in current_frames() {
        let mut buffer = BytesMut::from(&bytes[..]);
        assert!(matches!(next_frame(&mut buffer, limits::FRAME_BYTES_MAX), Ok(Some(_))), "{name}");
        for end in 0..bytes.len() {
            let mut cut = BytesMut::from(&bytes[..end]);
            assert_eq!(next_frame(&mut cut, limits::FRAME_BYTES_MAX), Ok(None), "{name} truncated at {end}");
        }
        let is_client = frames::client().iter().any(|(client, _)| *client == name);
        let refused = |body: &[u8]| match is_client {
            true => decode_exact::<ClientFrame>(body).is_err(),
            false => decode_exact::<ServerFrame>(body).is_err(),
        };
        for end in 4..bytes.len() {
            assert!(refused(&bytes[4..end]), "{name}: a body truncated at {end} was accepted");
        }
        let longer = [&bytes[4..], &[0]].concat();
        assert!(refused(&longer), "{name}: a trailing byte was accepted");
    }
}

#[test]
fn oversized_length_prefix_causes_no_large_allocation() {
    let mut buffer = BytesMut::from(&[0xff, 0xff, 0xff, 0xff][..]);
    let error = next_frame(&mut buffer, limits::FRAME_BYTES_MAX_UNGREETED);
    assert_eq!(
        error,
        Err(FrameError::TooLong { bytes: u32::MAX as usize, bytes_max: limits::FRAME_BYTES_MAX_UNGREETED })
    );
    // A ten-byte `Resume` frame that claims to contain 2^63 leases.
    let body = [&[2, 0xfd][..], &(1u64 << 63).to_le_bytes()].concat();
    assert!(matches!(decode_exact::<ClientFrame>(&body), Err(FrameError::Garbled(_))));
}
