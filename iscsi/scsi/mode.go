package scsi

import (
	"encoding/binary"
	"slices"
)

// Codes of mode pages, and of subpages.
const (
	pageRecovery   = 0x01
	pageDisconnect = 0x02
	pageCaching    = 0x08
	pageControl    = 0x0a
	pageExceptions = 0x1c
	pageAll        = 0x3f

	subpageExtension = 0x01 // of the control page
	subpageAll       = 0xff
)

// pageID names a mode page: subpage 0 is the page itself.
type pageID struct{ code, sub byte }

// Page control of MODE SENSE.
const (
	pcCurrent    = 0
	pcChangeable = 1
	pcDefault    = 2
	pcSaved      = 3
)

// Bits that MODE SELECT may change.
const (
	cacheWCE      = 0x04 // byte 2 of the caching page
	controlDSense = 0x04 // byte 2 of the control page
	controlSWP    = 0x08 // byte 4 of the control page
)

// modePages are in the order in which they are reported.
var modePages = []pageID{
	{pageRecovery, 0}, {pageDisconnect, 0}, {pageCaching, 0}, {pageControl, 0}, {pageControl, subpageExtension}, {pageExceptions, 0},
}

// modePage returns a mode page with the values that the page control pc selects.
func (u *Unit) modePage(id pageID, pc byte) []byte {
	on := func(current, initially bool) bool {
		return pc == pcChangeable || pc == pcCurrent && current || pc == pcDefault && initially
	}
	fixedPart := func(v byte) byte {
		if pc == pcChangeable {
			return 0
		}
		return v
	}
	var b []byte
	set := func(at int, bit byte, isSet bool) {
		if isSet {
			b[at] |= bit
		}
	}
	switch id {
	case pageID{pageRecovery, 0}: // the replicas repair errors, which needs no settings
		b = make([]byte, 12)
	case pageID{pageDisconnect, 0}: // no limits: logins negotiate the length of bursts
		b = make([]byte, 16)
	case pageID{pageCaching, 0}:
		b = make([]byte, 20)
		set(2, cacheWCE, on(!u.writeThrough.Load(), true))
	case pageID{pageControl, 0}:
		b = make([]byte, 12)
		b[2] = fixedPart(0x02) // GLTSD: nothing is logged
		b[3] = fixedPart(0x10) // commands are reordered as is best
		b[5] = fixedPart(0x40) // TAS: status TASK ABORTED for commands that another nexus aborts
		set(2, controlDSense, on(u.descriptorSense.Load(), false))
		set(4, controlSWP, on(u.softProtect.Load(), false))
	case pageID{pageControl, subpageExtension}:
		b = make([]byte, 32)
		if len(u.allGroups()) > 0 {
			b[4] = fixedPart(0x01) // IALUAE: access states change by themselves
		}
	case pageID{pageExceptions, 0}:
		b = make([]byte, 12)
		b[2] = fixedPart(0x08) // DEXCPT: no informational exceptions
	}
	id.head(b)
	return b
}

// subpageFormat is the SPF bit. It marks the header of a subpage, which has code, subpage and a length of 2 bytes
// instead of code and length.
const subpageFormat = 0x40

// head writes the header of a page.
func (id pageID) head(page []byte) {
	if id.sub == 0 {
		page[0], page[1] = id.code, byte(len(page)-2)
		return
	}
	page[0], page[1] = id.code|subpageFormat, id.sub
	binary.BigEndian.PutUint16(page[2:], uint16(len(page)-4))
}

// asked says whether the page and subpage codes of a MODE SENSE are for the page.
func (id pageID) asked(page, sub byte) bool {
	switch {
	case sub == subpageAll:
		return page == pageAll || page == id.code
	case page == pageAll:
		return sub == 0 && id.sub == 0
	}
	return id == pageID{page, sub}
}

// anyPage says whether a MODE SENSE with those codes has an answer.
func anyPage(page, sub byte) bool {
	return slices.ContainsFunc(modePages, func(id pageID) bool { return id.asked(page, sub) })
}

// modeHeader is the size of the mode parameter header of the command's form.
func (c *Command) modeHeader() int {
	if c.op.size == 6 {
		return 4
	}
	return 8
}

func decodeModeSense(_ *Unit, c *Command, _ uint64) *Sense {
	page, sub := c.cdb[2]&0x3f, c.cdb[3]
	if !anyPage(page, subpageAll) {
		return badCDB(2, 5)
	}
	if !anyPage(page, sub) {
		return badCDB(3, noBit)
	}
	if c.cdb[2]>>6 == pcSaved {
		return sense(IllegalRequest, SavingNotSupported)
	}
	if c.op.size == 6 {
		c.allocate(uint32(c.cdb[4]))
	} else {
		c.allocate(uint32(binary.BigEndian.Uint16(c.cdb[7:])))
	}
	return nil
}

func executeModeSense(u *Unit, c *Command) verdict {
	const noDescriptors, longBlocks = 0x08, 0x10
	header := c.modeHeader()
	b := make([]byte, header)
	var descriptor []byte
	if c.cdb[1]&noDescriptors == 0 {
		descriptor = u.blockDescriptor(c.cdb[1]&longBlocks != 0)
	}
	b = append(b, descriptor...)
	for _, id := range modePages {
		if id.asked(c.cdb[2]&0x3f, c.cdb[3]) {
			b = append(b, u.modePage(id, c.cdb[2]>>6)...)
		}
	}
	device := byte(0x10) // DPOFUA
	if u.writable() != nil {
		device |= 0x80 // WP
	}
	if header == 4 {
		b[0], b[2], b[3] = byte(len(b)-1), device, byte(len(descriptor))
		return c.reply(b)
	}
	binary.BigEndian.PutUint16(b, uint16(len(b)-2))
	b[3] = device
	if len(descriptor) == 16 {
		b[4] = 0x01 // LONGLBA
	}
	binary.BigEndian.PutUint16(b[6:], uint16(len(descriptor)))
	return c.reply(b)
}

// blockDescriptor says how many blocks of what size there are.
func (u *Unit) blockDescriptor(long bool) []byte {
	blocks := uint64(u.size.Load() / u.blockSize)
	if long {
		b := make([]byte, 16)
		binary.BigEndian.PutUint64(b, blocks)
		binary.BigEndian.PutUint32(b[12:], uint32(u.blockSize))
		return b
	}
	b := make([]byte, 8)
	binary.BigEndian.PutUint32(b, uint32(min(blocks, 0xffffffff)))
	binary.BigEndian.PutUint32(b[4:], uint32(u.blockSize)) // its first byte is 0
	return b
}

// maxModeList bounds the parameter list of MODE SELECT; one with every page takes
// less than 200 bytes.
const maxModeList = 1 << 10

func decodeModeSelect(_ *Unit, c *Command, _ uint64) *Sense {
	const pageFormat, savePages = 0x10, 0x01
	if c.cdb[1]&savePages != 0 {
		return badCDB(1, 0)
	}
	n := int64(c.cdb[4])
	if c.op.size == 10 {
		n = int64(binary.BigEndian.Uint16(c.cdb[7:]))
	}
	if n > maxModeList {
		return sense(IllegalRequest, ParameterListLength)
	}
	if n > 0 && c.cdb[1]&pageFormat == 0 {
		return badCDB(1, 4)
	}
	if n > 0 {
		c.Direction, c.Transfer = DataOut, n
	}
	return nil
}

// executeModeSelect changes nothing unless the whole list is valid.
func executeModeSelect(u *Unit, c *Command) verdict {
	if c.Transfer == 0 {
		return done
	}
	b := c.parameters()
	at, s := u.skipBlockDescriptors(b, c.modeHeader())
	wanted := make(map[pageID][]byte)
	for s == nil && at < len(b) {
		at, s = u.selectPage(b, at, wanted)
	}
	if s != nil {
		return c.fail(s)
	}
	if !u.applyPages(wanted) {
		return done
	}
	u.notify(c.Nexus, ModeParametersChanged)
	if u.writeThrough.Load() && u.noMedium() == nil && u.acquireMedium(c) {
		return executeFlush(u, c) // the cache is now off, so flush what it still holds
	}
	return done
}

// skipBlockDescriptors returns the offset at which the pages begin. A block descriptor may only repeat the present
// values.
func (u *Unit) skipBlockDescriptors(b []byte, header int) (int, *Sense) {
	if len(b) < header {
		return 0, sense(IllegalRequest, ParameterListLength)
	}
	n, long, lengthAt := int(b[3]), false, 3
	if header == 8 {
		n, long, lengthAt = int(binary.BigEndian.Uint16(b[6:])), b[4]&1 != 0, 6
	}
	want := u.blockDescriptor(long)
	switch {
	case n == 0:
		return header, nil
	case n != len(want):
		return 0, badData(lengthAt, noBit)
	case len(b) < header+n:
		return 0, sense(IllegalRequest, ParameterListLength)
	}
	got := b[header:][:n]
	count := len(want) - 4 // the block size is at the end
	if long {
		count = 8
	}
	for i := count; i < n; i++ {
		if got[i] != want[i] {
			return 0, badData(header+i, noBit)
		}
	}
	if !allZero(got[:count]) && string(got[:count]) != string(want[:count]) {
		return 0, badData(header, noBit)
	}
	return header + n, nil
}

// selectPage reads the page at b[at:], and returns the offset of the next one. The page may differ from the current one
// only in changeable bits.
func (u *Unit) selectPage(b []byte, at int, wanted map[pageID][]byte) (int, *Sense) {
	id, header := pageID{code: b[at] & 0x3f}, 2
	if b[at]&subpageFormat != 0 {
		header = 4
	}
	if len(b)-at < header {
		return 0, sense(IllegalRequest, ParameterListLength)
	}
	if header == 4 {
		id.sub = b[at+1]
	}
	if !slices.Contains(modePages, id) {
		return 0, badData(at, 5)
	}
	now, changeable := u.modePage(id, pcCurrent), u.modePage(id, pcChangeable)
	for i := 1; i < header; i++ {
		if b[at+i] != now[i] {
			return 0, badData(at+i, noBit)
		}
	}
	if len(b)-at < len(now) {
		return 0, sense(IllegalRequest, ParameterListLength)
	}
	page := b[at:][:len(now)]
	for i := header; i < len(now); i++ {
		if (page[i]^now[i])&^changeable[i] != 0 {
			return 0, badData(at+i, noBit)
		}
	}
	wanted[id] = page
	return at + len(now), nil
}

// applyPages applies the selected pages, and reports whether any setting has changed.
func (u *Unit) applyPages(wanted map[pageID][]byte) (changed bool) {
	if p := wanted[pageID{pageCaching, 0}]; p != nil {
		through := p[2]&cacheWCE == 0
		changed = u.writeThrough.Swap(through) != through || changed
	}
	if p := wanted[pageID{pageControl, 0}]; p != nil {
		descriptors, protected := p[2]&controlDSense != 0, p[4]&controlSWP != 0
		changed = u.descriptorSense.Swap(descriptors) != descriptors || changed
		changed = u.softProtect.Swap(protected) != protected || changed
	}
	return changed
}
