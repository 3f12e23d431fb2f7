//! Inspects the files of etcd's Raft log, without etcd.

use std::io::{self, ErrorKind, Read};

use prost::Message;

const ENTRY_RECORD: i64 = 2;
const SNAPSHOT_RECORD: i64 = 5;
const REQUEST_ENTRY: i32 = 0;

#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

#[derive(Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
}

#[derive(Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
}

#[derive(Message)]
struct Request {
    /// Absent in a v3 request.
    #[prost(bytes = "vec", tag = "2")]
    v2_method: Vec<u8>,
}

/// Whether a start on these `.wal` files, oldest first, would apply a request of the v2 API. etcd applies the entries after its
/// last Raft snapshot.
///
/// # Errors
/// If a file cannot be read. An incomplete record ends its file, because etcd may be writing it.
pub fn replays_v2_request(files: impl IntoIterator<Item = impl Read>) -> io::Result<bool> {
    let mut last_v2 = 0;
    let mut last_snapshot = 0;
    for mut file in files {
        while let Some(Record { kind, data }) = next_record(&mut file)? {
            if kind == SNAPSHOT_RECORD {
                last_snapshot = Snapshot::decode(&data[..]).map_or(last_snapshot, |snapshot| snapshot.index);
            } else if kind == ENTRY_RECORD
                && let Ok(Entry { kind: REQUEST_ENTRY, index, data }) = Entry::decode(&data[..])
                && Request::decode(&data[..]).is_ok_and(|request| !request.v2_method.is_empty())
            {
                last_v2 = index;
            }
        }
    }
    Ok(last_v2 > last_snapshot)
}

/// A record follows its length, in the low 56 bits of a word, and is padded to whole words.
fn next_record(file: &mut impl Read) -> io::Result<Option<Record>> {
    let mut word = [0; 8];
    let mut bytes = Vec::new();
    match file.read_exact(&mut word) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
        result => result?,
    }
    let length = u64::from_le_bytes(word) & (u64::MAX >> 8);
    file.take(length.next_multiple_of(8)).read_to_end(&mut bytes)?;
    let record =
        usize::try_from(length).ok().filter(|length| *length > 0).and_then(|length| bytes.get(..length));
    Ok(record.and_then(|record| Record::decode(record).ok()))
}
