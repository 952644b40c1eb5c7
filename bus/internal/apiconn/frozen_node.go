package apiconn

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"unibus.internal/bus/internal/netroute"
	"unibus.internal/bus/internal/pace"
)

// This file keeps API reads from waiting for a frozen node. Such a node's kernel accepts TCP
// connections, so only the lack of any answer gives it away.

const (
	// slowReadThreshold is how long an API read may take before the client checks whether the node is frozen, that is,
	// accepts connections but never responds.
	slowReadThreshold = 300 * time.Millisecond
	// handshakeLead is the head start that a slow node gets in a TLS handshake race against another node. If it still
	// loses, it is considered frozen.
	handshakeLead = 200 * time.Millisecond
)

var errFrozen = errors.New("it does not respond")

// cancelIfFrozen watches an API read at node i in the background. If the node appears frozen, it sets frozen to true
// and calls cancel. A node appears frozen if the read is slow and the node cannot complete a TLS handshake while the
// next node can. A slow query or a slow link therefore cancels nothing. ctx must be canceled when the read finishes.
func (c *Cluster) cancelIfFrozen(ctx context.Context, i int, cancel func()) (frozen *atomic.Bool) {
	frozen = new(atomic.Bool)
	go func() {
		if !pace.Sleep(ctx, slowReadThreshold) {
			return
		}

		// Race a handshake with node i against one with the next node. The race is called off as soon as node i
		// responds.
		raceCtx, endRace := context.WithCancel(ctx)
		defer endRace()
		go func() {
			defer endRace() // also after an error, which the read itself will report
			c.canHandshake(raceCtx, i)
		}()

		// Node i gets a head start, and a little more time after the other node has finished.
		if pace.Sleep(raceCtx, handshakeLead) &&
			c.canHandshake(raceCtx, (i+1)%len(c.URLs())) &&
			pace.Sleep(raceCtx, handshakeLead/2) {
			frozen.Store(true)
			cancel()
		}
	}()
	return frozen
}

// canHandshake reports whether node i completes a TLS handshake.
func (c *Cluster) canHandshake(ctx context.Context, i int) bool {
	conn, err := c.dialTLS(ctx, netroute.HostPort(c.URLs()[i]))
	if err == nil {
		_ = conn.Close()
	}
	return err == nil
}
