//! Makes a new process a part of the simulation, before its `main` runs.

use crate::protocol::SEED_VARIABLE;
use crate::world::World;
use crate::{memory, turn};
use std::ffi::CStr;

/// The variable through which a child process learns the descriptor of the shared memory.
const MEMORY_VARIABLE: &CStr = c"PUBSUB_SIMULATION_MEMORY";
/// What a child process needs, even if the test clears its environment.
const INHERITED_VARIABLES: [&str; 2] = ["LD_PRELOAD", "LLVM_PROFILE_FILE"];

#[used]
#[unsafe(link_section = ".init_array")]
static CONSTRUCTOR: unsafe extern "C" fn() = start;

/// The first process creates the turn, and a child process is started with it.
unsafe extern "C" fn start() {
    unsafe {
        // A process that outlived its parent would wait for the turn forever.
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);

        // `std::env` would allocate, which needs the shared memory.
        let fd = libc::getenv(MEMORY_VARIABLE.as_ptr());
        if fd.is_null() {
            create_world();
        } else {
            memory::attach(libc::atoi(fd));
        }
        turn::take();
    }
    turn::with(|world| world.process().pid = std::process::id() as libc::pid_t);
}

unsafe fn create_world() {
    let fd = memory::create();
    let seed = std::env::var(SEED_VARIABLE).unwrap_or_default();
    let mut world = World::new(seed.parse().expect("the seed is a number"));

    let inherited = &mut world.inherited_variables;
    inherited.push(format!("{}={fd}", MEMORY_VARIABLE.to_string_lossy()));
    for name in INHERITED_VARIABLES {
        inherited.extend(std::env::var(name).map(|value| format!("{name}={value}")));
    }

    unsafe {
        memory::world().write(world);

        // The kernel would run a handler of this signal out of turn.
        let mut signals = std::mem::zeroed();
        libc::sigaddset(&mut signals, libc::SIGCHLD);
        libc::sigprocmask(libc::SIG_BLOCK, &signals, std::ptr::null_mut());

        // On one core, the turn passes cheaply, and libraries count the same cores everywhere.
        let mut cores = std::mem::zeroed();
        libc::CPU_SET(libc::sched_getcpu() as usize, &mut cores);
        libc::sched_setaffinity(0, size_of_val(&cores), &cores);
        libc::sched_setscheduler(0, libc::SCHED_BATCH, &std::mem::zeroed());
    }
}
