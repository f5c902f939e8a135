/*
 * A library for LD_PRELOAD that gives a node or gateway the clock of berth-bench, which stands still until the benchmark
 * moves it. `clock.rs` is the other side. The variables:
 *
 *     BENCH_PAGE     the file with the time, the number of requested dumps, and the process whose turn it is, or 0 for all
 *     BENCH_BELL     a named pipe, which is written after each change of that file
 *     BENCH_RUSTIX   the hexadecimal address of rustix's pointer to clock_gettime, which bypasses the C library
 *
 * Of all waits with a time limit, only epoll_wait follows this clock. Tokio's timers use it. It is also the only way in
 * which a sleeping program learns of input, so a program that waits there for its turn does nothing else.
 */

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <link.h>
#include <poll.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
#include <valgrind/callgrind.h>

#define BILLION 1000000000ull

static struct {
    _Atomic uint64_t monotonic_nanos, wall_offset_nanos, dumps, turn;
} *page;
static _Atomic uint64_t dumped;
static uint64_t process;
static int bell;

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!page) return syscall(SYS_clock_gettime, clock, time);
    uint64_t nanos = page->monotonic_nanos;
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) nanos += page->wall_offset_nanos;
    /* Under callgrind, the real processor time would look like overload. */
    if (clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID) nanos = 0;
    *time = (struct timespec){.tv_sec = nanos / BILLION, .tv_nsec = nanos % BILLION};
    return 0;
}

static bool has_turn(void) {
    return page->turn == 0 || page->turn == process;
}

/* Returns when the program may go on. `callgrind.rs` knows this function by name, and subtracts its cost. */
__attribute__((noinline, visibility("hidden"))) void bench_wait(int epoll, uint64_t deadline) {
    /* Each thread sees every ring as an edge, so nobody reads the pipe. */
    static _Thread_local int rings = -1;
    struct epoll_event event = {.events = EPOLLIN | EPOLLET};
    if (rings < 0 && epoll_ctl(rings = epoll_create1(EPOLL_CLOEXEC), EPOLL_CTL_ADD, bell, &event) < 0) abort();
    for (;;) {
        uint64_t dumps = page->dumps;
        if (atomic_exchange(&dumped, dumps) != dumps) CALLGRIND_DUMP_STATS;
        if (has_turn() && page->monotonic_nanos >= deadline) return;
        struct pollfd watched[] = {{.fd = rings, .events = POLLIN}, {.fd = has_turn() ? epoll : -1, .events = POLLIN}};
        if (poll(watched, 2, -1) < 0) continue;
        if (watched[0].revents) epoll_pwait(rings, &event, 1, 0, NULL);
        else if (has_turn()) return;
    }
}

int epoll_wait(int epoll, struct epoll_event *events, int events_max, int millis) {
    if (page && millis) bench_wait(epoll, millis < 0 ? UINT64_MAX : page->monotonic_nanos + millis * 1000000ull);
    return epoll_pwait(epoll, events, events_max, page ? 0 : millis, NULL);
}

/* The first object is the program. */
static int replace_pointer(struct dl_phdr_info *object, size_t size, void *address) {
    (void)size;
    *(int (**)(clockid_t, struct timespec *))(object->dlpi_addr + strtoull(address, NULL, 16)) = clock_gettime;
    return 1;
}

__attribute__((constructor)) static void begin(void) {
    /* Valgrind's launcher inherits the library too. */
    if (strncmp(program_invocation_short_name, "berth-", 6)) return;
    /* Without the benchmark the clock never moves again, so a node could not even stop. */
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    int file = open(getenv("BENCH_PAGE"), O_RDONLY | O_CLOEXEC);
    bell = open(getenv("BENCH_BELL"), O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    page = mmap(NULL, sizeof *page, PROT_READ, MAP_SHARED, file, 0);
    if (bell < 0 || page == MAP_FAILED) {
        perror("cannot open the clock of berth-bench");
        exit(1);
    }
    close(file);
    process = getpid();
    /* This also keeps rustix from looking for the vDSO, which valgrind has unmapped. */
    dl_iterate_phdr(replace_pointer, getenv("BENCH_RUSTIX"));
}
