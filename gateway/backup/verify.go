package backup

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
	"github.com/opencurve/curve-nbd/gateway/task"
)

const unmarkedAdvice = "new ones will be too, as that could not be noted in the place: verify again with write access"

type verifyArgs struct {
	In Target `json:"in"`
	// Only is empty for all.
	Only []repository.Ref `json:"only,omitempty"`
	Data bool             `json:"data,omitempty"`
}

// Verify starts to check a backup, or all for "", with those of tenants. If it finds damage, the task fails with ErrChecksum.
func (s *Service) Verify(ctx context.Context, in Target, name string, data bool) (t task.Task, err error) {
	a := verifyArgs{In: in, Data: data}
	repo, err := s.reach(ctx, &a.In, false)
	if err != nil {
		return t, err
	}
	defer repo.Close()
	if name != "" {
		ref, err := s.find(ctx, repo, name)
		if err != nil {
			return t, a.In.orEarlier(ctx, err)
		}
		a.Only = []repository.Ref{ref}
		if series, isLatest := strings.CutSuffix(name, "/latest"); isLatest { // that will soon be another one
			name = series + "/" + ref.ID
		}
	}
	return s.tasks.Start(ctx, task.Spec{Kind: kindVerify, Subject: strings.TrimSpace(a.In.URL + " " + name), Args: a, Local: a.In.IsDir()})
}

func (s *Service) runVerify(ctx context.Context, run *task.Run) (any, error) {
	var a verifyArgs
	if err := run.Load(&a, nil); err != nil {
		return nil, err
	}
	result := api.Verified{Data: a.Data}
	var before, total int64 // of the earlier repositories, and with this one
	check := func(in Target, repo *repository.Repository) error {
		before = total
		backups, err := verify(ctx, in, repo, a, func(position, size int64) {
			total = before + size
			run.Progress(before+position, total)
		})
		result.Backups += backups
		return err
	}
	if len(a.Only) > 0 {
		repo, err := s.open(ctx, a.In, false)
		if err != nil {
			return nil, err
		}
		defer repo.Close()
		return &result, check(a.In, repo)
	}
	err := s.eachRepository(ctx, a.In, check)
	if err == nil && result.Backups == 0 {
		if advice := a.In.earlier(ctx, backend.ErrNotFound); advice != "" {
			run.Warn(errors.New(advice))
		}
	}
	return result, err
}

// verify checks the backups of one repository, and returns their number.
func verify(ctx context.Context, in Target, repo *repository.Repository, a verifyArgs, progress func(position, total int64)) (_ int, err error) {
	refs := a.Only
	if len(refs) == 0 {
		if refs, err = repo.List(ctx); err != nil {
			return 0, err
		}
	}
	findings, err := repo.Verify(ctx, refs, a.Data, progress)
	if len(findings) == 0 {
		return len(refs), err
	}
	var lines strings.Builder
	advice := "make a new one, which sends again what is lost"
	for _, f := range findings {
		fmt.Fprintf(&lines, "\n%v", f)
		if f.Unmarked != nil && asOf(in.URL) == "" {
			advice = fmt.Sprintf("%s (%v)", unmarkedAdvice, f.Unmarked)
		}
	}
	if earlier := in.earlier(ctx, errors.New(lines.String())); earlier != "" {
		advice += "; " + earlier
	}
	return len(refs), fmt.Errorf("%w: %d of %d backups are damaged; %s:%s", backend.ErrChecksum, len(findings), len(refs), advice, &lines)
}
