package proxy

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"unibus.internal/internal/tick"
)

const (
	// maxUnawaitedLogins limits how many clients can lose messages when logins begin to fail, which a node reports only
	// after 1.6 s.
	maxUnawaitedLogins = 16
	gateInterval       = 20 * time.Millisecond
)

// loginGate holds back the initial INFO from new clients while logins are failing. The proxy can log in only after it
// has sent that INFO and received the client's CONNECT. But some clients take the INFO for success, publish, and exit,
// so a missing INFO is the only error that they notice.
type loginGate struct {
	lastLoginFailed atomic.Bool
	unawaitedLogins atomic.Int32 // logins in progress whose clients aren't waiting for the result
	retryingLogins  atomic.Int32 // unawaited logins that have failed once; new logins shouldn't compete with them
	trialLogin      singleflight.Group
}

// waitUntilOpen holds back a new client until the proxy can take another login, and reports whether the client may then
// be sent its INFO. If the last login failed, tryLogin must succeed first, and all waiting clients share one call of
// it.
func (g *loginGate) waitUntilOpen(ctx context.Context, tryLogin func() error) bool {
	// Some logins run in the background, without their clients waiting for the result. Wait while there are too many of
	// those, or while one is being retried.
	for g.retryingLogins.Load() > 0 || g.unawaitedLogins.Load() >= maxUnawaitedLogins {
		if tick.Pause(ctx, gateInterval) != nil {
			return false
		}
	}

	if !g.lastLoginFailed.Load() {
		return true
	}
	select {
	case result := <-g.trialLogin.DoChan("", func() (any, error) { return nil, tryLogin() }):
		return result.Err == nil
	case <-ctx.Done():
		return false
	}
}
