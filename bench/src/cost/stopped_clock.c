// SPDX-License-Identifier: Apache-2.0
//
// Stops the time of the process that preloads this library. `callgrind.rs` builds the library and says why.
//
// The two ways to wait lose their timeouts. A thread would otherwise wake again and again for a time that never comes.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <time.h>

static long (*real_syscall)(long number, ...);

__attribute__((constructor)) static void find_real_syscall(void) { real_syscall = dlsym(RTLD_NEXT, "syscall"); }

int clock_gettime(clockid_t clock, struct timespec *now) {
    *now = (struct timespec){.tv_sec = STOPPED_AT_S};
    return 0;
}

int epoll_wait(int epoll, struct epoll_event *events, int events_max, int timeout_ms) {
    return epoll_pwait(epoll, events, events_max, timeout_ms == 0 ? 0 : -1, NULL);
}

// Rust's locks call futex(2) through this function, with the timeout as the fourth argument.
long syscall(long number, ...) {
    long words[6];
    va_list arguments;
    va_start(arguments, number);
    for (int index = 0; index < 6; index++) words[index] = va_arg(arguments, long);
    va_end(arguments);
    int operation = words[1] & FUTEX_CMD_MASK;
    if (number == SYS_futex && (operation == FUTEX_WAIT || operation == FUTEX_WAIT_BITSET)) words[3] = 0;
    return real_syscall(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}
