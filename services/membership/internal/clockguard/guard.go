// Package clockguard stops nats-server from running while its host's clock disagrees with the clocks of the other
// nodes. A server with a wrong clock accepts expired logins, and deletes messages that haven't really expired. If it
// leads the stream, those messages are deleted on all replicas.
//
// [Guard.Admit] checks the clock before the server starts. [Guard.Watch] checks it again whenever the clock jumps. Both
// ask the other nodes for the time over HTTPS, which needs neither a key nor a running nats-server. If those nodes
// can't be reached, the server is allowed to run.
package clockguard

import (
	"context"
	"errors"
	"time"
)

// holdTimeout is how long a refusal outlasts the last time that two peers supported it. A refused server is retried every few
// seconds, and would otherwise start the first time that a peer restarts or the network is slow.
const holdTimeout = time.Minute

// Guard checks the clock of one node.
type Guard struct {
	Dir     string // for its records; the user of nats-server writes there, and the membership service reads
	EnvFile string // the node's node.env, which lists the other nodes and the CA
	Now     func() time.Time
}

// Admit returns why the server must not start, or nil. An error only means that the result could not be recorded.
func (g Guard) Admit(ctx context.Context) (*Skew, error) {
	v := g.check(ctx)
	if v.isWrong {
		return &v.Skew, g.write(holdFile, v.Skew)
	}
	isUndecided := !v.isConfirmed && len(v.Peers) <= 1
	if held := g.Hold(); held != nil && held.isLarge() && isUndecided && !g.IsOverridden() {
		return held, nil
	}
	return nil, g.remove(holdFile)
}

// CorrectedNow returns the time of the other nodes while they hold the server back for a large skew, and otherwise Now.
func (g Guard) CorrectedNow() time.Time {
	if held := g.Hold(); held != nil && held.isLarge() {
		return g.Now().Round(0).Add(-held.Ahead)
	}
	return g.Now()
}

// PeerClock is like CorrectedNow, but asks the other nodes once, and returns a clock that no later step affects. The store check
// needs it: by a slow clock, messages that have expired would look lost.
func (g Guard) PeerClock(ctx context.Context) func() time.Time {
	if held, _ := g.Admit(ctx); held == nil { // admit reports an error in the records
		return g.Now
	}
	began, corrected := g.Now(), g.CorrectedNow()
	return func() time.Time { return corrected.Add(g.Now().Sub(began)) }
}

func (g Guard) check(ctx context.Context) verdict {
	if g.IsOverridden() {
		return verdict{}
	}
	v := judge(g.askPeers(ctx))
	v.At = g.Now().UTC()
	return v
}

// recordExposure notes the verdict on a clock that the server has already run on.
func (g Guard) recordExposure(v verdict) (err error) {
	if v.isWrong {
		err = g.write(holdFile, v.Skew)
	}
	if v.isLarge() {
		err = errors.Join(err, g.write(incidentFile, v.Skew))
	}
	return err
}
