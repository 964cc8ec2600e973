package nbd_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// generation is a client as it speaks on the wire, in the versions that speak alike:
// the options it sends, in their order, and the forms that its requests have. The
// clients at hand are one generation only; the table keeps the others served. What it
// says was read in their sources.
type generation struct {
	name   string
	flags  uint32 // client flags of the handshake
	haggle []option
	enter  func(testing.TB, *client.Handshake, string) *client.Wire
	// unmarked: writes with extended headers lack the flag PAYLOAD_LEN.
	unmarked bool
	// The flags that each command is sent with; a command without is never sent.
	reads, writes, trims, zeroes, statuses, caches []client.CommandFlags
	// filter: block status names the contexts it is about.
	filter bool
	// largest read and write, in bytes, where it is more than is advertised.
	largest uint64
}

// option is one step before the export is chosen.
type option func(testing.TB, *client.Handshake, string)

func structured(t testing.TB, h *client.Handshake, _ string) { must(t, h.AgreeStructured(within(t))) }

func extended(t testing.TB, h *client.Handshake, _ string) {
	err := h.AgreeExtended(within(t))
	if err != nil && os.Getenv(foreignEnv) != "" {
		t.Skip("server has no extended headers")
	}
	must(t, err)
}

func list(t testing.TB, h *client.Handshake, export string) {
	exports, err := h.List(within(t))
	must(t, err)
	if !slices.Contains(exports, client.Listed{Name: export}) && os.Getenv(foreignEnv) == "" {
		t.Fatalf("list %+v lacks %q", exports, export)
	}
}

// startTLS is what a client does that prefers TLS and goes on without.
func startTLS(t testing.TB, h *client.Handshake, _ string) {
	err := h.Option(within(t), client.OptStartTLS, nil, nil)
	if refused := new(client.OptionError); !errors.As(err, &refused) {
		t.Fatalf("STARTTLS: %v, want a refusal", err)
	}
}

func selectAllocation(t testing.TB, h *client.Handshake, export string) {
	contexts, err := h.SetMetaContexts(within(t), export, client.BaseAllocation)
	must(t, err)
	if len(contexts) != 1 {
		t.Fatalf("contexts %+v, want %s", contexts, client.BaseAllocation)
	}
}

// goFor chooses the export, asking for that information.
func goFor(infos ...uint16) func(testing.TB, *client.Handshake, string) *client.Wire {
	return func(t testing.TB, h *client.Handshake, export string) *client.Wire {
		w, err := h.Go(within(t), export, infos...)
		must(t, err)
		return w
	}
}

func byExportName(t testing.TB, h *client.Handshake, export string) *client.Wire {
	w, err := h.ExportName(within(t), export)
	must(t, err)
	return w
}

func generations() []generation {
	const (
		none     = client.CommandFlags(0)
		fua      = client.FlagFUA
		fixed    = uint32(client.FixedNewstyle)
		noZeroes = uint32(client.NoZeroes)
	)
	type flags = []client.CommandFlags
	qemu := generation{ // nbd/client.c, block/nbd.c
		flags:    fixed | noZeroes,
		enter:    goFor(client.InfoBlockSize),
		reads:    flags{none},
		writes:   flags{none, fua},
		trims:    flags{none},
		zeroes:   flags{none, client.FlagNoHole, client.FlagFastZero, client.FlagNoHole | fua},
		statuses: flags{client.FlagReqOne},
	}
	libnbd := generation{ // generator/states-newstyle*.c, lib/rw.c; also nbdinfo, nbdcopy, fio
		flags:    fixed | noZeroes,
		enter:    goFor(client.InfoBlockSize),
		reads:    flags{none, client.FlagDF},
		writes:   flags{none, fua},
		trims:    flags{none, fua},
		zeroes:   flags{none, client.FlagNoHole, client.FlagFastZero, fua},
		statuses: flags{none, client.FlagReqOne},
		caches:   flags{none},
	}
	linux := generation{ // nbd-client.c, then drivers/block/nbd.c
		flags:  fixed | noZeroes,
		enter:  goFor(),
		reads:  flags{none},
		writes: flags{none, fua},
		trims:  flags{none},
	}
	version := func(g generation, name string, change func(*generation)) generation {
		g.name = name
		change(&g)
		return g
	}
	return []generation{
		version(qemu, "QEMU 2.9", func(g *generation) {
			g.haggle, g.enter = []option{list}, byExportName
			g.zeroes, g.statuses = flags{none, client.FlagNoHole, client.FlagNoHole | fua}, nil
		}),
		version(qemu, "QEMU 7.2", func(g *generation) { g.haggle = []option{structured, selectAllocation} }),
		version(qemu, "QEMU 8.2 and later", func(g *generation) {
			g.haggle, g.unmarked = []option{extended, selectAllocation}, true
		}),
		version(libnbd, "libnbd 1.14", func(g *generation) {
			g.haggle, g.largest = []option{structured, selectAllocation}, 64*mib
		}),
		version(libnbd, "libnbd 1.14, TLS preferred, full information", func(g *generation) {
			g.haggle = []option{startTLS, structured, selectAllocation}
			g.enter = goFor(client.InfoBlockSize, client.InfoName, client.InfoDescription)
		}),
		version(libnbd, "libnbd 1.22", func(g *generation) {
			g.haggle, g.filter = []option{extended, selectAllocation}, true
		}),
		version(linux, "nbd-client 3.24, Linux 6.1", func(*generation) {}),
		version(linux, "nbd-client 3.24, Linux 6.12", func(g *generation) { g.zeroes = flags{none, client.FlagNoHole, fua} }),
		version(linux, "nbd-client -no-optgo", func(g *generation) { g.enter = byExportName }),
		version(linux, "nbd-client that takes the zeroes", func(g *generation) { g.flags, g.enter = fixed, byExportName }),
	}
}

func TestEveryGenerationOfClientsIsServed(t *testing.T) {
	tier.SkipQuick(t)
	forEachTarget(t, func(t *testing.T, tg *target) {
		for _, g := range generations() {
			t.Run(g.name, func(t *testing.T) {
				c := g.connect(t, tg)
				g.exercise(t, c)
				if g.largest != 0 && !tg.foreign() {
					roundTrip(t, c, g.largest)
				}
				g.comeAgain(t, tg, c)
			})
		}
	})
}

func (g generation) connect(t *testing.T, tg *target) *client.Conn {
	h, err := client.Greet(within(t), plain(t, tg), g.flags)
	must(t, err)
	if tg.certificates != "" {
		must(t, h.StartTLS(within(t), clientTLS(t, tg.certificates)))
	}
	for _, step := range g.haggle {
		step(t, h, tg.Export)
	}
	w := g.enter(t, h, tg.Export)
	w.UnmarkedWrites = g.unmarked
	return w.Conn(0)
}

// comeAgain hangs up on the server and opens the export once more: it has grown, and what
// was written is there. That is how all of them get over a lost connection, and see a new
// size.
func (g generation) comeAgain(t *testing.T, tg *target, c *client.Conn) {
	if tg.foreign() {
		must(t, c.Disconnect(within(t)))
		return
	}
	want := pattern(make([]byte, 4096), 3)
	must(t, c.Write(within(t), want, 8*mib, 0))
	grown, err := tg.gateway.ResizeVolume(t.Context(), tg.Export, int64(c.Export().Size)+mib)
	must(t, err)
	must(t, c.Close())
	c = g.connect(t, tg)
	defer c.Disconnect(within(t))
	if got := c.Export().Size; got != uint64(grown.Size) {
		t.Errorf("size %d, want %d", got, grown.Size)
	}
	got := make([]byte, len(want))
	must(t, c.Read(within(t), got, 8*mib, 0))
	if !bytes.Equal(got, want) {
		t.Errorf("after another connection: %s", firstDifference(got, want))
	}
}

// exercise sends every command in each of its forms, and checks what is then there.
func (g generation) exercise(t *testing.T, c *client.Conn) {
	const at, length = 4 * mib, 64 << 10
	got, want := make([]byte, length), pattern(make([]byte, length), 7)
	check := func(what string, flags client.CommandFlags) {
		t.Helper()
		for _, read := range g.reads {
			must(t, c.Read(within(t), got, at, read))
			if !bytes.Equal(got, want) {
				t.Fatalf("%s with flags %#x, then read: %s", what, uint16(flags), firstDifference(got, want))
			}
		}
	}
	must(t, c.Write(within(t), want, at, 0))
	for _, flags := range g.writes {
		for _, n := range []int{512, 4096, length} { // from the read buffer, and past it
			pattern(want[:n], byte(n>>9)+byte(flags))
			must(t, c.Write(within(t), want[:n], at, flags))
			check(fmt.Sprintf("write of %d", n), flags)
		}
	}
	must(t, c.Flush(within(t)))
	for command, each := range map[client.Command][]client.CommandFlags{client.CmdTrim: g.trims, client.CmdWriteZeroes: g.zeroes} {
		for _, flags := range each {
			must(t, c.Write(within(t), pattern(want, 9), at, 0))
			must(t, c.Do(within(t), &client.Request{Command: command, Flags: flags, Offset: at, Length: length}))
			clear(want)
			check(command.String(), flags)
		}
	}
	for _, flags := range g.caches {
		must(t, c.Do(within(t), &client.Request{Command: client.CmdCache, Flags: flags, Offset: at, Length: length}))
	}
	g.status(t, c, at, length)
}

// roundTrip writes and reads that many bytes at once.
func roundTrip(t *testing.T, c *client.Conn, size uint64) {
	sent, back := make([]byte, size), make([]byte, size)
	pattern(sent[size/2:][:mib], 1)
	must(t, c.Write(within(t), sent, 0, 0))
	must(t, c.Read(within(t), back, 0, 0))
	if !bytes.Equal(back, sent) {
		t.Fatalf("write of %d, then read: %s", size, firstDifference(back, sent))
	}
}

func (g generation) status(t *testing.T, c *client.Conn, at, length uint64) {
	must(t, c.Trim(within(t), at, length, 0))
	must(t, c.Write(within(t), pattern(make([]byte, length/2), 3), at, 0))
	ask := func(r *client.Request) {
		t.Helper()
		must(t, c.Do(within(t), r))
		if len(r.Status) != 1 || r.Status[0].Extents[0] != (client.Extent{Length: length / 2}) {
			t.Errorf("block status with flags %#x: %+v, want data first", uint16(r.Flags), r.Status)
		}
	}
	for _, flags := range g.statuses {
		ask(&client.Request{Command: client.CmdBlockStatus, Flags: flags, Offset: at, Length: length})
	}
	if g.filter {
		ask(&client.Request{Command: client.CmdBlockStatus, Offset: at, Length: length, Contexts: []uint32{c.Contexts()[0].ID}})
	}
}
