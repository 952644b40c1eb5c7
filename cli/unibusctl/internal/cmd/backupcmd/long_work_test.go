package backupcmd

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/longwork"
)

// A restore that advances for 100 hours ends only after that, or at --timeout, and says why and what is left.
func TestLongWorkEndsWhenItStalls(t *testing.T) {
	for timeout, want := range map[time.Duration]struct {
		after time.Duration
		text  string
	}{
		0:               {100*time.Hour + 15*time.Minute, "gave up after making no progress for 15m: fully restored streams are kept"},
		time.Hour:       {time.Hour, "timed out after 1h0m0s (--timeout): fully restored streams are kept"},
		200 * time.Hour: {200 * time.Hour, "timed out after 200h0m0s (--timeout)"},
	} {
		synctest.Test(t, func(t *testing.T) {
			a := &cmdutil.App{}
			a.Timeout = timeout
			began := time.Now()
			err := runWithStallTimeout(t.Context(), a, func(ctx context.Context) error {
				for minute := range 100 * 60 {
					defer time.AfterFunc(time.Duration(minute+1)*time.Minute, func() { longwork.Advance(ctx) }).Stop()
				}
				<-ctx.Done()
				return explainInterrupt(ctx, backup.Options{}, ctx.Err())
			})
			isFailure := clierr.ExitCode(err) == clierr.ExitUnavailable && !errors.Is(err, context.Canceled)
			if took := time.Since(began); took != want.after || !isFailure || !strings.Contains(err.Error(), want.text) {
				t.Errorf("--timeout %s: after %s: %v", timeout, took, err)
			}
		})
	}
}

// A command that reads a megabyte every half hour goes on. One that hangs is stopped, and later if it has all of the file.
func TestCopyEndsWhenItStalls(t *testing.T) {
	const size = 30 << 20
	for megabytes, want := range map[int]time.Duration{20: 11 * time.Hour, 30: 16*time.Hour + 4*time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			upload := func(ctx context.Context, _ string, file io.Reader, _ int64) error {
				for range megabytes {
					<-time.After(30 * time.Minute)
					_, _ = io.CopyN(io.Discard, file, 1<<20)
				}
				<-ctx.Done()
				return ctx.Err()
			}
			a := &cmdutil.App{}
			a.Quiet = true
			began := time.Now()
			err := uploadWithStallTimeout(t.Context(), a, upload, "a.backup", strings.NewReader(strings.Repeat("x", size)), size)
			if took := time.Since(began); took != want || !strings.Contains(err.Error(), "upload command made no progress") {
				t.Errorf("%d MiB: after %s: %v", megabytes, took, err)
			}
		})
	}
}
