// An LD_PRELOAD library that delays each sync by 200 ms while the file SLOW_SYNC exists.
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int delayed(long call, int file) {
    const char *flag = getenv("SLOW_SYNC");
    if (flag != NULL && access(flag, F_OK) == 0) usleep(200000);
    return (int)syscall(call, file);
}

int fsync(int file) { return delayed(SYS_fsync, file); }

int fdatasync(int file) { return delayed(SYS_fdatasync, file); }
