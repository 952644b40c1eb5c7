package overload

import (
	"time"

	"unibus.internal/internal/pacing"
)

const (
	// lateAfter is the time after which a test login is late. Most clients give up after twice as long.
	lateAfter = time.Second
	// burstSize is the number of new connections in one sample that starts the test logins.
	burstSize = 100
	// alertSamples is how long the test logins continue after a burst or an overload.
	alertSamples = 10
)

// sample describes about one second.
type sample struct {
	opened       int           // new connections to any port of the host
	loginTime    time.Duration // at most lateAfter
	isOverloaded bool
}

// sampler collects the cheapest evidence first, so that a quiet node only reads one counter.
type sampler struct {
	peers func() map[string]bool
	logIn func()

	alertFor  int             // samples
	latePeers map[string]bool // nil unless the previous test login was late
}

func (s *sampler) take(opened int, isRecovering bool) sample {
	s.alertFor = max(0, s.alertFor-1)
	if isRecovering || (opened >= burstSize && (s.alertFor > 0 || len(s.peers()) >= burstSize)) {
		s.alertFor = alertSamples
	}
	before := s.latePeers
	s.latePeers = nil
	if s.alertFor == 0 {
		return sample{opened: opened}
	}
	took := s.timeLogin()
	if took < lateAfter {
		return sample{opened: opened, loginTime: took}
	}
	s.latePeers = s.peers()
	arrived := 0
	for peer := range s.latePeers {
		if before != nil && !before[peer] {
			arrived++
		}
	}
	// With fewer arrivals, the server is slow for some other reason and pacing would not help.
	return sample{opened: opened, loginTime: lateAfter, isOverloaded: arrived >= pacing.MinRate}
}

func (s *sampler) timeLogin() time.Duration {
	began := time.Now()
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.logIn()
	}()
	select {
	case <-done:
		return time.Since(began)
	case <-time.After(lateAfter):
		return lateAfter
	}
}
