package main

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/nvme/nvmetest"
)

// lightClient does the least that a protocol needs, so that the protocols can be compared. All of them buffer 16 KiB
// of input, copy writes of up to 16 KiB into a batch, and send that batch when they have to wait.
type lightClient interface {
	add(id int, write bool, offset int64, data []byte)
	await() (id int, err error)
	Close()
}

// errRepeat is the result of a command that a host sends again, up to maxRepeats times as Linux does.
var errRepeat = errors.New("a unit attention or a path error")

const maxRepeats = 5

// doBlock reads or writes the first block, while no other command is under way.
func doBlock(c lightClient, write bool) error {
	err, data := errRepeat, bytes.Repeat([]byte{1}, 4<<10)
	for i := 0; i <= maxRepeats && errors.Is(err, errRepeat); i++ {
		c.add(0, write, 0, data)
		_, err = c.await()
	}
	return err
}

type nvmeClient struct {
	*nvmetest.Controller
	namespace uint32
}

func (c *nvmeClient) use(unit int) { c.namespace = uint32(unit + 1) }

func dialNVMe(address string) (lightClient, error) {
	c, err := nvmetest.Host{Address: address, Subsystem: benchNQN}.Attach(1)
	return &nvmeClient{c, 1}, err
}

func (c *nvmeClient) add(id int, write bool, offset int64, data []byte) {
	if write {
		c.Queues[1].Add(uint16(id), nvmetest.Write(c.namespace, offset, data))
	} else {
		c.Queues[1].Add(uint16(id), nvmetest.Read(c.namespace, offset, data))
	}
}

func (c *nvmeClient) await() (int, error) {
	id, _, err := c.Queues[1].Await()
	if errors.Is(err, nvmetest.Failure(0x300)) { // Internal Path Error
		err = errRepeat
	}
	return int(id), err
}

var be = binary.BigEndian

const lightBuffer = 16 << 10

// lightConn keeps its first error.
type lightConn struct {
	conn   net.Conn
	in     *bufio.Reader
	out    []byte
	header [48]byte
	data   [256][]byte // by the id of the request
	err    error
}

func (c *lightConn) dial(address string) error {
	c.conn, c.err = net.Dial("tcp", address)
	c.in = bufio.NewReaderSize(c.conn, lightBuffer)
	return c.err
}

func (c *lightConn) Close() { _ = c.conn.Close() }

func (c *lightConn) addData(data []byte) {
	if len(data) <= lightBuffer {
		c.out = append(c.out, data...)
		return
	}
	_, err := (&net.Buffers{c.out, data}).WriteTo(c.conn)
	c.out, c.err = c.out[:0], cmp.Or(c.err, err)
}

func (c *lightConn) readHeader(n int) []byte {
	if c.in.Buffered() == 0 && len(c.out) > 0 {
		_, err := c.conn.Write(c.out)
		c.out, c.err = c.out[:0], cmp.Or(c.err, err)
	}
	c.read(c.header[:n])
	return c.header[:n]
}

func (c *lightConn) read(b []byte) {
	if c.err == nil {
		_, c.err = io.ReadFull(c.in, b)
	}
}

type nbdClient struct{ lightConn }

func dialNBD(address string) (lightClient, error) {
	c := new(nbdClient)
	if c.dial(address) == nil {
		c.readHeader(18)
		c.out = []byte("\x00\x00\x00\x03IHAVEOPT\x00\x00\x00\x01\x00\x00\x00\x05bench") // NBD_OPT_EXPORT_NAME
		c.readHeader(10)
	}
	return c, c.err
}

func (c *nbdClient) add(id int, write bool, offset int64, data []byte) {
	magicAndCommand := uint64(0x25609513 << 32)
	c.data[id] = data
	if write {
		magicAndCommand, c.data[id] = magicAndCommand|1, nil
	}
	c.out = be.AppendUint64(be.AppendUint64(c.out, magicAndCommand), uint64(id))
	c.out = be.AppendUint32(be.AppendUint64(c.out, uint64(offset)), uint32(len(data)))
	if write {
		c.addData(data)
	}
}

func (c *nbdClient) await() (int, error) {
	h := c.readHeader(16)
	if code := be.Uint32(h[4:]); code != 0 {
		return 0, cmp.Or(c.err, fmt.Errorf("NBD error %d", code))
	}
	c.read(c.data[h[15]])
	return int(h[15]), c.err
}

// iscsiClient sends up to 256 KiB of a write with its command, as open-iscsi does.
type iscsiClient struct {
	lightConn
	sequence uint32
	lun      uint16
}

func (c *iscsiClient) use(unit int) {
	c.lun = uint16(unit)
	if unit > 255 {
		c.lun |= 0x4000 // flat addressing
	}
}

// iscsiSessions gives each session its own ISID, or a login would end the idle session of the same host.
var iscsiSessions atomic.Uint32

const iscsiSegment = 256 << 10

func dialISCSI(address string) (lightClient, error) {
	c := new(iscsiClient)
	if c.dial(address) != nil {
		return nil, c.err
	}
	keys := fmt.Appendf(nil, "InitiatorName=%[1]s-host\x00TargetName=%[1]s\x00FirstBurstLength=%d\x00MaxBurstLength=%[3]d\x00MaxRecvDataSegmentLength=%[3]d\x00",
		benchIQN, iscsiSegment, 1<<20)
	login := [48]byte{0x43, 0x87, 8: 0x80} // it goes straight to the full feature phase
	be.PutUint32(login[10:], iscsiSessions.Add(1))
	c.addPDU(login, keys)
	if h := c.readHeader(48); h[36] != 0 {
		return nil, fmt.Errorf("iSCSI login status %x", h[36:38])
	}
	c.readData()
	return c, c.err
}

func (c *iscsiClient) addPDU(h [48]byte, data []byte) {
	be.PutUint32(h[4:], uint32(len(data)))
	c.out = append(c.out, h[:]...)
	c.addData(data)
	c.out = append(c.out, make([]byte, -len(data)&3)...)
}

func (c *iscsiClient) readData() []byte {
	data := make([]byte, (be.Uint32(c.header[4:])+3)&^3)
	c.read(data)
	return data
}

func (c *iscsiClient) add(id int, write bool, offset int64, data []byte) {
	h, immediate := [48]byte{0x01, 0xc1, 19: byte(id), 32: 0x88}, []byte(nil) // READ(16)
	c.data[id] = data
	if write {
		h[1], h[32], immediate = 0xa1, 0x8a, data[:min(len(data), iscsiSegment)]
	}
	be.PutUint16(h[8:], c.lun)
	be.PutUint32(h[20:], uint32(len(data)))
	be.PutUint32(h[24:], c.sequence)
	be.PutUint64(h[34:], uint64(offset/512))
	be.PutUint32(h[42:], uint32(len(data)/512))
	c.sequence++
	c.addPDU(h, immediate)
}

func (c *iscsiClient) await() (int, error) {
	const nopIn, response, dataIn, r2t, hasStatus = 0x20, 0x21, 0x25, 0x31, 1
	const senseKeyAt, unitAttention = 4, 6
	for h := c.readHeader(48); c.err == nil; h = c.readHeader(48) {
		switch data, offset := c.data[h[19]], be.Uint32(h[40:]); h[0] {
		case r2t:
			c.answerR2T(h, data[offset:][:be.Uint32(h[44:])], offset)
		case dataIn:
			c.read(data[offset:][:be.Uint32(h[4:])])
		case nopIn:
			c.readData()
			c.answerPing(h)
		case response:
			if sense := c.readData(); len(sense) > senseKeyAt && sense[senseKeyAt]&0xf == unitAttention {
				return int(h[19]), errRepeat
			} else if len(sense) > 0 {
				return 0, fmt.Errorf("SCSI sense data %x", sense)
			}
		default:
			c.readData()
		}
		if h[2] != 0 || h[3] != 0 {
			return 0, fmt.Errorf("iSCSI PDU %x", h[:4])
		} else if h[0] == response || h[0] == dataIn && h[1]&hasStatus != 0 {
			return int(h[19]), c.err
		}
	}
	return 0, c.err
}

func (c *iscsiClient) answerPing(ping []byte) {
	if be.Uint32(ping[20:]) != math.MaxUint32 { // that tag wants no answer
		h := [48]byte{0x40, 0x80}
		copy(h[8:24], ping[8:24]) // the LUN and both tags
		be.PutUint32(h[24:], c.sequence)
		c.addPDU(h, nil)
	}
}

func (c *iscsiClient) answerR2T(r2t, data []byte, offset uint32) {
	for n := uint32(0); len(data) > 0; n++ {
		h, part := [48]byte{0x05}, data[:min(len(data), iscsiSegment)]
		data = data[len(part):]
		if len(data) == 0 {
			h[1] = 0x80
		}
		copy(h[16:24], r2t[16:24]) // both tags
		be.PutUint32(h[36:], n)
		be.PutUint32(h[40:], offset+n*iscsiSegment)
		c.addPDU(h, part)
	}
}
