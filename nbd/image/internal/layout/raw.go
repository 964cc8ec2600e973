package layout

import "slices"

const vhdCookie = "conectix"

// IsVHDFooter reports whether last, the last sector of a file of that size, is the footer of a fixed VHD.
func IsVHDFooter(last []byte, size int64) bool {
	const diskSize, diskType, fixed = 48, 60, 2
	return len(last) == sector && has(last, 0, vhdCookie) && be32(last[diskType:]) == fixed && be64(last[diskSize:]) == uint64(size-sector)
}

// RawSize returns the least size of a raw disk that begins with head, and the structure that says so.
// The size is 0 if nothing does.
func RawSize(head []byte) (size uint64, by string) {
	size = partitionsEnd(head)
	if size > 0 {
		return size, "partition table"
	}
	return fileSystemEnd(head), "file system"
}

func partitionsEnd(head []byte) (end uint64) {
	const entries, signature, bootable, protective = 446, 510, 0x80, 0xee
	if !has(head, signature, "\x55\xaa") {
		return 0
	}
	for entry := range slices.Chunk(head[entries:signature], 16) {
		switch status, kind, start, sectors := entry[0], entry[4], le32(entry[8:]), le32(entry[12:]); {
		case status&^bootable != 0: // the boot code of a file system
			return 0
		case kind == protective:
			return gptEnd(head)
		case kind != 0 && sectors != 0:
			end = max(end, (start+sectors)*sector)
		}
	}
	return end
}

func gptEnd(head []byte) uint64 {
	const backupHeader = 32
	for _, block := range []int{sector, 4096} {
		if len(head) >= block+backupHeader+8 && has(head, block, "EFI PART") {
			return (le64(head[block+backupHeader:]) + 1) * uint64(block)
		}
	}
	return 0
}

func fileSystemEnd(head []byte) uint64 {
	const ext, iso, isoBlock = 1024, 32 << 10, 2048
	switch {
	case len(head) >= sector && has(head, 0, "XFSB"):
		block, blocks := be32(head[4:]), be64(head[8:])
		return block * blocks
	case len(head) >= ext+sector && has(head, ext+56, "\x53\xef"):
		if blocks, shift, revision := le32(head[ext+4:]), le32(head[ext+24:]), le32(head[ext+76:]); shift <= 6 && revision <= 1 {
			return blocks * 1024 << shift
		}
	case len(head) >= iso+sector && has(head, iso, "\x01CD001"):
		return le32(head[iso+80:]) * isoBlock
	}
	return 0
}
