/* An LD_PRELOAD library that fakes a slow disk and a wrong wall clock.
 *
 * The environment variable TROUBLE names a file that holds one `struct trouble`. The file is
 * mapped into memory, so a test can change it while the program runs. */

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

struct trouble {
	int64_t sync_ms; /* extra delay of each fsync and fdatasync */
	int64_t clock_s; /* offset of the wall clock */
};

static const struct trouble no_faults;
static const volatile struct trouble *faults = &no_faults;

__attribute__((constructor)) static void map_faults(void)
{
	const char *path = getenv("TROUBLE");
	int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
	void *mapping = file < 0 ? MAP_FAILED
		: mmap(NULL, sizeof(no_faults), PROT_READ, MAP_SHARED, file, 0);

	if (mapping != MAP_FAILED)
		faults = mapping;
	if (file >= 0)
		close(file);
}

static int delayed_sync(long call, int file)
{
	const struct timespec delay = {faults->sync_ms / 1000, faults->sync_ms % 1000 * 1000000};

	if (delay.tv_sec || delay.tv_nsec)
		nanosleep(&delay, NULL);
	return syscall(call, file);
}

int fsync(int file)
{
	return delayed_sync(SYS_fsync, file);
}

int fdatasync(int file)
{
	return delayed_sync(SYS_fdatasync, file);
}

int clock_gettime(clockid_t clock, struct timespec *time)
{
	int result = syscall(SYS_clock_gettime, clock, time);

	if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE))
		time->tv_sec += faults->clock_s;
	return result;
}

int gettimeofday(struct timeval *time, void *zone)
{
	struct timespec now;
	int result = clock_gettime(CLOCK_REALTIME, &now);

	(void)zone;
	time->tv_sec = now.tv_sec;
	time->tv_usec = now.tv_nsec / 1000;
	return result;
}

time_t time(time_t *result)
{
	struct timespec now;

	clock_gettime(CLOCK_REALTIME, &now);
	if (result)
		*result = now.tv_sec;
	return now.tv_sec;
}
