//! Joins the requests, called lanes, over which a distant client sends one body.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes};
use axum::http::header::CONTENT_LENGTH;
use axum::http::{HeaderMap, HeaderName};
use bytes::{Buf as _, BytesMut};
use futures_util::{StreamExt as _, stream};
use grapevine_base::names::QualifiedName;
use parking_lot::Mutex;
use shared::wire::delta_upload::{BLOCK_TAG, LANE_HEADER, LANES, MEDIA_TYPE, MEETING_TIMEOUT};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use crate::error::ApiError;
use crate::extract::raw;
use crate::headers::single_value::single;
use crate::memory::{self, Reservation};

/// Replaces [`MEETING_TIMEOUT`] for a lane with a length. A buffering proxy passes each on only once it is complete, so on a
/// slow link they arrive seconds apart, and a refusal would waste the whole upload.
const BUFFERED_MEETING_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_ID_BYTES: usize = 64;
const HEAD_BYTES: usize = 17;
/// The kernel widens a connection's window only as it is read. If only the lane with the next block were read, the lanes
/// would speed up one after another.
const READ_AHEAD_BYTES: usize = 1 << 20;
/// A buffer can double while the upload still has a piece of it.
const BUFFERS_BYTES: u64 = (2 * LANES * READ_AHEAD_BYTES) as u64;

/// The uploads whose lanes are arriving. Each entry lives only as long as a request, so connections bound their number.
static MEETINGS: Mutex<BTreeMap<Key, Weak<Meeting>>> = Mutex::new(BTreeMap::new());

/// Only a user who may publish the name can add to its upload.
type Key = (QualifiedName, String);

#[derive(Debug)]
struct Meeting {
    key: Key,
    lanes: Mutex<BTreeMap<usize, Lane>>,
    arrived: watch::Sender<usize>,
}

#[derive(Debug)]
struct Lane {
    pieces: BodyDataStream,
    buffer: BytesMut,
    has_ended: bool,
    /// Lets the lane's request end when it is dropped.
    _in_use: oneshot::Sender<()>,
}

/// Returns the whole body for lane 0, or for a request that is no lane. Returns `None` for another lane, once the upload
/// has no more use for it.
pub(crate) async fn join(name: &QualifiedName, headers: &HeaderMap, body: Body) -> Result<Option<Body>, ApiError> {
    let Some(header) = single(headers, &HeaderName::from_static(LANE_HEADER))? else { return Ok(Some(body)) };
    let invalid =
        || ApiError::BadRequest(format!("{LANE_HEADER} must be a new ID/NUMBER, with a number below {LANES}"));
    let (id, number) = header.to_str().ok().and_then(parse).ok_or_else(invalid)?;

    if !raw::media_type(headers)?.eq_ignore_ascii_case(MEDIA_TYPE) {
        return Err(ApiError::BadRequest(format!("only a body of the type {MEDIA_TYPE} can have lanes")));
    }

    let meeting = Meeting::of((name.clone(), id.to_owned()));
    let (in_use, released) = oneshot::channel();
    if !meeting.add(
        number,
        Lane { pieces: body.into_data_stream(), buffer: BytesMut::new(), has_ended: false, _in_use: in_use },
    ) {
        return Err(invalid());
    }
    let mut arrived = meeting.arrived.subscribe();
    let limit = if headers.contains_key(CONTENT_LENGTH) { BUFFERED_MEETING_TIMEOUT } else { MEETING_TIMEOUT };
    if timeout(limit, arrived.wait_for(|count| *count == LANES)).await.is_err() {
        return Err(ApiError::BadRequest(
            "the other lanes of the upload have not arrived; send it as one request".to_owned(),
        ));
    }

    if number == 0 {
        return Ok(Some(merge(std::mem::take(&mut *meeting.lanes.lock()).into_values().collect())));
    }
    // If lane 0 has gone away, the last request to leave the meeting drops every lane.
    drop(meeting);
    let _dropped = released.await;
    Ok(None)
}

/// Reserves the memory that reading the body of [`join`] takes. A client answers the refusal with a single request.
pub(crate) async fn reserve(headers: &HeaderMap) -> Result<Reservation, ApiError> {
    let bytes = if headers.contains_key(LANE_HEADER) { BUFFERS_BYTES } else { 0 };
    let refusal = || ApiError::BadRequest("too many uploads have lanes; send this one as one request".to_owned());
    memory::reserve_lanes(bytes).await.ok_or_else(refusal)
}

fn parse(header: &str) -> Option<(&str, usize)> {
    let (id, number) = header.split_once('/').filter(|(id, _)| id.len() <= MAX_ID_BYTES)?;
    Some((id, number.parse().ok().filter(|number| *number < LANES)?))
}

impl Meeting {
    fn of(key: Key) -> Arc<Self> {
        let mut meetings = MEETINGS.lock();
        meetings.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let meeting = Arc::new(Self { key: key.clone(), lanes: Mutex::default(), arrived: watch::Sender::new(0) });
            meetings.insert(key, Arc::downgrade(&meeting));
            meeting
        })
    }

    /// Returns whether the lane was still missing.
    fn add(&self, number: usize, lane: Lane) -> bool {
        let mut lanes = self.lanes.lock();
        let is_missing = *self.arrived.borrow() < LANES && !lanes.contains_key(&number);
        if is_missing {
            lanes.insert(number, lane);
            self.arrived.send_modify(|count| *count += 1);
        }
        is_missing
    }
}

impl Drop for Meeting {
    fn drop(&mut self) {
        let mut meetings = MEETINGS.lock();
        // A new meeting may have the key by now.
        if meetings.get(&self.key).is_some_and(|meeting| meeting.strong_count() == 0) {
            meetings.remove(&self.key);
        }
    }
}

impl Lane {
    /// Buffers what has arrived, and arranges a wake-up unless the buffer is full or the lane has ended.
    fn read_ahead(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        while self.buffer.len() < READ_AHEAD_BYTES && !self.has_ended {
            match self.pieces.poll_next_unpin(context) {
                Poll::Ready(Some(piece)) => self.buffer.extend_from_slice(&piece.map_err(io::Error::other)?),
                Poll::Ready(None) => self.has_ended = true,
                Poll::Pending => break,
            }
        }
        Ok(())
    }

    /// Takes the head of the block `number` if that comes next, and returns the block's length.
    fn begin_block(&mut self, number: u64) -> Option<usize> {
        let len = self.buffer.strip_prefix(&[BLOCK_TAG])?.strip_prefix(&number.to_be_bytes())?.first_chunk()?;
        let len = usize::try_from(u64::from_be_bytes(*len)).ok().filter(|len| *len > 0)?;
        self.buffer.advance(HEAD_BYTES);
        Some(len)
    }
}

#[derive(Debug)]
struct Merger {
    /// The first has the current block.
    lanes: Vec<Lane>,
    next_number: u64,
    left_bytes: usize,
}

impl Merger {
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        self.lanes.iter_mut().try_for_each(|lane| lane.read_ahead(context))?;

        if self.left_bytes == 0 {
            let mut lanes = self.lanes.iter_mut().enumerate();
            let Some((index, len)) = lanes.find_map(|(index, lane)| Some((index, lane.begin_block(self.next_number)?)))
            else {
                return self.without_next_block();
            };
            self.lanes.swap(0, index);
            self.next_number += 1;
            self.left_bytes = len;
        }

        // An empty buffer has been polled, so that further data wakes the task.
        match self.lanes.first_mut() {
            Some(lane) if !lane.buffer.is_empty() => {
                let piece = lane.buffer.split_to(self.left_bytes.min(lane.buffer.len())).freeze();
                self.left_bytes -= piece.len();
                Poll::Ready(Some(Ok(piece)))
            }
            Some(lane) if !lane.has_ended => Poll::Pending,
            _ => Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into()))),
        }
    }

    fn without_next_block(&self) -> Poll<Option<io::Result<Bytes>>> {
        if self.lanes.iter().any(|lane| lane.buffer.len() < HEAD_BYTES && !lane.has_ended) {
            return Poll::Pending;
        }
        let is_complete = self.lanes.iter().all(|lane| lane.buffer.is_empty());
        Poll::Ready((!is_complete).then(|| Err(io::Error::other("no lane has the next block"))))
    }
}

fn merge(lanes: Vec<Lane>) -> Body {
    let mut merger = Merger { lanes, next_number: 0, left_bytes: 0 };
    Body::from_stream(stream::poll_fn(move |context| merger.poll_piece(context)))
}

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;
    use futures_util::future::join_all;

    use super::*;

    fn block(number: u64, text: &str) -> Vec<u8> {
        [&[BLOCK_TAG][..], &number.to_be_bytes(), &(text.len() as u64).to_be_bytes(), text.as_bytes()].concat()
    }

    /// Sends each lane a byte at a time, the last lane first. Returns what each request gets.
    async fn upload(id: &str, lanes: &[(&str, Vec<u8>)]) -> Vec<Result<Option<String>, String>> {
        let request = async |(number, (name, bytes)): (usize, &(&str, Vec<u8>))| {
            let headers = [(LANE_HEADER, format!("{id}/{number}")), ("content-type", MEDIA_TYPE.to_owned())];
            let headers = HeaderMap::from_iter(
                headers.map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap())),
            );
            let body = Body::from_stream(stream::iter(bytes.clone()).map(|byte| io::Result::Ok(vec![byte])));
            let Some(body) = join(&name.parse().unwrap(), &headers, body).await.map_err(|it| it.to_string())? else {
                return Ok(None);
            };
            let bytes = to_bytes(body, usize::MAX).await.map_err(|error| error.to_string())?;
            Ok(Some(String::from_utf8(bytes.to_vec()).unwrap()))
        };
        let mut results = join_all(lanes.iter().enumerate().rev().map(request)).await;
        results.reverse();
        assert!(MEETINGS.lock().keys().all(|(_, other)| other != id));
        results
    }

    #[tokio::test]
    async fn blocks_are_read_in_their_order_from_any_lane() {
        let lanes =
            [block(2, "c"), [block(0, "a"), block(1, "bbb"), block(4, "ee")].concat(), Vec::new(), block(3, "d")];
        let results = upload("whole", &lanes.map(|it| ("ci/a", it))).await;
        assert_eq!(results, [Ok(Some("abbbcdee".to_owned())), Ok(None), Ok(None), Ok(None)]);
    }

    #[tokio::test]
    async fn damaged_lane_fails_the_upload() {
        let short = block(1, "bb").split_last().unwrap().1.to_vec();
        for second in [short, vec![BLOCK_TAG, 0], block(1, ""), block(0, "a"), vec![0; 20], Vec::new()] {
            let lanes = [block(0, "a"), second.clone(), block(2, "c"), block(3, "d")].map(|it| ("ci/a", it));
            assert!(upload("damaged", &lanes).await[0].is_err(), "{second:?}");
        }
    }

    #[tokio::test]
    async fn only_three_uploads_at_once_get_memory_for_lanes() {
        let headers = HeaderMap::from_iter([(HeaderName::from_static(LANE_HEADER), "a/0".parse().unwrap())]);
        let mut held = join_all([(); 3].map(|()| reserve(&headers))).await;
        assert!(held.iter().all(Result::is_ok));
        assert!(matches!(reserve(&headers).await, Err(ApiError::BadRequest(_))));
        assert!(reserve(&HeaderMap::new()).await.is_ok());

        held.pop();
        assert!(reserve(&headers).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn lone_lane_waits_long_only_behind_a_buffering_proxy() {
        for (framing, value, seconds) in [("transfer-encoding", "chunked", 5), ("content-length", "0", 30)] {
            let headers = [(LANE_HEADER, "lone/0"), ("content-type", MEDIA_TYPE), (framing, value)];
            let headers = headers.map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()));
            let start = tokio::time::Instant::now();
            join(&"ci/a".parse().unwrap(), &HeaderMap::from_iter(headers), Body::empty()).await.unwrap_err();
            assert_eq!(start.elapsed().as_secs(), seconds);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lane_of_another_user_does_not_join() {
        let lanes = ["ci/a", "ci/a", "other/a", "ci/a"].map(|name| (name, block(0, "a")));
        for result in upload("apart", &lanes).await {
            assert!(result.unwrap_err().contains("have not arrived"));
        }
    }
}
