// Makes the disk or the clock of one server fail. Loaded by LD_PRELOAD, it intercepts the calls that write, sync and
// tell the time.
//
// The server has its data in `-path=DIR` or `-data-dir=DIR`. The file DIR.fault has a `struct faults`, and a write to it
// takes effect immediately.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// As `DiskFault` in src/machine.rs.
enum { NONE, SLOW, HUNG, NO_SPACE, SLOW_FLUSH };

static const struct faults {
    char disk;
    int64_t seconds_ahead;
} no_faults;
static const volatile struct faults *faults = &no_faults;
static int (*real_clock)(clockid_t, struct timespec *);

__attribute__((constructor)) static void map_faults(int count, char **arguments) {
    real_clock = dlsym(RTLD_NEXT, "clock_gettime");
    for (int index = 1; index < count; index++) {
        const char *argument = arguments[index];
        if (fnmatch("-path=*", argument, 0) != 0 && fnmatch("-data-dir=*", argument, 0) != 0) continue;
        char path[4096];
        snprintf(path, sizeof path, "%s.fault", strchr(argument, '=') + 1);
        int file = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
        if (file < 0 || ftruncate(file, sizeof *faults) != 0) return;
        void *page = mmap(NULL, sizeof *faults, PROT_READ, MAP_SHARED, file, 0);
        close(file);
        if (page != MAP_FAILED) faults = page;
    }
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = real_clock ? real_clock(clock, time) : (int)syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) time->tv_sec += faults->seconds_ahead;
    return result;
}

// Waits while the disk hangs. Returns whether the call fails. Sockets and the log are not on the disk.
static int fails(int file) {
    struct stat about;
    if (faults->disk == NONE || file == STDERR_FILENO) return 0;
    if (fstat(file, &about) != 0 || !S_ISREG(about.st_mode)) return 0;
    while (faults->disk == HUNG) usleep(10000);
    if (faults->disk != NO_SPACE) return 0;
    errno = ENOSPC;
    return 1;
}

static int is_kv_wal(int file) {
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && fnmatch("*/kv/*.log", path, 0) == 0;
}

static int sync_file(long call, int file) {
    if (faults->disk == SLOW_FLUSH && is_kv_wal(file)) usleep(60000);
    if (faults->disk == SLOW) usleep(200000);
    return fails(file) ? -1 : (int)syscall(call, file);
}

int fsync(int file) { return sync_file(SYS_fsync, file); }

int fdatasync(int file) { return sync_file(SYS_fdatasync, file); }

ssize_t write(int file, const void *bytes, size_t count) {
    return fails(file) ? -1 : syscall(SYS_write, file, bytes, count);
}
