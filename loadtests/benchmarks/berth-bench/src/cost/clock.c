/*
 * A library for LD_PRELOAD that gives a node or gateway the clock of berth-bench, which stands still until the benchmark
 * moves it. `clock.rs` is the other side. The variables:
 *
 *     BENCH_PAGE     the file with the time, the number of requested dumps, and the process whose turn it is, or 0 for all
 *     BENCH_BELL     a named pipe, which is written after each change of that file
 *     BENCH_RUSTIX   the hexadecimal address of rustix's pointer to clock_gettime, which bypasses the C library
 *     BENCH_WORKER   set by this library for a node's workers for scripts, which it follows into
 *
 * Of all waits with a time limit, only epoll_wait follows this clock. Tokio's timers use it. It is also the only way in
 * which a sleeping program learns of input, so a program that waits there for its turn does nothing else.
 * A worker has no epoll. It waits for its turn in recv, and its watchdog's sleep follows the clock.
 */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <link.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <spawn.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
#include <valgrind/callgrind.h>

#define BILLION 1000000000ull
#define CORES 2

static struct {
    _Atomic uint64_t monotonic_nanos, wall_offset_nanos, dumps, turn;
} *page;
static _Atomic uint64_t dumped;
static uint64_t process;
static bool is_worker;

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
__attribute__((noinline, visibility("hidden"))) void bench_wait(int input, uint64_t deadline) {
    /* Each thread sees every ring as an edge, so nobody reads the pipe. It is opened here, because a worker closes all files at its start. */
    static _Thread_local int rings = -1;
    struct epoll_event event = {.events = EPOLLIN | EPOLLET};
    if (rings < 0) {
        int bell = open(getenv("BENCH_BELL"), O_RDONLY | O_NONBLOCK | O_CLOEXEC);
        if (epoll_ctl(rings = epoll_create1(EPOLL_CLOEXEC), EPOLL_CTL_ADD, bell, &event) < 0) abort();
    }
    for (;;) {
        uint64_t dumps = page->dumps;
        if (atomic_exchange(&dumped, dumps) != dumps) CALLGRIND_DUMP_STATS;
        if (has_turn() && page->monotonic_nanos >= deadline) return;
        struct pollfd watched[] = {{.fd = rings, .events = POLLIN}, {.fd = input, .events = has_turn() ? POLLIN : 0}};
        if (poll(watched, 2, -1) < 0) continue;
        if (watched[0].revents) epoll_pwait(rings, &event, 1, 0, NULL);
        /* A worker whose node is gone ends without a turn. */
        else if (has_turn() || watched[1].revents & (POLLHUP | POLLERR)) return;
    }
}

int epoll_wait(int epoll, struct epoll_event *events, int events_max, int millis) {
    if (page && millis) bench_wait(epoll, millis < 0 ? UINT64_MAX : page->monotonic_nanos + millis * 1000000ull);
    return epoll_pwait(epoll, events, events_max, page ? 0 : millis, NULL);
}

ssize_t recv(int socket, void *buffer, size_t length, int flags) {
    if (is_worker) bench_wait(socket, UINT64_MAX);
    return syscall(SYS_recvfrom, socket, buffer, length, flags, NULL, NULL);
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    if (!is_worker) return syscall(SYS_clock_nanosleep, clock, flags, time, left) < 0 ? errno : 0;
    bench_wait(-1, (flags & TIMER_ABSTIME ? 0 : page->monotonic_nanos) + time->tv_sec * BILLION + time->tv_nsec);
    return 0;
}

int nanosleep(const struct timespec *time, struct timespec *left) {
    return (errno = clock_nanosleep(CLOCK_MONOTONIC, 0, time, left)) ? -1 : 0;
}

/* A node would give up a worker that waits for its turn, or that callgrind is still starting. */
int setsockopt(int socket, int level, int option, const void *value, socklen_t length) {
    if (page && level == SOL_SOCKET && (option == SO_RCVTIMEO || option == SO_SNDTIMEO)) return 0;
    return syscall(SYS_setsockopt, socket, level, option, value, length);
}

/* The number of a node's workers follows that of the cores, and the figures must not. */
int sched_getaffinity(pid_t thread, size_t size, cpu_set_t *cores) {
    (void)thread;
    CPU_ZERO_S(size, cores);
    for (int core = 0; core < CORES; core++) CPU_SET_S(core, size, cores);
    return 0;
}

/* A node starts only workers, and gives them none of its variables. */
int posix_spawnp(pid_t *child, const char *file, const posix_spawn_file_actions_t *actions,
                 const posix_spawnattr_t *attributes, char *const words[], char *const variables[]) {
    typeof(posix_spawnp) *spawn = dlsym(RTLD_NEXT, "posix_spawnp");
    if (!page) return spawn(child, file, actions, attributes, words, variables);

    size_t count = 0;
    for (char *const *each = variables; *each; each++) count++;
    for (char **each = environ; *each; each++) count++;
    char *all[count + 2], **end = all;
    for (char *const *each = variables; *each; each++) *end++ = *each;
    for (char **each = environ; *each; each++) {
        if (!strncmp(*each, "BENCH_", 6) || !strncmp(*each, "LD_PRELOAD=", 11)) *end++ = *each;
    }
    *end++ = "BENCH_WORKER=1";
    *end = NULL;

    /* Under valgrind, /proc/self/exe starts the tool, and only reading that link gives the program. */
    char program[PATH_MAX] = {0};
    return spawn(child, readlink(file, program, PATH_MAX - 1) > 0 ? program : file, actions, attributes, words, all);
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
    is_worker = getenv("BENCH_WORKER");
    /* Without the benchmark the clock never moves again, so a node could not even stop. A worker ends with its node's sockets. */
    if (!is_worker) prctl(PR_SET_PDEATHSIG, SIGKILL);
    int file = open(getenv("BENCH_PAGE"), O_RDONLY | O_CLOEXEC);
    page = mmap(NULL, sizeof *page, PROT_READ, MAP_SHARED, file, 0);
    if (page == MAP_FAILED) {
        perror("cannot open the clock of berth-bench");
        exit(1);
    }
    close(file);
    process = getpid();
    dumped = page->dumps;
    /* This also keeps rustix from looking for the vDSO, which valgrind has unmapped. */
    dl_iterate_phdr(replace_pointer, getenv("BENCH_RUSTIX"));
}
