package unwrap

import "io"

const (
	// maxMembers bounds the entries of an archive, and maxOthers the bytes of all files beside the disk.
	maxMembers = 1000
	maxOthers  = 64 << 20

	extractIt = "extract the disk image from it first"
)

var errTooMany = invalid("the archive has more than %d entries: %s", maxMembers, extractIt)

// member is an entry of an archive. Only a file has content.
type member struct {
	name    string
	size    int64
	content io.Reader
	certain bool
}

// archive finds the one disk among members that it can read only in order.
type archive struct {
	Options
	kind string
	next func() (member, error)

	members  int
	others   int64
	manifest manifest
}

// open returns the first disk of the archive in s. Reading it fails at the end if there is a second one.
func (a *archive) open(s *Stream) (member, error) {
	disk, err := a.nextDisk()
	if err == io.EOF {
		err = invalid("the %s archive has no disk image in it: check the path or the link", a.kind)
	}
	if err != nil {
		return disk, s.explain(a.kind, err)
	}
	disk.content = s.decoded(a.kind, AtEnd(a.manifest.hash(disk.content), func() error {
		second, err := a.nextDisk()
		switch err {
		case nil:
			return invalid("the %s archive has more than one disk, %.100q and %.100q: extract it, and import each disk by itself", a.kind, disk.name, second.name)
		case io.EOF:
			if !disk.certain && a.others > 0 && !a.manifest.isOVA {
				return invalid("the %s archive has several files, and nothing shows that %.100q is a disk: if it is one, %s", a.kind, disk.name, extractIt)
			}
			return a.manifest.check(disk.name)
		}
		return err
	}))
	return disk, nil
}

func (a *archive) nextDisk() (member, error) {
	for {
		m, err := a.next()
		if err != nil {
			return m, err
		}
		a.members++
		if a.members > maxMembers {
			return m, errTooMany
		}
		if m.content == nil || m.size == 0 {
			continue
		}
		s, err := NewStream(m.content, m.size)
		if err != nil {
			return m, err
		}
		m.content = s
		if a.IsDisk(m.name, s.Head, m.size) {
			m.certain = a.IsCertain(m.name, s.Head)
			return m, nil
		}
		if m.size > maxOthers-a.others {
			return m, invalid("the %s archive has more than %d MiB of files that are no disks: %s", a.kind, maxOthers>>20, extractIt)
		}
		a.others += m.size
		a.manifest.note(m.name, s.Head)
		if _, err := io.Copy(io.Discard, s); err != nil {
			return m, err
		}
	}
}
