// Preloaded into `highwater serve --data DIR`. While DIR.clock exists, the system clock is five days ahead. While
// DIR.stall exists, no sync returns.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

static char clock_flag[PATH_MAX], stall_flag[PATH_MAX];
static int (*next_clock_gettime)(clockid_t, struct timespec *);
static int (*next_fsync)(int), (*next_fdatasync)(int);

__attribute__((constructor)) static void start(int argc, char **argv) {
    next_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    next_fsync = dlsym(RTLD_NEXT, "fsync");
    next_fdatasync = dlsym(RTLD_NEXT, "fdatasync");
    for (int at = 2; at + 1 < argc; at++) {
        if (strcmp(argv[1], "serve") == 0 && strcmp(argv[at], "--data") == 0) {
            snprintf(clock_flag, sizeof clock_flag, "%s.clock", argv[at + 1]);
            snprintf(stall_flag, sizeof stall_flag, "%s.stall", argv[at + 1]);
        }
    }
}

static int is_set(const char *flag) {
    int saved = errno;
    int exists = access(flag, F_OK) == 0;
    errno = saved;
    return exists;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = next_clock_gettime(clock, time);
    if (clock == CLOCK_REALTIME && is_set(clock_flag)) {
        time->tv_sec += 5 * 86400;
    }
    return result;
}

static void stall(void) {
    while (is_set(stall_flag)) {
        usleep(20000);
    }
}

int fsync(int file) {
    stall();
    return next_fsync(file);
}

int fdatasync(int file) {
    stall();
    return next_fdatasync(file);
}
