package target

import (
	"crypto/sha256"
	"encoding/hex"
	"math/bits"
	"slices"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
)

// Hosts name their devices after the model, the serial number and the identifiers of namespaces, and recognize paths
// to one disk by them. So these are the same at all gateways, and no release may change them.
const model, firmware = "curve-nbd", "1"

// identify returns the start of a page, whose rest is zeros.
func (c *controller) identify(command *wire.Command) ([]byte, wire.Status) {
	what, id, page := byte(command.Dword(10)), command.Namespace(), []byte{}
	switch a := c.attached.find(id); {
	case command.DataLen() != wire.PageSize:
		return nil, wire.InvalidLength
	case what == wire.IdentifyController:
		page = wire.Append(page, c.describe())
	case c.isDiscovery() || what > wire.IdentifyDescriptors:
		return nil, wire.InvalidField
	case what == wire.IdentifyList && id < wire.AllNamespaces-1:
		for _, a := range c.attached.all() {
			if a.id() > id {
				page = le.AppendUint32(page, a.id())
			}
		}
	case id == 0 || id > registry.MaxUnits || a == nil && what == wire.IdentifyDescriptors:
		return nil, wire.InvalidNamespace
	case what == wire.IdentifyDescriptors:
		const typeNGUID, typeUUID = 2, 3
		uuid := a.uuid()
		page = slices.Concat([]byte{typeNGUID, 16, 0, 0}, uuid[:], []byte{typeUUID, 16, 0, 0}, uuid[:])
	case a != nil && !a.refreshSize():
		return nil, wire.PathError
	case a != nil:
		page = wire.Append(page, a.describe())
	}
	return page, wire.Success
}

func (c *controller) describe() *wire.Controller {
	d := &wire.Controller{
		CNTLID: c.id, VER: wire.Version, MAXCMD: maxEntries, AERL: maxEventRequests - 1, ACL: 3, MSDBD: 1,
		MDTS:      log2(wire.MaxTransfer / wire.PageSize),
		CNTRLTYPE: 2, // discovery
		OAES:      discoveryChanged.bit,
		LPA:       1 << 2,    // log pages can be read at an offset
		KAS:       10,        // the keep-alive timer is exact to a second
		SGLS:      1 | 1<<20, // data descriptors may have an offset into the capsule
	}
	serial := sha256.Sum256([]byte(c.server.opts.Cluster + " " + c.subsystem))
	wire.PutText(d.SN[:], hex.EncodeToString(serial[:]))
	wire.PutText(d.MN[:], model)
	wire.PutText(d.FR[:], firmware)
	copy(d.SUBNQN[:], c.subsystem)
	if c.isDiscovery() {
		return d
	}
	d.CNTRLTYPE, d.OAES = 1, namespaceChanged.bit|accessChanged.bit
	d.NN, d.MNAN, d.ANAGRPMAX, d.NANAGRPID = registry.MaxUnits, registry.MaxUnits, registry.MaxUnits, registry.MaxUnits
	d.IOCCSZ, d.IORCSZ, d.SQES, d.CQES = (wire.CommandSize+wire.MaxInCapsule)/16, 1, 0x66, 0x44
	d.CMIC = 1 | 1<<1 | 1<<3       // several ports, several controllers, and ANA
	d.ANACAP, d.ANATT = 7|1<<6, 60 // three states, and fixed groups
	d.CTRATT = 1                   // host ids have 128 bits
	d.FRMW = 1 | 1<<1              // one firmware slot, which is read-only
	d.LPA |= 1 << 1                // the log of command effects
	d.VWC = 1 | 2<<1               // a volatile write cache, which is flushed for one namespace at a time
	d.ONCS = 1 << 3                // Write Zeroes
	if !c.server.gateway.Traits().NoTrim {
		d.ONCS |= 1 << 2 // Dataset Management
	}
	return d
}

func (a *attachment) describe() *wire.Namespace {
	blocks, preferred := a.blocks(), uint16(max(registry.DefaultPhysicalBlock/a.blockSize, 1)-1)
	d := &wire.Namespace{
		NSZE: blocks, NCAP: blocks, NUSE: blocks, LBADS: log2(a.blockSize), ANAGRPID: a.id(), NGUID: a.uuid(),
		NPWG: preferred, NPWA: preferred, NPDG: preferred, NPDA: preferred, NOWS: preferred,
		NSFEAT: 1 << 4, // the preferred sizes are valid
		NMIC:   1,      // several controllers may have it
	}
	if a.controller.server.gateway.WritesBlocksWhole() { // Linux limits the physical block size to the atomic write size
		d.NSFEAT |= 1 << 1
		whole := uint16(max(a.unit.PhysicalBlock/a.blockSize, 1) - 1)
		d.NAWUN, d.NAWUPF, d.NABSN, d.NABSPF = whole, whole, whole, whole
	}
	if !a.controller.server.gateway.Traits().NoTrim {
		d.DLFEAT = 1 | 1<<3 // deallocated blocks read as zeros, and Write Zeroes can deallocate
	}
	if m := a.namespace.medium.Load(); a.unit.ReadOnly || m != nil && m.Info().ReadOnly {
		d.NSATTR = 1
	}
	return d
}

// uuid returns a version 8 UUID (RFC 9562) that no other volume or clone has.
func (a *attachment) uuid() [16]byte {
	sum := sha256.Sum256([]byte(gateway.IdentityOf(a.controller.server.opts.Cluster, a.unit.ID)))
	sum[6], sum[8] = sum[6]&0x0f|0x80, sum[8]&0x3f|0x80
	return [16]byte(sum[:])
}

func log2(n int64) uint8 { return uint8(bits.TrailingZeros64(uint64(n))) }
