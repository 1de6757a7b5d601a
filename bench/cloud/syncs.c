#define _GNU_SOURCE
#include "syncs.h"

#include <err.h>
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <unistd.h>

int syncs_open(void) {
    struct sock_filter instructions[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, __NR_fdatasync, 1, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, __NR_fsync, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {.len = sizeof instructions / sizeof instructions[0], .filter = instructions};

    // Without WAIT_KILLABLE_RECV, each signal would restart the delay, and Go preempts its threads with signals.
    // Without SPEC_ALLOW, some kernels slow a filtered process down with mitigations that the loopback profile does not have.
    int listener = syscall(__NR_seccomp, SECCOMP_SET_MODE_FILTER,
                           SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV | SECCOMP_FILTER_FLAG_SPEC_ALLOW,
                           &filter);
    if (listener < 0) {
        err(1, "install a seccomp filter (needs root and Linux 5.19)");
    }
    return listener;
}

void syncs_collect(int listener, struct line *line, int64_t now_ns) {
    struct seccomp_notif notification = {0};
    if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &notification) < 0) {
        // The caller was interrupted or killed since the listener became readable.
        if (errno == ENOENT || errno == EINTR) {
            return;
        }
        err(1, "receive a sync");
    }
    if (line_is_full(line)) {
        errx(1, "more than %u syncs are in flight", LINE_LENGTH_MAX);
    }
    line_push(line, notification.id, now_ns);
}

void syncs_release(int listener, struct line *line, int64_t now_ns) {
    uint64_t id;
    while (line_pop(line, now_ns, &id)) {
        // The caller now performs the real sync. ENOENT means that it was killed while it waited.
        struct seccomp_notif_resp response = {.id = id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &response) < 0 && errno != ENOENT) {
            err(1, "resume a sync");
        }
    }
}
