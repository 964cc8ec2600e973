package guest

import "fmt"

// CheckShared returns ErrUnshared if the process pid has mapped the ring's file privately. QEMU sends such a file like
// any other, and the guest would wait for ever, as the gateway sees none of its writes. If the gateway may not look at
// the process, the check passes.
func (r *Ring) CheckShared(pid int) error {
	_, in := r.memory.atClient(r.Address.Desc, 1)
	mapped, _ := readMaps(fmt.Sprint("/proc/", pid))
	for _, m := range mapped {
		if in != nil && m.has(r.Address.Desc) && m.file.inode == in.file.inode && m.mode == "rw-p" {
			return ErrUnshared
		}
	}
	return nil
}
