// Package tick waits: for a delay to end, or for the next run of periodic work.
package tick

import "time"

// UntilNextTick returns the time from began until the next tick. A tick is a wall-clock time that is a multiple of the
// interval every. All processes of a cluster align their periodic work to these ticks, and sleep in between: an idle
// process spends most of its CPU time on waking up, and each message also wakes the servers.
func UntilNextTick(began time.Time, every time.Duration) time.Duration {
	left := every - time.Duration(began.UnixNano())%every
	if left < every/100 { // a timer may fire just before its tick
		left += every
	}
	return left
}

// NextTick returns a channel that fires at the first wall-clock multiple of the interval every after began: see
// UntilNextTick. Pass the start of the previous run as began, so that a slow run does not delay the next one.
func NextTick(began time.Time, every time.Duration) <-chan time.Time {
	return time.After(time.Until(began.Add(UntilNextTick(began, every))))
}
