package overload

import (
	"time"

	"unibus.internal/internal/health/pacing"
)

const (
	// lateAfter is the time after which a test login is late. Most clients give up after twice as long.
	lateAfter = time.Second
	// burstSize is the number of new connections in one sample that starts the test logins.
	burstSize = 100
	// backgroundDecay is how much of sampler.background is forgotten in each sample. A steady load on other ports is
	// therefore examined again after ten samples.
	backgroundDecay = burstSize / 10
	// testLoginSamples is for how many samples the test logins continue after a burst or an overload.
	testLoginSamples = 10
)

// sample describes the node's load during about one second.
type sample struct {
	opened       int           // new connections to any port of the host
	loginTime    time.Duration // at most lateAfter
	isOverloaded bool
}

// sampler collects the cheapest evidence first, so that a quiet node only reads one counter.
type sampler struct {
	listPeers func() map[string]bool // returns the remote addresses on the client port
	logIn     func()

	testLoginsLeft int             // for how many more samples to make test logins
	background     int             // new connections per sample that were last found to be for other ports; it decays
	latePeers      map[string]bool // remote addresses at the previous test login; nil unless that was late
}

// take returns the next sample, given the number of connections that the host has opened since the last one. The sample
// shows an overload if two test logins in a row are late while new clients keep arriving. isRecovering says that the
// node is still recovering from an overload.
func (s *sampler) take(opened int, isRecovering bool) sample {
	// Make test logins only for a while after a burst of connections to the client port, or during a recovery.
	s.testLoginsLeft = max(0, s.testLoginsLeft-1)
	s.background = max(0, min(s.background-backgroundDecay, opened))
	if isRecovering || s.isBurst(opened) {
		s.testLoginsLeft = testLoginSamples
	}

	previousPeers := s.latePeers // the clients that were connected at the previous late login, if any
	s.latePeers = nil
	if s.testLoginsLeft == 0 {
		return sample{opened: opened}
	}

	loginTime := s.timeLogin()
	if loginTime < lateAfter {
		return sample{opened: opened, loginTime: loginTime}
	}

	// The login was late. Count the clients that have arrived since the previous one. If that one wasn't late,
	// previousPeers is nil and nobody counts, so a single late login is never an overload.
	s.latePeers = s.listPeers()
	arrived := 0
	for peer := range s.latePeers {
		if previousPeers != nil && !previousPeers[peer] {
			arrived++
		}
	}
	// Pacing never allows fewer than MinRate connections a second, and a sample covers about a second. So with fewer
	// arrivals, the server is slow for some other reason and pacing would not help.
	return sample{opened: opened, loginTime: lateAfter, isOverloaded: arrived >= pacing.MinRate}
}

// isBurst reports whether opened, the number of new connections to any port of the host, is a reason to start or
// continue the test logins. To start them, the client port must have many connections too.
func (s *sampler) isBurst(opened int) bool {
	if isAlreadyTesting := s.testLoginsLeft > 0; isAlreadyTesting {
		return opened >= burstSize
	}

	// Listing the peers is expensive, so don't repeat it every second because another port is busy.
	if opened < s.background+burstSize {
		return false
	}
	if len(s.listPeers()) < burstSize {
		s.background = opened
		return false
	}
	return true
}

// timeLogin makes a test login, and returns how long it took. It stops waiting after lateAfter, and then returns that
// limit.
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
