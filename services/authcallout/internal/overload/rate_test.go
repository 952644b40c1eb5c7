package overload

import (
	"slices"
	"testing"
	"time"

	"unibus.internal/internal/health/pacing"
)

// The rate doubles while clients use it, pauses for a backlog, and then changes in small steps.
func TestRateSearchesForTheCapacity(t *testing.T) {
	const fast, slow, late = 10 * time.Millisecond, 600 * time.Millisecond, time.Second
	c := controller{maxRate: pacing.MaxRate}
	c.observe(sample{opened: 2000, loginTime: late, isOverloaded: true})

	for i, step := range []struct {
		opened    int
		loginTime time.Duration
		want      int
	}{
		{20, late, 20},
		{20, slow, 20},
		{20, fast, 200}, // the first backlog
		{20, fast, 200}, // the firewall hasn't applied the rate yet
		{150, fast, 300},
		{300, fast, 600},   // doubling
		{5000, fast, 1200}, // connections to other ports don't speed it up
		{1200, late, 20},
		{20, fast, 600}, // too high
		{600, fast, 600},
		{600, fast, 800}, // smaller steps
		{800, slow, 800},
		{800, slow, 640},
		{100, fast, 640},
		{100, fast, 640},
		{100, fast, 640}, // an unused rate stays
	} {
		c.observe(sample{opened: step.opened, loginTime: step.loginTime})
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

// simulateRecovery paces a node that handles capacity logins a second, until all clients are back or pacing stops.
// Clients use up any rate, and time out if they would wait for two seconds. A new rate takes effect half a second late.
func simulateRecovery(maxRate, capacity, clients int, backlog time.Duration) (r recovery) {
	const steps = 10 // per second
	c := controller{maxRate: maxRate}
	c.observe(sample{loginTime: lateAfter, isOverloaded: true})
	appliedRate := c.rate

	for ; clients > 0 && c.isActive; r.seconds++ {
		opened := 0
		for step := range steps {
			if step == steps/2 {
				appliedRate = c.rate
			}
			for range min(appliedRate/steps, clients) {
				opened++
				if backlog += time.Second / time.Duration(capacity); backlog < 2*time.Second {
					clients--
				} else {
					r.abandoned++
				}
			}
			backlog = max(0, backlog-time.Second/steps)
		}
		c.observe(sample{opened: opened, loginTime: min(backlog, lateAfter)})
		r.rates = append(r.rates, c.rate)
	}
	r.stranded = clients
	return r
}

// On slow and fast nodes alike, pacing gets close to the node's capacity, and few of the logins that it lets in time out.
// The exception is a node that is far slower than the first guess, which loses some logins to that guess.
func TestRecoveryUsesTheNodesCapacity(t *testing.T) {
	for capacity, maxAbandoned := range map[int]int{40: 400, 100: 200, 230: 460, 600: 1200, 2000: 4000, 5000: 10_000} {
		clients := 20 * capacity // 23 seconds of work, with the backlog
		r := simulateRecovery(pacing.MaxRate, capacity, clients, 3*time.Second)
		if r.stranded > 0 || r.seconds > 35 || r.abandoned > maxAbandoned {
			t.Errorf("capacity %d: want at most 35 seconds and %d abandoned logins, got %+v", capacity, maxAbandoned, r)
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
