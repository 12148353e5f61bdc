// A library for LD_PRELOAD. The size of the file OFFSET_FILE is added to the wall clock, in seconds, and that of
// LAG_FILE is subtracted.
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
    struct stat offset;
    int failed = syscall(SYS_clock_gettime, clock, now);
    if (!failed && clock == CLOCK_REALTIME && stat(OFFSET_FILE, &offset) == 0) {
        now->tv_sec += offset.st_size;
    }
    if (!failed && clock == CLOCK_REALTIME && stat(LAG_FILE, &offset) == 0) {
        now->tv_sec -= offset.st_size;
    }
    return failed;
}
