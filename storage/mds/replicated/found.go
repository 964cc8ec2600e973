package replicated

import (
	"crypto/rand"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Found makes an empty directory the first member of a new cluster, without starting it. So an installation can found
// its cluster once, and start every member with Options.Join, which never founds another. It returns backend.ErrExists
// if the directory has metadata.
func Found(dir string) (err error) {
	state, err := store.OpenState(filepath.Join(dir, FileName))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, state.Close()) }()
	if empty, err := state.Empty(); err != nil {
		return err
	} else if !empty || state.Mark().Index != 0 {
		return fmt.Errorf("%w: it has the metadata of a cluster already", backend.ErrExists)
	}
	_, err = state.Found(rand.Text())
	return err
}
