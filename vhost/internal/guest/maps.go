package guest

import (
	"bufio"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// maxMapsBytes bounds how much is read of a process's list of mappings.
const maxMapsBytes = 16 << 20

type fileID struct{ device, inode uint64 }

// clientMapping is a range of a file in the client's address space.
type clientMapping struct {
	from, to, offset uint64
	mode             string
	file             fileID
}

func (m clientMapping) has(address uint64) bool { return m.from <= address && address < m.to }

// readMaps returns the mappings of the process with a directory in /proc.
func readMaps(dir string) ([]clientMapping, error) {
	maps, err := os.Open(dir + "/maps")
	if err != nil {
		return nil, err
	}
	defer maps.Close()
	return parseMaps(maps), nil
}

func parseMaps(maps io.Reader) (all []clientMapping) {
	for lines := bufio.NewScanner(io.LimitReader(maps, maxMapsBytes)); lines.Scan(); {
		var m clientMapping
		var major, minor uint32
		_, err := fmt.Sscanf(lines.Text(), "%x-%x %s %x %x:%x %d", &m.from, &m.to, &m.mode, &m.offset, &major, &minor, &m.file.inode)
		m.file.device = unix.Mkdev(major, minor)
		if err == nil && m.file.inode != 0 {
			all = append(all, m)
		}
	}
	return all
}
