// Makes the disk of one store fail. Loaded by LD_PRELOAD, it intercepts the calls that write and sync.
//
// The store has its data in `-path=DIR`. The first byte of the file DIR.fault selects the fault, with immediate effect.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

// As `DiskFault` in src/machine.rs.
enum { NONE, SLOW, HUNG, NO_SPACE, SLOW_FLUSH };

static const char no_fault = NONE;
static const volatile char *fault = &no_fault;

__attribute__((constructor)) static void map_fault(int count, char **arguments) {
    static const char flag[] = "-path=";
    for (int index = 1; index < count; index++) {
        if (strncmp(arguments[index], flag, strlen(flag)) != 0) continue;
        char path[4096];
        snprintf(path, sizeof path, "%s.fault", arguments[index] + strlen(flag));
        int file = open(path, O_RDONLY | O_CLOEXEC);
        if (file < 0) return;
        void *page = mmap(NULL, 1, PROT_READ, MAP_SHARED, file, 0);
        close(file);
        if (page != MAP_FAILED) fault = page;
    }
}

// Waits while the disk hangs. Returns whether the call fails. Sockets and the log are not on the disk.
static int fails(int file) {
    struct stat about;
    if (*fault == NONE || file == STDERR_FILENO) return 0;
    if (fstat(file, &about) != 0 || !S_ISREG(about.st_mode)) return 0;
    while (*fault == HUNG) usleep(10000);
    if (*fault != NO_SPACE) return 0;
    errno = ENOSPC;
    return 1;
}

static int is_kv_wal(int file) {
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && fnmatch("*/kv/*.log", path, 0) == 0;
}

static int sync_file(long call, int file) {
    if (*fault == SLOW_FLUSH && is_kv_wal(file)) usleep(60000);
    if (*fault == SLOW) usleep(200000);
    return fails(file) ? -1 : (int)syscall(call, file);
}

int fsync(int file) { return sync_file(SYS_fsync, file); }

int fdatasync(int file) { return sync_file(SYS_fdatasync, file); }

ssize_t write(int file, const void *bytes, size_t count) {
    return fails(file) ? -1 : syscall(SYS_write, file, bytes, count);
}
