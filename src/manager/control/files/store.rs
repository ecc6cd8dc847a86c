//! Receives uploads and reads them back.
//!
//! | step | after a crash |
//! | --- | --- |
//! | commit the start, then each encrypted chunk | the upload is incomplete: it begins again, or is collected |
//! | a large upload: write its files to a node | the same |
//! | commit its completion | a large upload is copied to a second node in the background |
//!
//! **Invariant**: each file is checked against its hash whenever it is copied.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use bytes::Bytes;
use flotilla_model::files::{Content, Delta, Entry, MANAGER_MAX_BYTES, Manifest, Storage, Upload};
use flotilla_model::{BlobId, Caller, Digest, RequestId, TeamName};
use flotilla_planner::files::stored::{self, Item};
use flotilla_runtime::clock;
use flotilla_state::Command;
use flotilla_state::uploads::{self, UploadStep};
use flotilla_transport::{Body, BoxError};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt as _};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use raft_store::Blob;

use super::Files;
use super::archive::Archive;
use super::helper::Helper;
use super::stream::{Reader, Writer, failed};
use crate::Error;
use crate::leader::log::{COMMIT_TIMEOUT, Proposal};

/// The size of a chunk. A larger one would delay other commits.
const CHUNK_BYTES: usize = 512 << 10;
/// The average size that an entry of a manifest may have.
const ENTRY_MAX_BYTES: u64 = 512;

/// Supplies the data of files, in the order of their manifest.
#[derive(Default)]
pub(super) struct Source {
    /// The files that `stored` has.
    pub(super) manifest: Arc<Manifest>,
    stored: Option<Stored>,
    /// The client's request, which has all other files.
    request: Option<Reader>,
}

enum Stored {
    /// The data of all files, and the index of the next entry.
    Chunks(Reader, usize),
    Node {
        archive: Archive,
        _helper: Helper,
    },
}

impl Source {
    /// Reads the rest of the request, so that the client can read the response.
    pub(super) async fn discard_request(&mut self) -> Result<(), Error> {
        while let Some(request) = &mut self.request
            && request.next(u64::MAX).await?.is_some()
        {}
        Ok(())
    }

    /// Writes the data of an entry, if it is a file.
    pub(super) async fn copy(&mut self, entry: &Entry, to: &mut Writer) -> Result<(), Error> {
        let Content::File(size, digest) = entry.content else {
            return Ok(());
        };
        let (reader, size) = match self
            .stored
            .as_mut()
            .filter(|_| self.manifest.has_content(entry))
        {
            Some(Stored::Node { archive, .. }) => archive.file(&entry.path).await?,
            Some(Stored::Chunks(reader, next)) => {
                while let Some(skipped) = self
                    .manifest
                    .entries()
                    .get(*next)
                    .filter(|it| it.path != entry.path)
                {
                    reader.skip(skipped.size()).await?;
                    *next += 1;
                }
                *next += 1;
                (reader, size)
            }
            None => (
                self.request
                    .as_mut()
                    .ok_or_else(|| failed("a file is missing"))?,
                size,
            ),
        };
        if size != entry.size() || reader.hash(size, Some(to)).await? != digest {
            return Err(failed(format!(
                "./{} does not match its checksum: it has changed or is damaged",
                entry.path
            )));
        }
        Ok(())
    }
}

impl Files {
    /// Returns an upload that can be read, and keeps it for a while.
    pub fn upload(&self, id: Digest) -> Result<Arc<Upload>, Error> {
        self.touch(&Item::Upload(id));
        let upload = self.core.view(|view| stored::available(view, id));
        upload.ok_or_else(|| unavailable(id))
    }

    /// Like [`Self::upload`], for a client. A member of a team finds only the team's uploads.
    pub fn upload_for(&self, team: Option<&TeamName>, id: Digest) -> Result<Arc<Upload>, Error> {
        let is_visible = |upload: &Arc<Upload>| team.is_none() || upload.team.as_ref() == team;
        self.upload(id)
            .ok()
            .filter(is_visible)
            .ok_or_else(|| unavailable(id))
    }

    /// Returns the manifest of an upload.
    pub fn manifest(&self, id: Digest) -> BoxFuture<'_, Result<Manifest, Error>> {
        Box::pin(async move { self.chunks(&*self.upload(id)?).json(u64::MAX).await })
    }

    /// Stores an upload. The body is a [`Delta`] after its length, followed by the files' data.
    pub fn receive(
        &self,
        id: Digest,
        body: Body,
        caller: Caller,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let team = caller.team.as_ref();
            let _receiving = self.receiving.mark(());
            let _lock = self.lock(Item::Upload(id)).await;
            let limits = self.core.cluster().policy().upload_limits;
            let invalid = |why: String| {
                Error::Rejected(ApiError::bad_parameter(format!("invalid upload: {why}")))
            };
            let mut request = Reader::new(body);
            let head = request.json(limits.files.saturating_mul(ENTRY_MAX_BYTES).max(1 << 20));
            let delta: Delta = head.await.map_err(|error| invalid(error.to_string()))?;
            if self.upload_for(team, id).is_ok() {
                return Source {
                    request: Some(request),
                    ..Source::default()
                }
                .discard_request()
                .await;
            }
            let mut source = match delta.base {
                Some(base) => self.read(self.upload_for(team, base)?.id).await?,
                None => Source::default(),
            };
            source.request = Some(request);
            let manifest = source.manifest.with(&delta.removed, &delta.changed);
            let manifest = manifest.map_err(|error| invalid(error.to_string()))?;
            drop(delta.changed);
            let totals = manifest.totals();
            if let Some(limit) = limits.exceeded_by(totals, manifest.entries().len()) {
                return Err(invalid(format!("it exceeds {limit}")));
            }
            if manifest.id(self.salt(team)) != id {
                return Err(invalid("its files do not match its ID".to_owned()));
            }
            let is_large = totals.bytes > MANAGER_MAX_BYTES;
            // The managers may have the manifest of an upload whose nodes are all down.
            let (chunks, mut nodes) = match uploads::get(&self.core.cluster(), id) {
                Some(known) => (known.chunks.len(), known.nodes.clone()),
                None => {
                    let source_path = delta.source;
                    let step = UploadStep::Begin {
                        source: source_path,
                        totals,
                    };
                    self.commit_as(caller.clone(), id, step, None).await?;
                    let data = (!is_large).then_some(&mut source);
                    (
                        self.store_chunks(id, &manifest, data).await?,
                        BTreeSet::new(),
                    )
                }
            };
            if is_large {
                let best = self
                    .core
                    .view(|view| stored::storage_nodes(view, id, caller.team.as_ref(), delta.node));
                let node = *best.first().ok_or_else(|| failed("no node is up"))?;
                self.store_on(node, (id, delta.base), &manifest, source)
                    .await?;
                nodes.insert(node);
            }
            self.commit(id, UploadStep::Store { chunks, nodes }, None)
                .await?;
            tracing::info!(%id, totals.files, totals.bytes, "upload stored");
            // The background task tries again after a failure.
            let _ = self.add_copy(id).await;
            Ok(())
        })
    }

    /// Opens an upload for reading.
    pub(super) async fn read(&self, id: Digest) -> Result<Source, Error> {
        let upload = self.upload(id)?;
        let mut chunks = self.chunks(&upload);
        let manifest = Arc::new(chunks.json(u64::MAX).await?);
        let mut stored = Stored::Chunks(chunks, 0);
        if upload.is_large() {
            let holders = self.core.view(|view| stored::holders(view, &upload));
            // Chosen at random, so that a retry gets past a damaged copy.
            let [number] = clock::random_bytes();
            let host = holders
                .iter()
                .cycle()
                .nth(number.into())
                .and_then(|node| self.core.fleet.host(node));
            let host = host.ok_or_else(|| failed("the nodes that store the upload are down"))?;
            let helper = self.open_volume(&host, &Storage::Config.volume(id)).await?;
            stored = Stored::Node {
                archive: Archive::new(Reader::new(helper.content().await?)),
                _helper: helper,
            };
        }
        Ok(Source {
            manifest,
            stored: Some(stored),
            request: None,
        })
    }

    pub(super) async fn commit(
        &self,
        upload: Digest,
        step: UploadStep,
        blob: Option<Blob>,
    ) -> Result<(), Error> {
        self.commit_as(self.core.as_caller(), upload, step, blob)
            .await
    }

    async fn commit_as(
        &self,
        caller: Caller,
        upload: Digest,
        step: UploadStep,
        blob: Option<Blob>,
    ) -> Result<(), Error> {
        let request = RequestId::from_bytes(clock::random_bytes());
        let proposal = Proposal {
            blobs: Vec::from_iter(blob),
            ..Proposal::new(request, caller, Command::StepUpload { upload, step })
        };
        self.core.term().log.commit(proposal).await.map(drop)
    }

    /// Commits a manifest and, if there is a source, its files. Returns the number of chunks.
    async fn store_chunks(
        &self,
        id: Digest,
        manifest: &Manifest,
        source: Option<&mut Source>,
    ) -> Result<usize, Error> {
        let (mut writer, body) = Writer::new();
        let writing = async move {
            let json = serde_json::to_vec(manifest).map_err(failed)?;
            writer.write(&(json.len() as u64).to_be_bytes()).await?;
            for part in json.chunks(CHUNK_BYTES) {
                writer.write(part).await?;
            }
            if let Some(source) = source {
                for entry in manifest.entries() {
                    source.copy(entry, &mut writer).await?;
                }
            }
            writer.finish().await
        };
        let storing = async {
            let mut reader = Reader::new(body);
            let mut chunk = Vec::new();
            let mut count = 0;
            loop {
                let part = reader.next((CHUNK_BYTES - chunk.len()) as u64).await?;
                chunk.extend_from_slice(part.as_deref().unwrap_or_default());
                if part.is_none() || chunk.len() == CHUNK_BYTES {
                    let sealed =
                        self.core
                            .seal
                            .seal(&context(id, count), clock::random_bytes(), &chunk);
                    let blob = Blob {
                        id: raft_store::BlobId(clock::random_bytes()),
                        bytes: sealed.into(),
                    };
                    self.commit(
                        id,
                        UploadStep::Append(count, BlobId::from_bytes(blob.id.0)),
                        Some(blob),
                    )
                    .await?;
                    chunk.clear();
                    count += 1;
                }
                if part.is_none() {
                    return Ok(count);
                }
            }
        };
        Ok(futures_util::future::try_join(writing, storing).await?.1)
    }

    fn chunks(&self, upload: &Upload) -> Reader {
        let core = Arc::clone(&self.core);
        let id = upload.id;
        let chunks = stream::iter(upload.chunks.clone())
            .enumerate()
            .then(move |(index, chunk)| {
                let core = Arc::clone(&core);
                async move {
                    let read = core.store.blob(
                        raft_store::BlobId(*chunk.as_bytes()),
                        clock::deadline(COMMIT_TIMEOUT),
                    );
                    let sealed = read.await?.ok_or("a part of the upload is missing")?;
                    Ok::<_, BoxError>(Frame::data(Bytes::from(
                        core.seal.open(&context(id, index), &sealed)?,
                    )))
                }
            });
        Reader::new(StreamBody::new(chunks).boxed_unsync())
    }
}

fn unavailable(id: Digest) -> Error {
    failed(format!("no manager or reachable node has upload {id}"))
}

/// Binds an encrypted chunk to its place.
fn context(id: Digest, index: usize) -> Vec<u8> {
    format!("upload {id} {index}").into_bytes()
}
