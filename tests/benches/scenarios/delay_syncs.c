// Executes a command whose syncs take longer:
//
//   delay_syncs MICROSECONDS COMMAND...
//
// A preloaded library would not reach etcd, which makes its system calls without libc. Tracing would slow down all other calls
// too. So a seccomp filter stops only the syncs, and a child process lets each one continue after the delay.
#define _GNU_SOURCE
#include <err.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

// The number of syncs that can wait at the same time.
enum { THREADS = 8 };

static int listener;
static unsigned delay_us;

static void *delay_syncs(void *unused) {
    for (;;) {
        struct seccomp_notif sync = {0};
        // Both calls fail if a signal interrupts the sync. The kernel then reports that sync again.
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &sync) != 0) continue;
        usleep(delay_us);
        struct seccomp_notif_resp go_on = {.id = sync.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
        ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &go_on);
    }
    return unused;
}

int main(int count, char **arguments) {
    if (count < 3) errx(2, "usage: delay_syncs MICROSECONDS COMMAND...");
    delay_us = (unsigned)atoi(arguments[1]);

    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {.len = sizeof rules / sizeof *rules, .filter = rules};
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    listener = (int)syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &filter);
    if (listener < 0) err(1, "cannot install the seccomp filter");

    // The command keeps the id of this process, so that the caller can kill it.
    pid_t command = getpid();
    pid_t child = fork();
    if (child < 0) err(1, "cannot fork");
    if (child > 0) {
        execvp(arguments[2], arguments + 2);
        err(1, "cannot execute %s", arguments[2]);
    }
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != command) return 0;
    for (int started = 1; started < THREADS; started++) {
        pthread_t thread;
        pthread_create(&thread, NULL, delay_syncs, NULL);
    }
    delay_syncs(NULL);
}
