package pki

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// Consult fetches the latest revocations of the other MDS into the directory of an MDS. Without that, a new certificate
// could belong to a revoked generation, and a revocation could miss the newest one. The error names the MDS that did
// not answer. In other directories it does nothing.
func Consult(ctx context.Context, dir string) error {
	answers, err := askOthers(ctx, dir, question{TrustOnly: true})
	for _, a := range answers {
		err = errors.Join(err, a.store(dir, MDS, nil))
	}
	return err
}

// tellOthers sends the authorities and revocations of an MDS's directory to the other MDS. Those that miss it fetch
// them within seconds.
func tellOthers(ctx context.Context, dir string) {
	ctx, cancel := context.WithTimeout(ctx, departureTimeout)
	defer cancel()
	if files, err := readTrustFiles(dir); err == nil {
		_, _ = askOthers(ctx, dir, question{Trust: &files, TrustOnly: true})
	}
}

// askOthers asks all MDS that have other directories, concurrently. It returns the answers that it got, even with an
// error.
func askOthers(ctx context.Context, dir string, q question) ([]answer, error) {
	others := othersIn(dir)
	if len(others) == 0 {
		return nil, nil
	}
	s := &Source{dir: dir, opts: Options{Role: MDS}}
	if err := s.load(); err != nil {
		return nil, err
	}
	answers, errs := make([]answer, len(others)), make([]error, len(others))
	var asking sync.WaitGroup
	for i, address := range others {
		asking.Go(func() { answers[i], errs[i] = ask(ctx, address, s.current.Load().dialConfig(MDS), q) })
	}
	asking.Wait()
	return slices.DeleteFunc(answers, func(a answer) bool { return a.Trust == nil }), errors.Join(errs...)
}

func othersIn(dir string) []string {
	text, _ := readFile(filepath.Join(dir, othersFile)) // the MDS writes it again
	return strings.Fields(string(text))
}

// noteOthers stores, for Consult, which of the MDS have other directories.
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
