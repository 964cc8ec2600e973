package identity

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// Consult brings into the directory of an MDS what the other MDS have revoked in the last seconds. Without
// that, a new certificate could be of a generation that is revoked, and a revocation could miss the newest
// one. The error names the MDS that did not answer. In other directories it does nothing.
func Consult(ctx context.Context, dir string) error {
	others := othersIn(dir)
	if len(others) == 0 {
		return nil
	}
	s := &Source{dir: dir, opts: Options{Role: MDS}}
	if err := s.load(); err != nil {
		return err
	}
	errs := make([]error, len(others))
	var asking sync.WaitGroup
	for i, address := range others {
		asking.Go(func() {
			a, err := ask(ctx, address, s.current.Load().dials(MDS), question{TrustOnly: true})
			if err == nil {
				err = a.store(dir, MDS, nil)
			}
			errs[i] = err
		})
	}
	asking.Wait()
	return errors.Join(errs...)
}

func othersIn(dir string) []string {
	text, _ := readFile(filepath.Join(dir, othersFile)) // the MDS writes it again
	return strings.Fields(string(text))
}

// noteOthers writes down for Consult which of the MDS have directories of their own.
func (s *Source) noteOthers(addresses []string) error {
	noted := othersIn(s.dir)
	others := slices.DeleteFunc(slices.Sorted(slices.Values(addresses)), func(address string) bool {
		return !s.apart[address] && !slices.Contains(noted, address)
	})
	if slices.Equal(others, noted) {
		return nil
	}
	return writeFile(filepath.Join(s.dir, othersFile), []byte(strings.Join(others, "\n")+"\n"))
}
