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
	// checkInterval is the interval at which a node checks its own server and reports. It
	// is a compromise: even an idle bus pays for each check and report. checkTimeout
	// is shorter, so that a hanging server does not delay a report.
	checkInterval = 2 * time.Second
	checkTimeout  = 1500 * time.Millisecond
	// A request must hang for hangTimeout, and a stream must be missing for missingStreamTimeout, before
	// it counts as a fault. The machine may be busy, and a starting server loads its streams one after the
	// other.
	hangTimeout, missingStreamTimeout = 6 * time.Second, 30 * time.Second
	// recoveryTime is how long a store must work after a failed write. A server with a faulty disk looks
	// healthy for a moment, because it creates its replica again before the next write fails.
	recoveryTime = 5 * time.Second
)

// monitoredAccount is the account whose streams are checked every two seconds. The services write to it every
// second, so it shows first that a store accepts no writes. Its number of streams does not grow with the
// number of rooms. statsCollector checks the other account.
const monitoredAccount = "CTRL"

// serverHealth derives the faults of the local server from its responses.
type serverHealth struct {
	node string

	hangingSince, missingSince, writeFailedAt time.Time // zero if there is no such fault
	missingStreams, writeError                string
	unreachableSince                          time.Time // since when the server accepts no connection
	unknownStreams                            []string  // streams that both other nodes hold and this server does not know
	// two other nodes serve; only checked while the local server is unresponsive
	peersServing      bool
	jetStreamDisabled bool   // the server has switched its streams off, until it is restarted
	storeDir          string // directory of the server's streams; "" until the first measurement
}

// checkServer asks the server for its state once.
func checkServer(ctx context.Context, monitor *sys.Monitor) ([]sys.StoreFault, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	return monitor.StoreFaults(ctx, monitoredAccount)
}

// observe records the response to the check that began at now.
func (e *serverHealth) observe(now time.Time, found []sys.StoreFault, err error) {
	since := func(t *time.Time, lasts bool) {
		switch {
		case !lasts:
			*t = time.Time{}
		case t.IsZero():
			*t = now
		}
	}
	hangs := errors.Is(err, context.DeadlineExceeded)
	since(&e.hangingSince, hangs)
	since(&e.unreachableSince, err != nil && !hangs)
	if err != nil {
		since(&e.missingSince, false)
		return
	}
	missing := []string{}
	e.jetStreamDisabled = false
	for _, f := range found {
		switch f.Kind {
		case sys.FaultWriteFailed:
			e.writeFailedAt, e.writeError = now, shortCause(f.Detail)
			e.jetStreamDisabled = e.jetStreamDisabled || e.writeError == jetStreamDisabledText
		case sys.FaultMissingStream:
			missing = append(missing, f.Stream)
		}
	}
	slices.Sort(missing)
	e.missingStreams = strings.Join(missing, ", ")
	since(&e.missingSince, len(missing) > 0)
}

// shortCause shortens the error text of a failed write, because its beginning contains file paths
// and /healthz is public. After a full disk a server disables JetStream.
func shortCause(detail string) string {
	if strings.Contains(detail, "not enabled") {
		return jetStreamDisabledText
	}
	return strings.TrimSpace(detail[strings.LastIndex(detail, ": ")+1:])
}

// faults returns the current faults of the server.
func (e *serverHealth) faults(now time.Time) (out []fault) {
	add := func(stop bool, next, format string, args ...any) {
		out = append(out, fault{bus.NodeFault{What: fmt.Sprintf(format, args...), Next: next}, stop})
	}
	if !e.writeFailedAt.IsZero() && now.Sub(e.writeFailedAt) < recoveryTime {
		next := diskCommand
		if e.jetStreamDisabled {
			next = "df -h /var/lib/unibus; systemctl restart unibus-nats"
		}
		add(true, next+", on "+e.node, "its store takes no writes: %s", e.writeError)
	}
	if !e.hangingSince.IsZero() && now.Sub(e.hangingSince) >= hangTimeout {
		add(true, diskCommand+", on "+e.node, "its nats-server has not answered a health check for %s",
			now.Sub(e.hangingSince).Round(time.Second))
	}
	if !e.missingSince.IsZero() && now.Sub(e.missingSince) >= missingStreamTimeout {
		add(false, bus.Command("unibusctl cluster refill %s", e.node), "its store lacks %s", e.missingStreams)
	}
	if len(e.unknownStreams) > 0 && e.missingSince.IsZero() {
		add(false, bus.Command("unibusctl cluster refill %s", e.node), "its store lacks %s", strings.Join(e.unknownStreams, ", "))
	}
	return out
}

const jetStreamDisabledText = "JetStream is disabled, as happens after a full disk"

const diskCommand = "df -h /var/lib/unibus; dmesg | tail"
