//! Implements a target in a directory, whose files only this user can read.

use std::ops::Range;
use std::path::PathBuf;
use std::{fs, io};

use bytes::Bytes;
use windlass_core::backup::{BASES, LOG, PARTS, RUNS, Target, TargetError};

use super::Packer;
use crate::sled::files;

pub(super) struct Directory(pub(super) PathBuf, pub(super) Packer);

fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn failed(error: io::Error) -> TargetError {
    TargetError::Failed(error.to_string())
}

impl Target for Directory {
    fn prepare(&self) -> Result<(), TargetError> {
        let mut missing =
            [RUNS, LOG, BASES, PARTS].map(|folder| self.0.join(folder)).into_iter().filter(|it| !it.is_dir());
        missing
            .try_for_each(|path| files::create_dir(&path))
            .and_then(|()| files::sync_dir(&self.0))
            .map_err(failed)
    }

    fn put(&self, folder: &str, name: &str, body: Bytes) -> Result<(), TargetError> {
        let object = self.1.pack(name, body).concat();
        files::replace(&self.0.join(folder).join(name), &object).map_err(failed)
    }

    fn get(&self, folder: &str, names: &[String]) -> Vec<Result<Bytes, TargetError>> {
        let read = |name| found(fs::read(self.0.join(folder).join(name))).map_err(failed);
        names.iter().map(|name| self.1.unpack(folder, name, read(name)?.map(Bytes::from))).collect()
    }

    fn list(&self, folder: &str, range: Range<&str>) -> Result<Vec<String>, TargetError> {
        if !self.0.try_exists().map_err(failed)? {
            return Err(TargetError::Failed(
                "the directory does not exist; create it, or mount its disk".to_owned(),
            ));
        }
        let mut names = Vec::new();
        for entry in found(fs::read_dir(self.0.join(folder))).map_err(failed)?.into_iter().flatten() {
            let name = entry.map_err(failed)?.file_name().into_string();
            names.extend(name.ok().filter(|name| range.contains(&name.as_str())));
        }
        names.sort_unstable();
        Ok(names)
    }

    fn delete(&self, folder: &str, names: &[String]) -> Result<(), TargetError> {
        let remove = |name| found(fs::remove_file(self.0.join(folder).join(name))).map(drop);
        names.iter().try_for_each(remove).map_err(failed)
    }
}
