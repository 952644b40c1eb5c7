package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/node/reporting"
)

const (
	// hangTimeout is how long health checks must hang, and missingStreamTimeout how long a stream must be missing,
	// before that is treated as a fault. The delays allow for a busy host, and for a starting server, which loads its
	// streams one at a time.
	hangTimeout          = 6 * time.Second
	missingStreamTimeout = 30 * time.Second
	// recoveryTime is how long the JetStream store must go without a failed write before it is considered healthy
	// again. A server with a faulty disk looks healthy for a moment, because it recreates its replica before the next
	// write fails.
	recoveryTime = 5 * time.Second
)

// serverHealth derives the faults of the local server from its responses.
type serverHealth struct {
	metadataCurrentSince time.Time // zero while the server may not have created all its streams

	node string

	hangingSince, missingSince, writeFailedAt time.Time // zero if there is no such fault
	missingStreams, writeError                string
	unreachableSince                          time.Time // since when the server accepts no connection
	unknownStreams                            []string  // streams that both other nodes have and this server doesn't know
	// peersServing is set if two other nodes are serving. It is checked only while the local server is unresponsive.
	peersServing      bool
	jetStreamDisabled bool   // the server has turned JetStream off until it is restarted
	storeDir          string // directory of the server's streams; "" until the first measurement
}

// checkServer runs one health check of the local server, and returns the faults in reporting.ControlAccount.
func checkServer(ctx context.Context, monitor *sys.Monitor) ([]sys.StoreFault, error) {
	ctx, cancel := context.WithTimeout(ctx, reporting.CheckTimeout)
	defer cancel()
	return monitor.StoreFaults(ctx, reporting.ControlAccount)
}

// observe updates the server's health with the result (faults, err) of a check that began at now.
func (h *serverHealth) observe(now time.Time, faults []sys.StoreFault, err error) {
	// trackSince keeps the time at which a condition began, and clears it when the condition ends.
	trackSince := func(since *time.Time, isPresent bool) {
		switch {
		case !isPresent:
			*since = time.Time{}
		case since.IsZero():
			*since = now
		}
	}

	hangs := errors.Is(err, context.DeadlineExceeded)
	trackSince(&h.hangingSince, hangs)
	trackSince(&h.unreachableSince, err != nil && !hangs)

	// A fault without a stream is one of the whole server, such as metadata that it hasn't caught up with.
	hasServerFault := slices.ContainsFunc(faults, func(f sys.StoreFault) bool { return f.Stream == "" })
	trackSince(&h.metadataCurrentSince, err == nil && !hasServerFault)

	if err != nil {
		trackSince(&h.missingSince, false) // it is unknown whether streams are still missing
		return
	}

	missing := []string{}
	h.jetStreamDisabled = false
	for _, f := range faults {
		switch f.Kind {
		case sys.FaultWriteFailed:
			h.writeFailedAt = now
			h.writeError = shortCause(f.Detail)
			h.jetStreamDisabled = h.jetStreamDisabled || isJetStreamDisabled(f.Detail)
		case sys.FaultMissingStream:
			missing = append(missing, f.Stream)
		}
	}

	slices.Sort(missing)
	h.missingStreams = strings.Join(missing, ", ")
	trackSince(&h.missingSince, len(missing) > 0)
}

// isJetStreamDisabled recognizes an error from nats-server's health check by its text, because those have no codes.
func isJetStreamDisabled(detail string) bool { return strings.Contains(detail, "not enabled") }

// shortCause reduces the error text of a failed write to its final cause. The rest contains file paths, which must not
// appear in the public /healthz. The "not enabled" error becomes jetStreamDisabledText, because a server disables
// JetStream after its disk fills up.
func shortCause(detail string) string {
	if isJetStreamDisabled(detail) {
		return jetStreamDisabledText
	}
	return reporting.FinalCause(detail)
}

// faults returns the server's current faults: failed writes, a hang, or missing streams. Each says whether the server
// must be stopped for it.
func (h *serverHealth) faults(now time.Time) (faults []fault) {
	// A failed write counts as a fault until the store has gone for recoveryTime without another one.
	if !h.writeFailedAt.IsZero() && now.Sub(h.writeFailedAt) < recoveryTime {
		next := diskCommand
		if h.jetStreamDisabled {
			next = "df -h /var/lib/unibus; systemctl restart unibus-nats"
		}
		faults = append(faults, fault{
			Code: condition.WriteFailed, What: "its store takes no writes: " + h.writeError, Next: next + ", on " + h.node,
			mustStop: true,
		})
	}

	if !h.hangingSince.IsZero() && now.Sub(h.hangingSince) >= hangTimeout {
		// The stop empties single-replica memory streams, but leaving service is not enough: while a server with a stalled disk
		// runs, some of the replicated streams that it leads stay blocked, which can include those needed for logins.
		hungFor := now.Sub(h.hangingSince).Round(time.Second)
		faults = append(faults, fault{
			Code: condition.ServerHangs, What: fmt.Sprintf("its nats-server has not answered a health check for %s", hungFor),
			Next: diskCommand + ", on " + h.node, mustStop: true,
		})
	}

	// Streams can be missing in two ways. The server itself reports missingStreams. unknownStreams are those that both
	// other nodes have and this server has never heard of. They are listed only if the server reports none itself.
	reportsMissing := !h.missingSince.IsZero()
	switch {
	case reportsMissing && now.Sub(h.missingSince) >= missingStreamTimeout:
		faults = append(faults, h.lacksStreamsFault(h.missingStreams))
	case !reportsMissing && len(h.unknownStreams) > 0:
		faults = append(faults, h.lacksStreamsFault(strings.Join(h.unknownStreams, ", ")))
	}
	return faults
}

func (h *serverHealth) lacksStreamsFault(names string) fault {
	return fault{
		Code: condition.LacksStreams, What: "its store lacks " + names, Next: bus.Command("unibusctl cluster refill %s", h.node),
	}
}

const jetStreamDisabledText = "JetStream is disabled, as happens after a full disk"

const diskCommand = "df -h /var/lib/unibus; dmesg | tail"
