package wire

import "encoding/binary"

// The structures in this file have the layouts and the field names of the specification. Blank fields stand for those
// that the target leaves zero.

// Version is NVMe 1.4.
const Version = 0x10400

// PageSize is that of the data of Identify.
const PageSize = 4096

// Append appends one of these structures.
func Append(b []byte, page any) []byte {
	b, _ = binary.Append(b, le, page) // it fails only for types without a fixed size
	return b
}

// PutText fills an ASCII field, which is padded with spaces.
func PutText(field []byte, text string) {
	for i := copy(field, text); i < len(field); i++ {
		field[i] = ' '
	}
}

// What Identify can ask for.
const (
	IdentifyNamespace   = 0
	IdentifyController  = 1
	IdentifyList        = 2
	IdentifyDescriptors = 3
)

// The log pages.
const (
	LogErrors    = 0x01
	LogHealth    = 0x02
	LogFirmware  = 0x03
	LogChanged   = 0x04
	LogEffects   = 0x05
	LogANA       = 0x0c
	LogDiscovery = 0x70
)

// The features that have an effect.
const (
	FeatureWriteCache = 0x06
	FeatureQueues     = 0x07
	FeatureEvents     = 0x0b
	FeatureKeepAlive  = 0x0f
)

// Controller is the answer to IdentifyController.
type Controller struct {
	_                    [4]byte
	SN                   [20]byte
	MN                   [40]byte
	FR                   [8]byte
	_                    [4]byte
	CMIC, MDTS           uint8
	CNTLID               uint16
	VER                  uint32
	_                    [8]byte
	OAES, CTRATT         uint32
	_                    [11]byte
	CNTRLTYPE            uint8
	_                    [146]byte
	ACL, AERL, FRMW, LPA uint8
	_                    [58]byte
	KAS                  uint16
	_                    [20]byte
	ANATT, ANACAP        uint8
	ANAGRPMAX, NANAGRPID uint32
	_                    [160]byte
	SQES, CQES           uint8
	MAXCMD               uint16
	NN                   uint32
	ONCS                 uint16
	_                    [3]byte
	VWC                  uint8
	_                    [10]byte
	SGLS, MNAN           uint32
	_                    [224]byte
	SUBNQN               [256]byte
	_                    [768]byte
	IOCCSZ, IORCSZ       uint32
	_                    [3]byte
	MSDBD                uint8
}

// Namespace is the answer to IdentifyNamespace, with one format of blocks.
type Namespace struct {
	NSZE, NCAP, NUSE             uint64
	NSFEAT                       uint8
	_                            [5]byte
	NMIC                         uint8
	_                            [2]byte
	DLFEAT                       uint8
	NAWUN, NAWUPF, NACWU         uint16
	NABSN, NABO, NABSPF          uint16
	_                            [18]byte
	NPWG, NPWA, NPDG, NPDA, NOWS uint16
	_                            [18]byte
	ANAGRPID                     uint32
	_                            [3]byte
	NSATTR                       uint8
	_                            [4]byte
	NGUID                        [16]byte
	_                            [10]byte
	LBADS                        uint8
}

// Health is LogHealth. Its counters have 128 bits, and a unit is 512,000 bytes.
type Health struct {
	_                                      [3]byte
	Spare                                  uint8
	_                                      [28]byte
	UnitsRead, UnitsWritten, Reads, Writes [2]uint64
	_                                      [416]byte
}

// ANAState says how well a controller reaches a namespace (asymmetric namespace access).
type ANAState uint8

// The values of ANAState.
const (
	ANAOptimized ANAState = 1 + iota
	ANANonOptimized
	ANAInaccessible
)

// ANAHeader begins LogANA.
type ANAHeader struct {
	Changes uint64
	Groups  uint16
	_       [6]byte
}

// ANAGroup is an entry of LogANA. The ids of its namespaces follow it.
type ANAGroup struct {
	ID, Namespaces uint32
	_              [8]byte
	State          ANAState
	_              [15]byte
}

// DiscoveryEntrySize is that of a DiscoveryHeader and of a DiscoveryEntry.
const DiscoveryEntrySize = 1024

// DiscoveryHeader begins LogDiscovery.
type DiscoveryHeader struct {
	GENCTR, NUMREC uint64
	_              [1008]byte
}

// DiscoveryEntry is one address of one subsystem.
type DiscoveryEntry struct {
	TRTYPE, ADRFAM, SUBTYPE, TREQ uint8
	PORTID, CNTLID, ASQSZ, EFLAGS uint16
	_                             [20]byte
	TRSVCID                       [32]byte
	_                             [192]byte
	SUBNQN, TRADDR                [256]byte
	_                             [256]byte
}
