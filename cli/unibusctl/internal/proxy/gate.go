package proxy

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"
)

const (
	// maxUnawaitedLogins bounds what is at stake when logins begin to fail, which a node tells only after 1.6 s.
	maxUnawaitedLogins = 16
	gateInterval       = 20 * time.Millisecond
)

// gate holds greetings back while logins fail. The login needs the program's CONNECT, and so follows the greeting. But some programs
// take the greeting for success, publish, and leave: only a missing greeting is an error to them.
type gate struct {
	hasFailed atomic.Bool  // the last login
	unawaited atomic.Int32 // logins under way whose programs do not wait for them
	retrying  atomic.Int32 // those of them that have failed once, with which no new one should compete
	trial     singleflight.Group
}

// pass reports whether a program may be greeted. After a failure, all that wait share one call of tryLogin.
func (g *gate) pass(ctx context.Context, tryLogin func() error) bool {
	for g.retrying.Load() > 0 || g.unawaited.Load() >= maxUnawaitedLogins {
		if !pause(ctx, gateInterval) {
			return false
		}
	}
	if !g.hasFailed.Load() {
		return true
	}
	select {
	case result := <-g.trial.DoChan("", func() (any, error) { return nil, tryLogin() }):
		return result.Err == nil
	case <-ctx.Done():
		return false
	}
}

// pause returns false if ctx ends first.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
