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

// holdTimeout is how long the server stays blocked after two peers last contradicted the clock. A blocked server is
// retried every few seconds, and would otherwise start as soon as a peer restarts or the network is slow.
const holdTimeout = time.Minute

// Guard checks the clock of one node.
type Guard struct {
	Dir     string // for the guard's state files; written by nats-server's user, read by the membership service
	EnvFile string // the node's node.env, which lists the other nodes and the CA
	Now     func() time.Time
}

// Admit checks the clock before nats-server starts. It returns the skew if the server must not start, or nil if it may,
// and records the decision in the hold file. An error only means that the decision couldn't be recorded.
func (g Guard) Admit(ctx context.Context) (*Skew, error) {
	result := g.check(ctx)
	if result.isWrong {
		return &result.Skew, g.write(holdFile, result.Skew)
	}

	// If too few peers responded to decide, and an earlier check recently blocked the server for a large skew, keep it
	// blocked.
	isUndecided := !result.isConfirmed && len(result.Peers) <= 1
	if previousSkew := g.Hold(); previousSkew != nil && previousSkew.isLarge() && isUndecided && !g.IsOverridden() {
		return previousSkew, nil
	}

	return nil, g.remove(holdFile)
}

// CorrectedNow returns the other nodes' time while the server is blocked for a large skew, and otherwise the local
// time.
func (g Guard) CorrectedNow() time.Time {
	if held := g.Hold(); held != nil && held.isLarge() {
		return g.Now().Round(0).Add(-held.Ahead)
	}
	return g.Now()
}

// PeerClock is like CorrectedNow, but queries the other nodes once and returns a clock that later clock jumps don't
// affect. The store check needs it, because with a slow clock, expired messages would look lost.
func (g Guard) PeerClock(ctx context.Context) func() time.Time {
	if held, _ := g.Admit(ctx); held == nil { // an error only concerns the hold file, and the clock check at server start logs it
		return g.Now
	}
	began, corrected := g.Now(), g.CorrectedNow()
	return func() time.Time { return corrected.Add(g.Now().Sub(began)) }
}

// check compares the local clock with the other nodes. The verdict is undecided if the operator has turned the guard
// off.
func (g Guard) check(ctx context.Context) verdict {
	if g.IsOverridden() {
		return verdict{}
	}
	v := evaluateClock(g.queryPeers(ctx))
	v.At = g.Now().UTC()
	return v
}

// recordExposure saves the verdict on a clock that the server has already been running with. If the clock is wrong, it
// writes the hold file, which records that the server must not start. If the skew is large, it writes the incident
// file.
func (g Guard) recordExposure(v verdict) (err error) {
	if v.isWrong {
		err = g.write(holdFile, v.Skew)
	}
	if v.isLarge() {
		err = errors.Join(err, g.write(incidentFile, v.Skew))
	}
	return err
}
