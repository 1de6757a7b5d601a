// The delay injector: runs a command with slower syncs and round trips, and exits with its status. bench/scripts/cloud-profile.sh starts it.
//
// It is written in C because seccomp needs raw system calls, and the Rust workspace forbids unsafe code. One thread serves both
// delays, so that it takes little CPU time from the servers.
#define _GNU_SOURCE
#include "packets.h"
#include "syncs.h"

#include <err.h>
#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/signalfd.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define DELAY_MS_MAX 200
#define NS_PER_MS 1000000
#define NS_PER_SECOND 1000000000
#define HIGHEST_PRIORITY -20

static struct line packets;
static struct line syncs;

static int64_t parse_delay_ns(const char *name, const char *text) {
    char *end;
    double ms = strtod(text, &end);
    if (end == text || *end != '\0' || !(ms >= 0 && ms <= DELAY_MS_MAX)) {
        errx(2, "the %s delay must be from 0 to %d ms, not \"%s\"", name, DELAY_MS_MAX, text);
    }
    return ms * NS_PER_MS;
}

static int64_t clock_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (int64_t)time.tv_sec * NS_PER_SECOND + time.tv_nsec;
}

static int open_signals(sigset_t *original) {
    sigset_t handled;
    sigemptyset(&handled);
    sigaddset(&handled, SIGCHLD);
    sigaddset(&handled, SIGHUP);
    sigaddset(&handled, SIGINT);
    sigaddset(&handled, SIGTERM);
    sigprocmask(SIG_BLOCK, &handled, original);

    int signals = signalfd(-1, &handled, SFD_CLOEXEC);
    if (signals < 0) {
        err(1, "open a signal descriptor");
    }
    return signals;
}

static pid_t start(char **command, const sigset_t *signal_mask) {
    pid_t child = fork();
    if (child < 0) {
        err(1, "fork");
    }
    if (child == 0) {
        // Without the injector, no packet arrives and every sync fails.
        prctl(PR_SET_PDEATHSIG, SIGTERM);
        sigprocmask(SIG_SETMASK, signal_mask, NULL);
        execvp(command[0], command);
        err(127, "run %s", command[0]);
    }
    return child;
}

// The injector outlives the command, which may need the network and the disk to shut down.
static void handle_signal(int signals, pid_t child) {
    struct signalfd_siginfo received;
    if (read(signals, &received, sizeof received) < 0) {
        err(1, "read a signal");
    }

    int status;
    if (received.ssi_signo != SIGCHLD) {
        kill(child, SIGTERM);
    } else if (waitpid(child, &status, WNOHANG) == child) {
        exit(WIFSIGNALED(status) ? 128 + WTERMSIG(status) : WEXITSTATUS(status));
    }
}

// Waits until a source is readable or a delay is over.
static void wait_for_work(struct pollfd *sources, nfds_t count) {
    int64_t deadline_ns = line_deadline_ns(&packets);
    if (line_deadline_ns(&syncs) < deadline_ns) {
        deadline_ns = line_deadline_ns(&syncs);
    }
    int64_t now_ns = clock_ns();
    int64_t remaining_ns = deadline_ns > now_ns ? deadline_ns - now_ns : 0;
    struct timespec timeout = {.tv_sec = remaining_ns / NS_PER_SECOND, .tv_nsec = remaining_ns % NS_PER_SECOND};

    while (ppoll(sources, count, deadline_ns == NEVER ? NULL : &timeout, NULL) < 0) {
        if (errno != EINTR) {
            err(1, "poll");
        }
    }
}

int main(int count, char **arguments) {
    if (count < 4) {
        errx(2, "usage: %s SYNC_MS ROUND_TRIP_MS COMMAND...", arguments[0]);
    }
    syncs.delay_ns = parse_delay_ns("sync", arguments[1]);
    // A round trip passes the queue once in each direction.
    packets.delay_ns = parse_delay_ns("round-trip", arguments[2]) / 2;

    sigset_t signal_mask;
    int signals = open_signals(&signal_mask);
    int queue = packets_open();
    int listener = syncs_open();
    pid_t child = start(arguments + 3, &signal_mask);

    // Busy servers and coalesced timers must not stretch the delays. This follows the fork, so that the servers do not inherit it.
    if (setpriority(PRIO_PROCESS, 0, HIGHEST_PRIORITY) < 0 || prctl(PR_SET_TIMERSLACK, 1) < 0) {
        warn("delays will be less exact: raise the priority");
    }

    enum { QUEUE, LISTENER, SIGNALS, SOURCES };
    struct pollfd sources[SOURCES] = {
        [QUEUE] = {.fd = queue, .events = POLLIN},
        [LISTENER] = {.fd = listener, .events = POLLIN},
        [SIGNALS] = {.fd = signals, .events = POLLIN},
    };
    while (true) {
        wait_for_work(sources, SOURCES);
        int64_t now_ns = clock_ns();

        if (sources[QUEUE].revents) {
            packets_collect(queue, &packets, now_ns);
        }
        if (sources[LISTENER].revents & POLLIN) {
            syncs_collect(listener, &syncs, now_ns);
        }
        if (sources[SIGNALS].revents) {
            handle_signal(signals, child);
        }

        syncs_release(listener, &syncs, now_ns);
        packets_release(queue, &packets, now_ns);
    }
}
