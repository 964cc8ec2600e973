/*
 * User-mode Linux 6.1 can lose a timer interrupt on a busy host. Its timer fires only once,
 * and only the interrupt's handler arms it again, so no sleep in the guest ends from then on.
 * Preloaded into linux.uml, this adds ten timer interrupts a second for as long as the kernel
 * uses its timer. Linux ignores one that comes early, and recovers with one that is overdue.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdbool.h>
#include <sys/time.h>
#include <time.h>

int timer_settime(timer_t timer, int flags, const struct itimerspec *value, struct itimerspec *old)
{
	static typeof(timer_settime) *original;
	static bool ticking;
	bool armed = value->it_value.tv_sec != 0 || value->it_value.tv_nsec != 0;

	if (!original)
		original = dlsym(RTLD_NEXT, "timer_settime");
	if (armed != ticking) {
		struct timeval every = { .tv_usec = armed ? 100000 : 0 };

		ticking = armed;
		setitimer(ITIMER_REAL, &(struct itimerval){ every, every }, NULL);
	}
	return original(timer, flags, value, old);
}
