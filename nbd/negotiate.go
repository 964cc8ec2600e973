package nbd

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/gateway"
)

// errHandshakeOver ends a handshake that the client ended by the rules.
var errHandshakeOver = errors.New("client ended the handshake")

// negotiation is the handshake phase of one connection: fixed newstyle, options
// answered one by one until one of them enters the transmission phase.
type negotiation struct {
	*conn
	noZeroes bool
	// selected are the meta contexts that the client wants of metaExport.
	metaExport string
	selected   []metaContext

	// Bounded: time, bytes, and refusals.
	until    time.Time
	received int64
	refused  int
	next     time.Time // by when the client's next option is due
}

// negotiate runs the handshake. On success the connection has its handle.
//
// A client that lists the exports sends two or three options for each, thousands in all. So
// only refused options are counted, and each answered one gives the client new time for the
// next.
func (c *conn) negotiate(ctx context.Context) error {
	timeout := c.server.opts.HandshakeTimeout
	n := &negotiation{conn: c, until: time.Now().Add(maxTimeouts * timeout)}
	_ = c.Socket.SetWriteDeadline(n.until)
	n.await(timeout)
	if err := n.greet(); err != nil {
		return err
	}
	for c.handle == nil {
		option, data, err := n.receive()
		if err != nil {
			return err
		}
		refused, left := n.refused, time.Until(n.next)
		if err := n.option(ctx, option, data); err != nil {
			return err
		}
		switch n.refused {
		case refused:
			n.await(timeout)
		case maxRefusals:
			return fmt.Errorf("%d options refused", maxRefusals)
		default:
			n.await(left) // without the time that the answer took
		}
	}
	return nil
}

// await gives the client that long for its next option.
func (n *negotiation) await(timeout time.Duration) {
	deadline := time.Now().Add(timeout)
	if deadline.After(n.until) {
		deadline = n.until
	}
	n.next = deadline
	n.In.SetDeadline(deadline)
}

// receive reads one option. If the client stops half-way through it, that takes as much memory
// as the option's length, and no read buffer.
func (n *negotiation) receive() (option uint32, data []byte, err error) {
	h := make([]byte, optionHeaderSize)
	if err := n.In.ReadSmall(h); err != nil {
		return 0, nil, err
	}
	magic := binary.BigEndian.Uint64(h)
	option, length := binary.BigEndian.Uint32(h[8:]), binary.BigEndian.Uint32(h[12:])
	if magic != magicOption {
		return 0, nil, fmt.Errorf("option magic %#x, want %#x", magic, magicOption)
	}
	if length > maxOptionBytes {
		_ = n.reply(option, repErrTooBig, "option data of %d bytes: at most %d", length, maxOptionBytes)
		return 0, nil, fmt.Errorf("option %d with %d bytes of data: at most %d", option, length, maxOptionBytes)
	}
	if n.received += optionHeaderSize + int64(length); n.received > maxHandshakeBytes {
		return 0, nil, fmt.Errorf("more than %d bytes of options", maxHandshakeBytes)
	}
	data = make([]byte, length)
	err = n.In.ReadSmall(data)
	n.Heard()
	return option, data, err
}

// greet sends the greeting and reads the client's flags.
func (n *negotiation) greet() error {
	b := make([]byte, greetingSize)
	binary.BigEndian.PutUint64(b, magicInit)
	binary.BigEndian.PutUint64(b[8:], magicOption)
	binary.BigEndian.PutUint16(b[16:], handshakeFixedNewstyle|handshakeNoZeroes)
	if err := n.Out.Write([][]byte{b}); err != nil {
		return err
	}
	b = b[:4]
	if err := n.In.ReadSmall(b); err != nil {
		return err
	}
	flags := binary.BigEndian.Uint32(b)
	if flags&^uint32(handshakeFixedNewstyle|handshakeNoZeroes) != 0 {
		return fmt.Errorf("unknown client flags %#x", flags)
	}
	n.noZeroes = flags&uint32(handshakeNoZeroes) != 0
	return nil
}

// option answers one option. After a successful OPT_GO or OPT_EXPORT_NAME the connection has
// its handle.
func (n *negotiation) option(ctx context.Context, option uint32, data []byte) error {
	if n.tooPlain(option) {
		if option == optExportName { // has no error reply
			return errors.New("EXPORT_NAME without TLS, which is required here")
		}
		return n.reply(option, repErrTLSRequired, "this server wants TLS: use a URI that begins with nbds, and a certificate")
	}
	if option != optStartTLS && option != optAbort {
		err := n.checkUser()
		if err != nil && option == optExportName { // has no error reply
			return errHandshakeOver
		} else if err != nil {
			return n.reply(option, repErrPolicy, "%v", err)
		}
	}
	switch option {
	case optExportName:
		return n.exportName(ctx, data)
	case optAbort:
		if err := n.reply(option, repAck, ""); err != nil {
			return err
		}
		return errHandshakeOver
	case optList:
		return n.list(ctx, data)
	case optInfo, optGo:
		return n.info(ctx, option, data)
	case optStructuredReply, optExtendedHeaders:
		return n.headers(option, data)
	case optListMetaContext, optSetMetaContext:
		return n.metaContext(ctx, option, data)
	case optStartTLS:
		return n.startTLS(data)
	case OptMirror:
		return n.mirror(ctx, data)
	default:
		return n.reply(option, repErrUnsupported, "option %d is not supported", option)
	}
}

// reply sends an option reply without data, or an error with a text.
func (n *negotiation) reply(option, kind uint32, format string, args ...any) error {
	return n.replyData(option, kind, []byte(cutString(fmt.Sprintf(format, args...), maxNameBytes)))
}

func (n *negotiation) replyData(option, kind uint32, data []byte) error {
	if kind&repError != 0 {
		n.refused++
	}
	b := make([]byte, optionReplySize, optionReplySize+len(data))
	binary.BigEndian.PutUint64(b, magicOptionReply)
	binary.BigEndian.PutUint32(b[8:], option)
	binary.BigEndian.PutUint32(b[12:], kind)
	binary.BigEndian.PutUint32(b[16:], uint32(len(data)))
	return n.Out.Write([][]byte{append(b, data...)})
}

// refuse answers an option whose export cannot be opened or described.
func (n *negotiation) refuse(option uint32, name string, err error) error {
	kind := repErrPolicy
	switch {
	case errors.Is(err, backend.ErrNotFound), errors.Is(err, backend.ErrInvalid):
		kind = repErrUnknown
	case errors.Is(err, backend.ErrClosed):
		kind = repErrShutdown
	}
	if name == "" {
		return n.reply(option, kind, "there is no default export: name a volume")
	}
	// Only for GO: clients ask for information first, and would get several lines for one attempt.
	if option == optGo && kind == repErrPolicy && n.server.strangers.Allow() {
		n.server.log.Warn("client refused", "remote", n.Remote(), "client", n.client, "volume", name, "reason", err)
	}
	return n.reply(option, kind, "export %q: %v", name, err)
}

// exportName answers OPT_EXPORT_NAME, which has no error reply: the connection ends instead.
func (n *negotiation) exportName(ctx context.Context, data []byte) error {
	name := string(data)
	if n.format.extended {
		return errors.New("EXPORT_NAME after extended headers were agreed on")
	}
	if err := checkString(name, "export name"); err != nil {
		return err
	}
	if err := n.enter(ctx, name); err != nil {
		return fmt.Errorf("export %q: %w", name, err)
	}
	b := make([]byte, 10, 10+exportZeroes)
	info := restrict(n.handle.Info(), !n.readOnly)
	binary.BigEndian.PutUint64(b, uint64(info.Size))
	binary.BigEndian.PutUint16(b[8:], n.transmissionFlags(name, info))
	if !n.noZeroes {
		b = b[:10+exportZeroes]
	}
	return n.Out.Write([][]byte{b})
}

// enter opens the export for the transmission phase, if there is room for one more client.
func (n *negotiation) enter(ctx context.Context, name string) error {
	info, writes := gateway.Info{}, true
	if n.access() != nil {
		var err error
		info, writes, err = n.permit(ctx, name)
		if err != nil {
			return err
		}
	}
	r := n.request(name, writes)
	r.Granted, _ = info.ID.Split() // another volume may get the name meanwhile
	if err := n.openExport(ctx, r); err != nil {
		return err
	}
	// The name of a mirror's secondary leads to a snapshot, which the next round may just have replaced.
	if got := n.handle.Info().Name; n.metaExport == got || strings.HasPrefix(got, name+"@") && strings.HasPrefix(n.metaExport, name+"@") {
		n.contexts = n.selected
	}
	return nil
}

// request describes the client to the gateway.
func (c *conn) request(name string, writes bool) attach.Request {
	r := attach.Request{Volume: name, Policy: attach.Reader, Kind: attach.NBD, Client: c.Peer().Address}
	if from, isTCP := c.Socket.RemoteAddr().(*net.TCPAddr); isTCP {
		r.Client = from.IP.String()
	}
	r.Client = strings.TrimSpace(r.Client + " " + c.client)
	if writes {
		r.Policy, r.Writer = attach.Roaming, c.identify()
		r.Key, c.isProcess = fmt.Sprint("nbd ", r.Writer), r.Writer.Process.PID != 0
	}
	return r
}

// openExport gives the connection its handle, and a place among the listener's clients.
func (c *conn) openExport(ctx context.Context, r attach.Request) error {
	err := c.Admit(func() (err error) {
		c.handle, err = c.server.gateway.Attach(ctx, r)
		return err
	})
	if err == nil {
		c.begin(r.Claim != attach.Never)
		c.handle.Introduce(c)
	}
	return err
}

func (n *negotiation) list(ctx context.Context, data []byte) error {
	if len(data) != 0 {
		return n.reply(optList, repErrInvalid, "LIST takes no data, got %d bytes", len(data))
	}
	names, err := n.server.names.list(ctx, n.server.gateway)
	if err != nil {
		return n.reply(optList, repErrPolicy, "cannot list the exports: %v", err)
	}
	for _, v := range n.permitted(names) {
		b := binary.BigEndian.AppendUint32(nil, uint32(len(v.Name)))
		if err := n.replyData(optList, repServer, append(b, v.Name...)); err != nil {
			return err
		}
	}
	return n.reply(optList, repAck, "")
}

// info answers OPT_INFO and OPT_GO.
func (n *negotiation) info(ctx context.Context, option uint32, data []byte) error {
	req, err := decodeInfoRequest(data)
	if err != nil {
		return n.reply(option, repErrInvalid, "%v", err)
	}
	var info gateway.Info
	if option == optGo {
		if err = n.enter(ctx, req.Name); err == nil {
			info = restrict(n.handle.Info(), !n.readOnly)
		}
	} else {
		info, err = n.describe(ctx, req.Name)
	}
	if err != nil {
		return n.refuse(option, req.Name, err)
	}
	if err := n.sendInfo(option, req, info); err != nil {
		return err
	}
	if option == optGo && req.wants(infoIdentity) {
		if err := n.sendIdentity(ctx); err != nil {
			return err
		}
	}
	return n.reply(option, repAck, "")
}

// sendIdentity names the volume that the client has just opened. If the metadata do not answer, the connection
// ends, because the client would take a missing identity for that of another server.
func (n *negotiation) sendIdentity(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, describePatience)
	defer cancel()
	identity, err := n.handle.Identity(ctx)
	if err != nil {
		return err
	}
	return n.replyData(optGo, repInfo, append(binary.BigEndian.AppendUint16(nil, infoIdentity), identity...))
}

// describePatience bounds a question about an export. Clients ask several before they open
// one, and should get the reason of a failure before their own timeout ends.
const describePatience = 4 * time.Second

func (n *negotiation) describe(ctx context.Context, name string) (gateway.Info, error) {
	ctx, cancel := context.WithTimeout(ctx, describePatience)
	defer cancel()
	info, writes, err := n.permit(ctx, name)
	return restrict(info, writes), err
}

func (n *negotiation) sendInfo(option uint32, req infoRequest, info gateway.Info) error {
	b := binary.BigEndian.AppendUint16(nil, infoExport)
	b = binary.BigEndian.AppendUint64(b, uint64(info.Size))
	b = binary.BigEndian.AppendUint16(b, n.transmissionFlags(req.Name, info))
	if err := n.replyData(option, repInfo, b); err != nil {
		return err
	}
	// Any range of bytes is served, whole checksum blocks fastest.
	b = binary.BigEndian.AppendUint16(nil, infoBlockSize)
	b = binary.BigEndian.AppendUint32(b, 1)
	b = binary.BigEndian.AppendUint32(b, backend.ChecksumBlock)
	b = binary.BigEndian.AppendUint32(b, maxPayload)
	if err := n.replyData(option, repInfo, b); err != nil {
		return err
	}
	if req.wants(infoName) {
		b = append(binary.BigEndian.AppendUint16(nil, infoName), info.Name...)
		if err := n.replyData(option, repInfo, b); err != nil {
			return err
		}
	}
	if req.wants(infoDescription) {
		b = append(binary.BigEndian.AppendUint16(nil, infoDescription), "Curve volume "+info.Name...)
		return n.replyData(option, repInfo, b)
	}
	return nil
}

// headers answers OPT_STRUCTURED_REPLY and OPT_EXTENDED_HEADERS.
func (n *negotiation) headers(option uint32, data []byte) error {
	switch {
	case len(data) != 0:
		return n.reply(option, repErrInvalid, "option %d takes no data, got %d bytes", option, len(data))
	case option == optExtendedHeaders:
		n.format.extended = true
	case n.format.extended:
		return n.reply(option, repErrExtHeaderReqd, "extended headers were agreed on before")
	default:
		n.format.structured = true
	}
	return n.reply(option, repAck, "")
}

// transmissionFlags says what the export can do for this client, which has asked for it by a name.
func (n *negotiation) transmissionFlags(name string, info gateway.Info) uint16 {
	flags := flagHasFlags | flagSendFlush | flagSendCache
	// The name of a mirror's secondary leads to the snapshot of its last round, so a further connection may get another one.
	if strings.Contains(name, "@") || !strings.Contains(info.Name, "@") {
		flags |= flagCanMultiConn
	}
	if info.ReadOnly {
		flags |= flagReadOnly
	} else {
		flags |= flagSendFUA | flagSendWriteZeroes
		if !info.NoTrim {
			flags |= flagSendTrim | flagSendFastZero
		}
	}
	if n.format.structured || n.format.extended {
		flags |= flagSendDF
	}
	if n.format.extended {
		flags |= flagBlockStatusPayload
	}
	return flags
}
