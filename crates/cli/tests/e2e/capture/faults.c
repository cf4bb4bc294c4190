// Injects faults into a process through LD_PRELOAD.
// KILL_AT=N kills it after its Nth change of a directory entry. While the file FULL_FLAG exists, no `-capture`
// directory is created, and files below one cannot grow. While the file SYNC_FLAG exists, a `-wal` cannot be synced.
// While the file THREAD_FLAG exists, no thread starts. KILL_AT_OBJECT=N kills it before its Nth write to a `file://`
// bucket. While the file HANG_FLAG exists, writes to such a bucket hang. While the file COPY_FLAG exists, those to a
// mirror do. KILL_AT_COMMIT kills it before it deletes a journal or a super-journal. No block of a file whose
// name contains BAD_BLOCKS can be read.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static int counted(int result) {
    static _Atomic int changes;
    const char *at = getenv("KILL_AT");
    if (result == 0 && at && ++changes == atoi(at)) kill(getpid(), SIGKILL);
    return result;
}

int rename(const char *from, const char *to) { return counted(REAL(rename)(from, to)); }

int unlink(const char *path) {
    if (getenv("KILL_AT_COMMIT") && (strstr(path, "-journal") || strstr(path, "-mj"))) kill(getpid(), SIGKILL);
    return counted(REAL(unlink)(path));
}

int linkat(int a, const char *from, int b, const char *to, int flags) { return counted(REAL(linkat)(a, from, b, to, flags)); }

static int has_name(int file, const char *name) {
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, name);
}

static int is_affected(const char *variable, int file, const char *name) {
    const char *flag = getenv(variable);
    return flag && access(flag, F_OK) == 0 && has_name(file, name);
}

ssize_t read(int file, void *bytes, size_t count) {
    const char *name = getenv("BAD_BLOCKS");
    if (name && has_name(file, name)) {
        errno = EIO;
        return -1;
    }
    return REAL(read)(file, bytes, count);
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) {
    struct stat status;
    while (is_affected("COPY_FLAG", file, "-capture/mirror")) usleep(50000);
    if (is_affected("FULL_FLAG", file, "-capture/") && !fstat(file, &status) && offset + (off64_t)count > status.st_size) {
        errno = ENOSPC;
        return -1;
    }
    return REAL(pwrite64)(file, bytes, count, offset);
}

int mkdir(const char *path, mode_t mode) {
    const char *flag = getenv("FULL_FLAG");
    if (flag && access(flag, F_OK) == 0 && strstr(path, "-capture") && access(path, F_OK) != 0) {
        errno = ENOSPC;
        return -1;
    }
    return REAL(mkdir)(path, mode);
}

int fdatasync(int file) {
    static _Atomic int objects;
    const char *at = getenv("KILL_AT_OBJECT");
    if (at && has_name(file, "/replica/") && ++objects == atoi(at)) kill(getpid(), SIGKILL);
    while (is_affected("HANG_FLAG", file, "/replica/")) usleep(50000);
    if (is_affected("SYNC_FLAG", file, ".db-wal")) {
        errno = EIO;
        return -1;
    }
    return REAL(fdatasync)(file);
}

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*body)(void *), void *input) {
    const char *flag = getenv("THREAD_FLAG");
    return flag && access(flag, F_OK) == 0 ? EAGAIN : REAL(pthread_create)(thread, attributes, body, input);
}
