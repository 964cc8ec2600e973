package guest

import (
	"bufio"
	"fmt"
	"io"
	"os"
)

// maxMapsBytes bounds how much is read of a process's list of mappings.
const maxMapsBytes = 16 << 20

// CheckShared returns ErrUnshared if the process pid has mapped the ring's file privately. QEMU sends such a file like
// any other, and the guest would wait for ever, as the gateway sees none of its writes. If the gateway may not look at
// the process, the check passes.
func (r *Ring) CheckShared(pid int) error {
	_, in := r.memory.atClient(r.Address.Desc, 1)
	maps, err := os.Open(fmt.Sprintf("/proc/%d/maps", pid))
	if err != nil {
		return nil
	}
	defer maps.Close()
	for lines := bufio.NewScanner(io.LimitReader(maps, maxMapsBytes)); in != nil && lines.Scan(); {
		var from, to, inode uint64
		var mode, offset, device string
		_, _ = fmt.Sscanf(lines.Text(), "%x-%x %s %s %s %d", &from, &to, &mode, &offset, &device, &inode)
		if from <= r.Address.Desc && r.Address.Desc < to && inode == in.inode && mode == "rw-p" {
			return ErrUnshared
		}
	}
	return nil
}
