package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
)

const (
	// checkEvery is the interval at which a node checks its own server and reports. It
	// is a compromise: even an idle bus pays for each check and report. checkTimeout
	// is shorter, so that a hanging server does not delay a report.
	checkEvery   = 2 * time.Second
	checkTimeout = 1500 * time.Millisecond
	// A request must hang for hangsFor, and a stream must be missing for missesFor,
	// before it counts as a fault. The machine may be busy, and a starting server
	// loads its streams one after the other.
	hangsFor, missesFor = 6 * time.Second, 30 * time.Second
	// recoveryTime is the time for which a store must work after a failed write. A
	// server with a faulty disk looks healthy for a moment, because it creates its
	// replica again before the next write fails.
	recoveryTime = 5 * time.Second
)

// storeAccount is the account whose streams are checked every two seconds. The services write to it
// every second, so it shows first that a store accepts no writes. Its number of
// streams does not grow with the number of rooms. The meter asks about the other account.
const storeAccount = "CTRL"

// health derives the faults of the own server from its answers.
type health struct {
	node string

	hangs, misses, failed time.Time // hangs, misses: begin of the fault; failed: time of the last failed write
	missing, failure      string
	unreachable           time.Time // since when the server accepts no connection
	lacks                 []string  // streams that both other nodes hold and this server does not know
	covered               bool      // two other nodes serve; only known while this server answers nobody
	disabled              bool      // the server has switched its streams off, until it is restarted
	store                 string    // directory of the server's streams; "" until the first measurement
}

// check asks the server for its state once.
func check(ctx context.Context, monitor *sys.Monitor) ([]sys.StoreFault, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	return monitor.StoreFaults(ctx, storeAccount)
}

// observe records the answer to the check that began at now.
func (e *health) observe(now time.Time, found []sys.StoreFault, err error) {
	since := func(t *time.Time, lasts bool) {
		switch {
		case !lasts:
			*t = time.Time{}
		case t.IsZero():
			*t = now
		}
	}
	hangs := errors.Is(err, context.DeadlineExceeded)
	since(&e.hangs, hangs)
	since(&e.unreachable, err != nil && !hangs)
	if err != nil {
		since(&e.misses, false)
		return
	}
	missing := []string{}
	e.disabled = false
	for _, f := range found {
		switch f.Kind {
		case sys.Unwritten:
			e.failed, e.failure = now, cause(f.Detail)
			e.disabled = e.disabled || e.failure == disabled
		case sys.Missing:
			missing = append(missing, f.Stream)
		}
	}
	slices.Sort(missing)
	e.missing = strings.Join(missing, ", ")
	since(&e.misses, len(missing) > 0)
}

// cause shortens the error text of a failed write. Its beginning names files, and
// /healthz is public. After a full disk a server disables JetStream.
func cause(detail string) string {
	if strings.Contains(detail, "not enabled") {
		return disabled
	}
	return strings.TrimSpace(detail[strings.LastIndex(detail, ": ")+1:])
}

// faults returns the current faults of the server.
func (e *health) faults(now time.Time) (out []fault) {
	add := func(stop bool, next, format string, args ...any) {
		out = append(out, fault{bus.NodeFault{What: fmt.Sprintf(format, args...), Next: next}, stop})
	}
	if !e.failed.IsZero() && now.Sub(e.failed) < recoveryTime {
		next := diskCommand
		if e.disabled {
			next = "df -h /var/lib/unibus; systemctl restart unibus-nats"
		}
		add(true, next+", on "+e.node, "its store takes no writes: %s", e.failure)
	}
	if !e.hangs.IsZero() && now.Sub(e.hangs) >= hangsFor {
		add(true, diskCommand+", on "+e.node, "its nats-server has not answered a health check for %s", now.Sub(e.hangs).Round(time.Second))
	}
	if !e.misses.IsZero() && now.Sub(e.misses) >= missesFor {
		add(false, bus.Command("unibusctl cluster refill %s", e.node), "its store lacks %s", e.missing)
	}
	if len(e.lacks) > 0 && e.misses.IsZero() {
		add(false, bus.Command("unibusctl cluster refill %s", e.node), "its store lacks %s", strings.Join(e.lacks, ", "))
	}
	return out
}

const disabled = "JetStream is disabled, as happens after a full disk"

const diskCommand = "df -h /var/lib/unibus; dmesg | tail"
