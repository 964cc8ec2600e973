package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Fields of a disk's statistics, from Linux's Documentation/block/stat.rst.
const (
	readsDone      = 0
	sectorsRead    = 2
	writesDone     = 4
	sectorsWritten = 6
	flushesDone    = 15
)

// diskBytes returns how many bytes the disk below dir has read or written so far.
func diskBytes(dir string, field int) float64 { return diskStat(dir, field) * 512 }

// diskStat returns a counter of the disk below dir, and 0 if that is not one block device.
func diskStat(dir string, field int) float64 {
	var st unix.Stat_t
	if unix.Stat(dir, &st) != nil {
		return 0
	}
	text, _ := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(st.Dev), unix.Minor(st.Dev)))
	fields := strings.Fields(string(text))
	if len(fields) <= field {
		return 0
	}
	count, _ := strconv.ParseFloat(fields[field], 64)
	return count
}
