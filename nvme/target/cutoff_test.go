package target_test

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"hash/crc32"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/nvme/target"
)

// cutOff are metadata whose records cannot be refreshed while away is set.
type cutOff struct {
	backend.Meta
	away atomic.Bool
}

func (c *cutOff) RecordChanges(ctx context.Context, prefix string, mark uint64) ([]backend.Record, uint64, error) {
	if c.away.Load() {
		return nil, 0, backend.ErrUnreachable
	}
	return c.Meta.RecordChanges(ctx, prefix, mark)
}

func (c *cutOff) Volume(ctx context.Context, name string) (backend.VolumeInfo, error) {
	if c.away.Load() {
		return backend.VolumeInfo{}, backend.ErrUnreachable
	}
	return c.Meta.Volume(ctx, name)
}

func newCutOffRig(t *testing.T) (*rig, *cutOff) {
	r := *newRig(t, target.Options{})
	meta := &cutOff{Meta: r.meta}
	g := gateway.New(meta, r.chunks, gateway.Options{})
	r.registry = registry.New(meta, registry.Options{Logger: slog.New(slog.DiscardHandler)})
	r.server = target.NewServer(g, r.registry, target.Options{Shared: meta})
	t.Cleanup(func() {
		must(t, errors.Join(r.server.Shutdown(context.Background()), r.registry.Close(), g.Close(context.Background())))
	})
	return &r, meta
}

func TestConnectWithoutAnMDSIsNotRefusedForGood(t *testing.T) {
	r, meta := newCutOffRig(t)
	host := r.listen()
	for away, want := range map[bool]wire.Status{false: wire.ConnectInvalid, true: wire.ConnectBusy} {
		meta.away.Store(away)
		if _, err := r.open(host).Do(nvmetest.Host{Subsystem: subsystem + "-new"}.Connect(0, wire.AnyController)); err != nvmetest.Failure(want) {
			t.Errorf("the MDS is away: %v: %v", away, err)
		}
	}
}

// Linux repeats an authentication command that may be retried, and waits a minute for each answer that it misses.
func TestAuthenticationWithoutAnMDSAnswersEachRepetition(t *testing.T) {
	r, meta := newCutOffRig(t)
	host, key := r.listen(), filled('k', 32)
	secret := "DHHC-1:00:" + base64.StdEncoding.EncodeToString(le.AppendUint32(bytes.Clone(key), crc32.ChecksumIEEE(key))) + ":"
	must(t, second(r.registry.SetUser(t.Context(), subsystem, registry.Credential{Name: "u", Secret: iscsi.NewSecret(secret)})))
	meta.away.Store(true)
	auth := func(kind uint32, parts ...[]byte) nvmetest.Command {
		data := slices.Concat(parts...)
		return nvmetest.Command{Opcode: wire.OpFabrics, Namespace: kind, Dwords: [6]uint32{wire.AuthProtocol, uint32(len(data))}, Data: data}
	}
	q, receive := r.open(host), auth(wire.FabricsAuthReceive, make([]byte, 4096))
	r.do(q, host.Connect(0, wire.AnyController))
	r.do(q, auth(wire.FabricsAuthSend, []byte{0, 0, 0, 0, 1, 0, 0, 1, 1, 0, 1, 1, 1}, make([]byte, 59))) // SHA-256, without Diffie-Hellman
	challenge, proof := r.do(q, receive), hmac.New(sha256.New, key)
	proof.Write(slices.Concat(challenge[16:48], challenge[12:16], []byte("\x01\x00\x00HostHost"+nvmetest.DefaultName+"\x00"+subsystem)))
	r.do(q, auth(wire.FabricsAuthSend, []byte{1, 2, 0, 0, 1, 0, 32}, make([]byte, 9), proof.Sum(nil), make([]byte, 32)))
	for range 3 {
		if _, err := q.Do(receive); err != nvmetest.Failure(wire.ConnectBusy) {
			t.Fatalf("got %v", err)
		}
	}
}
