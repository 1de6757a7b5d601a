//! The file descriptors of one process that the kernel does not know.

use super::network::SocketId;
use libc::c_int;
use std::collections::BTreeMap;

/// Above every real descriptor.
const FIRST: c_int = 1 << 30;

/// What a simulated descriptor refers to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Object {
    Socket(SocketId),
    Epoll(usize),
    /// An eventfd. Tokio uses it only to wake an epoll, so it needs no counter.
    Waker(usize),
    /// The file `/dev/urandom`.
    Entropy,
}

pub(crate) fn is_simulated(fd: c_int) -> bool {
    fd >= FIRST
}

#[derive(Default)]
pub(crate) struct Descriptors {
    objects: BTreeMap<c_int, Object>,
    references: BTreeMap<Object, usize>,
    opened: c_int,
}

impl Descriptors {
    pub(crate) fn get(&self, fd: c_int) -> Option<Object> {
        self.objects.get(&fd).copied()
    }

    pub(crate) fn add(&mut self, object: Object) -> c_int {
        let fd = FIRST + self.opened;
        self.opened += 1;
        self.objects.insert(fd, object);
        *self.references.entry(object).or_default() += 1;
        fd
    }

    /// Removes a descriptor. Returns its object if that has no other.
    pub(crate) fn remove(&mut self, fd: c_int) -> Option<Object> {
        let object = self.objects.remove(&fd)?;
        let references = self.references.get_mut(&object)?;
        *references -= 1;
        if *references > 0 {
            return None;
        }

        self.references.remove(&object);
        Some(object)
    }

    pub(super) fn remove_all(&mut self) -> Vec<Object> {
        std::mem::take(self).references.into_keys().collect()
    }
}
