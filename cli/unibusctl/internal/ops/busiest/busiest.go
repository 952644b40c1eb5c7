// Package busiest finds the client connections that send and receive the most bytes.
package busiest

import (
	"cmp"
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/tick"
)

// Window is the time over which the rates are measured. Applications send in batches, which a shorter window would
// miss.
const Window = 5 * time.Second

// Connection is a client connection with its data rates, from the client (InRate) and to it (OutRate).
type Connection struct {
	bus.ConnectionInfo
	InRate  int64 `json:"in_bytes_per_second"`
	OutRate int64 `json:"out_bytes_per_second"`
}

// Measure calls list twice, Window apart, and returns the connections with their data rates, busiest first. It also
// returns the second list, whose Missing field names the servers that failed to respond either time.
func Measure(ctx context.Context, list func(context.Context) (bus.ConnectionList, error)) ([]Connection, bus.ConnectionList, error) {
	began := time.Now()
	before, err := list(ctx)
	if err != nil {
		return nil, before, err
	}

	if err := tick.Pause(ctx, Window-time.Since(began)); err != nil {
		return nil, before, err
	}
	elapsed := time.Since(began)
	after, err := list(ctx)

	after.Missing = append(after.Missing, before.Missing...)
	slices.Sort(after.Missing)
	after.Missing = slices.Compact(after.Missing)
	return rank(before, after, elapsed), after, err
}

// rank computes the data rate of each connection between two lists that were taken elapsed apart, and returns the
// busiest connections first.
func rank(before, after bus.ConnectionList, elapsed time.Duration) []Connection {
	type connID struct {
		server string
		cid    uint64
		since  int64 // a restarted server reuses its connection IDs
	}
	earlier := map[connID]bus.ConnectionInfo{}
	for _, c := range before.Connections {
		earlier[connID{c.Server, c.CID, c.Since.UnixNano()}] = c
	}

	perSecond := func(bytes int64) int64 { return int64(float64(bytes) / elapsed.Seconds()) }
	ranked := []Connection{}
	for _, c := range after.Connections {
		// Skip servers that are missing from the first list, because all of their bytes would count as new.
		if slices.Contains(before.Missing, c.Server) {
			continue
		}
		old := earlier[connID{c.Server, c.CID, c.Since.UnixNano()}] // zero for a new connection
		ranked = append(ranked, Connection{c, perSecond(c.InBytes - old.InBytes), perSecond(c.OutBytes - old.OutBytes)})
	}

	// Break ties by total bytes, because a burst may be over while its messages still fill a link.
	slices.SortStableFunc(ranked, func(a, b Connection) int {
		return cmp.Or(cmp.Compare(b.InRate+b.OutRate, a.InRate+a.OutRate), cmp.Compare(b.InBytes+b.OutBytes, a.InBytes+a.OutBytes))
	})
	return ranked
}
