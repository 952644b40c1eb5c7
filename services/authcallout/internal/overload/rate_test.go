package overload

import (
	"slices"
	"testing"
	"time"

	"unibus.internal/internal/health/pacing"
)

// atRate returns the arrivals of one sample.
func atRate(perSecond int) arrivals { return arrivals{perSecond / samplesPerSecond, sampleInterval} }

// The rate starts from what the backlog has shown, rises while clients use it, and falls when the queue grows.
func TestRateSearchesForTheCapacity(t *testing.T) {
	const fast, slow, late = 10 * time.Millisecond, 600 * time.Millisecond, time.Second
	c := controller{maxRate: pacing.MaxRate}
	c.observe(sample{arrivals: atRate(3000), loginTime: slowLogin, isOverloaded: true})

	for i, step := range []struct {
		opened    int
		loginTime time.Duration
		want      int
	}{
		{20, late, 20},
		{20, slow, 20},
		{20, fast, 150}, // 1,500 connections took five seconds
		{20, fast, 150}, // an unused rate stays
		{150, fast, 175},
		{175, fast, 204},
		{204, targetLogin, 150}, // the queue grows
		{150, targetLogin, 150},
		{150, targetLogin + 50*time.Millisecond, 150}, // too small a change
		{150, late, 71},
	} {
		c.observe(sample{arrivals: atRate(step.opened), sinceFastLogin: arrivals{1500, 5 * time.Second}, loginTime: step.loginTime})
		if c.rate != step.want {
			t.Fatalf("step %d, %+v: the rate is %d", i, step, c.rate)
		}
	}
}

// recovery is the outcome of a simulated storm.
type recovery struct {
	seconds   int
	abandoned int // logins that pacing let in, but whose clients timed out
	stranded  int // clients that were still waiting when pacing stopped
	rates     []int
}

// simulateRecovery paces a node that handles capacity logins a second, until all clients are back or pacing stops. The
// backlog consists of abandoned logins, which cost half as much. Clients use up any rate, and time out if they would
// wait for two seconds. A new rate takes effect one sample late.
func simulateRecovery(maxRate, capacity, clients int, backlog time.Duration) (r recovery) {
	c := controller{maxRate: maxRate}
	c.observe(sample{loginTime: slowLogin, isOverloaded: true})
	sinceFastLogin := arrivals{count: int(2 * backlog.Seconds() * float64(capacity))}

	for appliedRate, wasLate := c.rate, false; clients > 0 && c.isActive; {
		opened := atRate(appliedRate)
		for range min(opened.count, clients) {
			backlog = max(0, backlog-sampleInterval/time.Duration(opened.count)) + time.Second/time.Duration(capacity)
			if backlog < 2*time.Second {
				clients--
			} else {
				r.abandoned++
			}
		}

		sinceFastLogin = sinceFastLogin.plus(opened)
		isLate := backlog >= lateAfter
		appliedRate = c.rate
		c.observe(sample{opened, sinceFastLogin, min(backlog, lateAfter), wasLate && isLate})
		if wasLate = isLate; backlog <= fastLogin {
			sinceFastLogin = arrivals{}
		}
		r.rates = append(r.rates, c.rate)
	}
	r.seconds, r.stranded = len(r.rates)/samplesPerSecond, clients
	return r
}

// On slow and fast nodes alike, the rate settles near the node's capacity, and never returns to the minimum.
func TestRecoveryUsesTheNodesCapacity(t *testing.T) {
	for _, capacity := range []int{40, 66, 100, 230, 600, 2000, 5000} {
		r := simulateRecovery(pacing.MaxRate, capacity, 20*capacity, 3*time.Second) // 23 seconds of work
		if r.stranded > 0 || r.seconds > 30 || r.abandoned > 2*pacing.MinRate {
			t.Errorf("capacity %d: want at most 30 seconds, and no logins abandoned after the backlog, got %+v", capacity, r)
		}
		afterBacklog := r.rates[slices.IndexFunc(r.rates, func(rate int) bool { return rate > pacing.MinRate }):]
		if slices.Min(afterBacklog) < capacity/2 || slices.Max(afterBacklog) > 2*capacity {
			t.Errorf("capacity %d: the rate doesn't settle: %v", capacity, r.rates)
		}
	}
}

// Few clients get in while the server works off its backlog. However long that takes, it must not look like the end of
// the storm, or the waiting clients would all get in at once and overload the node again.
func TestPacingOutlastsALongBacklog(t *testing.T) {
	for _, capacity := range []int{100, 460, 2000} {
		for backlog := time.Second; backlog <= 40*time.Second; backlog += time.Second {
			if r := simulateRecovery(pacing.MaxRate, capacity, 20*capacity, backlog); r.stranded > 0 {
				t.Errorf("capacity %d, backlog of %s: pacing stopped too early: %+v", capacity, backlog, r)
			}
		}
	}
}

func TestExplicitRateIsACeiling(t *testing.T) {
	for _, maxRate := range []int{20, 60, 500} {
		if r := simulateRecovery(maxRate, 5000, 10_000, 3*time.Second); slices.Max(r.rates) != maxRate {
			t.Errorf("with a limit of %d, the rates are %v", maxRate, r.rates)
		}
	}
}
