//! The state types of the pipeline model.

/// A position in a log. The first record is at 0.
pub type Offset = usize;

/// A leader epoch. It also stands for a record, because only one leader writes in each epoch: two
/// records with the same offset and epoch are the same record.
pub type Epoch = u8;

/// The complete state of the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub leader: Leader,
    pub follower: Follower,
    /// The requests whose outcome the leader awaits, in the order of their numbers.
    pub in_flight: Vec<Request>,
    /// The item of a request that failed at the leader, but can still reach the follower.
    pub abandoned: Option<Item>,
}

/// The leader of the partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Leader {
    /// The leader only appends, so its log end determines its log.
    pub log_end: Offset,
    pub high_watermark: Offset,
    pub progress: Progress,
    /// Whether the partition is in the link's queue, or a timer will put it there. Nothing else
    /// makes the leader check for unsent records.
    pub is_queued: bool,
    /// Whether the leader has reported that the follower lost committed records.
    pub has_reported_loss: bool,
}

/// The leader's view of one process of the follower.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Progress {
    pub process: u8,
    pub matched: Option<Offset>,
    /// Where the leader starts when nothing is in flight.
    pub next: Offset,
    /// Where the leader continues while requests are in flight. `None` makes it wait for them.
    pub sent_end: Option<Offset>,
}

impl Progress {
    pub(super) fn new(process: u8, next: Offset) -> Self {
        Self {
            process,
            matched: None,
            next,
            sent_end: None,
        }
    }
}

/// The follower of the partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Follower {
    pub written: Vec<Epoch>,
    /// The log that survives a crash. It is not always a prefix of `written`, because a truncation
    /// must be synced too.
    pub synced: Vec<Epoch>,
    /// The number of crashes so far, which identifies the current process.
    pub process: u8,
}

/// A request in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    pub item: Item,
    /// The follower's process to which the request is addressed.
    pub process: u8,
    /// Whether the request was sent while another was in flight.
    pub is_pipelined: bool,
    /// Whether the request's number is below `proved`. The rules use numbers only for this
    /// comparison. Storing its result keeps the model finite for any number of retries.
    pub is_stale: bool,
    pub stage: Stage,
}

/// The leader's records in `from..end`, and the epoch of its record before `from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Item {
    pub from: Offset,
    pub end: Offset,
}

/// How far a request has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    Sent,
    /// The follower holds its response until the next sync.
    Syncing(Response),
    Responded(Response),
    /// The addressed process has crashed without responding, so the request can only fail.
    Lost,
}

/// The follower's response to an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Response {
    Matched { match_end: Offset },
    Diverged { epoch: Epoch, end_offset: Offset },
    Full,
}

/// One transition of the pipeline model. A `usize` is an index into `State::in_flight`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Publish,
    /// The partition is queued for a reason outside the model, such as a keep-alive.
    Wake,
    Send(Item),
    /// The leader takes the partition from the queue, and finds nothing that it may send.
    Skip,
    Handle(usize),
    HandleOnFullDisk(usize),
    HandleAbandoned,
    Sync,
    /// The leader receives the response to a request.
    Receive(usize),
    /// A request fails, and it or its response is lost.
    Fail(usize),
    /// A request fails, but can still reach the follower.
    Abandon(usize),
    Crash,
    /// The leader learns of the follower's new process.
    Register,
}
