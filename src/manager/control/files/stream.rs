//! Reads and writes HTTP bodies in pieces, so that memory use does not depend on their size.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flotilla_model::Digest;
use flotilla_model::files::Hasher;
use flotilla_transport::Body;
use http_body_util::BodyExt as _;
use serde::de::DeserializeOwned;

use crate::{Error, channel_body};

/// Timeout for a stream without progress.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Small writes are collected up to this size.
const FRAME_BYTES: usize = 64 << 10;

/// Reads exact amounts from a body.
pub(super) struct Reader {
    body: Body,
    buffered: Bytes,
}

/// Produces a body. Unless it is finished, the body ends with an error.
pub(super) struct Writer {
    frames: channel_body::Sender,
    buffered: BytesMut,
}

impl Reader {
    pub(super) fn new(body: Body) -> Self {
        Self {
            body,
            buffered: Bytes::new(),
        }
    }

    /// Returns up to `max` bytes, or `None` at the end.
    pub(super) async fn next(&mut self, max: u64) -> Result<Option<Bytes>, Error> {
        while self.buffered.is_empty() {
            let frame = tokio::time::timeout(STALL_TIMEOUT, self.body.frame()).await;
            let Some(frame) = frame.map_err(|_| failed("no data arrives"))? else {
                return Ok(None);
            };
            self.buffered = frame.map_err(failed)?.into_data().unwrap_or_default();
        }
        let length = self
            .buffered
            .len()
            .min(usize::try_from(max).unwrap_or(usize::MAX));
        Ok(Some(self.buffered.split_to(length)))
    }

    /// Returns the next part of the `left` bytes, or `None` once all are read.
    async fn part(&mut self, left: &mut u64) -> Result<Option<Bytes>, Error> {
        if *left == 0 {
            return Ok(None);
        }
        let part = self
            .next(*left)
            .await?
            .ok_or_else(|| failed("the data ends early"))?;
        *left -= part.len() as u64;
        Ok(Some(part))
    }

    pub(super) async fn read(&mut self, mut length: u64) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        while let Some(part) = self.part(&mut length).await? {
            bytes.extend_from_slice(&part);
        }
        Ok(bytes)
    }

    pub(super) async fn skip(&mut self, mut length: u64) -> Result<(), Error> {
        while self.part(&mut length).await?.is_some() {}
        Ok(())
    }

    /// Hashes the next bytes, and passes them on if there is a writer.
    pub(super) async fn hash(
        &mut self,
        mut length: u64,
        mut to: Option<&mut Writer>,
    ) -> Result<Digest, Error> {
        let mut hasher = Hasher::default();
        while let Some(part) = self.part(&mut length).await? {
            hasher.update(&part);
            if let Some(to) = &mut to {
                to.write(&part).await?;
            }
        }
        Ok(hasher.finish())
    }

    /// Reads JSON that follows its length, a big-endian `u64`.
    pub(super) async fn json<T: DeserializeOwned>(&mut self, max_bytes: u64) -> Result<T, Error> {
        let length = self
            .read(8)
            .await?
            .try_into()
            .map_or(u64::MAX, u64::from_be_bytes);
        if length > max_bytes {
            return Err(failed(format!(
                "the list of files is longer than {max_bytes} bytes"
            )));
        }
        serde_json::from_slice(&self.read(length).await?).map_err(failed)
    }
}

impl Writer {
    pub(super) fn new() -> (Self, Body) {
        let (frames, body) = channel_body::channel(2);
        let buffered = BytesMut::new();
        (Self { frames, buffered }, body)
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.buffered.extend_from_slice(bytes);
        if self.buffered.len() < FRAME_BYTES {
            return Ok(());
        }
        let frame = self.buffered.split().freeze();
        self.send(Some(frame)).await
    }

    pub(super) async fn finish(mut self) -> Result<(), Error> {
        let frame = self.buffered.split().freeze();
        self.send(Some(frame)).await?;
        // An engine may respond as soon as it has the end of an archive.
        drop(self.send(None).await);
        Ok(())
    }

    async fn send(&self, frame: Option<Bytes>) -> Result<(), Error> {
        let sent = self.frames.send_timeout(frame, STALL_TIMEOUT).await;
        sent.map_err(|_| failed("the receiver accepts no more data"))
    }
}

pub(super) fn failed(why: impl ToString) -> Error {
    Error::FileTransferFailed(why.to_string())
}
