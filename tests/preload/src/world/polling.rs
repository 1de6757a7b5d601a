//! Edge-triggered epoll. An object reports only to the epoll that began to watch it last, which is
//! enough to move a socket from one runtime to another.

use super::ProcessId;
use super::descriptors::Object;
use libc::c_int;
use std::collections::{BTreeMap, VecDeque};

#[derive(Default)]
pub(crate) struct Polling {
    epolls: BTreeMap<Object, Epoll>,
    watches: BTreeMap<Object, Watch>,
    created: usize,
}

pub(crate) struct Epoll {
    /// A real epoll for the real descriptors, such as pipes. Only the holder of the turn changes
    /// those, so their state is deterministic.
    pub(crate) kernel_fd: c_int,
    /// Whether another process can change one of the real descriptors.
    pub(crate) is_shared: bool,
    /// Whether the real epoll may have events.
    pub(crate) has_kernel_changed: bool,
    process: ProcessId,
    ready: VecDeque<Object>,
}

impl Epoll {
    pub(crate) fn may_have_events(&self) -> bool {
        self.has_kernel_changed || !self.ready.is_empty()
    }
}

struct Watch {
    epoll: Object,
    interest: libc::epoll_event,
    is_queued: bool,
}

impl Polling {
    pub(crate) fn create_epoll(&mut self, process: ProcessId, kernel_fd: c_int) -> Object {
        self.created += 1;
        let epoll = Epoll {
            kernel_fd,
            is_shared: false,
            has_kernel_changed: false,
            process,
            ready: VecDeque::new(),
        };
        self.epolls.insert(Object::Epoll(self.created), epoll);
        Object::Epoll(self.created)
    }

    pub(crate) fn create_waker(&mut self) -> Object {
        self.created += 1;
        Object::Waker(self.created)
    }

    pub(crate) fn epoll(&mut self, epoll: Object) -> &mut Epoll {
        self.epolls.get_mut(&epoll).expect("an open epoll")
    }

    pub(crate) fn watch(&mut self, epoll: Object, object: Object, interest: libc::epoll_event) {
        let watch = Watch {
            epoll,
            interest,
            is_queued: false,
        };
        self.watches.insert(object, watch);
    }

    pub(crate) fn unwatch(&mut self, epoll: Object, object: Object) {
        if self
            .watches
            .get(&object)
            .is_some_and(|it| it.epoll == epoll)
        {
            self.watches.remove(&object);
        }
    }

    pub(super) fn forget(&mut self, object: Object) {
        self.watches.remove(&object);
        self.epolls.remove(&object);
    }

    /// Queues an object at the epoll that watches it, and returns that epoll.
    pub(super) fn mark_ready(&mut self, object: Object) -> Option<Object> {
        let watch = self.watches.get_mut(&object)?;
        if !std::mem::replace(&mut watch.is_queued, true) {
            self.epolls.get_mut(&watch.epoll)?.ready.push_back(object);
        }
        Some(watch.epoll)
    }

    /// Marks and returns the epolls whose real descriptors `process` may have changed.
    pub(super) fn mark_kernel_changed(&mut self, process: ProcessId) -> Vec<Object> {
        let mut marked = Vec::new();
        for (object, epoll) in &mut self.epolls {
            if epoll.is_shared || epoll.process == process {
                epoll.has_kernel_changed = true;
                marked.push(*object);
            }
        }
        marked
    }

    /// Returns the next object that has changed, and the events that its watcher wants.
    pub(crate) fn next_ready(&mut self, epoll: Object) -> Option<(Object, libc::epoll_event)> {
        loop {
            let object = self.epoll(epoll).ready.pop_front()?;
            if let Some(watch) = self.watches.get_mut(&object)
                && watch.epoll == epoll
            {
                watch.is_queued = false;
                return Some((object, watch.interest));
            }
        }
    }
}
