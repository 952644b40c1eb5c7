package lastlease

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// run is one start of a service.
type run struct {
	after     time.Duration // since the end of the previous run
	length    time.Duration
	hasLease  bool
	clockStep time.Duration
	spoils    bool // the file is unreadable at its start
}

// firstOverdue returns how long after the first start a service with a TTL of two minutes closes connections, or 0.
func firstOverdue(t *testing.T, dir string, runs []run) (first time.Duration) {
	began := time.Now()
	for _, r := range runs {
		<-time.After(r.after)
		if r.spoils {
			if err := os.WriteFile(filepath.Join(dir, fileName), []byte("{"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), r.length)
		Watch(ctx, Config{
			Dir: dir, TTL: 2 * time.Minute, Log: slog.New(slog.DiscardHandler),
			Lease: func() (time.Time, bool) { return time.Time{}, r.hasLease },
			Now:   func() time.Time { return time.Now().Add(r.clockStep) },
			OnOverdue: func() {
				if first == 0 {
					first = time.Since(began)
				}
			},
		})
		cancel()
	}
	return first
}

// Connections end one TTL after the last lease, neither sooner nor later for a restart.
func TestOverdueOneTTLAfterTheLastLease(t *testing.T) {
	const s = time.Second
	healthy := run{length: 201 * s, hasLease: true} // its last check is at 200 s
	crash := run{after: 3 * s, length: 3 * s}
	for name, c := range map[string]struct {
		next []run
		want time.Duration
	}{
		"a long outage":        {[]run{{after: s, length: 201 * s}}, 320 * s},
		"two short ones":       {[]run{{after: s, length: 99 * s}, healthy, {length: 99 * s}}, 0},
		"a loop of crashes":    {slices.Repeat([]run{crash}, 30), 320 * s},
		"long away, healthy":   {[]run{{after: 799 * s, length: 15 * s}, healthy}, 0},
		"long away, cut off":   {[]run{{after: 799 * s, length: 99 * s}}, 1020 * s},
		"an unreadable file":   {[]run{{after: s, length: 99 * s, spoils: true}}, 222 * s},
		"a clock that is back": {[]run{{after: s, length: 201 * s, clockStep: -time.Hour}}, 322 * s},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if got := firstOverdue(t, t.TempDir(), append([]run{healthy}, c.next...)); got != c.want {
					t.Errorf("overdue after %s, want %s", got, c.want)
				}
			})
		})
	}
}

func TestWithoutAFileTheServiceFailsClosed(t *testing.T) {
	for _, dir := range []string{"", filepath.Join(t.TempDir(), "missing")} {
		synctest.Test(t, func(t *testing.T) {
			got := firstOverdue(t, dir, []run{{length: time.Minute, hasLease: true}, {length: time.Minute}})
			if got != 80*time.Second {
				t.Errorf("with the directory %q: overdue after %s", dir, got)
			}
		})
	}
}
