package repository

import (
	"context"
	"sync"
)

// uploadsAtOnce bounds the packs that are being uploaded while the next one is filled.
const uploadsAtOnce = 3

// packer fills packs and uploads them. One goroutine uses it, and calls wait in the end.
type packer struct {
	repo    *Repository
	ref     Ref
	slots   chan struct{}
	uploads sync.WaitGroup
	// The pack that is being filled, if data is not empty.
	name   string
	sealer sealer
	data   []byte

	mu     sync.Mutex // guards the fields below
	stored map[string]pack
	err    error
}

func (r *Repository) newPacker(ref Ref) *packer {
	return &packer{repo: r, ref: ref, slots: make(chan struct{}, uploadsAtOnce), stored: map[string]pack{}}
}

// add returns where the data will be after flush.
func (p *packer) add(ctx context.Context, compressed []byte) (packRange, error) {
	if len(p.data)+len(compressed)+sealOverhead > packSize {
		p.upload(ctx)
	}
	if len(p.data) == 0 {
		p.name = newPackName(p.ref.ID)
		p.sealer = p.repo.sealer(packObject(p.ref.Series, p.name))
	}
	off := len(p.data)
	if off > packSize/16 && cap(p.data) < packSize { // one copy, and small backups stay small
		p.data = append(make([]byte, 0, packSize), p.data...)
	}
	p.data = p.sealer.seal(p.data, compressed)
	p.mu.Lock()
	defer p.mu.Unlock()
	return packRange{p.name, int64(off), int64(len(p.data) - off)}, p.err
}

func (p *packer) upload(ctx context.Context) {
	name, data := p.name, p.data
	p.data = nil
	p.slots <- struct{}{}
	p.uploads.Go(func() {
		defer func() { <-p.slots }()
		made := pack{Size: int64(len(data)), Sum: sumOf(data)}
		err := p.repo.store.Put(ctx, packObject(p.ref.Series, name), data)
		p.mu.Lock()
		defer p.mu.Unlock()
		p.stored[name] = made
		if p.err == nil {
			p.err = err
		}
	})
}

// flush uploads the present pack and waits for all uploads. It returns the packs that were stored since the last flush.
func (p *packer) flush(ctx context.Context) (map[string]pack, error) {
	if len(p.data) > 0 {
		p.upload(ctx)
	}
	p.wait()
	stored := p.stored
	p.stored = map[string]pack{}
	return stored, p.err
}

func (p *packer) wait() { p.uploads.Wait() }
