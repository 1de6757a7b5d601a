//! Clocks and sleeps.

use crate::turn::{block, with};
use crate::world::{MICROSECOND, MILLISECOND, NEVER, SECOND, Time, World};
use libc::{CLOCK_MONOTONIC, CLOCK_REALTIME, c_int, c_void, clockid_t, timespec, timeval};

/// What the wall clock shows when the simulation starts: a day in January 2027.
const WALL_START: Time = 1_800_000_000 * SECOND;
/// For how long the machines have been running by then.
const UPTIME: Time = 3_600 * SECOND;

replace! {
    fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int = clock_gettime;
    fn gettimeofday(time: *mut timeval, zone: *mut c_void) -> c_int = gettimeofday;
    fn nanosleep(time: *const timespec, left: *mut timespec) -> c_int = nanosleep;
    fn clock_nanosleep(clock: clockid_t, flags: c_int, time: *const timespec, left: *mut timespec)
        -> c_int = clock_nanosleep;
    fn usleep(microseconds: u32) -> c_int = usleep;
}

unsafe fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let shown = start_of(clock) + with(World::read_clock);
    (*time).tv_sec = (shown / SECOND) as i64;
    (*time).tv_nsec = (shown % SECOND) as i64;
    0
}

unsafe fn gettimeofday(time: *mut timeval, _zone: *mut c_void) -> c_int {
    let shown = start_of(CLOCK_REALTIME) + now();
    (*time).tv_sec = (shown / SECOND) as i64;
    (*time).tv_usec = (shown % SECOND / MICROSECOND) as i64;
    0
}

unsafe fn nanosleep(time: *const timespec, left: *mut timespec) -> c_int {
    clock_nanosleep(CLOCK_MONOTONIC, 0, time, left)
}

unsafe fn clock_nanosleep(
    clock: clockid_t,
    flags: c_int,
    time: *const timespec,
    _left: *mut timespec,
) -> c_int {
    let until = match flags {
        libc::TIMER_ABSTIME => when_shown(clock, &*time),
        _ => after(&*time),
    };
    block(None, until);
    0
}

fn usleep(microseconds: u32) -> c_int {
    block(None, now() + Time::from(microseconds) * MICROSECOND);
    0
}

pub(super) fn now() -> Time {
    with(|world| world.now)
}

pub(super) fn after(duration: &timespec) -> Time {
    now().saturating_add(nanoseconds(duration))
}

/// Returns the end of a timeout. A negative one has none.
pub(super) fn after_ms(timeout_ms: c_int) -> Time {
    Time::try_from(timeout_ms).map_or(NEVER, |ms| now() + ms * MILLISECOND)
}

pub(super) fn when_shown(clock: clockid_t, time: &timespec) -> Time {
    nanoseconds(time).saturating_sub(start_of(clock))
}

fn nanoseconds(time: &timespec) -> Time {
    let whole = (time.tv_sec as Time).saturating_mul(SECOND);
    whole.saturating_add(time.tv_nsec as Time)
}

fn start_of(clock: clockid_t) -> Time {
    if clock != CLOCK_REALTIME && clock != libc::CLOCK_REALTIME_COARSE {
        return UPTIME;
    }
    let offset_ms = with(|world| world.own_machine().clock_offset_ms);
    WALL_START.saturating_add_signed(offset_ms * MILLISECOND as i64)
}
