//! Reads the archive of an image from an engine, once for all nodes that ask for it at about the same time.
//!
//! **Invariant**: a read buffers only a few parts, so it is as fast as its slowest reader. A reader that stalls is dropped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::route::Operation;
use api_compat::protocol::version::ApiVersion;
use bytes::Bytes;
use flotilla_engine::Host;
use flotilla_model::NodeId;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_detached;
use flotilla_transport::{Body, empty};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::Request;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::transfer::{Reason, SAVE_START_TIMEOUT, archive, refusal};

/// How long one reader may keep the others waiting for a part.
const READER_STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A read waits for more readers for a millisecond per MiB of the image, up to this limit.
const MAX_GATHERING: Duration = Duration::from_millis(500);
const BUFFERED_PARTS: usize = 4;

/// `None` is the end of the archive.
type Part = Result<Option<Bytes>, SaveError>;

/// An image on the node that it is read from.
#[derive(Debug, Clone)]
pub(super) struct Origin {
    pub(super) host: Arc<Host>,
    /// The image's ID in the cluster.
    pub(super) id: String,
    /// The ID or tag to save it by.
    pub(super) name: String,
    pub(super) bytes: u64,
}

/// The reason why a read has ended early.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum SaveError {
    #[error(transparent)]
    Source(#[from] Reason),
    #[error("the node accepted no data while other nodes were waiting")]
    Dropped,
}

/// The node, the image's ID and the name that it is saved by.
type Key = (NodeId, String, String);

/// The readers of the reads that can still be joined.
#[derive(Debug, Default)]
pub(super) struct Saves(Mutex<BTreeMap<Key, Vec<mpsc::Sender<Part>>>>);

/// One reader's end of a read.
#[derive(Debug)]
pub(super) struct Save(mpsc::Receiver<Part>);

impl Save {
    /// Returns the next part of the archive, or `None` at its end.
    pub(super) async fn next(&mut self) -> Part {
        self.0.recv().await.unwrap_or(Err(SaveError::Dropped))
    }
}

impl Saves {
    /// Begins a read, or joins one that has delivered nothing yet.
    pub(super) fn open(self: &Arc<Self>, origin: &Origin) -> Save {
        let (sender, receiver) = mpsc::channel(BUFFERED_PARTS);
        let key = (origin.host.info.id, origin.id.clone(), origin.name.clone());
        let mut all = self.0.lock();
        let readers = all.entry(key.clone()).or_default();
        readers.push(sender);
        if readers.len() == 1 {
            let saves = Arc::clone(self);
            let origin = origin.clone();
            let span = tracing::debug_span!("image save", name = origin.name);
            spawn_detached(span, async move {
                let gathering = Duration::from_millis(origin.bytes >> 20).min(MAX_GATHERING);
                let gathered = clock::deadline(gathering);
                let body = begin(&origin).await;
                tokio::time::sleep_until(gathered.into()).await;
                let readers = saves.0.lock().remove(&key).unwrap_or_default();
                match body {
                    Ok(body) => distribute(body, readers).await,
                    Err(why) => drop(deliver(readers, &Err(why.into())).await),
                }
            });
        }
        Save(receiver)
    }
}

async fn begin(origin: &Origin) -> Result<Body, Reason> {
    let source = &origin.host;
    let target = Operation::ImageSave.target(&[&origin.name]);
    let saved = source.send(ApiVersion::MAX, &target, Request::new(empty()));
    let saved = source.within(SAVE_START_TIMEOUT, saved).await;
    let saved = saved.map_err(|error| Reason::of(&error))?;
    if !saved.status().is_success() {
        let message = tokio::time::timeout(READER_STALL_TIMEOUT, refusal(saved)).await;
        return Err(Reason::permanent(message.unwrap_or_default()));
    }
    Ok(archive(
        saved.into_body(),
        Arc::clone(source),
        Arc::default(),
    ))
}

async fn distribute(mut body: Body, mut readers: Vec<mpsc::Sender<Part>>) {
    while !readers.is_empty() {
        let part = match body.frame().await {
            Some(Ok(frame)) => Ok(Some(frame.into_data().unwrap_or_default())),
            Some(Err(why)) => Err(Reason::transient(why.to_string()).into()),
            None => Ok(None),
        };
        readers = deliver(readers, &part).await;
        if !matches!(part, Ok(Some(_))) {
            return;
        }
    }
}

/// Returns the readers that have accepted the part.
async fn deliver(readers: Vec<mpsc::Sender<Part>>, part: &Part) -> Vec<mpsc::Sender<Part>> {
    let send = |reader: mpsc::Sender<Part>| async move {
        reader.send(part.clone()).await.is_ok().then_some(reader)
    };
    let sending: FuturesUnordered<_> = readers.into_iter().map(send).collect();
    let mut accepting = sending.filter_map(std::future::ready);
    let mut accepted = Vec::from_iter(accepting.next().await);
    let others = async {
        while let Some(reader) = accepting.next().await {
            accepted.push(reader);
        }
    };
    let _ = tokio::time::timeout(READER_STALL_TIMEOUT, others).await;
    accepted
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;

    const PARTS: usize = 3 * BUFFERED_PARTS;

    /// Returns the outcome for readers that each begin after a pause of so many seconds.
    async fn read_after(pauses: &[u64]) -> Vec<Result<usize, String>> {
        let parts = stream::repeat_with(|| Ok(Frame::data(Bytes::from("x")))).take(PARTS);
        let channels = pauses.iter().map(|_| mpsc::channel(BUFFERED_PARTS));
        let (senders, receivers): (Vec<_>, Vec<_>) = channels.unzip();
        let read = |(receiver, pause): (_, &u64)| {
            let mut save = Save(receiver);
            let pause = Duration::from_secs(*pause);
            async move {
                tokio::time::sleep(pause).await;
                let mut count = 0;
                while save.next().await.map_err(|it| it.to_string())?.is_some() {
                    count += 1;
                }
                Ok(count)
            }
        };
        let reading = futures_util::future::join_all(receivers.into_iter().zip(pauses).map(read));
        let distributing = distribute(StreamBody::new(parts).boxed_unsync(), senders);
        tokio::join!(reading, distributing).0
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_reader_is_dropped_only_while_another_one_waits() {
        assert_eq!(read_after(&[600]).await, [Ok(PARTS)]);
        assert_eq!(read_after(&[600, 605]).await, [Ok(PARTS), Ok(PARTS)]);
        let dropped = Err(SaveError::Dropped.to_string());
        assert_eq!(
            read_after(&[0, 11, 9]).await,
            [Ok(PARTS), dropped, Ok(PARTS)]
        );
    }
}
