// Loaded with LD_PRELOAD. Appends each change of the files under FAULT_DIR to the file FAULT_TRACE, which disk.rs replays.
//
// FAULT_SYNC=N fails sync number N with EIO. FAULT_SPACE=N fails call number N that needs disk space with ENOSPC, and the following
// ones up to a total of FAULT_SPACE_CALLS. Numbers start at 0. No sync reaches the real disk.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#define FDS_MAX 4096

static enum { UNTRACED, TRACED, NEW_JOURNAL } fds[FDS_MAX];
// Held from a call until it is recorded, so that the trace has the true order.
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static const char *root;
static int trace;
static long syncs, failing_sync, allocations, full_from, full_calls;
// SQLite follows the first sync of a journal with one of its directory, and ignores that one's result.
static __thread int next_sync_is_unchecked;

static long number(const char *name) { return getenv(name) ? atol(getenv(name)) : -1; }

__attribute__((constructor)) static void start(void) {
    trace = syscall(SYS_openat, AT_FDCWD, getenv("FAULT_TRACE"), O_WRONLY | O_APPEND | O_CLOEXEC, 0);
    failing_sync = number("FAULT_SYNC");
    full_from = number("FAULT_SPACE");
    full_calls = number("FAULT_SPACE_CALLS");
    root = getenv("FAULT_DIR");
}

// The process must not exit between another thread's call and its record.
__attribute__((destructor)) static void stop(void) { pthread_mutex_lock(&mutex); }

static void record(const void *data, size_t bytes, const char *format, ...) {
    char line[1024];
    va_list arguments;
    va_start(arguments, format);
    size_t length = vsnprintf(line, sizeof line, format, arguments);
    va_end(arguments);
    struct iovec parts[] = {{line, length}, {(void *)data, bytes}};
    if (writev(trace, parts, 2) != (ssize_t)(length + bytes)) abort();
}

static long unlock(long result) {
    int error = errno;
    pthread_mutex_unlock(&mutex);
    errno = error;
    return result;
}

static int ends_with(const char *text, const char *end) {
    return strlen(text) >= strlen(end) && !strcmp(text + strlen(text) - strlen(end), end);
}

// Returns the path within the directory, or NULL. A WAL index is written through memory, and is rebuilt after a crash.
static const char *traced_name(const char *path) {
    if (!root || strncmp(path, root, strlen(root)) || ends_with(path, "-shm")) return NULL;
    path += strlen(root);
    return *path == '/' ? path + 1 : *path ? NULL : path;
}

static int is_traced(int fd) { return fd >= 0 && fd < FDS_MAX && fds[fd] != UNTRACED; }

static int lacks_space(void) {
    long call = allocations++;
    int is_full = full_from >= 0 && call >= full_from && call < full_from + full_calls;
    record(NULL, 0, is_full ? "full\n" : "allocate\n");
    if (is_full) errno = ENOSPC;
    return is_full;
}

int open64(const char *path, int flags, ...) {
    va_list arguments;
    va_start(arguments, flags);
    int mode = flags & O_CREAT ? va_arg(arguments, int) : 0;
    va_end(arguments);
    const char *name = traced_name(path);
    if (!name) return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
    pthread_mutex_lock(&mutex);
    if (flags & O_CREAT && access(path, F_OK) && lacks_space()) return unlock(-1);
    int fd = syscall(SYS_openat, AT_FDCWD, path, flags, mode);
    if (fd >= FDS_MAX) abort();
    if (fd >= 0) {
        int is_journal = ends_with(name, "-journal") || ends_with(name, "-wal");
        fds[fd] = flags & O_CREAT && is_journal ? NEW_JOURNAL : TRACED;
        record(NULL, 0, "open %d %s\n", fd, name);
        if (flags & O_TRUNC) record(NULL, 0, "truncate %d 0\n", fd);
    }
    return unlock(fd);
}
int open(const char *path, int flags, ...) __attribute__((alias("open64")));

// The store punches holes with a raw system call, so they are found when it closes the file.
int close(int fd) {
    if (!is_traced(fd)) return syscall(SYS_close, fd);
    pthread_mutex_lock(&mutex);
    struct stat file;
    if (!fstat(fd, &file) && S_ISREG(file.st_mode)) {
        for (off_t at = 0, end; (at = lseek(fd, at, SEEK_HOLE)) >= 0 && at < file.st_size; at = end) {
            if ((end = lseek(fd, at, SEEK_DATA)) < 0) end = file.st_size;
            record(NULL, 0, "hole %d %ld %ld\n", fd, (long)at, (long)(end - at));
        }
    }
    fds[fd] = UNTRACED;
    return unlock(syscall(SYS_close, fd));
}

ssize_t pwrite64(int fd, const void *data, size_t bytes, off64_t at) {
    if (!is_traced(fd)) return syscall(SYS_pwrite64, fd, data, bytes, at);
    pthread_mutex_lock(&mutex);
    struct stat file;
    if (!fstat(fd, &file) && at + (off64_t)bytes > file.st_size && lacks_space()) {
        // The write that fills the disk is a short one.
        if (allocations - 1 > full_from || bytes < 2) return unlock(-1);
        bytes /= 2;
    }
    ssize_t written = syscall(SYS_pwrite64, fd, data, bytes, at);
    if (written > 0) record(data, written, "write %d %ld %ld\n", fd, (long)at, (long)written);
    return unlock(written);
}
ssize_t pwrite(int fd, const void *data, size_t bytes, off_t at) __attribute__((alias("pwrite64")));

ssize_t write(int fd, const void *data, size_t bytes) {
    if (!is_traced(fd)) return syscall(SYS_write, fd, data, bytes);
    ssize_t written = pwrite64(fd, data, bytes, lseek(fd, 0, SEEK_CUR));
    if (written > 0) lseek(fd, written, SEEK_CUR);
    return written;
}

int ftruncate64(int fd, off64_t length) {
    if (!is_traced(fd)) return syscall(SYS_ftruncate, fd, length);
    pthread_mutex_lock(&mutex);
    int result = syscall(SYS_ftruncate, fd, length);
    if (!result) record(NULL, 0, "truncate %d %ld\n", fd, (long)length);
    return unlock(result);
}
int ftruncate(int fd, off_t length) __attribute__((alias("ftruncate64")));

int fsync(int fd) {
    if (!is_traced(fd)) return syscall(SYS_fsync, fd);
    pthread_mutex_lock(&mutex);
    if (syncs++ == failing_sync) {
        char thread[17] = "";
        prctl(PR_GET_NAME, thread);
        record(NULL, 0, "failed-sync %d %s\n", fd, next_sync_is_unchecked ? "unchecked" : thread);
        next_sync_is_unchecked = 0;
        errno = EIO;
        return unlock(-1);
    }
    next_sync_is_unchecked = fds[fd] == NEW_JOURNAL;
    fds[fd] = TRACED;
    record(NULL, 0, "sync %d\n", fd);
    return unlock(0);
}
int fdatasync(int fd) __attribute__((alias("fsync")));

int unlink(const char *path) {
    if (!traced_name(path)) return syscall(SYS_unlinkat, AT_FDCWD, path, 0);
    pthread_mutex_lock(&mutex);
    int result = syscall(SYS_unlinkat, AT_FDCWD, path, 0);
    if (!result) record(NULL, 0, "unlink %s\n", traced_name(path));
    return unlock(result);
}

int rename(const char *from, const char *to) {
    if (!traced_name(from) || !traced_name(to)) return renameat(AT_FDCWD, from, AT_FDCWD, to);
    pthread_mutex_lock(&mutex);
    int result = renameat(AT_FDCWD, from, AT_FDCWD, to);
    if (!result) record(NULL, 0, "rename %s %s\n", traced_name(from), traced_name(to));
    return unlock(result);
}

int mkdir(const char *path, mode_t mode) {
    if (!traced_name(path)) return mkdirat(AT_FDCWD, path, mode);
    pthread_mutex_lock(&mutex);
    if (access(path, F_OK) && lacks_space()) return unlock(-1);
    int result = mkdirat(AT_FDCWD, path, mode);
    if (!result) record(NULL, 0, "mkdir %s\n", traced_name(path));
    return unlock(result);
}
