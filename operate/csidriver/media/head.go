package media

import (
	"bytes"
)

// The controller has no device and no passphrase, but must know what a volume holds: how much of it a pod can use, and
// whether a clone fits its class. The first blocks show that, and unlike a record in the MDS they travel with
// snapshots, clones and backups. An encrypted volume gets its LUKS header only on a node, so until then it begins with
// a reservation.

const (
	reservationText = "curve-nbd csi: this volume gets its LUKS header at its first use.\n"
	// luksSubsystem is in the headers that the driver writes. Their label names the file system inside.
	luksSubsystem = "curve-nbd-csi"

	luksMagic                    = "LUKS\xba\xbe"
	luksLabelAt, luksSubsystemAt = 24, 208
	luksTextBytes                = 48
	luksJSONAt                   = 4096
	ext4Magic, ext4MagicAt       = "\x53\xef", 1080
	xfsMagic                     = "XFSB"

	// maxHead bounds what ParseHead looks at.
	maxHead = 16 << 10
)

// Reservation returns the first block of an encrypted volume that has never been used.
func Reservation() []byte {
	return append([]byte(reservationText), make([]byte, markBlock-len(reservationText))...)
}

// Kind is what the first blocks of a volume show.
type Kind int

const (
	// Unknown is any other data, such as a partition table.
	Unknown Kind = iota
	// Zeros says nothing about the rest of the volume.
	Zeros
	// Formatted is ext4 or XFS.
	Formatted
	// Reserved and Encrypted are volumes of an encrypted class, before and after their first use.
	Reserved
	Encrypted
	// OtherLUKS has a LUKS header that the driver has not written.
	OtherLUKS
)

// Head describes the first blocks of a volume.
type Head struct {
	Kind Kind
	// FileSystem is Ext4 or XFS, also within the encryption, or "" if none is known.
	FileSystem string
}

// Header returns how many bytes at the start of the volume are not the pod's.
func (h Head) Header() int64 {
	if h.Kind == Reserved || h.Kind == Encrypted {
		return HeaderSize
	}
	return 0
}

// ParseHead takes up to 16 KiB from the start of a volume.
func ParseHead(data []byte) Head {
	data = append(make([]byte, 0, maxHead), data[:min(len(data), maxHead)]...)[:maxHead]
	has := func(at int, text string) bool { return bytes.HasPrefix(data[at:], []byte(text)) }
	switch {
	case has(0, reservationText):
		return Head{Kind: Reserved}
	case has(0, luksMagic) && has(luksSubsystemAt, luksSubsystem+"\x00"):
		label, _, _ := bytes.Cut(data[luksLabelAt:][:luksTextBytes], []byte{0})
		if mkfs[string(label)] == nil {
			label = nil
		}
		return Head{Encrypted, string(label)}
	case has(0, luksMagic) && isOfRelease3(data[luksJSONAt:]):
		return Head{Kind: Encrypted}
	case has(0, luksMagic):
		return Head{Kind: OtherLUKS}
	case has(0, xfsMagic):
		return Head{Formatted, XFS}
	case has(ext4MagicAt, ext4Magic):
		return Head{Formatted, Ext4}
	case bytes.Count(data, []byte{0}) == len(data):
		return Head{Kind: Zeros}
	}
	return Head{}
}
