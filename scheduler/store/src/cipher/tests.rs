//! Tests keys, key files and units.

use std::convert::Infallible;

use tempfile::NamedTempFile;

use super::*;

/// A key file that a test can change.
pub(crate) struct TestKeys(NamedTempFile);

impl TestKeys {
    pub(crate) fn new(keys: &[&str]) -> TestKeys {
        let file = TestKeys(NamedTempFile::new().expect("a file"));
        file.write(keys);
        file
    }

    pub(crate) fn write(&self, keys: &[&str]) {
        std::fs::write(self.0.path(), keys.join("\n")).expect("the file is written");
    }

    pub(crate) fn read(&self) -> Keys {
        Keys::from_file(self.0.path()).expect("a valid file")
    }
}

pub(crate) fn fingerprint(key: &str) -> String {
    key[6..14].to_owned()
}

#[test]
fn unit_is_valid_only_unchanged_and_in_its_place() {
    let keys = TestKeys::new(&[&new_key()]).read();
    let (place, mut unit, mut again) = (Unit::Value { segment: 1, offset: 2 }, Vec::new(), Vec::new());
    keys.first().unwrap().encrypt(place, b"content", &mut unit);
    keys.first().unwrap().encrypt(place, b"content", &mut again);
    assert_eq!((unit.len(), keys.decrypt(place, &unit)), (7 + UNIT_OVERHEAD, Ok(b"content".to_vec())));
    assert_ne!(unit[32..39], again[32..39]);
    for other in [Unit::Value { segment: 2, offset: 1 }, Unit::Block { id: 1 }, Unit::Index] {
        assert_eq!(keys.decrypt(other, &unit), Err(DecryptError::Invalid));
    }
    for at in 0..unit.len() {
        let mut changed = unit.clone();
        changed[at] ^= 1;
        assert!(keys.decrypt(place, &changed).is_err() && keys.decrypt(place, &unit[..at]).is_err(), "{at}");
    }
}

/// Another implementation of HKDF and AES-GCM has computed these values. Stores depend on them.
#[test]
fn format_of_keys_and_units_is_stable() {
    let keys =
        TestKeys::new(&["wlkey_c2e2c331_000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f"])
            .read();
    let unit = concat!(
        "574c4531c2e2c3316465666768696a6b6c6d6e6f707172737475767778797a7b",
        "9a4abbe4321c555b6ee3509b8d0eee65c8f129f797a7d5c4"
    );
    let content = keys.decrypt(Unit::Value { segment: 3, offset: 4096 }, &hex::decode(unit).unwrap());
    assert_eq!(content.unwrap(), b"windlass");
}

#[test]
fn key_file_may_be_saved_by_any_editor() {
    let (new, old) = (new_key(), new_key());
    let text = format!("\u{feff}# keys\r\n\r\n  {} # 2027\r\n\"{old}\"\r\n{new}\r\n\r\n", new.to_uppercase());
    let found = TestKeys::new(&[&text]).read().fingerprints();
    assert_eq!(Vec::from_iter(found.iter().map(ToString::to_string)), [fingerprint(&new), fingerprint(&old)]);
}

#[test]
fn error_in_a_key_file_names_the_line_without_quoting_it() {
    let key = new_key();
    let mistyped = format!("{}{}", &key[..key.len() - 1], if key.ends_with('0') { 1 } else { 0 });
    for (text, expected) in [
        (format!("{key}\n\n{mistyped}"), "line 3 has a typing error: the key does not match"),
        (key[..key.len() - 1].to_owned(), "line 1 has a typing error or a second key"),
        (key.repeat(2), "line 1 has a typing error or a second key"),
        (key[15..].to_owned(), "line 1 is not a key"),
        ("# empty\n".to_owned(), "has no key"),
    ] {
        let error = key_file::parse(&text).unwrap_err();
        assert!(error.starts_with(expected) && !error.contains(&key[20..30]), "{error}");
    }
}

#[test]
fn new_key_encrypts_only_after_it_is_recorded_and_a_removed_one_is_reported() {
    let (old, new) = (new_key(), new_key());
    let file = TestKeys::new(&[&old]);
    let cipher = Cipher::new(&file.read(), &Fingerprints::new(), true).unwrap();
    let (record, current) =
        (|_: &_| Ok::<_, Infallible>(()), || cipher.key().unwrap().fingerprint.to_string());
    cipher.follow_file(record).unwrap();
    file.write(&[&new]);
    cipher.read_file_again();
    assert_eq!((cipher.follow_file(|_| Err("full")), current()), (Err("full"), fingerprint(&old)));
    cipher.follow_file(record).unwrap();
    assert_eq!(current(), fingerprint(&new));
    assert!(cipher.status().problem.unwrap().contains(&fingerprint(&old)));
    cipher.retire_others(record).unwrap();
    assert_eq!(cipher.status(), Encryption { keys: vec![fingerprint(&new)], ..Encryption::default() });
    file.write(&["oops"]);
    cipher.read_file_again();
    assert!(cipher.status().problem.unwrap().contains("line 1") && cipher.key().is_some());
}
