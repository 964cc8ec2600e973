//go:build planted && !race

package simcluster

import (
	"fmt"
	"time"
)

// deposeUnnoticed cuts a leader off so that it believes in its lease, and has a write acknowledged by its successor. A second
// gateway, which mostly reaches only the former leader, must not read the data from before that write.
func (n *nemesis) deposeUnnoticed() error {
	writer, err := n.newVolume("deposed", chunkBytes)
	if err != nil {
		return err
	}
	defer writer.close()
	want := &image{data: make([]byte, blockBytes)}
	write := func() error {
		copy(want.data, n.noise(blockBytes))
		return n.inTime("a write", func() error { return writer.write(0, want.data) })
	}
	if err := write(); err != nil {
		return err
	}
	segment, err := n.meta.AllocateSegment(n.life, writer.ID(), writer.Epoch(), 0)
	if err != nil {
		return err
	}
	reader, err := writer.g.otherGateway().follow("deposed")
	if err != nil {
		return err
	}
	defer reader.close()
	read := func() error {
		got, err := reader.read(0, blockBytes)
		if err == nil {
			err = want.check(0, got)
		}
		if err != nil {
			return fmt.Errorf("a read at the second gateway: %w", err)
		}
		return nil
	}
	for range 3 { // the reader gets to know the leader, and then its voter
		if err := n.inTime("the first reads", read); err != nil {
			return err
		}
	}

	alsoReader := !n.oneIn(4)
	n.inject(fault{name: "deposed unnoticed", inject: func(n *nemesis, leader *machine) func() {
		return n.isolate(leader, writer.g, reader.g, alsoReader)
	}}, n.record.leader(segment.Chunks[0].Copyset), forever)
	if err := write(); err != nil {
		return err
	}
	outcome := make(chan error, 1)
	n.tasks.Go(func() { outcome <- read() })
	time.Sleep(below(n.cluster, 2*time.Second))
	n.healAllBut(nil)
	return n.inTime("the last read", func() error { return <-outcome })
}

// isolate cuts a chunkserver off from the others and from the writer, by a firewall that rejects or by stopping its clock.
// With alsoReader, the reader reaches no other chunkserver.
func (n *nemesis) isolate(m *machine, writer, reader *gateway, alsoReader bool) func() {
	var heals []func()
	cut, stopsClock := n.net.Reject, n.oneIn(2)
	if stopsClock {
		clock := &m.process.Load().clock
		clock.addStops(1)
		cut, heals = n.net.Block, append(heals, func() { clock.addStops(-1) })
	}
	heals = append(heals, cut(writer.host, m.host))
	for _, other := range n.servers {
		if other == m {
			continue
		}
		heals = append(heals, cut(other.host, m.host))
		if stopsClock {
			heals = append(heals, cut(m.host, other.host))
		}
		if alsoReader {
			heals = append(heals, n.net.Block(other.host, reader.host))
		}
	}
	return func() {
		for _, heal := range heals {
			heal()
		}
	}
}
