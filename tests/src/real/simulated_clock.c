/* Replaces the time of day of a Redis server with the Unix time in milliseconds that a test writes to the file SIMULATED_CLOCK. */
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>

static const volatile uint64_t *millis;

int gettimeofday(struct timeval *restrict time, void *restrict zone) {
    (void)zone;
    if (!millis) {
        const char *path = getenv("SIMULATED_CLOCK");
        void *mapped = path ? mmap(0, sizeof *millis, PROT_READ, MAP_SHARED, open(path, O_RDONLY), 0) : MAP_FAILED;
        if (mapped == MAP_FAILED)
            abort();
        millis = mapped;
    }
    uint64_t now = *millis;
    time->tv_sec = now / 1000;
    time->tv_usec = now % 1000 * 1000;
    return 0;
}
