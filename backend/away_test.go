package backend

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

func TestCommandsEndSoonOnlyWhileNoMDSAnswers(t *testing.T) {
	away := fmt.Errorf("%w: no MDS answers", ErrUnreachable)
	hangs := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
	takes := func(d time.Duration, err error) func(context.Context) error {
		return func(ctx context.Context) error {
			select {
			case <-time.After(d):
				return err
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
	for _, c := range []struct {
		name      string
		check, do func(context.Context) error
		want      error
		atMost    time.Duration
	}{
		{"quick", hangs, takes(time.Millisecond, nil), nil, time.Millisecond},
		{"quick, and fails", hangs, takes(time.Millisecond, ErrExists), ErrExists, time.Millisecond},
		{"slow, but the MDS answers", takes(time.Millisecond, nil), takes(8*time.Second, nil), nil, 8 * time.Second},
		{"slow, and the MDS refuses the check", takes(time.Millisecond, ErrNotSupported), takes(8*time.Second, nil), nil, 8 * time.Second},
		{"the MDS refuses connections", takes(0, away), hangs, ErrUnreachable, time.Second},
		{"the MDS hangs", func(ctx context.Context) error { <-ctx.Done(); return away }, hangs, ErrUnreachable, 2 * time.Second},
		{"the caller gives up", takes(time.Millisecond, nil), hangs, context.DeadlineExceeded, 10 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				began := time.Now()
				if err := WhileMetaAnswers(ctx, c.check, c.do); !errors.Is(err, c.want) {
					t.Errorf("got %v, want %v", err, c.want)
				}
				if took := time.Since(began); took > c.atMost {
					t.Errorf("it took %v, at most %v", took, c.atMost)
				}
			})
		})
	}
}

func TestStarvedProcessDoesNotBlameTheMDSAtOnce(t *testing.T) {
	for _, c := range []struct {
		name string
		// The first lateChecks time out, and the process is starved during the first starvedChecks.
		lateChecks, starvedChecks int
		want                      error
		wantChecks                int
	}{
		{"it runs, and the MDS is late", 1, 0, ErrUnreachable, 1},
		{"it is starved, and the MDS answers in the end", 3, 3, nil, 4},
		{"it runs again, and the MDS is still late", 100, 2, ErrUnreachable, 3},
		{"it stays starved, and the MDS stays away", 100, 100, ErrUnreachable, checkTries},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				checks, start := 0, time.Now()
				check := func(ctx context.Context) error {
					checks++
					if checks > c.lateChecks {
						return nil
					}
					<-ctx.Done()
					return ErrUnreachable
				}
				starved := func(ctx context.Context, began time.Time) bool {
					if began.Sub(start) < time.Duration(c.starvedChecks)*CheckTimeout {
						time.Sleep(CheckTimeout / 2) // in which it receives no tick
					}
					return isStarved(ctx, began)
				}
				if err := checkMeta(t.Context(), check, starved); !errors.Is(err, c.want) || checks != c.wantChecks {
					t.Errorf("got %v after %d checks, want %v after %d", err, checks, c.want, c.wantChecks)
				}
			})
		})
	}
}

func TestCheckOfASlowClusterStretchesOnce(t *testing.T) {
	for takes, want := range map[time.Duration]error{3 * CheckTimeout: nil, time.Hour: ErrUnreachable} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			err := checkMeta(t.Context(), func(ctx context.Context) error {
				if waits.Sleep(ctx, takes) {
					return nil
				}
				return timing.Late{Err: ErrUnreachable, Scale: 4}
			}, isStarved)
			if !errors.Is(err, want) || time.Since(began) > 5*CheckTimeout {
				t.Errorf("with an MDS that takes %v, the check gave %v after %v", takes, err, time.Since(began))
			}
		})
	}
}
