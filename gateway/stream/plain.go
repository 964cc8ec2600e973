package stream

// A connection without a file descriptor is read and written in batches too. Only the innermost read and write differ.
// The cost is a copy of each answer into one buffer, and that the reader never polls.

// readPlain reads from any net.Conn.
func (in *Input) readPlain(target []byte) (n int, err error) {
	switch {
	case in.noWait:
		return 0, ErrNothingYet
	case target != nil:
		return in.nc.Read(target)
	case in.waiting.Load() != 0: // for the rest of a request
		return in.nc.Read(in.space())
	default: // the wait may be long, so hold no buffer during it
		in.free()
		n, err = in.nc.Read(in.first[:])
		if n > 0 {
			copy(in.space(), in.first[:n])
		}
		return n, err
	}
}

// writePlain writes to any net.Conn. It gathers the pieces in a buffer first, because the connection may send each
// small write separately.
func (out *Output) writePlain() {
	buf := buffers.Get().(*[bufferSize]byte)
	defer buffers.Put(buf)
	for len(out.pending) > 0 && out.err == nil {
		n := 0
		for len(out.pending) > 0 && n < len(buf) {
			part := copy(buf[n:], out.pending[0])
			out.advance(part)
			n += part
		}
		_, out.err = out.nc.Write(buf[:n])
		out.waiting.Store(out.clock.Load())
	}
}
