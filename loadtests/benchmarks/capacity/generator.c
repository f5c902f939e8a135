/*
 * Sends the command {"by":1} to gateways over HTTP/1.1. It is written in C because it shares the processors with the cluster under
 * test, and must keep its rate over thousands of connections.
 *
 *     generator PATHS RETRIES ADDRESS PORT [ADDRESS PORT]...
 *
 * Each command goes to a random line of the file PATHS, through a random gateway. If it fails, it is repeated up to RETRIES times
 * under one idempotency key. A path that does not end in /add is read instead. Each line on standard input changes the load:
 *
 *     RATE CLIENTS BURST
 *
 * RATE commands arrive per second, whatever the answers are. CLIENTS is a number of commands that is kept open, as by clients that
 * wait for their answers. BURST commands arrive at once.
 *
 * Standard output gets a `struct command` for each command that has ended. When standard input ends, the program waits for the open
 * commands and exits.
 */

#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <errno.h>
#include <inttypes.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

enum { CONNECTIONS_MAX = 6000, DESCRIPTORS_MAX = CONNECTIONS_MAX + 16, GATEWAYS_MAX = 8, PATHS_MAX = 1 << 16, RETRIES_MAX = 1 << 18 };
enum { ANSWER_BYTES_MAX = 4096, EVENTS_MAX = 256 };
/* Outcomes without an HTTP status. outcomes.py has the same numbers. */
enum { NO_ANSWER = 0, NOT_SENT = 1 };

/* In seconds. An attempt may take twice a gateway's deadline, and a connection is given up before the gateway would close it. */
static const double ATTEMPT_TIME = 10, IDLE_TIME = 15, RETRY_PAUSE = 1, FAILURE_PAUSE = 0.01, CHORES_INTERVAL = 0.05;

/* load.py reads this layout. Times are those of CLOCK_MONOTONIC, and the status is that of the last attempt. */
struct command {
    double arrived, ended;
    uint32_t number, path;
    uint16_t status, attempts;
    uint16_t unknown_attempts; /* those that may have been applied without saying so */
    uint16_t connections;      /* open at its end, to all gateways */
};

struct gateway {
    struct sockaddr_in address;
    int open_count, idle_count, idle[CONNECTIONS_MAX];
};

/* A broken connection stays among its gateway's idle ones until it is taken from there. */
struct connection {
    enum { CLOSED, CONNECTING, AWAITING, IDLE, BROKEN } state;
    double since;
    struct gateway *gateway;
    struct command command;
    size_t received, expected; /* bytes of the answer; `expected` is 0 until its head is there */
    char answer[ANSWER_BYTES_MAX];
};

static struct gateway gateways[GATEWAYS_MAX];
static struct connection connections[DESCRIPTORS_MAX]; /* by descriptor */
static char *paths[PATHS_MAX];
static int gateway_count, connection_count, path_count, poller;

/* Failed commands that wait for their next attempt. All pause equally long, so the first is due first. */
static struct command retries[RETRIES_MAX];
static uint64_t retries_added, retries_taken;

static double rate, next_arrival, clients_resume;
static int clients, retry_count, open_commands;
static bool is_ending;

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

/* ---- Attempts */

static void end_attempt(struct command command, int status) {
    command.ended = now();
    command.status = status;
    command.unknown_attempts += status != 200 && status != 429 && status != NOT_SENT;
    command.connections = connection_count;

    if (status != 200) {
        clients_resume = command.ended + FAILURE_PAUSE;
        if (command.attempts <= retry_count && retries_added - retries_taken < RETRIES_MAX) {
            retries[retries_added++ % RETRIES_MAX] = command;
            return;
        }
    }
    if (fwrite(&command, sizeof command, 1, stdout) != 1) err(1, "cannot write a record");
    open_commands--;
}

static void disconnect(int descriptor) {
    connections[descriptor].state = CLOSED;
    connections[descriptor].gateway->open_count--;
    connection_count--;
    close(descriptor);
}

static void give_up(int descriptor) {
    struct connection *connection = &connections[descriptor];
    int status = connection->state == CONNECTING ? NOT_SENT : NO_ANSWER;
    disconnect(descriptor);
    end_attempt(connection->command, status);
}

static void send_request(int descriptor) {
    struct connection *connection = &connections[descriptor];
    char key[64] = "", request[1024];
    if (retry_count > 0) snprintf(key, sizeof key, "Idempotency-Key: %d-%" PRIu32 "\r\n", getpid(), connection->command.number);
    const char *path = paths[connection->command.path], *last = strrchr(path, '/');
    const char *rest = "Content-Type: application/json\r\nContent-Length: 8\r\n\r\n{\"by\":1}";
    int size = last != NULL && strcmp(last, "/add") == 0
                   ? snprintf(request, sizeof request, "POST %s HTTP/1.1\r\nHost: localhost\r\n%s%s", path, key, rest)
                   : snprintf(request, sizeof request, "GET %s HTTP/1.1\r\nHost: localhost\r\n\r\n", path);
    if (size >= (int)sizeof request) errx(1, "a path is too long");

    if (send(descriptor, request, size, MSG_NOSIGNAL) == size) connection->state = AWAITING;
    else give_up(descriptor);
}

/* Returns -1 if there is none. */
static int take_idle(struct gateway *gateway) {
    while (gateway->idle_count > 0) {
        int descriptor = gateway->idle[--gateway->idle_count];
        if (connections[descriptor].state == IDLE && now() - connections[descriptor].since < IDLE_TIME) return descriptor;
        disconnect(descriptor);
    }
    return -1;
}

/* Returns -1 if the gateway has its share of the connections, or refuses at once. */
static int start_connecting(struct gateway *gateway) {
    if (gateway->open_count >= CONNECTIONS_MAX / gateway_count) return -1;
    int descriptor = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    if (descriptor < 0 || descriptor >= DESCRIPTORS_MAX) err(1, "cannot open another socket");

    /* Without TIME_WAIT, so that the ports last. */
    struct linger reset = {.l_onoff = 1};
    setsockopt(descriptor, SOL_SOCKET, SO_LINGER, &reset, sizeof reset);
    if (connect(descriptor, (struct sockaddr *)&gateway->address, sizeof gateway->address) < 0 && errno != EINPROGRESS) {
        close(descriptor);
        return -1;
    }

    struct epoll_event interest = {.events = EPOLLIN | EPOLLOUT | EPOLLET, .data.fd = descriptor};
    if (epoll_ctl(poller, EPOLL_CTL_ADD, descriptor, &interest) < 0) err(1, "cannot watch a socket");
    connections[descriptor].state = CONNECTING;
    connections[descriptor].gateway = gateway;
    gateway->open_count++;
    connection_count++;
    return descriptor;
}

static void start_attempt(struct command command) {
    struct gateway *gateway = &gateways[random() % gateway_count];
    command.attempts++;
    int descriptor = take_idle(gateway);
    if (descriptor < 0) descriptor = start_connecting(gateway);
    if (descriptor < 0) {
        end_attempt(command, NOT_SENT);
        return;
    }

    struct connection *connection = &connections[descriptor];
    connection->command = command;
    connection->since = now();
    connection->received = connection->expected = 0;
    if (connection->state == IDLE) send_request(descriptor);
}

/* Returns 0 until the answer's head is there. */
static size_t expected_bytes(const struct connection *connection) {
    const char *name = "\r\ncontent-length:", *head_end = strstr(connection->answer, "\r\n\r\n");
    if (head_end == NULL) return 0;
    const char *length = strcasestr(connection->answer, name);
    if (length == NULL) errx(1, "an answer has no length: %s", connection->answer);
    return head_end + 4 - connection->answer + strtoul(length + strlen(name), NULL, 10);
}

static void receive_answer(int descriptor) {
    struct connection *connection = &connections[descriptor];
    do {
        bool has_head = connection->expected > 0;
        if (!has_head && connection->received == ANSWER_BYTES_MAX - 1) errx(1, "an answer's head is too long: %s", connection->answer);

        /* The rest of a body is discarded without a copy. */
        ssize_t size = has_head ? recv(descriptor, NULL, connection->expected - connection->received, MSG_TRUNC)
                                : read(descriptor, connection->answer + connection->received, ANSWER_BYTES_MAX - 1 - connection->received);
        if (size < 0 && errno == EAGAIN) return;
        if (size <= 0) {
            give_up(descriptor);
            return;
        }
        connection->received += size;
        if (!has_head) {
            connection->answer[connection->received] = '\0';
            connection->expected = expected_bytes(connection);
        }
    } while (connection->expected == 0 || connection->received < connection->expected);

    if (strcasestr(connection->answer, "\r\nconnection: close")) {
        disconnect(descriptor);
    } else {
        connection->state = IDLE;
        connection->since = now();
        connection->gateway->idle[connection->gateway->idle_count++] = descriptor;
    }
    end_attempt(connection->command, atoi(connection->answer + strlen("HTTP/1.1 ")));
}

static void handle(struct epoll_event event) {
    struct connection *connection = &connections[event.data.fd];
    bool is_readable = event.events & (EPOLLIN | EPOLLERR | EPOLLHUP);
    if (connection->state == CONNECTING) send_request(event.data.fd);
    else if (connection->state == AWAITING && is_readable) receive_answer(event.data.fd);
    else if (connection->state == IDLE && is_readable) connection->state = BROKEN;
}

static void expire_attempts(double time) {
    for (int descriptor = 0, left = connection_count; left > 0; descriptor++) {
        struct connection *connection = &connections[descriptor];
        left -= connection->state != CLOSED;
        bool is_busy = connection->state == CONNECTING || connection->state == AWAITING;
        if (is_busy && time - connection->since > ATTEMPT_TIME) give_up(descriptor);
    }
}

/* ---- The load */

static void arrive(double time) {
    static uint32_t count;
    open_commands++;
    start_attempt((struct command){.arrived = time, .number = count++, .path = random() % path_count});
}

/* A command's latency counts from when it was due, so a late generator hides no delay. */
static void start_due_commands(double time) {
    for (; rate > 0 && next_arrival <= time; next_arrival += 1 / rate) arrive(next_arrival);
    for (int missing = clients - open_commands; missing > 0 && time >= clients_resume; missing--) arrive(time);
    while (retries_taken < retries_added && retries[retries_taken % RETRIES_MAX].ended + RETRY_PAUSE <= time)
        start_attempt(retries[retries_taken++ % RETRIES_MAX]);
}

static void change_load(void) {
    char line[128];
    int burst;
    if (fgets(line, sizeof line, stdin) == NULL) {
        epoll_ctl(poller, EPOLL_CTL_DEL, STDIN_FILENO, NULL);
        rate = clients = 0;
        is_ending = true;
        return;
    }
    if (sscanf(line, "%lf %d %d", &rate, &clients, &burst) != 3) errx(2, "expected RATE CLIENTS BURST: %s", line);

    next_arrival = now();
    while (burst-- > 0) arrive(next_arrival);
}

static void read_paths(const char *name) {
    FILE *file = fopen(name, "r");
    if (file == NULL) err(2, "cannot open %s", name);
    while (path_count < PATHS_MAX && fscanf(file, "%ms", &paths[path_count]) == 1) path_count++;
    if (path_count == 0 || path_count == PATHS_MAX) errx(2, "%s must have 1 to %d paths", name, PATHS_MAX - 1);
    fclose(file);
}

int main(int count, char **arguments) {
    if (count < 5 || count % 2 == 0 || count > 3 + 2 * GATEWAYS_MAX)
        errx(2, "usage: generator PATHS RETRIES ADDRESS PORT [ADDRESS PORT]...");
    read_paths(arguments[1]);
    retry_count = atoi(arguments[2]);
    for (int place = 3; place < count; place += 2) {
        struct sockaddr_in *address = &gateways[gateway_count++].address;
        *address = (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(atoi(arguments[place + 1]))};
        if (inet_pton(AF_INET, arguments[place], &address->sin_addr) != 1) errx(2, "%s is no IPv4 address", arguments[place]);
    }

    /* A buffer would hide further lines from epoll. */
    setvbuf(stdin, NULL, _IONBF, 0);
    poller = epoll_create1(0);
    struct epoll_event input = {.events = EPOLLIN, .data.fd = STDIN_FILENO}, events[EVENTS_MAX];
    if (epoll_ctl(poller, EPOLL_CTL_ADD, STDIN_FILENO, &input) < 0) err(2, "standard input must be a pipe");

    for (double next_chores = 0; !is_ending || open_commands > 0;) {
        int ready = epoll_wait(poller, events, EVENTS_MAX, rate > 0 ? 2 : 10);
        bool has_input = false;
        for (int place = 0; place < ready; place++) {
            if (events[place].data.fd == STDIN_FILENO) has_input = true;
            else handle(events[place]);
        }

        /* Only now may connections be opened, or one could get an event that was meant for its descriptor's last user. */
        if (has_input) change_load();
        double time = now();
        start_due_commands(time);
        if (time >= next_chores) {
            expire_attempts(time);
            fflush(stdout);
            next_chores = time + CHORES_INTERVAL;
        }
    }
    return fclose(stdout) != 0;
}
