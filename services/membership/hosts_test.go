package main

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/change"
)

// Few hosts are ever between their check and their expiry. A changed host stops nothing, and a failed check loses no earlier work.
func TestAbsentHostsExpireRightAfterTheirCheck(t *testing.T) {
	hosts := make([]change.ExpiringHost, 4*admin.MaxConcurrentUserChanges)
	hosts[0].Key, hosts[len(hosts)-1].Key = bus.UserKey{1}, bus.UserKey{2}
	errSilent := errors.New("a node is silent")
	var waiting, expired atomic.Int64
	isAbsent := func(_ context.Context, k bus.UserKey, _ time.Duration) (bool, error) {
		if k == (bus.UserKey{2}) {
			return false, errSilent
		}
		if n := waiting.Add(1); n > admin.MaxConcurrentUserChanges {
			t.Errorf("%d hosts wait for their expiry", n)
		}
		return true, nil
	}
	err := expireAbsentHosts(t.Context(), hosts, isAbsent, func(_ context.Context, u access.UserRevision) (bus.Change, error) {
		if waiting.Add(-1); u.Key == (bus.UserKey{1}) {
			return bus.Change{}, bus.E(bus.Conflict, "changed")
		}
		expired.Add(1)
		return bus.Change{}, nil
	})
	if !errors.Is(err, errSilent) || waiting.Load() != 0 || expired.Load() < 2*admin.MaxConcurrentUserChanges {
		t.Errorf("%d expired, %d were only checked: %v", expired.Load(), waiting.Load(), err)
	}
}
