//! Reads the cluster events that this broker has recorded.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceResult, internal};
use crate::store::{EventPage, StoredEvent};
use pubsub_core::wire::admin::{ClusterEvent, EventList};

/// The position in this broker's event log at which a reader resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GoOn {
    /// The reader resumes after the event with this number. Event numbers are valid only for this
    /// broker and its current volume.
    Behind(u64),
    /// The position is unknown. The reader resumes with new events, and may have missed some.
    Unknown,
}

/// Returns the id of one of this broker's events.
pub(crate) fn event_id(service: &Service, number: u64) -> String {
    let volume = service.events.volume().0.simple().to_string();
    format!("{}-{}-{number}", service.id, &volume[..8])
}

/// Converts an event id into a position in this broker's event log. The position is unknown if
/// the id was issued by another broker or for another volume. The id `0` is the position before
/// the first event.
pub(crate) fn event_place(service: &Service, id: &str) -> GoOn {
    let number = id
        .rsplit_once('-')
        .and_then(|(_, number)| number.parse().ok());
    match number {
        _ if id == "0" => GoOn::Behind(0),
        Some(number) if id == event_id(service, number) => GoOn::Behind(number),
        _ => GoOn::Unknown,
    }
}

fn event(service: &Service, stored: StoredEvent) -> ClusterEvent {
    let mut fields = serde_json::to_value(stored.event).expect("an event is plain data");
    fields["id"] = event_id(service, stored.id).into();
    fields["at_ms"] = stored.at_ms.into();
    serde_json::from_value(fields).expect("an event has a kind, and fields of known types")
}

/// Returns whether a reader cannot resume after event number `after`. That is the case if the
/// events that follow it have already been deleted, or if `after` is higher than the newest event
/// number.
fn missed(page: &EventPage, after: u64) -> bool {
    after != 0 && (after > page.newest || after + 1 < page.oldest)
}

/// Returns the events after `from`, or the newest events if `from` is `None`. Also returns the
/// position from which to continue.
///
/// If the reader has missed events, the returned list is empty and its `reset` flag is set. The
/// returned position is then just after the newest event.
///
/// # Errors
/// 401 or 403; 500 if the events cannot be read.
pub(crate) async fn events(
    service: &Service,
    cx: &Context,
    from: Option<GoOn>,
    limit: u32,
) -> ServiceResult<(EventList, GoOn)> {
    cx.may_monitor()?;
    let log = &service.events;
    let page = match from {
        Some(GoOn::Behind(number)) => log.after(number, limit).await,
        Some(GoOn::Unknown) => log.newest(0).await,
        None => log.newest(limit).await,
    };
    let mut page = page.map_err(|error| internal("read its events", &error))?;
    let reset = match from {
        Some(GoOn::Behind(number)) => missed(&page, number),
        Some(GoOn::Unknown) => true,
        None => false,
    };
    if reset {
        page.events = Vec::new();
        page.end = page.newest;
    }
    let events = page
        .events
        .into_iter()
        .map(|stored| event(service, stored))
        .collect();
    Ok((
        EventList {
            broker_id: service.id,
            events,
            last_id: event_id(service, page.end),
            reset,
        },
        GoOn::Behind(page.end),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_has_missed_events_that_are_no_longer_kept_or_never_were() {
        let page = EventPage {
            events: Vec::new(),
            end: 0,
            oldest: 11,
            newest: 20,
        };
        for (after, lost) in [(0, false), (9, true), (10, false), (20, false), (21, true)] {
            assert_eq!(missed(&page, after), lost, "{after}");
        }
        let empty = EventPage {
            events: Vec::new(),
            end: 0,
            oldest: 1,
            newest: 0,
        };
        assert!(missed(&empty, 5) && !missed(&empty, 0));
    }
}
