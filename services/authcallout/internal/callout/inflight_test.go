package callout

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

type releaseCounter struct{ released atomic.Int32 }

func (c *releaseCounter) release() { c.released.Add(1) }

func (c *releaseCounter) want(t *testing.T, n int32) {
	t.Helper()
	if got := c.released.Load(); got != n {
		t.Errorf("released %d times, want %d", got, n)
	}
}

func TestInflightReleasedOnConnectEvent(t *testing.T) {
	e, h := newInflightResponses(), &releaseCounter{}
	e.add(responseKey{"NA", 7}, h.release, time.Hour, func() {})
	e.release(responseKey{"NA", 8}, nil)
	e.release(responseKey{"NB", 7}, nil)
	h.want(t, 0)
	e.release(responseKey{"NA", 7}, nil)
	e.release(responseKey{"NA", 7}, nil)
	h.want(t, 1)
}

func TestInflightReleasedOnExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, h := newInflightResponses(), &releaseCounter{}
		e.add(responseKey{"NA", 7}, h.release, 5*time.Second, func() {})
		<-time.After(5*time.Second - time.Nanosecond)
		synctest.Wait()
		h.want(t, 0)
		<-time.After(time.Nanosecond)
		synctest.Wait()
		h.want(t, 1)
	})
}

func TestInflightReplacedBySecondConnect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, first, second := newInflightResponses(), &releaseCounter{}, &releaseCounter{}
		endFirst := e.add(responseKey{"NA", 7}, first.release, 2*time.Second, func() {})
		<-time.After(time.Second)
		e.add(responseKey{"NA", 7}, second.release, 5*time.Second, func() {})
		first.want(t, 1)
		endFirst() // its timer may have fired just before, or it could not be sent
		second.want(t, 0)
		<-time.After(4 * time.Second) // the first answer has expired, the second has not
		synctest.Wait()
		second.want(t, 0)
		<-time.After(time.Second)
		synctest.Wait()
		second.want(t, 1)
		first.want(t, 1)
	})
}

func TestWaitIdleReturnsWhenEmptyOrOnTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newInflightResponses()
		e.waitIdle(time.Hour) // nothing to wait for
		e.add(responseKey{"NA", 1}, new(releaseCounter).release, 2*time.Second, func() {})
		e.add(responseKey{"NA", 2}, new(releaseCounter).release, 4*time.Second, func() {})
		began := time.Now()
		e.waitIdle(time.Hour)
		if got := time.Since(began); got != 4*time.Second {
			t.Errorf("waited %s, want 4s", got)
		}
		e.add(responseKey{"NA", 3}, new(releaseCounter).release, time.Hour, func() {})
		began = time.Now()
		e.waitIdle(time.Second)
		if got := time.Since(began); got != time.Second {
			t.Errorf("waited %s, want 1s", got)
		}
		e.release(responseKey{"NA", 3}, nil)
	})
}
