//! Child processes and signals.
//!
//! A process starts with the turn, and ends with it, however it ends. Its *watcher*, a real thread
//! in the test's process, then inherits the turn and passes it on. So the kernel has closed the
//! process's files and released its locks before anything else runs.

use super::{checked, slice_mut, time};
use crate::protocol::MACHINE_VARIABLE;
use crate::turn::{self, Gate, block, with};
use crate::world::threads::Event;
use crate::world::{MILLISECOND, NEVER, Outcome, ProcessId, Time};
use libc::{c_char, c_int, c_void, pid_t};
use std::ffi::{CStr, CString};
use std::ptr::{null, null_mut};

/// What the test gets as its own process id. It is above every real one.
const FIRST_PID: pid_t = 5_000_000;
/// As on a real loopback interface, peers see closed connections before the killer continues.
const EXIT_TIME: Time = 12 * MILLISECOND;
const NEEDS_REAL_PROCESSES: &str =
    "only the test itself can start programs; add it to tests/real-processes.txt";

type Strings = *const *const c_char;

replace! {
    fn posix_spawnp(pid: *mut pid_t, program: *const c_char, actions: *const c_void,
        attributes: *const c_void, arguments: Strings, variables: Strings) -> c_int = spawn;
    fn fork() -> pid_t = fork;
    fn vfork() -> pid_t = fork;
    fn waitpid(pid: pid_t, status: *mut c_int, options: c_int) -> pid_t = waitpid;
    fn kill(pid: pid_t, signal: c_int) -> c_int = kill;
    fn getpid() -> pid_t = getpid;
    fn gethostname(name: *mut u8, size: usize) -> c_int = gethostname;
}

/// A request to a new watcher.
struct Spawn<'a> {
    process: ProcessId,
    /// Starts the real process, and returns its id.
    start: &'a dyn Fn() -> Outcome<pid_t>,
    outcome: Outcome<pid_t>,
    /// Opens when the watcher has finished with this request.
    started: &'static Gate,
}

unsafe fn spawn(
    pid: *mut pid_t,
    program: *const c_char,
    actions: *const c_void,
    attributes: *const c_void,
    arguments: Strings,
    variables: Strings,
) -> c_int {
    assert!(getpid() == FIRST_PID, "{NEEDS_REAL_PROCESSES}");
    let variables = child_variables(variables);
    let machine = variables.iter().find_map(|variable| {
        let (name, value) = variable.to_str().ok()?.split_once('=')?;
        value.parse().ok().filter(|_| name == MACHINE_VARIABLE)
    });
    let mut pointers: Vec<_> = variables.iter().map(|it| it.as_ptr()).collect();
    pointers.push(null());

    let own = with(|world| world.threads.current().gate);
    let started = &*Box::leak(Box::default());
    let mut request = Spawn {
        process: with(|world| world.start_process(machine.unwrap_or(0))),
        start: &|| {
            let variables = pointers.as_ptr();
            match real::posix_spawnp(pid, program, actions, attributes, arguments, variables) {
                0 => Ok(*pid),
                error => Err(error),
            }
        },
        outcome: Ok(0),
        started,
    };

    turn::lend(own, || {
        let mut watcher = 0;
        let error = libc::pthread_create(&mut watcher, null(), watch, (&raw mut request).cast());
        assert!(error == 0, "cannot start a thread: error {error}");
        libc::pthread_detach(watcher);
        started.wait();
    });
    request.outcome.err().unwrap_or(0)
}

unsafe fn child_variables(mut next: Strings) -> Vec<CString> {
    let inherited = with(|world| world.inherited_variables.clone());
    let mut variables: Vec<_> = inherited.into_iter().flat_map(CString::new).collect();
    while !(*next).is_null() {
        variables.push(CStr::from_ptr(*next).to_owned());
        next = next.add(1);
    }
    variables
}

/// The watcher starts the process itself, because the kernel kills it when that thread ends.
extern "C" fn watch(request: *mut c_void) -> *mut c_void {
    // SAFETY: The request is valid until `started` opens. The ended process held the turn.
    unsafe {
        let request = &mut *request.cast::<Spawn<'_>>();
        let (process, outcome) = (request.process, (request.start)());
        request.outcome = outcome;
        request.started.open();

        if let Ok(pid) = outcome {
            // The test collects the exit status later.
            let options = libc::WEXITED | libc::WNOWAIT;
            libc::waitid(libc::P_PID, pid as u32, &mut std::mem::zeroed(), options);
        }
        turn::take();
        with(|world| world.end_process(process));
    }
    turn::leave();
    null_mut()
}

fn fork() -> pid_t {
    panic!("{NEEDS_REAL_PROCESSES}")
}

unsafe fn waitpid(pid: pid_t, status: *mut c_int, options: c_int) -> Outcome<pid_t> {
    loop {
        let ended = checked(real::waitpid(pid, status, options | libc::WNOHANG))?;
        if ended != 0 || options & libc::WNOHANG != 0 {
            return Ok(ended);
        }
        block(Some(Event::Kernel), NEVER);
    }
}

fn kill(pid: pid_t, signal: c_int) -> Outcome<c_int> {
    // A process group has one member here.
    let pid = pid.abs();
    let Some(process) = with(|world| world.running_process(|it| it.pid == pid)) else {
        let has_ended = with(|world| world.processes.iter().any(|it| it.pid == pid));
        return if has_ended { Ok(0) } else { Err(libc::ESRCH) };
    };

    match signal {
        libc::SIGKILL => {
            kill_now(process);
            block(None, time::now() + EXIT_TIME);
        }
        libc::SIGSTOP => with(|world| world.threads.set_paused(process, true)),
        libc::SIGCONT => with(|world| world.threads.set_paused(process, false)),
        _ => with(|world| {
            let main = world.threads.of(process).next().expect("a main thread");
            main.signals.push_back(signal);
        }),
    }
    Ok(0)
}

/// Kills a process, and returns when it has ended.
pub(super) fn kill_now(process: ProcessId) {
    let (own, pid) = with(|world| {
        let own = world.threads.current().gate;
        world.threads.switch_to(process);
        (own, world.process().pid)
    });
    // SAFETY: This passes no pointer.
    turn::lend(own, || _ = unsafe { real::kill(pid, libc::SIGKILL) });
}

/// Real process ids would differ from run to run.
fn getpid() -> pid_t {
    FIRST_PID + with(|world| world.threads.current().process) as pid_t
}

unsafe fn gethostname(name: *mut u8, size: usize) -> Outcome<c_int> {
    let host = c"simulation".to_bytes_with_nul();
    let space = slice_mut(name, size).get_mut(..host.len());
    space.ok_or(libc::ENAMETOOLONG)?.copy_from_slice(host);
    Ok(0)
}
