//go:build !quick

package e2e

import (
	"fmt"
	"os"
	"sort"
	"strconv"
	"strings"
	"time"
)

// A host has shareMiB of each of its units. fio works on all of that but the first probesMiB. There each trial has its own
// probeBlocks of 4 KiB, so that a write which lands many trials late is still found.
const shareMiB, probesMiB, probeBlocks = 128, 8, 32

// loadPhase is a part of the load's time.
type loadPhase struct {
	name string
	// ends has the milliseconds of each host's clock.
	ends []int64
}

// startLoad starts one fio for all trials, since a start takes an emulated CPU many seconds. Each job has one block size,
// or else fio would pause after a large block, and miss the beginning of a fault.
func (s *failoverSite) startLoad() {
	// Linux's NVMe/TCP host may send a command in the process that submits it, and without MSG_NOSIGNAL. If the connection
	// has just been reset, that process gets SIGPIPE, although the kernel completes its IO over another path.
	s.hosts.must("trap '' PIPE")
	s.hosts.startLoad(fmt.Sprintf("--size=%dM --rate_iops=,10 --verify_backlog=4 --write_lat_log=/share/io --log_unix_epoch=1 --disable_slat=1 --disable_clat=1 "+
		"--name=own --bs=32k --filename=/dev/$own --offset=%[2]dM --name=shared --bs=4k --filename=/dev/$shared --offset=$((half + %[2]d))M", shareMiB-probesMiB, probesMiB))
}

// endPhase names the time since the last call. It ends the test if fio has met an error.
func (s *failoverSite) endPhase(name string) {
	s.t.Helper()
	phase := loadPhase{name: name}
	for _, said := range s.hosts.must("kill -0 $load && echo $((${EPOCHREALTIME/.} / 1000)) || ! cat /tmp/load") {
		now, err := strconv.ParseInt(said, 10, 64)
		must(s.t, err)
		phase.ends = append(phase.ends, now)
	}
	s.phases = append(s.phases, phase)
}

// endLoad returns the longest IO that has ended in each phase.
func (s *failoverSite) endLoad() []time.Duration {
	s.hosts.endLoad()
	longest := make([]time.Duration, len(s.phases))
	for host, h := range s.hosts {
		for _, job := range []string{"1", "2"} {
			log, err := os.ReadFile(h.dir + "/io_lat." + job + ".log")
			must(s.t, err)
			for line := range strings.Lines(string(log)) {
				var ended int64
				var took time.Duration
				_, err := fmt.Sscanf(line, "%d, %d", &ended, &took)
				must(s.t, err)
				i := sort.Search(len(s.phases)-1, func(i int) bool { return ended <= s.phases[i].ends[host] })
				longest[i] = max(longest[i], took)
			}
		}
	}
	return longest
}

// atProbes runs a command for each unit of each host. It gets the device as $1, and the offset of a trial's blocks as $2.
func (s *failoverSite) atProbes(trial int, command string) {
	s.t.Helper()
	s.hosts.must("at() { %s; }; at /dev/$own %[2]d && at /dev/$shared $((%[2]d + (half << 20)))", command, trial*probeBlocks*4096)
}

// startProbes writes a trial's blocks one by one for some seconds, so that its fault catches one of those writes.
func (s *failoverSite) startProbes(trial int) {
	s.hosts.must("probes=; test -p /tmp/silent || mkfifo /tmp/silent")
	s.atProbes(trial, "for _ in {1.."+itoa(probeBlocks)+"}; do read -t 0.1 <>/tmp/silent; printf %4096s older; done | "+
		`dd of=$1 seek=$2 bs=4k iflag=fullblock oflag=direct,seek_bytes status=none & probes+=" $!"`)
	time.Sleep(time.Second)
}

// overwriteProbes waits until the hosts take those writes for done, and then writes newer data.
func (s *failoverSite) overwriteProbes(trial int) {
	s.t.Helper()
	s.hosts.must("set -- $probes && wait $1 && wait $2")
	s.atProbes(trial, "dd if=/tmp/newer of=$1 seek=$2 bs=1M oflag=direct,seek_bytes status=none")
}

func (s *failoverSite) wantNoLateWrite(trial int) {
	s.t.Helper()
	s.atProbes(trial, fmt.Sprintf("dd if=$1 skip=$2 bs=%dk count=1 iflag=direct,skip_bytes status=none | cmp - /tmp/newer || "+
		"! echo a late write to $1 in trial %d", 4*probeBlocks, trial))
}
