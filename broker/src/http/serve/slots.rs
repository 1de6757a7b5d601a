//! Limits the number of open streams per broker, because each one holds a connection.

use crate::metrics::gauge;
use crate::service::error::{ServiceError, ServiceResult};
use prometheus_client::metrics::gauge::Gauge;
use pubsub_core::limits::STALLED_MS_MAX;
use pubsub_core::pool;
use pubsub_core::wire::error::ProblemCode;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The retry delay for a client that finds no free slot, in milliseconds.
pub(crate) const COME_BACK_MS: u64 = 5_000;
/// How long a client may stop reading its stream before the stream's slot can be given to another
/// client. A client that keeps reading never reaches this limit, even without records, because the
/// broker sends keep-alives much more often.
const STALLED: Duration = Duration::from_millis(STALLED_MS_MAX as u64);

/// How often a stream records that it is being read, and how often a full broker looks for stalled
/// streams. Both take the lock that all streams share.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The maximum number of slots for one end user, who may have several tabs and devices.
const END_USER_SLOTS_MAX: usize = 32;

/// The slots for one kind of stream. Clones share them.
#[derive(Clone)]
pub(crate) struct Slots {
    open: Arc<Mutex<Open>>,
    most: usize,
    what: &'static str,
}

/// Whose share of the slots a stream uses.
#[derive(Default)]
pub(crate) struct Holder {
    pub(crate) tenant: Option<Arc<str>>,
    /// The tenant's quota `pool_percent`.
    pub(crate) percent: Option<u64>,
    pub(crate) end_user: Option<Arc<str>>,
}

struct OpenStream {
    holder: Holder,
    /// The number of slots that the stream uses.
    weight: usize,
    read_at: Instant,
}

#[derive(Default)]
struct Open {
    streams: BTreeMap<u64, OpenStream>,
    used: usize,
    shown: Gauge,
    used_by_tenant: BTreeMap<Arc<str>, usize>,
    used_by_end_user: BTreeMap<Arc<str>, usize>,
    next: u64,
    swept_at: Option<Instant>,
}

impl Open {
    fn insert(&mut self, number: u64, stream: OpenStream) {
        self.count(&stream.holder, |used| used + stream.weight);
        self.streams.insert(number, stream);
    }

    fn remove(&mut self, number: u64) -> Option<OpenStream> {
        let stream = self.streams.remove(&number)?;
        self.count(&stream.holder, |used| used - stream.weight);
        Some(stream)
    }

    fn count(&mut self, holder: &Holder, change: impl Fn(usize) -> usize) {
        self.used = change(self.used);
        self.shown.set(gauge(self.used));

        for (name, used) in [
            (&holder.tenant, &mut self.used_by_tenant),
            (&holder.end_user, &mut self.used_by_end_user),
        ] {
            let Some(name) = name else { continue };
            match change(used.remove(name).unwrap_or_default()) {
                0 => {}
                count => used.extend([(Arc::clone(name), count)]),
            }
        }
    }

    /// Frees the slots of streams whose clients have stopped reading.
    fn sweep(&mut self) {
        if self.swept_at.is_some_and(|at| at.elapsed() < CHECK_EVERY) {
            return;
        }
        let now = Instant::now();
        self.swept_at = Some(now);

        let streams = self.streams.iter();
        let stalled = streams.filter(|(_, stream)| now - stream.read_at >= STALLED);
        for number in Vec::from_iter(stalled.map(|(number, _)| *number)) {
            self.remove(number);
        }
    }
}

/// One open stream's share of the limit on open streams. The slot is released when dropped, and can
/// be reassigned if the client stops reading the stream.
pub(crate) struct Slot {
    slots: Slots,
    number: u64,
    weight: usize,
    kept_at: Instant,
}

impl Slots {
    /// Creates `most` slots. `what` names the kind of stream in error messages.
    pub(crate) fn new(most: usize, what: &'static str) -> Self {
        Self {
            open: Arc::default(),
            most,
            what,
        }
    }

    /// Keeps the number of slots in use in a gauge.
    pub(crate) fn shown_in(self, gauge: Gauge) -> Self {
        self.open().shown = gauge;
        self
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Acquires a slot for a caller without a tenant.
    ///
    /// # Errors
    /// 503 if all slots are in use.
    pub(crate) fn enter(&self) -> ServiceResult<Slot> {
        self.enter_for(Holder::default())
    }

    /// Acquires a slot that counts toward the shares of `holder`.
    ///
    /// # Errors
    /// 503 if all slots are in use, or if the holder has reached a share.
    pub(crate) fn enter_for(&self, holder: Holder) -> ServiceResult<Slot> {
        let mut open = self.open();
        if self.reached_limit(&open, &holder).is_some() {
            open.sweep();
        }
        if let Some(reached) = self.reached_limit(&open, &holder) {
            let what = self.what;
            let detail =
                format!("{reached} open streams of {what}; retry later or use another broker");
            let error = ServiceError::new(ProblemCode::Overloaded, detail);
            return Err(error.retry_after_ms(COME_BACK_MS));
        }

        let (number, weight, read_at) = (open.next, 1, Instant::now());
        open.next += 1;
        let stream = OpenStream {
            holder,
            weight,
            read_at,
        };
        open.insert(number, stream);

        Ok(Slot {
            slots: self.clone(),
            number,
            weight,
            kept_at: read_at,
        })
    }

    /// Describes the limit that keeps `holder` from opening a stream, if any.
    fn reached_limit(&self, open: &Open, holder: &Holder) -> Option<String> {
        let most = self.most;
        if open.used >= most {
            return Some(format!("this broker has reached its limit of {most}"));
        }

        if let Some(name) = &holder.tenant {
            let percent = holder.percent.unwrap_or(pool::STREAMS_PERCENT_DEFAULT);
            let own = || open.used_by_tenant.get(name).copied().unwrap_or_default();
            if !pool::admits(most, open.used, Some(percent), own) {
                return Some(format!(
                    "tenant {name} has reached its pool_percent of this broker's limit of {most}"
                ));
            }
        }

        let used = open.used_by_end_user.get(holder.end_user.as_ref()?)?;
        (*used >= END_USER_SLOTS_MAX)
            .then(|| format!("the token's subject has reached its limit of {END_USER_SLOTS_MAX}"))
    }

    /// Returns the number of slots in use.
    pub(crate) fn taken(&self) -> usize {
        self.open().used
    }
}

impl Slot {
    /// Records that the stream is being read, and that it now uses `weight` slots. Returns whether
    /// it still has its slot. If not, the stream must end.
    pub(crate) fn keep(&mut self, weight: usize) -> bool {
        let now = Instant::now();
        if weight == self.weight && now - self.kept_at < CHECK_EVERY {
            return true;
        }

        let mut open = self.slots.open();
        let Some(mut stream) = open.remove(self.number) else {
            return false;
        };
        (stream.weight, stream.read_at) = (weight, now);
        open.insert(self.number, stream);

        (self.weight, self.kept_at) = (weight, now);
        true
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.open().remove(self.number);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn streams_have_a_bound_and_free_their_slot() {
        let slots = Slots::new(3, "something");
        let mut taken: Vec<_> = (0..3).map(|_| slots.enter()).collect();
        assert!(taken.iter().all(Result::is_ok));
        assert!(
            matches!(slots.enter(), Err(error) if error.0.retry_after_ms == Some(COME_BACK_MS))
        );
        taken.pop();
        assert_eq!(slots.taken(), 2);
        assert!(slots.enter().is_ok());
    }

    #[test]
    fn a_stream_that_nobody_reads_loses_its_slot_to_one_that_needs_it() {
        let slots = Slots::new(2, "something");
        let mut stalled = slots.enter().unwrap();
        let mut read = slots.enter().unwrap();
        assert!(slots.enter().is_err() && stalled.keep(1) && read.keep(1));

        stalled.kept_at = Instant::now().checked_sub(STALLED).unwrap();
        let mut open = slots.open();
        open.streams.get_mut(&stalled.number).unwrap().read_at = stalled.kept_at;
        open.swept_at = None;
        drop(open);

        let mut new = slots.enter().unwrap();
        assert!(!stalled.keep(1) && read.keep(1) && new.keep(1));
        drop(stalled);
        assert_eq!(slots.taken(), 2);
    }

    #[test]
    fn a_tenant_and_an_end_user_each_have_a_share() {
        let slots = Slots::new(100, "something");
        let fill = |end_user: Option<&str>| {
            let holder = || Holder {
                tenant: Some("a".into()),
                percent: None,
                end_user: end_user.map(Into::into),
            };
            Vec::from_iter(std::iter::from_fn(|| slots.enter_for(holder()).ok()))
        };

        let of_user = fill(Some("user-1"));
        let mut of_tenant = fill(None);
        assert_eq!((of_user.len(), of_tenant.len()), (32, 48));
        assert!(slots.enter().is_ok());

        assert!(of_tenant[0].keep(21));
        assert!(slots.enter().is_err(), "a large stream counts as several");
        drop((of_user, of_tenant));
        assert!(slots.taken() == 0 && slots.open().used_by_end_user.is_empty());
    }
}
