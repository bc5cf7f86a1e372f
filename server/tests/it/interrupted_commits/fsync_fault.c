// Preloaded to inject faults into fsync. The symlink CONTROL points to "ACTION SUFFIX": syncing a path that ends with
// SUFFIX kills the process if ACTION is "kill", and otherwise fails with EIO.
#include <errno.h>
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int fd) {
    char fault[PATH_MAX] = {0}, path[PATH_MAX] = {0}, descriptor[32];
    snprintf(descriptor, sizeof descriptor, "/proc/self/fd/%d", fd);
    if (readlink(CONTROL, fault, PATH_MAX - 1) > 0 && readlink(descriptor, path, PATH_MAX - 1) > 0) {
        const char *suffix = strchr(fault, ' ') + 1, *found = strstr(path, suffix);
        if (found && strcmp(found, suffix) == 0) {
            if (strncmp(fault, "kill", 4) == 0) raise(SIGKILL);
            errno = EIO;
            return -1;
        }
    }
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) { return fsync(fd); }
