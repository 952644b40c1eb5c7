// Package busiest finds the client connections that send and receive the most bytes.
package busiest

import (
	"cmp"
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// Window is the time over which the rates are measured. Programs send in batches, which a shorter one would miss.
const Window = 5 * time.Second

// Connection is a connection with its bytes per second, from the client and to it.
type Connection struct {
	bus.ConnectionInfo
	InRate  int64 `json:"in_bytes_per_second"`
	OutRate int64 `json:"out_bytes_per_second"`
}

// Measure lists the connections twice, and returns them with the busiest first. The list is the second one.
func Measure(ctx context.Context, list func(context.Context) (bus.ConnectionList, error)) ([]Connection, bus.ConnectionList, error) {
	began := time.Now()
	before, err := list(ctx)
	if err != nil {
		return nil, before, err
	}
	if err := stream.Pause(ctx, Window-time.Since(began)); err != nil {
		return nil, before, err
	}
	elapsed := time.Since(began)
	after, err := list(ctx)
	after.Missing = append(after.Missing, before.Missing...)
	slices.Sort(after.Missing)
	after.Missing = slices.Compact(after.Missing)
	return rank(before, after, elapsed), after, err
}

// rank sorts by rate. Equal rates go by all bytes so far, because a burst may be over while its messages still fill a link.
func rank(before, after bus.ConnectionList, elapsed time.Duration) []Connection {
	type id struct {
		server string
		cid    uint64
		since  int64 // a restarted server uses its numbers again
	}
	earlier := map[id]bus.ConnectionInfo{}
	for _, c := range before.Connections {
		earlier[id{c.Server, c.CID, c.Since.UnixNano()}] = c
	}
	perSecond := func(bytes int64) int64 { return int64(float64(bytes) / elapsed.Seconds()) }
	ranked := []Connection{}
	for _, c := range after.Connections {
		if slices.Contains(before.Missing, c.Server) { // all its bytes would count as new
			continue
		}
		old := earlier[id{c.Server, c.CID, c.Since.UnixNano()}]
		ranked = append(ranked, Connection{c, perSecond(c.InBytes - old.InBytes), perSecond(c.OutBytes - old.OutBytes)})
	}
	slices.SortStableFunc(ranked, func(a, b Connection) int {
		return cmp.Or(cmp.Compare(b.InRate+b.OutRate, a.InRate+a.OutRate), cmp.Compare(b.InBytes+b.OutBytes, a.InBytes+a.OutBytes))
	})
	return ranked
}
