package admin

import (
	"errors"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// Several runs changes concurrently, keeps the order within a group, and reports all results in index order.
func TestSeveralKeepsOrderWithinGroups(t *testing.T) {
	const n, limit = 200, 8
	var mu sync.Mutex
	byGroup := map[string][]int{}
	var running, highest atomic.Int64
	var reported []int
	groupKey := func(i int) string { return strconv.Itoa(i % 17) }
	err := RunConcurrently(n, limit, groupKey, func(i int) (int, error) {
		for h := running.Add(1); h > highest.Load(); {
			highest.Store(h)
		}
		defer running.Add(-1)
		mu.Lock()
		defer mu.Unlock()
		byGroup[groupKey(i)] = append(byGroup[groupKey(i)], i)
		return 2 * i, nil
	}, func(i, done int) error {
		if done != 2*i {
			t.Errorf("%d gave %d", i, done)
		}
		reported = append(reported, i)
		return nil
	})
	if err != nil || len(reported) != n || !slices.IsSorted(reported) || highest.Load() > limit {
		t.Errorf("%v: said %v, %d at a time", err, reported, highest.Load())
	}
	for name, order := range byGroup {
		if !slices.IsSorted(order) {
			t.Errorf("about %s: %v", name, order)
		}
	}
}

// After an error nothing more begins, and everything that has begun is reported.
func TestSeveralStopsAtAnError(t *testing.T) {
	const limit, lastQuick = 4, 100
	broken := errors.New("broken")
	for _, failInReport := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var begun atomic.Int64
			reported := 0
			err := RunConcurrently(1000, limit, strconv.Itoa, func(i int) (int, error) {
				begun.Add(1)
				if i > lastQuick { // the fake clock only moves once the error has been handled
					<-time.After(time.Second)
				}
				if i == 20 && !failInReport {
					return i, broken
				}
				return i, nil
			}, func(i, _ int) error {
				reported++
				if i == 20 && failInReport {
					return broken
				}
				return nil
			})
			if !errors.Is(err, broken) || int64(reported) != begun.Load() || reported > lastQuick+1+limit {
				t.Errorf("%v: %d begun, %d reported", err, begun.Load(), reported)
			}
		})
	}
}
