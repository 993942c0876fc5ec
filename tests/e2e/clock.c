// Moves the wall clock of one process only: preloaded before the C library, it intercepts
// `clock_gettime`. Monotonic clocks stay as they are.
//
// The file CLOCKS/<name of the binary> contains the offset in seconds, as eight bytes. A write to it moves the
// clock immediately.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *distance;

__attribute__((constructor)) static void find_distance(void) {
    char path[4096];
    const char *clocks = getenv("CLOCKS");
    if (clocks == NULL) return;
    snprintf(path, sizeof path, "%s/%s", clocks, program_invocation_short_name);
    int file = open(path, O_RDONLY | O_CLOEXEC);
    if (file < 0) return;
    void *page = mmap(NULL, sizeof *distance, PROT_READ, MAP_SHARED, file, 0);
    close(file);
    if (page != MAP_FAILED) distance = page;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    long result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME && distance != NULL) time->tv_sec += *distance;
    return (int)result;
}
