/*
 * A system call in User-mode Linux costs so much that the heartbeats of a few guests can use
 * up the host's processors, and their servers then miss each other's timeouts. Preloaded into
 * linux.uml, this makes the guest's time pass FACTOR times as slowly as the host's, so that the
 * guest appears to itself that much faster. Its date equals the host's at EPOCH, in seconds
 * since 1970. Guests that share these two values agree on the date, whenever they boot.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <time.h>

static const long long second = 1000000000;
static typeof(clock_gettime) *host_gettime;
static typeof(timer_settime) *host_settime;

__attribute__((constructor)) static void find_originals(void)
{
	host_gettime = dlsym(RTLD_NEXT, "clock_gettime");
	host_settime = dlsym(RTLD_NEXT, "timer_settime");
}

static long long to_ns(struct timespec t)
{
	return t.tv_sec * second + t.tv_nsec;
}

static struct timespec from_ns(long long ns)
{
	return (struct timespec){ ns / second, ns % second };
}

int clock_gettime(clockid_t clock, struct timespec *now)
{
	long long origin = clock == CLOCK_REALTIME ? EPOCH * second : 0;

	if (host_gettime(clock, now) < 0)
		return -1;
	*now = from_ns(origin + (to_ns(*now) - origin) / FACTOR);
	return 0;
}

int timer_settime(timer_t timer, int flags, const struct itimerspec *value, struct itimerspec *old)
{
	struct itimerspec longer = {
		.it_interval = from_ns(to_ns(value->it_interval) * FACTOR),
		.it_value = from_ns(to_ns(value->it_value) * FACTOR),
	};

	return host_settime(timer, flags, &longer, old);
}
