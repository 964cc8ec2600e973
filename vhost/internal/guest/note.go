package guest

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
)

// Note is a number, the guest's stamp, in the word that follows the in-flight area in the same file. It is accessed
// through the file instead of a mapping. So any goroutine may use it without Guard, and a write extends an area of
// release 4 by that word.
type Note struct {
	file *os.File
	at   int64
}

// Note returns the area's note. It returns nil, which is still usable, if there is no area or no room after it.
func (a *Inflight) Note() *Note { return a.note }

// Raise stores a number unless a higher one is there, and returns the higher of the two. It does nothing once the area
// is closed. Calls must not overlap.
func (n *Note) Raise(number uint64) (uint64, error) {
	if n == nil {
		return number, nil
	}
	var word [wordSize]byte
	_, err := n.file.ReadAt(word[:], n.at)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	stored := binary.LittleEndian.Uint64(word[:])
	if err == nil && number > stored {
		_, err = n.file.WriteAt(binary.LittleEndian.AppendUint64(nil, number), n.at)
	}
	if errors.Is(err, os.ErrClosed) {
		err = nil
	}
	return max(stored, number), err
}
