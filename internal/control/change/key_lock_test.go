package change

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// Nobody overtakes a writer that waits, and one that gives up leaves nothing behind.
func TestKeyLockIsGivenInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core := &storeCore{keyLocks: map[string]*keyLock{}}
		unlockFirst, _ := core.lockKey(t.Context(), "key")
		impatient, giveUp := context.WithCancel(t.Context())
		var order []int
		write := func(ctx context.Context, n int) {
			if unlock, err := core.lockKey(ctx, "key"); err == nil {
				order = append(order, n)
				unlock()
			}
		}
		for n, ctx := range []context.Context{t.Context(), t.Context(), impatient, t.Context(), t.Context()} {
			go write(ctx, n)
			synctest.Wait()
		}
		giveUp()
		synctest.Wait()
		unlockFirst()
		write(t.Context(), 5)
		synctest.Wait()
		if !slices.Equal(order, []int{0, 1, 3, 4, 5}) || len(core.keyLocks) != 0 {
			t.Errorf("the order is %v, and %d locks are left", order, len(core.keyLocks))
		}
	})
}

type barrierCounter struct {
	stateView
	barriers int
}

func (c *barrierCounter) Barrier(context.Context) error {
	c.barriers++
	return nil
}

// An unbroken series of changes of users pauses for the writers of other nodes. Single changes never do.
func TestSeriesOfUserWritesPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		view := &barrierCounter{}
		core := &storeCore{view: view, keyLocks: map[string]*keyLock{}}
		write := func() {
			a := &Attempt{storeCore: core}
			defer a.End()
			a.lockWrites(t.Context(), allUsersFilter)
			<-time.After(time.Millisecond)
		}
		for range 64 {
			write()
		}
		for range 64 {
			go write()
		}
		<-time.After(time.Second)
		synctest.Wait()
		if view.barriers != 4 {
			t.Errorf("%d pauses, want 4", view.barriers)
		}
	})
}
