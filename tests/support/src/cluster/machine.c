// Makes the disk or the clock of one server fail, or kills the server. Loaded by LD_PRELOAD, it intercepts the calls that use
// files and tell the time.
//
// The server has its data in `-path=DIR` or `-data-dir=DIR`. The file DIR.fault has a `struct faults`, and a write to it
// takes effect immediately.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// As `DiskFault` in src/machine.rs.
enum { NONE, SLOW, HUNG, NO_SPACE, SLOW_FLUSH, HUNG_LOG, STUTTERING, NOISY, SLOW_READS, BAD_SECTORS, ONE_BAD_READ, BAD_NEW_FILES, VERY_SLOW };

static struct faults {
    char disk;
    int64_t seconds_ahead;
    int64_t steps_until_kill;
} no_faults;
static volatile struct faults *faults = &no_faults;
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
        void *page = mmap(NULL, sizeof *faults, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
        close(file);
        if (page != MAP_FAILED) faults = page;
    }
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = real_clock ? real_clock(clock, time) : (int)syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) time->tv_sec += faults->seconds_ahead;
    return result;
}

static int hangs(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    long ms = now.tv_sec % 4 * 1000 + now.tv_nsec / 1000000;
    return faults->disk == HUNG || (faults->disk == STUTTERING && ms < 1500);
}

// Waits while the disk hangs. Returns whether the call fails. Sockets and the log are not on the disk.
static int fails(int file) {
    struct stat about;
    if (faults->disk == NONE || file == STDERR_FILENO) return 0;
    if (fstat(file, &about) != 0 || !S_ISREG(about.st_mode)) return 0;
    while (hangs()) usleep(10000);
    if (faults->disk != NO_SPACE) return 0;
    errno = ENOSPC;
    return 1;
}

// Counts a call that creates, syncs, renames or removes a file. The count continues if the server restarts itself.
static void step(void) {
    if (faults->steps_until_kill <= 0) return;
    if (__sync_sub_and_fetch(&faults->steps_until_kill, 1) == 0) kill(getpid(), SIGKILL);
}

static int sync_file(long call, int file) {
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) > 0) step();
    if (faults->disk == SLOW_FLUSH && fnmatch("*/kv/*.log", path, 0) == 0) usleep(60000);
    if (faults->disk == SLOW) usleep(200000);
    if (faults->disk == VERY_SLOW) usleep(700000);
    unsigned noise;
    if (faults->disk == NOISY && getrandom(&noise, sizeof noise, 0) > 0) usleep(noise % 300000);
    while (faults->disk == HUNG_LOG && fnmatch("*.log", path, 0) == 0) usleep(10000);
    return fails(file) ? -1 : (int)syscall(call, file);
}

int fsync(int file) { return sync_file(SYS_fsync, file); }

int fdatasync(int file) { return sync_file(SYS_fdatasync, file); }

ssize_t write(int file, const void *bytes, size_t count) {
    return fails(file) ? -1 : syscall(SYS_write, file, bytes, count);
}

static int read_fails(int file) {
    struct stat about;
    int is_bad = faults->disk == BAD_SECTORS || faults->disk == ONE_BAD_READ || faults->disk == BAD_NEW_FILES;
    if (!is_bad || fstat(file, &about) != 0 || !(about.st_mode & S_ISVTX)) return 0;
    if (faults->disk == ONE_BAD_READ) faults->disk = NONE;
    // A network disk fails with other errors than a local one.
    errno = about.st_ino % 2 ? EIO : ETIMEDOUT;
    return 1;
}

ssize_t read(int file, void *bytes, size_t count) {
    return read_fails(file) ? -1 : syscall(SYS_read, file, bytes, count);
}

ssize_t pread(int file, void *bytes, size_t count, off_t offset) {
    if (faults->disk == SLOW_READS) usleep(20000);
    return read_fails(file) ? -1 : syscall(SYS_pread64, file, bytes, count, offset);
}

int open(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, int) : 0;
    va_end(rest);
    if (flags & O_CREAT) step();
    if (faults->disk == BAD_NEW_FILES && fnmatch("*.sst", path, 0) == 0) mode |= S_ISVTX;
    return openat(AT_FDCWD, path, flags, mode);
}

int open64(const char *path, int flags, ...) __attribute__((alias("open")));

int rename(const char *from, const char *to) {
    step();
    return renameat(AT_FDCWD, from, AT_FDCWD, to);
}

int unlink(const char *path) {
    step();
    return unlinkat(AT_FDCWD, path, 0);
}
