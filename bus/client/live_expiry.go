package client

import (
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/apiconn"
	"unibus.internal/bus/internal/pace"
	"unibus.internal/bus/wire/protocol"
)

const (
	// requesterClockAge and responderClockAge are how old a reading of the cluster's clock may be before the sender or
	// the receiver of a live request takes a new one.
	requesterClockAge = time.Minute
	responderClockAge = 10 * time.Second
	// clockReadTimeout limits the wait for such a reading.
	clockReadTimeout = 2 * time.Second
	// awakeInterval is how often a responder records that its process is running, in order to detect pauses.
	awakeInterval = 5 * time.Second
)

// requestExpiry says until when a live request may be processed.
type requestExpiry struct {
	at        time.Time // on the cluster's clock; zero if the requester didn't set an expiry
	notBefore time.Time // the earliest time at which the request can have been sent, as far as this process can tell
}

// formatExpiry returns the value of protocol.ExpiresHeader, on the cluster's clock, for a live request whose sender waits
// until deadline. Two hosts' estimates of that clock can differ by apiconn.ClockResolution, so the request is valid for at
// least that long.
func (c *Conn) formatExpiry(deadline time.Time) string {
	apiCluster := c.cfg.API.cluster
	clusterNow, isFresh := apiCluster.Clock.ClusterTime(apiCluster.Now(), requesterClockAge)
	if !isFresh {
		notify(c.refreshRoomsSignal) // the refresh makes an API request, which reads the clock for later requests
	}
	return clusterNow.Add(max(time.Until(deadline), apiconn.ClockResolution)).UTC().Format(time.RFC3339Nano)
}

// extractExpiryHeader removes protocol.ExpiresHeader from a live request that has just arrived, and returns its expiry.
func (c *Conn) extractExpiryHeader(m *nats.Msg) requestExpiry {
	at, err := time.Parse(time.RFC3339Nano, m.Header.Get(protocol.ExpiresHeader))
	m.Header.Del(protocol.ExpiresHeader)
	if len(m.Header) == 0 {
		m.Header = nil
	}

	// Without a valid header, the request expires by its age, counted from notBefore. It may have waited in the socket
	// while this process was paused.
	if err != nil {
		return requestExpiry{notBefore: c.pauses.earliestArrival(time.Now())}
	}
	return requestExpiry{at: at, notBefore: time.Now()}
}

// CheckRequest checks that the sender of the live request m is still waiting for a response. If not, it returns a
// bus.Unavailable error, and you must not process the request. SubscribeRequests checks this before calling your
// handler, so you only need CheckRequest if you process a request later.
//
// Requests from other NATS clients expire according to their protocol.ExpiresHeader, or after a minute. Before reporting an
// expiry, CheckRequest consults the cluster's clock, which can take 2 s.
func (r *Room) CheckRequest(ctx context.Context, m Message) error {
	if m.replySubject == "" {
		return bus.E(bus.Invalid, "the message is not a live request of room %s", r.id)
	}

	// The request has expired if the sender's deadline has passed, or if it is older than any request may be.
	isPastDeadline := !m.expiry.at.IsZero() && r.conn.cfg.API.hasPassed(ctx, m.expiry.at)
	if isPastDeadline || elapsedIncludingSuspend(m.expiry.notBefore) > maxRequestTimeout {
		return bus.E(bus.Unavailable, "the request %s in room %s has expired, and is not run", m.Topic, r.id)
	}
	return nil
}

// hasPassed reports whether the cluster's clock is past t. It estimates that clock from the last API response. If the
// estimate is outdated, and either the estimate or the local clock says that t has passed, hasPassed asks the API
// again. If that fails, it errs on the safe side and returns true.
func (c *Client) hasPassed(ctx context.Context, t time.Time) bool {
	apiCluster := c.cluster
	localNow := apiCluster.Now()
	clusterNow, isFresh := apiCluster.Clock.ClusterTime(localNow, responderClockAge)

	if !isFresh && (localNow.After(t) || clusterNow.After(t)) {
		ctx, cancel := context.WithTimeout(ctx, clockReadTimeout)
		defer cancel()
		_, _ = c.Me(ctx) // called only to read the cluster's clock from the response
		clusterNow, isFresh = apiCluster.Clock.ClusterTime(apiCluster.Now(), responderClockAge)
		return !isFresh || clusterNow.After(t)
	}
	return clusterNow.After(t)
}

// pauseDetector notices that this process has not run for a while, as in a suspended virtual machine. Data that the
// process reads right afterwards may have waited in its socket for all that time. It is safe for concurrent use.
type pauseDetector struct {
	once sync.Once

	mu       sync.Mutex
	awakeAt  time.Time // all three are wall-clock times, because that clock keeps running during a suspension
	pausedAt time.Time // when the last pause began
	wokeAt   time.Time // when it ended
}

// start begins to watch for pauses of this process, such as a suspended laptop. It records a heartbeat every
// awakeInterval, so that a longer gap between two reveals a pause. It runs until ctx is canceled, and only the first
// call has an effect.
func (p *pauseDetector) start(ctx context.Context) {
	p.once.Do(func() {
		// Calling earliestArrival records the heartbeat. Its result isn't needed here.
		p.earliestArrival(time.Now())
		go func() {
			for pace.Sleep(ctx, awakeInterval) {
				p.earliestArrival(time.Now())
			}
		}()
	})
}

// earliestArrival records that the process is running, and returns the earliest time at which a message that it reads
// now can have arrived. That is now, unless the process has just woken from a pause.
func (p *pauseDetector) earliestArrival(now time.Time) time.Time {
	now = now.Round(0) // use the wall clock, which keeps running during a suspension
	p.mu.Lock()
	defer p.mu.Unlock()

	// A long gap since the last call means that the process was paused.
	if !p.awakeAt.IsZero() && now.Sub(p.awakeAt) > 2*awakeInterval {
		p.pausedAt = p.awakeAt
		p.wokeAt = now
	}
	p.awakeAt = now

	// Just after a pause, the message may have waited in the socket since the pause began.
	if now.Sub(p.wokeAt).Abs() < awakeInterval {
		return p.pausedAt
	}
	return now
}
