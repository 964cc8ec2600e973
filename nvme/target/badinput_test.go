package target_test

import (
	"errors"
	"io"
	"net"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/nvme/target"
)

var digests = wire.Framing{HeaderDigest: true, DataDigest: true}

func changed(b []byte, at int, by byte) []byte {
	b = slices.Clone(b)
	b[(at+len(b))%len(b)] ^= by
	return b
}

func dataPDU(f wire.Framing, flags byte, x wire.Transfer) []byte {
	data := filled(1, int(x.Len))
	return f.AppendDigest(append(f.AppendTransfer(nil, wire.H2CData, flags, x), data...), data)
}

func TestWrongPDUCostsOnlyItsCommandOrItsConnection(t *testing.T) {
	r := newRig(t, target.Options{})
	_, bystander := r.attach(r.listen())
	r.host.Framing = digests
	const large = 32 * kib
	small := nvmetest.Write(1, 0, filled(1, 512)).Append(nil, digests, 2)
	data := func(flags byte, id, tag uint16, offset, n int64) []byte {
		return dataPDU(digests, flags, wire.Transfer{CommandID: id, Tag: tag, Offset: offset, Len: n})
	}
	for name, tc := range map[string]struct {
		pdu   []byte
		fatal wire.FatalStatus
		field uint32
	}{
		"type":                   {changed(small, wire.FieldType, 0x10), wire.InvalidHeader, wire.FieldType},
		"missing digest":         {changed(small, wire.FieldFlags, 1), wire.InvalidHeader, wire.FieldFlags},
		"header length":          {changed(small, wire.FieldHeaderLen, 1), wire.InvalidHeader, wire.FieldHeaderLen},
		"data offset":            {changed(small, wire.FieldDataAt, 64), wire.InvalidHeader, wire.FieldDataAt},
		"huge length":            {changed(small, wire.FieldLen+3, 0xff), wire.LimitExceeded, 0},
		"header digest":          {changed(small, 50, 1), wire.HeaderDigestError, le.Uint32(small[72:])},
		"second ICReq":           {digests.Init(wire.ICReq), wire.SequenceError, 0},
		"tag":                    {data(wire.FlagLast, 1, 9, 0, large), wire.InvalidHeader, wire.FieldTag},
		"command id":             {data(wire.FlagLast, 9, 1, 0, large), wire.InvalidHeader, wire.FieldCommandID},
		"gap":                    {data(0, 1, 1, 512, 512), wire.OutOfRange, 0},
		"too much data":          {data(wire.FlagLast, 1, 1, 0, 2*large), wire.OutOfRange, 0},
		"early end":              {data(wire.FlagLast, 1, 1, 0, 512), wire.InvalidHeader, wire.FieldFlags},
		"digest of a capsule":    {pdu: changed(small, -1, 1)},
		"digest of a first part": {pdu: append(changed(data(0, 1, 1, 0, 512), -1, 1), data(wire.FlagLast, 1, 1, 512, large-512)...)},
	} {
		admin, q := r.attach(r.host)
		must(t, second(q.Write(nvmetest.Write(1, 0, filled(1, large)).Append(nil, digests, 1))))
		must(t, second(io.ReadFull(q, make([]byte, wire.ShortSize+wire.DigestSize)))) // its R2T
		must(t, second(q.Write(tc.pdu)))
		_, _, err := q.Await()
		if fatal, is := errors.AsType[*wire.Fatal](err); is && fatal.Status == tc.fatal && fatal.Info == tc.field {
			r.wantClosed(q)
		} else if tc.fatal == 0 && err == nvmetest.Failure(wire.TransportError) {
			r.wantData(q, 0, make([]byte, 512))
		} else {
			t.Errorf("%s: %#v", name, err)
		}
		q.Close()
		r.do(admin, nvmetest.KeepAlive)
		r.wantData(bystander, 0, make([]byte, large))
	}
}

func TestOverfullQueueIsTerminated(t *testing.T) {
	r := newRig(t, target.Options{})
	_, q := r.attach(r.host)
	r.chunks.hold(func(*backend.Op) bool { return true })
	for id := range uint16(129) {
		q.Add(id, nvmetest.Write(1, 0, filled(1, 512)))
	}
	if _, _, err := q.Await(); !errors.As(err, new(*wire.Fatal)) {
		t.Error(err)
	}
}

func TestWrongCommandGetsItsStatus(t *testing.T) {
	r := newRig(t, target.Options{})
	r.addVolume(registry.Unit{Volume: "b", ReadOnly: true})
	admin, q := r.attach(r.host)
	block := r.do(q, nvmetest.Write(1, 0, filled(1, 512)))
	for i, tc := range []struct {
		*nvmetest.Queue
		nvmetest.Command
		wire.Status
	}{
		{q, nvmetest.Read(3, 0, block), wire.InvalidNamespace},
		{q, nvmetest.Write(2, 0, block), wire.WriteProtected},
		{q, nvmetest.Write(1, volumeSize, block), wire.LBAOutOfRange},
		{q, nvmetest.Command{Opcode: wire.OpWriteZeroes, Namespace: 1, Dwords: [6]uint32{0, 1 << 23}}, wire.LBAOutOfRange}, // 2^64 bytes
		{q, deallocate([2]uint64{0, 8}, [2]uint64{1<<64 - 1, 2}), wire.LBAOutOfRange},
		{q, nvmetest.Read(1, 0, make([]byte, 2*mib)), wire.InvalidField},
		{q, nvmetest.Write(1, 0, make([]byte, 600)), wire.InvalidLength},
		{q, nvmetest.Command{Opcode: 0x11, Namespace: 1}, wire.InvalidOpcode}, // Reservation Acquire
		{q, r.host.Connect(2, 1), wire.OutOfSequence},
		{admin, nvmetest.Log(0xc0, block), wire.InvalidLogPage},
		{admin, identify(wire.IdentifyNamespace, 0), wire.InvalidNamespace},
		{admin, nvmetest.Command{Opcode: wire.OpSetFeatures, Dwords: [6]uint32{wire.FeatureWriteCache, 0}}, wire.NotChangeable},
		{r.open(r.host), nvmetest.Read(1, 0, block), wire.OutOfSequence},
	} {
		if _, err := tc.Do(tc.Command); err != nvmetest.Failure(tc.Status) {
			t.Errorf("case %d: %v, want %#x", i, err, tc.Status)
		}
	}
	r.wantData(q, 0, filled(1, 512))
}

func TestWrongConnectIsRefusedAndNamesTheField(t *testing.T) {
	r := newRig(t, target.Options{})
	must(t, second(r.registry.Allow(t.Context(), subsystem, otherHost, nil)))
	c, err := r.host.Attach(1)
	must(t, err)
	defer c.Close()
	for _, tc := range []struct {
		subsystem, host   string
		queue, controller uint16
		status            wire.Status
		field             uint64
	}{
		{"nqn.2026-12.io.curve:db", "", 0, wire.AnyController, wire.ConnectInvalid, wire.WrongSubsystem},
		{subsystem, "nqn.2026-12.io.curve:stranger", 0, wire.AnyController, wire.ConnectHost, 0},
		{subsystem, "any", 0, wire.AnyController, wire.ConnectInvalid, wire.WrongHost},
		{subsystem, "", 0, c.ID, wire.ConnectInvalid, wire.WrongController},
		{subsystem, "", 2, c.ID + 1, wire.ConnectInvalid &^ wire.NoRetry, wire.WrongController},
		{subsystem, otherHost, 2, c.ID, wire.ConnectInvalid, wire.WrongHost},
		{subsystem, "", 129, c.ID, wire.ConnectInvalid, wire.WrongQueue},
		{subsystem, "", 1, c.ID, wire.OutOfSequence, 0},
	} {
		field, err := r.open(r.host).Do(nvmetest.Host{Subsystem: tc.subsystem, Name: tc.host}.Connect(tc.queue, tc.controller))
		if err != nvmetest.Failure(tc.status) || field != tc.field {
			t.Errorf("%+v: %v with %#x", tc, err, field)
		}
	}
	r.wantData(c.Queues[1], 0, make([]byte, 512))
}

func TestEachQueueMustAuthenticate(t *testing.T) {
	r := newRig(t, target.Options{})
	c, err := r.host.Attach(1)
	must(t, err)
	defer c.Close()
	secret := iscsi.NewSecret("DHHC-1:00:fEYrsBjVPpwvo7aQPBD8IkSBu8OvYb+AJNyU3u5sVi2H6EJN:")
	must(t, second(r.registry.SetUser(t.Context(), subsystem, registry.Credential{Name: otherHost, Secret: secret})))
	if s, _ := r.registry.Target(subsystem); len(s.UsersFor(nvmetest.DefaultName)) > 0 {
		t.Error("the secret of one host is valid for another")
	}
	for queue, controller := range map[uint16]uint16{0: wire.AnyController, 2: c.ID} {
		q := r.open(r.host)
		result, _ := q.Do(r.host.Connect(queue, controller))
		if _, err := q.Do(nvmetest.Read(1, 0, make([]byte, 512))); result&wire.MustAuthenticate == 0 || err != nvmetest.Failure(wire.AuthRequired) {
			t.Errorf("queue %d: Connect returns %#x, and a command %v", queue, result, err)
		}
		skipAhead := nvmetest.Command{Opcode: wire.OpFabrics, Namespace: wire.FabricsAuthReceive, Dwords: [6]uint32{wire.AuthProtocol, 16}, Data: make([]byte, 16)}
		if message := r.do(q, skipAhead); message[1] != 0xf1 {
			t.Errorf("got %x instead of a failure", message)
		}
		r.wantClosed(q)
	}
	r.wantData(c.Queues[1], 0, make([]byte, 512))
}

// The server must not panic or hang, and must give all memory back, whatever arrives in any state of a connection.
func FuzzPDUs(f *testing.F) {
	const fresh, admin, forIO = 0, 1, 2
	r, plain := newRig(f, target.Options{}), wire.Framing{}
	f.Add(byte(fresh), r.host.Connect(0, wire.AnyController).Append(digests.Init(wire.ICReq), digests, 1))
	f.Add(byte(fresh), r.host.Connect(0, wire.AnyController).Append(plain.Init(wire.ICReq), plain, 1))
	f.Add(byte(admin), changed(new(wire.Fatal).PDU(nil), wire.FieldType, 1))
	for _, c := range []nvmetest.Command{
		identify(0, 1), nvmetest.Log(wire.LogANA, make([]byte, 64)), {Opcode: wire.OpEvent}, {Opcode: wire.OpSetFeatures, Dwords: [6]uint32{7}},
		{Opcode: wire.OpFabrics, Dwords: [6]uint32{0, wire.PropertyConfig}},
		{Opcode: wire.OpFabrics, Namespace: wire.FabricsAuthSend, Dwords: [6]uint32{wire.AuthProtocol, 8}, Data: make([]byte, 8)},
	} {
		f.Add(byte(admin), c.Append(nil, plain, 1))
	}
	for _, c := range []nvmetest.Command{nvmetest.Read(1, 0, make([]byte, mib)), nvmetest.Write(1, 0, make([]byte, 512)), deallocate([2]uint64{0, 8})} {
		f.Add(byte(forIO), c.Append(nil, plain, 1))
	}
	f.Add(byte(forIO), append(nvmetest.Write(1, 0, make([]byte, mib)).Append(nil, plain, 1), dataPDU(plain, 0, wire.Transfer{CommandID: 1, Tag: 1, Len: 8})...))
	r.attach(r.listen()) // it keeps the volume open
	f.Fuzz(func(t *testing.T, state byte, input []byte) {
		r := *r
		r.TB = t
		c, err := r.host.Attach(1)
		must(t, err)
		conn, err := r.host.Dial(r.host.Address)
		must(t, err)
		all := []net.Conn{fresh: conn, admin: c.Queues[0].Conn, forIO: c.Queues[1].Conn}
		chosen := all[state%3].(*net.TCPConn)
		go func() { chosen.Write(input); chosen.CloseWrite() }()
		r.wantClosed(&nvmetest.Queue{Conn: chosen})
		for _, conn := range all {
			conn.(*net.TCPConn).SetLinger(0) // or the ports would run out
			conn.Close()
		}
		r.until("the controller has ended", func() bool { return len(r.server.Sessions(subsystem)) == 1 })
		r.until("its memory is free", func() bool { return r.gauge("curve_gateway_inflight_requests") == 0 })
	})
}
