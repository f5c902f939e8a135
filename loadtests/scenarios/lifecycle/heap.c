// Preloaded into a program with glibc's allocator, this appends the bytes that it has allocated to the file HEAP_LOG, once a second.
// Unlike resident memory, they leave out the gaps between allocations, which go on growing for a long time under a steady load.

#include <malloc.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static void *report(void *file) {
    for (;;) {
        struct mallinfo2 heap = mallinfo2();
        fprintf(file, "%d %zu\n", getpid(), heap.uordblks + heap.hblkhd);
        fflush(file);
        sleep(1);
    }
    return NULL;
}

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("HEAP_LOG");
    FILE *file = path == NULL ? NULL : fopen(path, "ae");
    pthread_t thread;
    if (file != NULL)
        pthread_create(&thread, NULL, report, file);
}
