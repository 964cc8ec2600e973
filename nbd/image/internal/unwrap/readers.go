package unwrap

import (
	"cmp"
	"io"
)

// ReadFunc is a function that serves as an io.Reader.
type ReadFunc func([]byte) (int, error)

func (f ReadFunc) Read(p []byte) (int, error) { return f(p) }

// sticky repeats the first error of r, which a bufio.Reader reports only once.
type sticky struct {
	r   io.Reader
	err error
}

func (s *sticky) Read(p []byte) (n int, _ error) {
	if s.err == nil {
		n, s.err = s.r.Read(p)
	}
	return n, s.err
}

// AtEnd calls check once at the end of r. Its error takes the place of io.EOF.
func AtEnd(r io.Reader, check func() error) io.Reader {
	return &sticky{r: ReadFunc(func(p []byte) (int, error) {
		n, err := r.Read(p)
		if err == io.EOF {
			err = cmp.Or(check(), io.EOF)
		}
		return n, err
	})}
}

// Limit fails with tooLong if r has more than limit bytes.
func Limit(r io.Reader, limit int64, tooLong error) io.Reader {
	return ReadFunc(func(p []byte) (int, error) {
		n, err := r.Read(p)
		limit -= int64(n)
		if limit < 0 {
			return 0, tooLong
		}
		return n, err
	})
}
